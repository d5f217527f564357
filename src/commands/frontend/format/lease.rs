//! Output of lease responses. As in etcdctl, their `protobuf` format is only the header.

use bramble_core::go::quote_bytes;
use bramble_core::pb::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
};

use super::{Printable, encoded, header_lines, json, lease, lease_id};
use crate::frontend::output::Output;

impl Printable for LeaseGrantResponse {
    fn simple(&self, out: &mut Output) {
        out.line(format_args!("lease {} granted with TTL({}s)", lease_id(self.id), self.ttl));
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        out.field("ID", lease(self.id, out.hex));
        out.field("TTL", self.ttl);
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::lease_ttl(&self.header, self.id, self.ttl, Some(&self.error)));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(&self.header.unwrap_or_default())
    }
}

/// The output of `lease revoke`: the lease id and the response.
pub struct Revoked(pub i64, pub LeaseRevokeResponse);

impl Printable for Revoked {
    fn simple(&self, out: &mut Output) {
        out.line(format_args!("lease {} revoked", lease_id(self.0)));
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.1.header, out);
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::header_only(&self.1.header));
    }
}

impl Printable for LeaseKeepAliveResponse {
    fn simple(&self, out: &mut Output) {
        out.line(format_args!("lease {} keepalived with TTL({})", lease_id(self.id), self.ttl));
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        out.field("ID", lease(self.id, out.hex));
        out.field("TTL", self.ttl);
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::lease_ttl(&self.header, self.id, self.ttl, None));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(&self.header.unwrap_or_default())
    }
}

/// The output of `lease timetolive`: the response, and whether `--keys` was set.
pub struct TimeToLive(pub LeaseTimeToLiveResponse, pub bool);

impl Printable for TimeToLive {
    fn simple(&self, out: &mut Output) {
        let TimeToLive(response, with_keys) = self;
        if response.granted_ttl == 0 && response.ttl == -1 {
            return out.line(format_args!("lease {} already expired", lease_id(response.id)));
        }
        let text = format!(
            "lease {} granted with TTL({}s), remaining({}s)",
            lease_id(response.id),
            response.granted_ttl,
            response.ttl
        );
        out.bytes(text.as_bytes());
        if *with_keys {
            out.bytes(b", attached keys([");
            out.bytes(&response.keys.join(&b' '));
            out.bytes(b"])");
        }
        out.line("");
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.0.header, out);
        out.field("ID", lease(self.0.id, out.hex));
        out.field("TTL", self.0.ttl);
        out.field("GrantedTTL", self.0.granted_ttl);
        for key in &self.0.keys {
            out.field("Key", quote_bytes(key));
        }
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::lease_time_to_live(&self.0));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(&self.0.header.unwrap_or_default())
    }
}

impl Printable for LeaseLeasesResponse {
    fn simple(&self, out: &mut Output) {
        out.line(format_args!("found {} leases", self.leases.len()));
        for lease in &self.leases {
            out.line(lease_id(lease.id));
        }
    }

    fn fields(&self, out: &mut Output) -> bool {
        header_lines(&self.header, out);
        for status in &self.leases {
            out.field("ID", lease(status.id, out.hex));
        }
        true
    }

    fn json(&self, out: &mut Output) {
        out.json(&json::leases(self));
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encoded(&self.header.unwrap_or_default())
    }
}
