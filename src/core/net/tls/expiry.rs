//! Tracks when the certificates in use expire, for the log, `/metrics` and `/status`.
//!
//! The state is global, like the metrics, and stays empty until [`monitor_expiry`] is called.
//!
//! A member checks its certificate and CA files every minute. From 30 days before an expiry, it
//! warns in the status, and once a day in the log. A CA causes no warning if its file also has a
//! renewal with the same subject and key.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread;
use std::time::Duration;

use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

use super::files;
use super::x509::printable_subject;
use crate::config::Tls;
use crate::host::{system_time, unix_time};
use crate::time_text::rfc3339;

const DAY_SECS: i64 = 24 * 3600;
/// How long before its expiry a certificate is reported, in seconds.
const WARNING_PERIOD_SECS: i64 = 30 * DAY_SECS;
/// How often the files and the clock are checked when no handshake triggers a reload.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

static MONITOR: Mutex<Option<Monitor>> = Mutex::new(None);

/// When one configured certificate expires.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// The path of the certificate or CA file.
    pub file: String,
    /// The subject, with control characters escaped.
    pub subject: String,
    /// The serial number, in hexadecimal.
    pub serial: String,
    /// The last second of validity, in Unix time.
    pub not_after: i64,
}

/// A listener's or a dialer's TLS files.
pub trait CertificateFiles: Send + Sync {
    /// Reloads the files if they have changed. Blocks.
    fn reload(&self);
    /// The certificates in use. After a failed reload, they differ from those in the files.
    fn expiries(&self) -> Vec<Expiry>;
}

#[derive(Default)]
struct Monitor {
    sources: Vec<Weak<dyn CertificateFiles>>,
    /// When each certificate was last reported in the log, in Unix time.
    logged_at: BTreeMap<Expiry, i64>,
}

/// Enables monitoring of the TLS files that are loaded from now on.
pub fn monitor_expiry() {
    monitor().get_or_insert_default();
}

/// The certificates in use, each with a distinct file, subject and serial number. Does no I/O.
pub fn expiries() -> Vec<Expiry> {
    let mut all: Vec<_> = sources().iter().flat_map(|source| source.expiries()).collect();
    all.sort_unstable();
    all.dedup_by(|a, b| (&a.file, &a.subject, &a.serial) == (&b.file, &b.subject, &b.serial));
    all
}

/// One sentence for each certificate that has expired or expires within 30 days. Does no I/O.
pub fn expiry_warnings() -> Vec<String> {
    let now = unix_time().as_secs().cast_signed();
    let warning = |expiry: Expiry| {
        let verb = if expiry.has_passed(now) { "expired" } else { "expires" };
        let file = expiry.file.escape_debug();
        let time = rfc3339(expiry.not_after);
        format!(
            "The certificate \"{}\" in {file} {verb} at {time}. Renew it, or remove it if it is unused.",
            expiry.subject
        )
    };
    expiries().into_iter().filter(|expiry| expiry.is_near(now)).map(warning).collect()
}

/// Monitors `source` for as long as it lives. The first source starts the monitoring thread, so a
/// server without TLS has none.
pub fn register(source: Weak<dyn CertificateFiles>) {
    let is_first = monitor().as_mut().is_some_and(|monitor| {
        monitor.sources.push(source);
        monitor.sources.len() == 1
    });
    if is_first
        && let Err(error) =
            thread::Builder::new().name("certificates".into()).spawn(check_periodically)
    {
        log::error!(error:% = error; "cannot start the thread that checks certificates for expiry");
    }
    log_warnings();
}

fn check_periodically() {
    loop {
        thread::sleep(CHECK_INTERVAL);
        for source in sources() {
            source.reload();
        }
        log_warnings();
    }
}

/// Logs the warnings that are due.
pub fn log_warnings() {
    let now = unix_time().as_secs().cast_signed();
    let expiries = expiries();
    let due = monitor().as_mut().map(|monitor| monitor.take_due(expiries, now));
    for expiry in due.unwrap_or_default() {
        let state = if expiry.has_passed(now) { "has expired" } else { "expires within 30 days" };
        log::warn!(
            path:% = expiry.file, subject:% = expiry.subject, "not-after":% = rfc3339(expiry.not_after);
            "certificate {state}: renew it, or remove it if it is unused"
        );
    }
}

/// Reads the certificate and CA files of `tls`. Unreadable ones are skipped: loading reports them.
pub fn read(tls: &Tls) -> Vec<Expiry> {
    let files = [&tls.cert_file, &tls.client_cert_file, &tls.trusted_ca_file];
    files.into_iter().flatten().flat_map(|file| read_file(file)).collect()
}

fn read_file(file: &Path) -> Vec<Expiry> {
    let ders = files::certificates("certificate", file).unwrap_or_default();
    let all: Vec<_> =
        ders.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1)).collect();
    let current = all.iter().filter(|old| !all.iter().any(|new| is_renewal(new, old)));
    let expiry = |certificate: &X509Certificate<'_>| Expiry {
        file: file.display().to_string(),
        subject: printable_subject(certificate),
        serial: certificate.raw_serial_as_string().replace(':', ""),
        not_after: certificate.validity().not_after.timestamp(),
    };
    current.map(expiry).collect()
}

/// Whether the CA `new` takes over from `old` without a gap, so that the expiry of `old` is
/// harmless.
fn is_renewal(new: &X509Certificate<'_>, old: &X509Certificate<'_>) -> bool {
    let validity = new.validity();
    let end = old.validity().not_after;
    old.is_ca()
        && new.subject().as_raw() == old.subject().as_raw()
        && new.public_key().raw == old.public_key().raw
        && validity.not_after > end
        && validity.not_before <= end.max(ASN1Time::new(system_time().into()))
}

impl Expiry {
    pub fn is_near(&self, now: i64) -> bool {
        self.not_after - now <= WARNING_PERIOD_SECS
    }

    pub fn has_passed(&self, now: i64) -> bool {
        now > self.not_after
    }
}

impl Monitor {
    /// Selects the certificates to log at `now`: each once a day, and as soon as it has expired.
    fn take_due(&mut self, mut expiries: Vec<Expiry>, now: i64) -> Vec<Expiry> {
        self.logged_at.retain(|expiry, at| {
            (now - *at).abs() < DAY_SECS
                && expiry.has_passed(*at) == expiry.has_passed(now)
                && expiries.contains(expiry)
        });
        expiries.retain(|expiry| expiry.is_near(now) && !self.logged_at.contains_key(expiry));
        self.logged_at.extend(expiries.iter().map(|expiry| (expiry.clone(), now)));
        expiries
    }
}

fn monitor() -> MutexGuard<'static, Option<Monitor>> {
    MONITOR.lock().expect("a panic aborts the process")
}

fn sources() -> Vec<Arc<dyn CertificateFiles>> {
    monitor().iter().flat_map(|monitor| &monitor.sources).filter_map(Weak::upgrade).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_start_30_days_ahead_and_repeat_daily() {
        let not_after = 100 * DAY_SECS;
        let expiry = Expiry {
            file: "ca.crt".into(),
            subject: "CN=ca".into(),
            serial: "01".into(),
            not_after,
        };
        let mut monitor = Monitor::default();
        for (now, is_due) in [
            (70 * DAY_SECS - 1, false),
            (70 * DAY_SECS, true),
            (71 * DAY_SECS - 1, false),
            (71 * DAY_SECS, true),
            (not_after, true),
            (not_after + 1, true),
            (not_after + 2, false),
        ] {
            assert_eq!(
                monitor.take_due(vec![expiry.clone()], now).len(),
                usize::from(is_due),
                "at {now}"
            );
        }
    }
}
