//! A digest of the objects in the running store, which an idle Kubernetes leaves as it is.

use bramble_core::pb::etcdserverpb::RangeRequest;
use bramble_core::pb::mvccpb::KeyValue;
use bramble_core::server::{NODES, is_ephemeral, node_without_status};
use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};

use crate::board::model::remote::membership::{REQUEST_TIMEOUT, describe};
use crate::board::model::remote::probe;
use crate::board::model::service::Service;
use crate::terminal::{Result, failure};

/// The most keys in one response.
const PAGE_KEYS: i64 = 1000;

/// The digest, in hexadecimal digits. It changes with every write or deletion, except those of
/// Leases, Events and the status of Nodes. It needs no quorum.
pub fn digest(service: &Service) -> Result<String> {
    let mut client = probe::connect(&service.local_target().url, &service.tls).map_err(failure)?;
    let mut context = Context::new(&SHA256);
    let after_nodes = [NODES, b"\xff"].concat();
    let ranges = [(&b"\0"[..], NODES), (NODES, &after_nodes[..]), (&after_nodes[..], &b"\0"[..])];
    for (start, end) in ranges {
        let mut request = RangeRequest {
            key: start.to_vec().into(),
            range_end: end.to_vec().into(),
            keys_only: start != NODES,
            limit: PAGE_KEYS,
            serializable: true,
            ..RangeRequest::default()
        };
        loop {
            let page = client
                .call_blocking(&request, REQUEST_TIMEOUT)
                .map_err(|cause| failure(describe(cause)))?;
            for row in &page.kvs {
                add_row(&mut context, row);
            }
            match page.kvs.last() {
                Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat().into(),
                _ => break,
            }
        }
    }
    Ok(HEXLOWER.encode(context.finish().as_ref()))
}

/// Only the row of a Node has a value.
fn add_row(context: &mut Context, row: &KeyValue) {
    if is_ephemeral(&row.key) {
        return;
    }
    let version =
        node_without_status(&row.value).unwrap_or_else(|| row.mod_revision.to_be_bytes().into());
    for field in [&row.key[..], &row.create_revision.to_be_bytes(), &version] {
        context.update(&(field.len() as u64).to_be_bytes());
        context.update(field);
    }
}
