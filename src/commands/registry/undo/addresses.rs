//! The addresses and ports of Services, and the bitmaps in which kube-apiserver allocates them.

use std::net::IpAddr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;

use super::super::export::set;
use super::super::fields::{items, text};
use super::super::names::Name;

/// The resource of the bitmaps.
pub const RANGES: &str = "ranges";
/// The most addresses in a bitmap: a Service range has at most 20 bits.
const MAX_BITS: u128 = 1 << 20;

/// Something that only one Service can have.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Address {
    ClusterIp(IpAddr),
    NodePort(u64),
    /// An address outside the cluster, with its port and protocol.
    External(String),
}

impl Address {
    /// The IPAddress object that stands for a cluster IP since Kubernetes 1.33. The API server
    /// creates a missing one at once.
    pub fn record(&self) -> Option<Name> {
        if let Address::ClusterIp(ip) = self {
            Some(Name::cluster_wide("ipaddresses", &ip.to_string()))
        } else {
            None
        }
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Address::ClusterIp(address) => write!(f, "address {address}"),
            Address::NodePort(port) => write!(f, "node port {port}"),
            Address::External(address) => write!(f, "address {address}"),
        }
    }
}

pub fn of_service(service: &Value) -> Vec<Address> {
    let spec = &service["spec"];
    let ports = items(&spec["ports"]);
    let cluster_ips = items(&spec["clusterIPs"]).iter().chain([&spec["clusterIP"]]);
    let mut addresses =
        Vec::from_iter(cluster_ips.filter_map(|ip| text(ip).parse().ok()).map(Address::ClusterIp));
    let node_ports =
        ports.iter().map(|port| &port["nodePort"]).chain([&spec["healthCheckNodePort"]]);
    addresses.extend(node_ports.filter_map(Value::as_u64).map(Address::NodePort));
    let balanced =
        items(&service["status"]["loadBalancer"]["ingress"]).iter().map(|ingress| &ingress["ip"]);
    for ip in balanced.chain(items(&spec["externalIPs"])).filter_map(Value::as_str) {
        let external = |port: &Value| {
            Some(Address::External(format!(
                "{ip}:{}/{}",
                port["port"].as_u64()?,
                text(&port["protocol"])
            )))
        };
        addresses.extend(ports.iter().filter_map(external));
    }
    addresses
}

/// Marks those of `addresses` that are in the range of a `RangeAllocation`. Returns `None` if that
/// changes nothing.
///
/// The API server repairs its bitmaps only every three minutes, and could give an address to a
/// second Service meanwhile.
pub fn allocate(mut allocation: Value, addresses: &[Address]) -> Option<Value> {
    let before = BASE64_STANDARD.decode(text(&allocation["data"])).ok()?;
    // The bitmap is a big-endian number.
    let mut bytes = Vec::from_iter(before.iter().rev().copied());
    for bit in addresses.iter().filter_map(|address| offset(text(&allocation["range"]), address)) {
        bytes.resize(bytes.len().max(bit / 8 + 1), 0);
        bytes[bit / 8] |= 1 << (bit % 8);
    }
    bytes.reverse();
    set(&mut allocation, "data", &BASE64_STANDARD.encode(&bytes));
    (bytes != before).then_some(allocation)
}

/// The bit of `address` in a `range` such as `30000-32767` or `10.43.0.0/16`. A network's own
/// address has none.
fn offset(range: &str, address: &Address) -> Option<usize> {
    let (offset, size): (u128, u128) = match address {
        Address::NodePort(port) => {
            let (first, last) = range.split_once('-')?;
            let first = first.parse().ok()?;
            (
                port.checked_sub(first)?.into(),
                u128::from(last.parse::<u64>().ok()?.checked_sub(first)?) + 1,
            )
        }
        Address::ClusterIp(ip) => {
            let (network, length) = range.split_once('/')?;
            let length = length.parse().ok()?;
            let (distance, last) = match (ip, network.parse().ok()?) {
                (IpAddr::V4(ip), IpAddr::V4(network)) => (
                    u128::from(ip.to_bits().checked_sub(network.to_bits())?),
                    u128::from(u32::MAX.checked_shr(length)?),
                ),
                (IpAddr::V6(ip), IpAddr::V6(network)) => (
                    ip.to_bits().checked_sub(network.to_bits())?,
                    u128::MAX.checked_shr(length)?.min(0xffff),
                ),
                _ => return None,
            };
            (distance.checked_sub(1)?, last)
        }
        Address::External(_) => return None,
    };
    (offset < size.min(MAX_BITS)).then_some(offset as usize)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_bitmap_gets_its_own_addresses() {
        let spec = json!({"clusterIPs": ["10.43.0.10", "fd00::3"], "ports": [{"nodePort": 30016}], "healthCheckNodePort": 30001});
        let addresses = of_service(&json!({"spec": spec}));
        for (range, expected) in [
            ("30000-32767", Some(&[1, 0, 3][..])),
            ("10.43.0.0/16", Some(&[2, 1])),
            ("fd00::/112", Some(&[5])),
            ("30016-30016", None),
            ("10.42.0.0/16", None),
            ("10.43.0.0/99", None),
            ("", None),
        ] {
            let marked = allocate(json!({"range": range, "data": "AQ=="}), &addresses);
            assert_eq!(
                marked
                    .map(|marked| BASE64_STANDARD.decode(text(&marked["data"])).unwrap())
                    .as_deref(),
                expected,
                "{range}"
            );
        }
    }
}
