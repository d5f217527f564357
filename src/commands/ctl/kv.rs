//! `get`, `put` and `del`.

use std::thread;
use std::time::Duration;

use bramble_core::config::lossless;
use bramble_core::config::value::Form;
use bramble_core::go::{quote, quote_bytes};
use bramble_core::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use bramble_core::pb::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RangeStreamResponse,
};

use super::Exit;
use crate::client::{Failure, RANGE_STREAM, block_on, timeout_after};
use crate::frontend::flags::{CommandLine, Flag, flag, lease_id, switch};
use crate::frontend::output::Format;
use crate::frontend::prefix::prefix_range;
use crate::frontend::session::{Session, call_and_show};

/// Flags of `get`.
pub const GET: &[Flag] = &[
    switch("prefix", "read all keys that start with KEY"),
    switch("from-key", "read all keys that sort at or after KEY"),
    flag("limit", Form::Number, "0", "return at most this many keys; 0 means no limit"),
    flag(
        "rev",
        Form::Number,
        "0",
        "read the keys as they were at this revision; 0 means the latest",
    ),
    flag("order", Form::Text, "", "sort direction: ASCEND or DESCEND"),
    flag("sort-by", Form::Text, "", "field to sort by: CREATE, KEY, MODIFY, VALUE or VERSION"),
    switch("keys-only", "print keys without their values"),
    switch("count-only", "print only the number of keys; requires --write-out=fields"),
    switch("print-value-only", "print values without their keys; requires --write-out=simple"),
    flag("consistency", Form::Text, "l", CONSISTENCY_HELP),
    flag("min-mod-rev", Form::Number, "0", "skip keys last modified before this revision"),
    flag("max-mod-rev", Form::Number, "0", "skip keys last modified after this revision"),
    flag("min-create-rev", Form::Number, "0", "skip keys created before this revision"),
    flag("max-create-rev", Form::Number, "0", "skip keys created after this revision"),
    switch("stream", "receive the result in chunks, using the RangeStream RPC"),
];

/// The help text of `--consistency`.
pub const CONSISTENCY_HELP: &str =
    "l for a linearizable read; s for a serializable read, which needs no quorum but may be stale";

/// Flags of `put`.
pub const PUT: &[Flag] = &[
    flag(
        "lease",
        Form::Text,
        "0",
        "attach the key to this lease (hexadecimal id), so that it expires with the lease",
    ),
    switch("prev-kv", "also print the previous key and value"),
    switch("ignore-value", "keep the key's current value"),
    switch("ignore-lease", "keep the key's current lease"),
];

/// Flags of `del`.
pub const DEL: &[Flag] = &[
    switch("prefix", "delete all keys that start with KEY"),
    switch("from-key", "delete all keys that sort at or after KEY"),
    switch("range", "delete from KEY to END without the two-second safety delay"),
    switch("prev-kv", "also print the deleted keys and values"),
];

/// Returns the key and range end selected by the arguments, `--prefix` and `--from-key`.
fn range(line: &CommandLine) -> Result<(Vec<u8>, Vec<u8>), Exit> {
    let key = lossless::bytes(&line.args[0]);
    let prefix = line.is_on("prefix");
    let from_key = line.is_on("from-key");
    if let Some(end) = line.args.get(1) {
        if prefix || from_key {
            let why = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
            return Err(Exit::bad_args(why));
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

fn check_exclusive(line: &CommandLine, one: &str, other: &str) -> Result<(), Exit> {
    if line.is_on(one) && line.is_on(other) {
        return Err(Exit::bad_args(format!(
            "`--{one}` and `--{other}` cannot be set at the same time, choose one"
        )));
    }
    Ok(())
}

/// Whether `--consistency` selects a serializable read.
pub fn is_serializable(line: &CommandLine) -> Result<bool, Exit> {
    match line.text("consistency") {
        "s" => Ok(true),
        "l" => Ok(false),
        other => Err(Exit::bad_feature(format!("unknown consistency flag {}", quote(other)))),
    }
}

/// Builds the request of `get`.
pub fn range_request(line: &CommandLine) -> Result<RangeRequest, Exit> {
    if line.args.is_empty() {
        return Err(Exit::bad_args(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    }
    check_exclusive(line, "prefix", "from-key")?;
    check_exclusive(line, "keys-only", "count-only")?;
    let serializable = is_serializable(line)?;
    let (key, range_end) = range(line)?;
    let order = match &*line.text("order").to_uppercase() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(Exit::bad_feature(format!("bad sort order {}", line.text("order")))),
    };
    let target = match &*line.text("sort-by").to_uppercase() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(Exit::bad_feature(format!("bad sort target {}", line.text("sort-by")))),
    };
    // Ascending key order is the default, and an explicit sort makes the server read all keys
    // first.
    let order = if (target, order) == (SortTarget::Key, SortOrder::Ascend) {
        SortOrder::None
    } else {
        order
    };
    let bound = |name: &str| line.number(name).max(0);
    for (min, max, names) in [
        ("min-create-rev", "max-create-rev", "CreateRev"),
        ("min-mod-rev", "max-mod-rev", "ModRev"),
    ] {
        if bound(max) > 0 && bound(min) > bound(max) {
            let why = format!("getMin{names}(={}) > getMax{names}(={})", bound(min), bound(max));
            return Err(Exit::bad_feature(why));
        }
    }
    Ok(RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        limit: line.number("limit"),
        revision: bound("rev"),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable,
        keys_only: line.is_on("keys-only"),
        count_only: line.is_on("count-only"),
        min_mod_revision: bound("min-mod-rev"),
        max_mod_revision: bound("max-mod-rev"),
        min_create_revision: bound("min-create-rev"),
        max_create_revision: bound("max-create-rev"),
    })
}

/// `get KEY [END]`
pub fn get(line: &CommandLine) -> Result<(), Exit> {
    let request = range_request(line)?;
    let mut session = Session::open(line)?;
    let response = if line.is_on("stream") {
        range_stream(&mut session, &request)?
    } else {
        session.call(&request)?
    };
    if request.count_only && session.out.format != Format::Fields {
        return Err(Exit::bad_args("--count-only is only for `--write-out=fields`"));
    }
    session.out.values_only = line.is_on("print-value-only");
    if session.out.values_only && session.out.format != Format::Simple {
        return Err(Exit::bad_args("print-value-only is only for `--write-out=simple`"));
    }
    session.show(&response)
}

/// Calls `RangeStream` and merges the chunks into one response.
fn range_stream(session: &mut Session, request: &RangeRequest) -> Result<RangeResponse, Exit> {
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

/// Builds the request of `put`. Reads the value from stdin if it is not an argument.
pub fn put_request(line: &CommandLine) -> Result<PutRequest, Exit> {
    let too_few =
        || Exit::bad_args("put command needs 1 argument and input from stdin or 2 arguments");
    let key = lossless::bytes(line.args.first().ok_or_else(too_few)?);
    let ignore_value = line.is_on("ignore-value");
    if ignore_value && line.args.len() > 1 {
        return Err(Exit::bad_args("put command needs only 1 argument when 'ignore-value' is set"));
    }
    let value = if ignore_value { Vec::new() } else { line.arg_or_stdin(1).ok_or_else(too_few)? };
    Ok(PutRequest {
        key: key.into(),
        value: value.into(),
        lease: lease_id(line.text("lease"), "")?,
        prev_kv: line.is_on("prev-kv"),
        ignore_value,
        ignore_lease: line.is_on("ignore-lease"),
    })
}

/// `put KEY [VALUE]`
pub fn put(line: &CommandLine) -> Result<(), Exit> {
    let request = put_request(line)?;
    call_and_show(line, &request)
}

/// Builds the request of `del`. For two arguments without `--range`, it warns and sleeps for two
/// seconds so that the user can cancel.
pub fn delete_request(line: &CommandLine) -> Result<DeleteRangeRequest, Exit> {
    if line.args.is_empty() || line.args.len() > 2 {
        return Err(Exit::bad_args(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    }
    check_exclusive(line, "prefix", "from-key")?;
    let (key, range_end) = range(line)?;
    if line.args.len() == 2 && !line.is_on("range") {
        eprintln_lossy!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to cancel. You can \
             provide `--range` flag to avoid the delay.",
            quote_bytes(&key),
            quote_bytes(&range_end)
        );
        thread::sleep(Duration::from_secs(2));
    }
    Ok(DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        prev_kv: line.is_on("prev-kv"),
    })
}

/// `del KEY [END]`
pub fn del(line: &CommandLine) -> Result<(), Exit> {
    let request = delete_request(line)?;
    let mut session = Session::open(line)?;
    let response = if request.range_end.is_empty() {
        session.call(&request)?
    } else {
        session.call_long(&request)?
    };
    session.show(&response)
}
