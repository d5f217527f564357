//! Decides when a member takes a backup.
//!
//! Only a worker thread touches the destination, and it holds no lock and no view of the store
//! while it does. A scheduler thread starts one worker at a time and reports it if it hangs.
//! Neither startup nor shutdown waits for them. The backup log has a worker of its own.
//!
//! - A restart continues the schedule. A new destination, recipient or carried file causes a backup
//!   at startup.
//! - A failed attempt is logged, and retried after a minute, then at doubling delays up to the
//!   interval.
//! - Between two backups, a scrub reads the newest chain again. A damaged or missing file causes a
//!   full backup.

use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use super::attempt::BackupJob;
use super::changes::Link;
use super::destination::Destination;
use super::directory::Reserve;
use super::early::{Backlog, EarlyBackup};
use super::request::{POLL_INTERVAL, Requests};
use super::stream::STALL_TIMEOUT;
use super::watchdog::{WORKER_THREAD, Watchdog};
use crate::config::Config;
use crate::error::Fault;
use crate::metrics::BACKUPS;
use crate::server::Handle;

/// Delay after the first failure. It doubles up to the interval, because each attempt may wear the
/// destination.
const FIRST_RETRY: Duration = Duration::from_mins(1);
/// Shortest time after which a blocked operation counts as hung.
const MIN_HANG_TIMEOUT: Duration = Duration::from_secs(10);
/// This many early backups may be taken in a row, and then one per period. A destination that loses
/// files must not get a stream of them.
const EARLY_BURST: u32 = 5;
const EARLY_PERIOD: Duration = Duration::from_mins(5);
/// The longest time between two scrubs of a chain, which by default is replaced after 12 hours.
const MAX_SCRUB_INTERVAL: Duration = Duration::from_hours(6);
/// How long after startup the first backup waits for a leader, and for the catch-up with one.
const LEADER_WAIT: Duration = Duration::from_secs(3);
const CATCH_UP_WAIT: Duration = Duration::from_mins(10);

/// Starts scheduled backups if `config` enables them. If they have a log, returns the handle that
/// flushes it.
pub fn start_schedule(config: &Config, server: Handle) -> Result<Option<Link>, Fault> {
    let Some(settings) = &config.backups else { return Ok(None) };
    let watchdog = Watchdog::new(settings.interval.clamp(MIN_HANG_TIMEOUT, STALL_TIMEOUT));
    let link = Link::default();
    let job = BackupJob::new(config, settings, server.clone(), watchdog.clone(), link.clone())?;
    let destination = Destination::of(settings).to_string();
    log::info!(dir:% = destination, interval:? = settings.interval, retention = settings.retention; "backups are scheduled");
    let member = server.clone();
    BACKUPS
        .enable(settings.interval, settings.log_interval, destination, move || server.revision());
    if let Some(interval) = settings.log_interval {
        let sender = job.log_sender(config);
        thread::Builder::new()
            .name(format!("{WORKER_THREAD}-log"))
            .spawn(move || sender.run(interval))
            .map_err(no_thread)?;
    }
    let schedule = Schedule {
        interval: settings.interval,
        scrub_interval: config.scrub_interval.min(MAX_SCRUB_INTERVAL),
        watched_dir: settings.bucket.is_none().then(|| settings.dir.clone()),
        watchdog,
        link: link.clone(),
        log_bridges_wal: settings.log_bridges_wal(),
        reserve: Reserve::new(&config.dirs().wal, true),
        early_refilled_at: Instant::now(),
        requests: Requests::new(&config.dirs().member),
        log_requests: settings.log_interval.map(|_| Requests::for_log(&config.dirs().member)),
        is_requested: false,
    };
    thread::Builder::new()
        .name("backup".into())
        .spawn(move || schedule.run(job, &member))
        .map_err(no_thread)?;
    Ok(settings.log_interval.map(|_| link))
}

struct Schedule {
    interval: Duration,
    /// Zero if scrubs are disabled.
    scrub_interval: Duration,
    /// The destination, unless it is a bucket, whose requests have timeouts of their own.
    watched_dir: Option<PathBuf>,
    watchdog: Watchdog,
    link: Link,
    log_bridges_wal: bool,
    /// The space that the WAL must leave free while an early backup waits.
    reserve: Reserve,
    /// When a whole burst of early backups is allowed again.
    early_refilled_at: Instant,
    requests: Requests,
    /// Present if the backups have a log.
    log_requests: Option<Requests>,
    /// A command waits for an attempt that has not started yet.
    is_requested: bool,
}

impl Schedule {
    fn run(mut self, mut job: BackupJob, member: &Handle) {
        self.requests.abandon();
        self.log_requests.iter().for_each(Requests::abandon);
        self.await_catch_up(member);
        let mut delay = Duration::ZERO;
        let mut retry = FIRST_RETRY;
        let mut is_resumed = false;
        let mut is_stuck = false;
        loop {
            // A failing destination keeps its backoff, and a backup that could not move the anchor
            // is not repeated.
            let watches_anchor = !self.log_bridges_wal && retry == FIRST_RETRY && !is_stuck;
            let is_for_anchor =
                self.wait(delay.min(self.interval), watches_anchor.then_some(member), &mut job);
            let before = member.pinned_wal();
            let result = if is_resumed || self.is_requested {
                self.back_up(&mut job)
            } else {
                self.resume(&mut job)
            };
            is_stuck = is_for_anchor && is_resumed && member.pinned_wal().after == before.after;
            is_resumed |= result.is_ok();
            (delay, retry) = match result {
                Ok(delay) => (delay, FIRST_RETRY),
                Err(fault) => {
                    report_failure(&fault);
                    (retry, retry.saturating_mul(2))
                }
            };
        }
    }

    /// Waits while the member lacks the cluster's data, unless a command asks. The leader's
    /// snapshot would fail a backup.
    fn await_catch_up(&mut self, member: &Handle) {
        let started = Instant::now();
        let limit = || if member.leader().is_some() { CATCH_UP_WAIT } else { LEADER_WAIT };
        while !self.is_requested && !member.has_caught_up() && started.elapsed() < limit() {
            thread::sleep(POLL_INTERVAL);
            self.poll_requests();
        }
    }

    /// Notes a request for a backup, and serves one for the log.
    fn poll_requests(&mut self) {
        self.is_requested |= self.requests.accept();
        if let Some(requests) = &self.log_requests
            && requests.accept()
        {
            requests.answer(self.link.catch_up().as_ref().map(|()| ""));
        }
    }

    /// Returns the delay until the first backup. It continues the previous run's schedule, so that
    /// frequent restarts neither postpone backups forever nor rotate the old ones out.
    fn resume(&mut self, job: &mut BackupJob) -> Result<Duration, Fault> {
        let age = self.supervise(false, || job.resume())?;
        if self.link.needs_full() {
            return Ok(Duration::ZERO);
        }
        // A backup from the future means that the clock is not set yet, and its age is unknown.
        Ok(age.map_or(FIRST_RETRY * 10, |age| self.interval.saturating_sub(age)))
    }

    /// Makes one attempt, and returns the delay until the next.
    fn back_up(&mut self, job: &mut BackupJob) -> Result<Duration, Fault> {
        let is_requested = std::mem::take(&mut self.is_requested);
        let result = self.supervise(is_requested, || job.back_up(is_requested));
        // A newer request gets the result of an attempt of its own.
        if is_requested && !self.is_requested {
            self.requests.answer(result.as_ref().map(|report| report.summary.as_str()));
        }
        Ok(if result?.is_empty { FIRST_RETRY } else { self.interval })
    }

    /// Sleeps for `delay`, or until a command, the log, a scrub or the anchor of `watched` needs a
    /// backup. Returns whether the anchor does.
    fn wait(&mut self, delay: Duration, watched: Option<&Handle>, job: &mut BackupJob) -> bool {
        let started = Instant::now();
        let mut scrubbed_at = started;
        let mut early = EarlyBackup::default();
        loop {
            self.poll_requests();
            let remaining = delay.saturating_sub(started.elapsed());
            let is_for_anchor = match watched {
                Some(member) => early.is_due(started.elapsed(), backlog(member), |bytes| {
                    self.reserve.shortfall(bytes) == 0
                }),
                None => false,
            };
            if self.take_early_request(is_for_anchor) || self.is_requested || remaining.is_zero() {
                return is_for_anchor;
            }
            if !self.scrub_interval.is_zero() && scrubbed_at.elapsed() >= self.scrub_interval {
                if self.scrub_fails(job) {
                    return false;
                }
                scrubbed_at = Instant::now();
            }
            thread::sleep(remaining.min(POLL_INTERVAL));
        }
    }

    /// Scrubs the newest chain, unless a failed attempt awaits its retry. A hang counts as a
    /// failure, because only an attempt ends its report.
    fn scrub_fails(&mut self, job: &mut BackupJob) -> bool {
        let is_failing = || BACKUPS.status().is_some_and(|status| status.error.is_some());
        if is_failing() {
            return false;
        }
        let Err(fault) = self.supervise(false, move || job.scrub()) else { return is_failing() };
        log::warn!(cause:% = fault; "the scrub cannot verify the newest chain; taking a full backup");
        BACKUPS.forget_last_good();
        self.link.request_full();
        true
    }

    /// Whether an early backup is needed, and may be taken now.
    fn take_early_request(&mut self, is_for_anchor: bool) -> bool {
        let now = Instant::now();
        let is_due = self.early_refilled_at <= now + EARLY_PERIOD * (EARLY_BURST - 1)
            && (self.link.take_full_due() || is_for_anchor);
        if is_due {
            self.early_refilled_at = self.early_refilled_at.max(now) + EARLY_PERIOD;
        }
        is_due
    }

    /// Runs `job`, for which a command may be waiting, on a worker thread. A hang is reported and
    /// waited out.
    fn supervise<T: Send>(
        &mut self,
        mut is_awaited: bool,
        job: impl FnOnce() -> Result<T, Fault> + Send,
    ) -> Result<T, Fault> {
        self.watchdog.note_progress();
        thread::scope(|scope| {
            let (sender, result) = mpsc::sync_channel(1);
            let worker = thread::Builder::new().name(WORKER_THREAD.into());
            worker.spawn_scoped(scope, move || _ = sender.send(job())).map_err(no_thread)?;
            let mut reported = None;
            loop {
                match result.recv_timeout(POLL_INTERVAL) {
                    Err(RecvTimeoutError::Timeout) => {}
                    result => return result.expect("a panic aborts the process"),
                }
                self.poll_requests();
                let Some((since, fault)) = self.hang() else { continue };
                if reported.replace(since) != Some(since) {
                    report_failure(&fault);
                }
                if std::mem::take(&mut is_awaited) | std::mem::take(&mut self.is_requested) {
                    self.requests.answer(Err(&fault));
                }
            }
        })
    }

    /// The start of the current hang, and its description.
    fn hang(&self) -> Option<(Instant, Fault)> {
        let dir = self.watched_dir.as_ref()?.display();
        let since = self.watchdog.hung_since()?;
        Some((
            since,
            Fault::new(format!(
                "{dir} has not responded for {:?}: check its mount",
                self.watchdog.timeout
            )),
        ))
    }
}

fn backlog(member: &Handle) -> Backlog {
    let pinned = member.pinned_wal();
    Backlog {
        wal_bytes: pinned.bytes,
        is_nearly_full: pinned.is_nearly_full,
        store_bytes: member.used_bytes(),
    }
}

fn report_failure(fault: &Fault) {
    let age = BACKUPS.status().map_or(0, |status| status.age.as_secs());
    log::error!(error:% = fault, "seconds-without-backup" = age; "scheduled backup failed");
    BACKUPS.failed(fault.to_string());
}

fn no_thread(error: std::io::Error) -> Fault {
    Fault::new(format!("cannot start a backup thread: {error}"))
}
