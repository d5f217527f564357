//! Output of key-value and watch responses.

use super::{Printable, encoded, header_lines, json, lease};
use crate::ctl::output::Output;
use crate::go::quote_bytes;
use crate::json::to_string;
use crate::pb::etcdserverpb::response_op::Response;
use crate::pb::etcdserverpb::{DeleteRangeResponse, PutResponse, RangeResponse, ResponseOp, TxnResponse, WatchResponse};
use crate::pb::mvccpb::KeyValue;

/// Writes the key and the value on one line each.
fn lines(kv: &KeyValue, out: &mut Output) {
    let hex = |bytes: &[u8]| bytes.iter().flat_map(|byte| format!("\\x{byte:02x}").into_bytes()).collect::<Vec<u8>>();
    let parts = if out.values_only { [None, Some(&kv.value)] } else { [Some(&kv.key), Some(&kv.value)] };
    for part in parts.into_iter().flatten() {
        match out.hex {
            true => out.bytes(&hex(part)),
            false => out.bytes(part),
        }
        out.bytes(b"\n");
    }
}

fn kv_fields(prefix: &str, kv: &KeyValue, out: &mut Output) {
    let mut field = |name: &str, value: String| out.field(&format!("{prefix}{name}"), value);
    field("Key", quote_bytes(&kv.key));
    field("CreateRevision", kv.create_revision.to_string());
    field("ModRevision", kv.mod_revision.to_string());
    field("Version", kv.version.to_string());
    field("Value", quote_bytes(&kv.value));
    let lease = lease(kv.lease, out.hex);
    out.field(&format!("{prefix}Lease"), lease);
}

impl Printable for RangeResponse {
    fn simple(&self, out: &mut Output) {
        for kv in &self.kvs {
            lines(kv, out);
        }
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        for kv in &self.kvs {
            kv_fields("", kv, out);
        }
        out.field("More", self.more);
        out.field("Count", self.count);
        true
    }

    fn json(&self, _: bool) -> String {
        to_string(&json::range(self))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(self)
    }
}

impl Printable for PutResponse {
    fn simple(&self, out: &mut Output) {
        out.line("OK");
        if let Some(kv) = &self.prev_kv {
            lines(kv, out);
        }
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        if let Some(kv) = &self.prev_kv {
            kv_fields("Prev", kv, out);
        }
        true
    }

    fn json(&self, _: bool) -> String {
        to_string(&json::put(self))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(self)
    }
}

impl Printable for DeleteRangeResponse {
    fn simple(&self, out: &mut Output) {
        out.line(self.deleted);
        for kv in &self.prev_kvs {
            lines(kv, out);
        }
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        out.field("Deleted", self.deleted);
        for kv in &self.prev_kvs {
            kv_fields("Prev", kv, out);
        }
        true
    }

    fn json(&self, _: bool) -> String {
        to_string(&json::delete_range(self))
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

    fn json(&self, _: bool) -> String {
        to_string(&json::txn(self))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(self)
    }
}

impl Printable for WatchResponse {
    fn simple(&self, out: &mut Output) {
        for event in &self.events {
            out.line(event.r#type().as_str_name());
            for kv in event.prev_kv.iter().chain(&event.kv) {
                lines(kv, out);
            }
        }
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        for event in &self.events {
            out.field("Type", event.r#type().as_str_name());
            if let Some(kv) = &event.prev_kv {
                kv_fields("Prev", kv, out);
            }
            if let Some(kv) = &event.kv {
                kv_fields("", kv, out);
            }
        }
        true
    }

    fn json(&self, _: bool) -> String {
        json::watch(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(&WatchResponse { watch_id: 0, cancel_reason: String::new(), fragment: false, ..self.clone() })
    }
}
