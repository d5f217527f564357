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

/// Lets a new card register as the node `name`. It deletes the Secret with the hash of the old
/// card's password, as k3s does when the Node is deleted. A failure is only a warning.
pub fn forget_password(service: &Service, name: &str) {
    let secret = format!("{name}.node-password.k3s");
    let request = DeleteRangeRequest {
        key: format!("/registry/secrets/kube-system/{secret}").into(),
        ..DeleteRangeRequest::default()
    };
    let client = probe::connect(&service.local_target().url, &service.tls);
    match client
        .and_then(|mut client| client.call_blocking(&request, REQUEST_TIMEOUT).map_err(describe))
    {
        Ok(response) if response.deleted == 0 => {}
        Ok(_) => println_escaped!(
            "Deleted the Secret {secret}, so that k3s accepts the new card's password."
        ),
        Err(why) => println_escaped!(
            "Warning: {why}. If k3s rejects this node, delete the Secret {secret} in kube-system."
        ),
    }
}
