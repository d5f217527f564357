//! Reads a k3s node's role from its Node object, and deletes its password Secret.

use bramble_core::backup::Attachment;
use bramble_core::kube_value;
use bramble_core::pb::etcdserverpb::{DeleteRangeRequest, RangeRequest};

use super::Installation;
use super::api_server::known_keys;
use crate::board::model::remote::membership::{REQUEST_TIMEOUT, describe};
use crate::board::model::remote::probe;
use crate::board::model::service::Service;

/// The start of an agent's annotation `k3s.io/node-args`.
const AGENT_ARGUMENTS: &str = r#"["agent""#;

/// The command with which a node has registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    Server,
    Agent,
}

/// `None` if the running service has no Node called `name`. The `files` of another board may have
/// the key of an encrypted Node. An unreadable one counts as a server's, whose new card has to pass
/// more checks.
pub fn role(
    service: &Service,
    k3s: Option<&Installation>,
    name: &str,
    files: &[Attachment],
) -> Option<NodeRole> {
    let path = format!("/registry/minions/{name}");
    let request = RangeRequest { key: path.clone().into(), ..RangeRequest::default() };
    let mut client = probe::connect(&service.local_target().url, &service.tls).ok()?;
    let node = client.call_blocking(&request, REQUEST_TIMEOUT).ok()?.kvs.pop()?;
    let decrypt = || {
        let mut keys = known_keys(service, k3s);
        keys.add_carried(files);
        keys.decrypt(&path, &node.value)
    };
    let is_agent = kube_value::unwrap(&node.value, decrypt)
        .is_ok_and(|object| String::from_utf8_lossy(&object).contains(AGENT_ARGUMENTS));
    Some(if is_agent { NodeRole::Agent } else { NodeRole::Server })
}

/// The name of the Secret in kube-system with the hash of the password of the node `name`.
pub fn password_secret(name: &str) -> String {
    format!("{name}.node-password.k3s")
}

/// Deletes that `secret`, as k3s does when the Node is deleted. Returns whether it has existed.
pub fn delete_password(service: &Service, secret: &str) -> Result<bool, String> {
    let request = DeleteRangeRequest {
        key: format!("/registry/secrets/kube-system/{secret}").into(),
        ..DeleteRangeRequest::default()
    };
    let mut client = probe::connect(&service.local_target().url, &service.tls)?;
    Ok(client.call_blocking(&request, REQUEST_TIMEOUT).map_err(describe)?.deleted > 0)
}
