//! `make-mirror`: copies keys to another cluster and then forwards changes to them. Leases are not
//! mirrored, so a copied key has no lease.

use std::time::{Duration, Instant};

use argh::{ArgsInfo, FromArgs};
use bramble_core::config::lossless;
use bramble_core::pb::etcdserverpb::request_op::Request;
use bramble_core::pb::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use bramble_core::pb::mvccpb::event::EventType;
use bytes::Bytes;

use crate::client::{Client, Endpoint, Failure, Options, block_on, timeout_after};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::prefix::prefix_range;
use crate::frontend::session::{Session, log_in, login, tls};
use crate::frontend::watch_stream::{WatchStream, reason};
use crate::terminal::{CommandError, failure, misuse};

/// The number of keys per range request.
const BATCH: i64 = 1000;
/// The payload limit of a transaction, well below etcd's default request size limit.
const MAX_TXN_BYTES: usize = 1 << 20;
/// How often the number of mirrored keys is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Batches writes to the destination cluster into transactions.
struct Mirror {
    destination: Client,
    prefix: Vec<u8>,
    new_prefix: Vec<u8>,
    max_ops: usize,
    pending: Vec<RequestOp>,
    bytes: usize,
    count: u64,
    reported: Instant,
}

impl Mirror {
    fn key(&self, key: &[u8]) -> Bytes {
        [&self.new_prefix, key.trim_prefix(&*self.prefix)].concat().into()
    }

    async fn add(&mut self, request: Request, bytes: usize) -> Result<(), Failure> {
        if self.pending.len() >= self.max_ops || self.bytes + bytes > MAX_TXN_BYTES {
            self.flush().await?;
        }
        self.pending.push(RequestOp { request: Some(request) });
        self.bytes += bytes;
        self.count += 1;
        if self.reported.elapsed() > REPORT_INTERVAL {
            self.reported = Instant::now();
            println_lossy!("{}", self.count);
        }
        Ok(())
    }

    async fn put(&mut self, key: &[u8], value: Bytes) -> Result<(), Failure> {
        let key = self.key(key);
        let bytes = key.len() + value.len();
        self.add(Request::RequestPut(PutRequest { key, value, ..PutRequest::default() }), bytes)
            .await
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        if !self.pending.is_empty() {
            let success = std::mem::take(&mut self.pending);
            self.destination.call(&TxnRequest { success, ..TxnRequest::default() }, None).await?;
        }
        self.bytes = 0;
        Ok(())
    }
}

/// Copy keys to the cluster at DESTINATION and keep them up to date
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "make-mirror")]
pub struct MakeMirrorArgs {
    #[argh(positional, arg_name = "DESTINATION")]
    args: Vec<String>,
    /// mirror only the keys that start with this prefix
    #[argh(option, arg_name = "TEXT", default = "String::new()")]
    prefix: String,
    /// replace --prefix with this prefix in the destination
    #[argh(option, arg_name = "TEXT", default = "String::new()")]
    dest_prefix: String,
    /// strip --prefix from the keys in the destination
    #[argh(switch)]
    no_dest_prefix: bool,
    /// skip the initial copy and mirror the changes from this revision on
    #[argh(option, arg_name = "N", default = "0")]
    rev: i64,
    /// maximum number of operations per destination transaction (default: 128)
    #[argh(option, arg_name = "N", default = "128")]
    max_txn_ops: i64,
    /// exit after the initial copy instead of following changes
    #[argh(switch)]
    once: bool,
    /// PEM file with the CA certificates that verify the destination
    #[argh(option, arg_name = "TEXT")]
    dest_cacert: Option<String>,
    /// PEM file with the client certificate for the destination
    #[argh(option, arg_name = "TEXT")]
    dest_cert: Option<String>,
    /// PEM file with the private key of --dest-cert
    #[argh(option, arg_name = "TEXT")]
    dest_key: Option<String>,
    /// like --insecure-transport, for the destination (default: true)
    #[argh(option, arg_name = "BOOL", default = "true")]
    dest_insecure_transport: bool,
    /// log in to the destination as NAME:PASSWORD, or as NAME with a password prompt
    #[argh(option, arg_name = "TEXT", default = "String::new()")]
    dest_user: String,
    /// password for --dest-user, which is then taken as the name only
    #[argh(option, arg_name = "TEXT", default = "String::new()")]
    dest_password: String,
}

impl Run for MakeMirrorArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [endpoint] = &self.args[..] else {
            return Err(misuse("make-mirror takes one destination argument"));
        };
        if self.no_dest_prefix && !self.dest_prefix.is_empty() {
            let why =
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
            return Err(misuse(why));
        }
        // etcdctl asks for the destination's password first.
        let credentials = login(&self.dest_user, &self.dest_password, "Destination Password: ")?;
        let mut session = Session::open(line)?;
        let prefix = self.prefix.as_str();
        let new_prefix = match self.dest_prefix.as_str() {
            _ if self.no_dest_prefix => "",
            "" => prefix,
            other => other,
        };
        let options = Options {
            endpoints: vec![Endpoint::parse(endpoint)],
            tls: tls(
                line,
                "dest-",
                self.dest_cacert.as_deref(),
                self.dest_cert.as_deref(),
                self.dest_key.as_deref(),
            )?,
            always_tls: !self.dest_insecure_transport,
            credentials,
            ..session.client.options().clone()
        };
        let mut mirror = Mirror {
            destination: Client::new(options),
            prefix: lossless::bytes(prefix),
            new_prefix: lossless::bytes(new_prefix),
            max_ops: usize::try_from(self.max_txn_ops).ok().filter(|max| *max > 0).unwrap_or(1),
            pending: Vec::new(),
            bytes: 0,
            count: 0,
            reported: Instant::now(),
        };
        log_in(&mut mirror.destination, session.timeout)?;
        let since = self.rev;
        block_on(async {
            let revision = if since > 0 {
                since - 1
            } else {
                copy_existing(&mut session.client, &mut mirror).await?
            };
            if self.once {
                println_lossy!("{}", mirror.count);
                return Ok(());
            }
            follow_changes(&mut session.client, &mut mirror, revision + 1).await
        })
    }
}

/// Copies all existing keys at a single revision, and returns that revision.
async fn copy_existing(source: &mut Client, mirror: &mut Mirror) -> Result<i64, CommandError> {
    let (key, range_end) = prefix_range(&mirror.prefix);
    let mut request = RangeRequest { key, range_end, limit: BATCH, ..RangeRequest::default() };
    loop {
        let response = source.call(&request, None).await?;
        if request.revision == 0 {
            request.revision = response.header.unwrap_or_default().revision;
        }
        let last = response.kvs.last().map(|kv| kv.key.clone());
        for kv in response.kvs {
            mirror.put(&kv.key, kv.value).await?;
        }
        match last.filter(|_| response.more) {
            Some(last) => request.key = [&last[..], &[0]].concat().into(),
            None => break,
        }
    }
    mirror.flush().await?;
    Ok(request.revision)
}

/// Forwards changes in revision order. The changes of one revision share a transaction unless they
/// exceed its limits.
async fn follow_changes(
    source: &mut Client,
    mirror: &mut Mirror,
    start_revision: i64,
) -> Result<(), CommandError> {
    let (key, range_end) = prefix_range(&mirror.prefix);
    let mut events = WatchStream::default();
    events.add(
        source,
        WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() },
    )?;
    loop {
        let Some(notification) =
            timeout_after(Some(REPORT_INTERVAL), events.next(source)).await.transpose()?
        else {
            println_lossy!("{}", mirror.count);
            continue;
        };
        if notification.response.canceled {
            return Err(failure(reason(&notification.response)));
        }
        let mut revision = 0;
        for event in notification.response.events {
            let is_put = event.r#type() == EventType::Put;
            let kv = event.kv.unwrap_or_default();
            if kv.mod_revision != revision {
                mirror.flush().await?;
                revision = kv.mod_revision;
            }
            if is_put {
                mirror.put(&kv.key, kv.value).await?;
            } else {
                let key = mirror.key(&kv.key);
                mirror
                    .add(
                        Request::RequestDeleteRange(DeleteRangeRequest {
                            key,
                            ..DeleteRangeRequest::default()
                        }),
                        kv.key.len(),
                    )
                    .await?;
            }
        }
        mirror.flush().await?;
    }
}
