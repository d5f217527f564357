//! `get`, `put` and `del`.

use std::io::Read as _;
use std::thread;
use std::time::Duration;

use argh::{ArgsInfo, FromArgs};
use bramble_core::config::lossless;
use bramble_core::go::{quote, quote_bytes};
use bramble_core::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use bramble_core::pb::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RangeStreamResponse,
};

use crate::client::{Failure, RANGE_STREAM, block_on, timeout_after};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::output::Format;
use crate::frontend::prefix::prefix_range;
use crate::frontend::session::{Session, call_and_show};
use crate::frontend::values::lease_id;
use crate::terminal::{CommandError, misuse};

/// Returns the key and range end selected by the arguments, `--prefix` and `--from-key`.
fn range(
    args: &[String],
    prefix: bool,
    from_key: bool,
) -> Result<(Vec<u8>, Vec<u8>), CommandError> {
    let key = lossless::bytes(&args[0]);
    if let Some(end) = args.get(1) {
        if prefix || from_key {
            let why = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
            return Err(misuse(why));
        }
        return Ok((key, lossless::bytes(end)));
    }
    Ok(match (prefix, from_key) {
        (false, false) => (key, Vec::new()),
        // An empty key selects the whole key space.
        _ if key.is_empty() => (vec![0], vec![0]),
        (true, _) => prefix_range(&key),
        (false, true) => (key, vec![0]),
    })
}

fn check_exclusive(has_both: bool, one: &str, other: &str) -> Result<(), CommandError> {
    if has_both {
        return Err(misuse(format!(
            "`--{one}` and `--{other}` cannot be set at the same time, choose one"
        )));
    }
    Ok(())
}

/// Whether `--consistency` selects a serializable read.
pub fn is_serializable(consistency: &str) -> Result<bool, CommandError> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        other => {
            Err(CommandError::bad_feature(format!("unknown consistency flag {}", quote(other))))
        }
    }
}

/// Read a key, or the keys from KEY up to but excluding END
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "get")]
pub struct GetArgs {
    #[argh(positional, arg_name = "KEY [END]")]
    args: Vec<String>,
    /// read all keys that start with KEY
    #[argh(switch)]
    prefix: bool,
    /// read all keys that sort at or after KEY
    #[argh(switch)]
    from_key: bool,
    /// return at most this many keys; 0 means no limit
    #[argh(option, arg_name = "N", default = "0")]
    limit: i64,
    /// read the keys as they were at this revision; 0 means the latest
    #[argh(option, arg_name = "N", default = "0")]
    rev: i64,
    /// sort direction: ASCEND or DESCEND
    #[argh(option, arg_name = "TEXT", default = "String::new()")]
    order: String,
    /// field to sort by: CREATE, KEY, MODIFY, VALUE or VERSION
    #[argh(option, arg_name = "TEXT", default = "String::new()")]
    sort_by: String,
    /// print keys without their values
    #[argh(switch)]
    keys_only: bool,
    /// print only the number of keys; requires --write-out=fields
    #[argh(switch)]
    count_only: bool,
    /// print values without their keys; requires --write-out=simple
    #[argh(switch)]
    print_value_only: bool,
    /// l for a linearizable read; s for a serializable read, which needs no quorum but may be stale
    /// (default: l)
    #[argh(option, arg_name = "TEXT", default = r#""l".into()"#)]
    consistency: String,
    /// skip keys last modified before this revision
    #[argh(option, arg_name = "N", default = "0")]
    min_mod_rev: i64,
    /// skip keys last modified after this revision
    #[argh(option, arg_name = "N", default = "0")]
    max_mod_rev: i64,
    /// skip keys created before this revision
    #[argh(option, arg_name = "N", default = "0")]
    min_create_rev: i64,
    /// skip keys created after this revision
    #[argh(option, arg_name = "N", default = "0")]
    max_create_rev: i64,
    /// receive the result in chunks, using the RangeStream RPC
    #[argh(switch)]
    stream: bool,
}

/// Builds the request of `get`.
pub fn range_request(get: &GetArgs) -> Result<RangeRequest, CommandError> {
    if get.args.is_empty() {
        return Err(misuse(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    }
    check_exclusive(get.prefix && get.from_key, "prefix", "from-key")?;
    check_exclusive(get.keys_only && get.count_only, "keys-only", "count-only")?;
    let serializable = is_serializable(&get.consistency)?;
    let (key, range_end) = range(&get.args, get.prefix, get.from_key)?;
    let order = match &*get.order.to_uppercase() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(CommandError::bad_feature(format!("bad sort order {}", get.order))),
    };
    let target = match &*get.sort_by.to_uppercase() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(CommandError::bad_feature(format!("bad sort target {}", get.sort_by))),
    };
    // Ascending key order is the default, and an explicit sort makes the server read all keys
    // first.
    let order = if (target, order) == (SortTarget::Key, SortOrder::Ascend) {
        SortOrder::None
    } else {
        order
    };
    for (min, max, names) in [
        (get.min_create_rev, get.max_create_rev, "CreateRev"),
        (get.min_mod_rev, get.max_mod_rev, "ModRev"),
    ] {
        if max > 0 && min > max {
            let why = format!("getMin{names}(={min}) > getMax{names}(={max})");
            return Err(CommandError::bad_feature(why));
        }
    }
    Ok(RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        limit: get.limit,
        revision: get.rev.max(0),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable,
        keys_only: get.keys_only,
        count_only: get.count_only,
        min_mod_revision: get.min_mod_rev.max(0),
        max_mod_revision: get.max_mod_rev.max(0),
        min_create_revision: get.min_create_rev.max(0),
        max_create_revision: get.max_create_rev.max(0),
    })
}

impl Run for GetArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let request = range_request(&self)?;
        let mut session = Session::open(line)?;
        let response = if self.stream {
            range_stream(&mut session, &request)?
        } else {
            session.call(&request)?
        };
        if request.count_only && session.out.format != Format::Fields {
            return Err(misuse("--count-only is only for `--write-out=fields`"));
        }
        session.out.values_only = self.print_value_only;
        if session.out.values_only && session.out.format != Format::Simple {
            return Err(misuse("print-value-only is only for `--write-out=simple`"));
        }
        session.show(&response)
    }
}

/// Calls `RangeStream` and merges the chunks into one response.
fn range_stream(
    session: &mut Session,
    request: &RangeRequest,
) -> Result<RangeResponse, CommandError> {
    let limit = session.timeout;
    let receive = async {
        let (connection, call) =
            session.client.start_stream(RANGE_STREAM, request, Some(limit)).await?;
        let mut merged = RangeResponse::default();
        while let Some(chunk) = connection.next::<RangeStreamResponse>(call).await? {
            let chunk = chunk.range_response.unwrap_or_default();
            merged.header = chunk.header.or(merged.header);
            merged.kvs.extend(chunk.kvs);
            merged.more |= chunk.more;
            merged.count = chunk.count.max(merged.count);
        }
        Ok(merged)
    };
    let timed_out = Err(Failure::TimedOut { because: None });
    Ok(block_on(timeout_after(Some(limit), receive)).unwrap_or(timed_out)?)
}

/// Write a key; reads the value from stdin if VALUE is omitted
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "put")]
pub struct PutArgs {
    #[argh(positional, arg_name = "KEY [VALUE]")]
    args: Vec<String>,
    /// attach the key to this lease (hexadecimal id), so that it expires with the lease
    #[argh(option, arg_name = "TEXT", default = r#""0".into()"#)]
    lease: String,
    /// also print the previous key and value
    #[argh(switch)]
    prev_kv: bool,
    /// keep the key's current value
    #[argh(switch)]
    ignore_value: bool,
    /// keep the key's current lease
    #[argh(switch)]
    ignore_lease: bool,
}

/// Builds the request of `put`. Reads the value from stdin if it is not an argument.
pub fn put_request(put: &PutArgs) -> Result<PutRequest, CommandError> {
    let too_few = || misuse("put command needs 1 argument and input from stdin or 2 arguments");
    let key = lossless::bytes(put.args.first().ok_or_else(too_few)?);
    let ignore_value = put.ignore_value;
    if ignore_value && put.args.len() > 1 {
        return Err(misuse("put command needs only 1 argument when 'ignore-value' is set"));
    }
    let value = match put.args.get(1) {
        Some(value) => lossless::bytes(value),
        None if ignore_value => Vec::new(),
        None => read_stdin().ok_or_else(too_few)?,
    };
    Ok(PutRequest {
        key: key.into(),
        value: value.into(),
        lease: lease_id(&put.lease, "")?,
        prev_kv: put.prev_kv,
        ignore_value,
        ignore_lease: put.ignore_lease,
    })
}

/// All of stdin. `None` if it is empty or unreadable.
fn read_stdin() -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    std::io::stdin().read_to_end(&mut bytes).ok().filter(|count| *count > 0).map(|_| bytes)
}

impl Run for PutArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let request = put_request(&self)?;
        call_and_show(line, &request)
    }
}

/// Delete a key, or the keys from KEY up to but excluding END
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "del")]
pub struct DelArgs {
    #[argh(positional, arg_name = "KEY [END]")]
    args: Vec<String>,
    /// delete all keys that start with KEY
    #[argh(switch)]
    prefix: bool,
    /// delete all keys that sort at or after KEY
    #[argh(switch)]
    from_key: bool,
    /// delete from KEY to END without the two-second safety delay
    #[argh(switch)]
    range: bool,
    /// also print the deleted keys and values
    #[argh(switch)]
    prev_kv: bool,
}

/// Builds the request of `del`. For two arguments without `--range`, it warns and sleeps for two
/// seconds so that the user can cancel.
pub fn delete_request(del: &DelArgs) -> Result<DeleteRangeRequest, CommandError> {
    if del.args.is_empty() || del.args.len() > 2 {
        return Err(misuse(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    }
    check_exclusive(del.prefix && del.from_key, "prefix", "from-key")?;
    let (key, range_end) = range(&del.args, del.prefix, del.from_key)?;
    if del.args.len() == 2 && !del.range {
        eprintln_lossy!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to cancel. You can \
             provide `--range` flag to avoid the delay.",
            quote_bytes(&key),
            quote_bytes(&range_end)
        );
        thread::sleep(Duration::from_secs(2));
    }
    Ok(DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: del.prev_kv })
}

impl Run for DelArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let request = delete_request(&self)?;
        let mut session = Session::open(line)?;
        let response = if request.range_end.is_empty() {
            session.call(&request)?
        } else {
            session.call_long(&request)?
        };
        session.show(&response)
    }
}
