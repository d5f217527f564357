//! `lock` and `elect`. Each contender writes a key under `NAME/`, and the key with the lowest
//! create revision holds the lock or leadership.
//!
//! The keys are named as in etcd's Go client, so both kinds of client exclude each other. Each key
//! is attached to a lease, which releases it if its owner crashes.

use std::pin::pin;
use std::process::{Command, Stdio};

use argh::{ArgsInfo, FromArgs};
use async_signal::{Signal, Signals};
use bramble_core::config::lossless;
use bramble_core::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use bramble_core::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, PutRequest, RangeRequest,
    RangeResponse, WatchCreateRequest,
};
use bramble_core::pb::mvccpb::KeyValue;
use bytes::Bytes;
use futures_lite::{StreamExt, future};

use super::lease::KeepAlive;
use super::watch::ended;
use crate::client::{Client, block_on};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::prefix::prefix_range;
use crate::frontend::session::Session;
use crate::frontend::watch_stream::{WatchStream, reason};
use crate::terminal::{CommandError, failure, misuse};

/// The lease TTL in seconds for `elect`, and for `lock` if `--ttl` is not positive.
const DEFAULT_TTL: i64 = 60;

/// Acquire a lock and hold it while COMMAND runs, or until interrupted
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "lock")]
pub struct LockArgs {
    #[argh(positional, arg_name = "NAME [COMMAND...]")]
    args: Vec<String>,
    /// seconds until the lock is released if this process dies (default: 10)
    #[argh(option, arg_name = "N", default = "10")]
    ttl: i64,
}

impl Run for LockArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let Some((name, command)) = self.args.split_first() else {
            return Err(misuse(
                "lock takes a lock name argument and an optional command to execute",
            ));
        };
        let ttl = if self.ttl > 0 { self.ttl } else { DEFAULT_TTL };
        campaign(line, name, "", ttl, command)
    }
}

/// Campaign in a leader election with VALUE, or observe it with --listen
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "elect")]
pub struct ElectArgs {
    #[argh(positional, arg_name = "NAME [VALUE]")]
    args: Vec<String>,
    /// print each new leader instead of campaigning
    #[argh(switch, short = 'l')]
    listen: bool,
}

impl Run for ElectArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        match (&self.args[..], self.listen) {
            ([name], true) => observe(line, name),
            ([name, value], false) => campaign(line, name, value, DEFAULT_TTL, &[]),
            ([_], false) => Err(misuse("no proposal argument but -l not set")),
            ([_, _], true) => Err(misuse("proposal given but -l is set")),
            _ => Err(misuse(
                "elect takes one election name argument and an optional proposal argument",
            )),
        }
    }
}

/// Prints the current leader and each later one, until a signal arrives.
fn observe(line: &CommandLine, name: &str) -> Result<(), CommandError> {
    let mut queue = Queue::open(line, name)?;
    let mut signals = signals()?;
    let mut shown = 0;
    loop {
        let next = async {
            queue.first(|kv| kv.is_some_and(|kv| kv.mod_revision != shown)).await.map(Some)
        };
        let interrupted = on_signal(&mut signals, Ok(None));
        let Some(response) = block_on(future::or(next, interrupted))? else { return Ok(()) };
        shown = response.kvs[0].mod_revision;
        queue.session.show(&response)?;
    }
}

/// Returns a stream of SIGTERM and SIGINT.
pub fn signals() -> Result<Signals, CommandError> {
    Signals::new([Signal::Term, Signal::Int])
        .map_err(|error| failure(format!("cannot wait for signals: {error}")))
}

/// Returns `outcome` at the next signal.
async fn on_signal<T>(signals: &mut Signals, outcome: T) -> T {
    signals.next().await;
    outcome
}

/// Waits for the lock. Then runs `command`, or prints the key and holds it until a signal arrives.
fn campaign(
    line: &CommandLine,
    name: &str,
    value: &str,
    ttl: i64,
    command: &[String],
) -> Result<(), CommandError> {
    let mut queue = Queue::open(line, name)?;
    // The lease is renewed on a second connection, because the first is busy waiting.
    let mut lease_client = queue.session.client.sibling(0);
    let limit = Some(queue.session.timeout);
    let lease = lease_client.call_blocking(&LeaseGrantRequest { ttl, id: 0 }, limit)?;
    let outcome = queue.acquire_and_hold(value, &lease, &mut lease_client, command);
    let revoked = lease_client.call_blocking(&LeaseRevokeRequest { id: lease.id }, limit);
    outcome?;
    revoked?;
    Ok(())
}

/// The contenders for one lock or election, ordered by create revision.
struct Queue {
    session: Session,
    prefix: String,
    events: WatchStream,
}

impl Queue {
    fn open(line: &CommandLine, name: &str) -> Result<Queue, CommandError> {
        Ok(Queue {
            session: Session::open(line)?,
            prefix: format!("{name}/"),
            events: WatchStream::default(),
        })
    }

    /// Waits until the oldest key (`None` if there is no key) satisfies `is_awaited`, and returns
    /// it.
    async fn first(
        &mut self,
        is_awaited: impl Fn(Option<&KeyValue>) -> bool,
    ) -> Result<RangeResponse, CommandError> {
        let client = &mut self.session.client;
        let (key, range_end) = prefix_range::<Bytes>(&lossless::bytes(&self.prefix));
        let oldest = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            limit: 1,
            sort_order: SortOrder::Ascend as i32,
            sort_target: SortTarget::Create as i32,
            ..RangeRequest::default()
        };
        loop {
            let response = client.call(&oldest, None).await?;
            if is_awaited(response.kvs.first()) {
                return Ok(RangeResponse { more: false, count: 1, ..response });
            }
            if self.events.is_empty() {
                let start_revision = response.header.unwrap_or_default().revision + 1;
                let key = key.clone();
                let range_end = range_end.clone();
                let create = WatchCreateRequest {
                    key,
                    range_end,
                    start_revision,
                    ..WatchCreateRequest::default()
                };
                self.events.add(client, create)?;
            }
            let notification = self.events.next(client).await?;
            // A compaction is harmless: the next range request reads the current state.
            if notification.response.canceled && notification.response.compact_revision == 0 {
                return Err(failure(reason(&notification.response)));
            }
        }
    }

    /// Joins the queue, waits to become first and holds the lock, renewing the lease throughout.
    fn acquire_and_hold(
        &mut self,
        value: &str,
        lease: &LeaseGrantResponse,
        lease_client: &mut Client,
        command: &[String],
    ) -> Result<(), CommandError> {
        let mut signals = signals()?;
        let mut keep_alive = KeepAlive::granted(lease);
        let mut expired = pin!(async {
            while let Ok(Some(_)) = keep_alive.renew_when_due(lease_client).await {}
            failure("session expired")
        });

        let key = format!("{}{:x}", self.prefix, lease.id);
        let own_key = Bytes::from(lossless::bytes(&key));
        let value = Bytes::from(lossless::bytes(value));
        let acquired = async {
            let put = PutRequest {
                key: own_key.clone(),
                value,
                lease: lease.id,
                ..PutRequest::default()
            };
            let written =
                self.session.client.call(&put, None).await?.header.unwrap_or_default().revision;
            // If the oldest key is newer than ours, ours was deleted and waiting is pointless.
            self.first(|kv| kv.is_none_or(|kv| kv.key == own_key || kv.create_revision >= written))
                .await
        };
        let interrupted = on_signal(&mut signals, Err(failure("context canceled")));
        let response = block_on(future::or(
            acquired,
            future::or(interrupted, async { Err(expired.as_mut().await) }),
        ))?;
        if response.kvs.first().is_none_or(|kv| kv.key != own_key) {
            return Err(failure(format!(
                "key {key} was deleted while waiting for the lock or election"
            )));
        }

        let Some((program, args)) = command.split_first() else {
            self.session.show(&response)?;
            let interrupted = on_signal(&mut signals, Ok(()));
            return block_on(future::or(interrupted, async { Err(expired.as_mut().await) }));
        };
        let mut command = Command::new(lossless::os_string(program));
        command.args(args.iter().map(|arg| lossless::os_string(arg))).stdin(Stdio::null());
        command
            .env("ETCD_LOCK_KEY", lossless::os_string(&key))
            .env("ETCD_LOCK_REV", response.header.unwrap_or_default().revision.to_string());
        let done = smol::unblock(move || command.status());
        // The command keeps running if the lease expires. Revoking the lease then reports the loss.
        let lost = async {
            expired.as_mut().await;
            future::pending().await
        };
        match block_on(future::or(done, lost)) {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => {
                let code = status.code().and_then(|code| u8::try_from(code).ok());
                Err(CommandError::new(code.unwrap_or(u8::MAX), ended(status)))
            }
            Err(error) => Err(failure(format!("{program}: {error}"))),
        }
    }
}
