//! Output of key-value and watch responses.

use std::sync::LazyLock;

use bramble_core::go::quote_bytes;
use bramble_core::pb::etcdserverpb::response_op::Response;
use bramble_core::pb::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseOp, TxnResponse, WatchResponse,
};
use bramble_core::pb::mvccpb::KeyValue;

use super::{Printable, encoded, header_lines, json, lease};
use crate::frontend::output::Output;

/// The form `\xNN` of every byte.
static HEX_ESCAPES: LazyLock<[[u8; 4]; 256]> = LazyLock::new(|| {
    let digits = b"0123456789abcdef";
    std::array::from_fn(|byte| [b'\\', b'x', digits[byte >> 4], digits[byte & 0xf]])
});

fn hex_escapes(bytes: &[u8]) -> Vec<[u8; 4]> {
    let escapes = &*HEX_ESCAPES;
    bytes.iter().map(|byte| escapes[usize::from(*byte)]).collect()
}

/// Writes each key and each value on a line of its own.
fn lines<'a>(kvs: impl IntoIterator<Item = &'a KeyValue>, out: &mut Output) {
    let has_keys = !out.values_only;
    for part in
        kvs.into_iter().flat_map(|kv| [has_keys.then_some(&kv.key), Some(&kv.value)]).flatten()
    {
        match out.hex {
            true => out.bytes(hex_escapes(part).as_flattened()),
            false => out.bytes(part),
        }
        out.bytes(b"\n");
    }
}

fn kv_fields<'a>(prefix: &str, kvs: impl IntoIterator<Item = &'a KeyValue>, out: &mut Output) {
    let hex = out.hex;
    let mut field = |name: &str, value: String| out.field(&format!("{prefix}{name}"), value);
    for kv in kvs {
        field("Key", quote_bytes(&kv.key));
        field("CreateRevision", kv.create_revision.to_string());
        field("ModRevision", kv.mod_revision.to_string());
        field("Version", kv.version.to_string());
        field("Value", quote_bytes(&kv.value));
        field("Lease", lease(kv.lease, hex));
    }
}

impl Printable for RangeResponse {
    fn simple(&self, out: &mut Output) {
        lines(&self.kvs, out);
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        kv_fields("", &self.kvs, out);
        out.field("More", self.more);
        out.field("Count", self.count);
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::range(self));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(self)
    }
}

impl Printable for PutResponse {
    fn simple(&self, out: &mut Output) {
        out.line("OK");
        lines(&self.prev_kv, out);
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        kv_fields("Prev", &self.prev_kv, out);
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::put(self));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(self)
    }
}

impl Printable for DeleteRangeResponse {
    fn simple(&self, out: &mut Output) {
        out.line(self.deleted);
        lines(&self.prev_kvs, out);
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        out.field("Deleted", self.deleted);
        kv_fields("Prev", &self.prev_kvs, out);
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::delete_range(self));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(self)
    }
}

fn printable(op: &ResponseOp) -> Option<&dyn Printable> {
    match op.response.as_ref()? {
        Response::ResponseRange(response) => Some(response),
        Response::ResponsePut(response) => Some(response),
        Response::ResponseDeleteRange(response) => Some(response),
        Response::ResponseTxn(response) => Some(response),
    }
}

impl Printable for TxnResponse {
    fn simple(&self, out: &mut Output) {
        out.line(if self.succeeded { "SUCCESS" } else { "FAILURE" });
        for response in self.responses.iter().filter_map(printable) {
            out.line("");
            response.simple(out);
        }
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        out.field("Succeeded", self.succeeded);
        for response in self.responses.iter().filter_map(printable) {
            response.fields(out);
        }
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::txn(self));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(self)
    }
}

impl Printable for WatchResponse {
    fn simple(&self, out: &mut Output) {
        for event in &self.events {
            out.line(event.r#type().as_str_name());
            lines(event.prev_kv.iter().chain(&event.kv), out);
        }
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        for event in &self.events {
            out.field("Type", event.r#type().as_str_name());
            kv_fields("Prev", &event.prev_kv, out);
            kv_fields("", &event.kv, out);
        }
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::watch(self));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(&WatchResponse {
            watch_id: 0,
            cancel_reason: String::new(),
            fragment: false,
            ..self.clone()
        })
    }
}
