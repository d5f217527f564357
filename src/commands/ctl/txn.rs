//! `txn`: reads comparisons, success operations and failure operations from stdin. An empty line
//! ends each section.

use std::io::{self, BufRead};

use argh::{ArgsInfo, FromArgs};
use bramble_core::config::lossless;
use bramble_core::go::quote_bytes;
use bramble_core::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use bramble_core::pb::etcdserverpb::request_op::Request;
use bramble_core::pb::etcdserverpb::{Compare, RequestOp, TxnRequest};

use super::kv;
use super::tokenize::{split, unquote};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::session::Session;
use crate::frontend::syntax::Parser;
use crate::frontend::values::{integer, require_no_args};
use crate::terminal::CommandError;

/// Run a transaction read from stdin; use -i to be prompted for its parts
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "txn")]
pub struct TxnArgs {
    #[argh(positional, hidden_help)]
    args: Vec<String>,
    /// print a prompt before each section of the input
    #[argh(switch, short = 'i')]
    interactive: bool,
}

impl Run for TxnArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        require_no_args(&self.args, "txn command does not accept argument")?;
        let mut session = Session::open(line)?;
        let mut prompt = |text: &str| match self.interactive {
            true => {
                session.out.line(text);
                session.out.flush()
            }
            false => Ok(()),
        };
        prompt("compares:")?;
        let compare = read_section(compare)?;
        prompt("success requests (get, put, del):")?;
        let success = read_section(operation)?;
        prompt("failure requests (get, put, del):")?;
        let failure = read_section(operation)?;
        let response = session.call_without_timeout(&TxnRequest { compare, success, failure })?;
        session.show(&response)
    }
}

/// Parses each line of stdin with `read`, up to an empty line.
fn read_section<T>(read: impl Fn(&str) -> Result<T, CommandError>) -> Result<Vec<T>, CommandError> {
    let mut found = Vec::new();
    loop {
        let mut line = Vec::new();
        let count = io::stdin()
            .lock()
            .read_until(b'\n', &mut line)
            .map_err(|error| CommandError::invalid_input(error.to_string()))?;
        if count == 0 || !line.ends_with(b"\n") {
            return Err(CommandError::invalid_input("EOF"));
        }
        match lossless::encode(&line).trim() {
            "" => return Ok(found),
            line => found.push(read(line)?),
        }
    }
}

/// Parses an operation such as `put a 1`. It accepts the flags of the command with that name.
fn operation(text: &str) -> Result<RequestOp, CommandError> {
    let words = split(text).map_err(CommandError::invalid_input)?;
    if words.len() < 2 {
        return Err(CommandError::invalid_input(format!("invalid txn compare request: {text}")));
    }
    let invalid = |_: String| CommandError::invalid_input(format!("invalid txn request: {text}"));
    let mut parser = Parser::default();
    let args = &words[1..];
    let request = match &*words[0] {
        "get" => Request::RequestRange(kv::range_request(&parser.parse(args).map_err(invalid)?)?),
        "put" => Request::RequestPut(kv::put_request(&parser.parse(args).map_err(invalid)?)?),
        "del" => {
            Request::RequestDeleteRange(kv::delete_request(&parser.parse(args).map_err(invalid)?)?)
        }
        _ => return Err(invalid(String::new())),
    };
    Ok(RequestOp { request: Some(request) })
}

/// Parses a comparison such as `mod("a") = "2"`.
fn compare(text: &str) -> Result<Compare, CommandError> {
    let malformed =
        |why: &str| CommandError::invalid_input(format!("malformed comparison: {text}{why}"));
    let (target, rest) = text.split_once('(').ok_or_else(|| malformed(""))?;
    // Keep the parts that parse, because etcdctl's error message quotes them.
    let mut key = String::new();
    let mut operator = "";
    let mut value = None;
    if let Some((found, rest)) = unquote(rest) {
        key = found;
        if let Some(rest) = rest.strip_prefix(')') {
            let rest = rest.trim_start();
            let (word, rest) = rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
            operator = word;
            value = unquote(rest.trim_start()).map(|(value, _)| value);
        }
    }
    let Some(value) = value else {
        return Err(malformed(&format!(
            "; got {target}({}) {operator} \"\"",
            quote_bytes(&lossless::bytes(&key))
        )));
    };
    let result = match operator {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(malformed(&format!(" (unknown operator {operator})"))),
    };
    let number = |base| {
        integer(&value, base, "ParseInt").map_err(|_| {
            CommandError::invalid_input(format!("invalid txn compare request: {text}"))
        })
    };
    let (target, target_union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "val" | "value" => {
            (CompareTarget::Value, TargetUnion::Value(lossless::bytes(&value).into()))
        }
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        _ => return Err(malformed(&format!(" (unknown target {target})"))),
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: lossless::bytes(&key).into(),
        range_end: Default::default(),
        target_union: Some(target_union),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_comparisons() {
        let read = compare(r#"mod("a b") > "2""#).unwrap();
        assert_eq!(
            (&*read.key, read.result(), read.target_union),
            (&b"a b"[..], CompareResult::Greater, Some(TargetUnion::ModRevision(2)))
        );
        let lease = compare(r#"lease("a") = "1f""#).unwrap();
        assert_eq!(lease.target_union, Some(TargetUnion::Lease(31)));
        for (text, why) in [
            ("x", "malformed comparison: x"),
            (r#"value("a") ="#, r#"malformed comparison: value("a") =; got value("a") = """#),
            (
                r#"value("a") ~ "1""#,
                r#"malformed comparison: value("a") ~ "1" (unknown operator ~)"#,
            ),
            (r#"age("a") = "1""#, r#"malformed comparison: age("a") = "1" (unknown target age)"#),
            (r#"mod("a") = "x""#, r#"invalid txn compare request: mod("a") = "x""#),
        ] {
            assert_eq!(compare(text).unwrap_err(), CommandError::invalid_input(why));
        }
    }

    #[test]
    fn operations_accept_command_flags() {
        let Some(Request::RequestRange(range)) =
            operation("get a/ --prefix --limit 2").unwrap().request
        else {
            panic!("a range")
        };
        assert_eq!((&*range.key, &*range.range_end, range.limit), (&b"a/"[..], &b"a0"[..], 2));
        assert_eq!(
            operation("nonsense a").unwrap_err(),
            CommandError::invalid_input("invalid txn request: nonsense a")
        );
        assert_eq!(
            operation("put").unwrap_err(),
            CommandError::invalid_input("invalid txn compare request: put")
        );
    }
}
