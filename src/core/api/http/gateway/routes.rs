//! The gateway's routes, built from the method table and the embedded descriptors.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MessageDescriptor};

use crate::api::methods::Rpc;
use crate::pb;

/// A method and its message types.
pub struct Route {
    pub method: Rpc,
    pub request: MessageDescriptor,
    pub response: MessageDescriptor,
}

/// The routes by [`route_of`] their paths. They are built on first use, so that a server without
/// gateway clients does not pay for the descriptors in memory.
static ROUTES: LazyLock<HashMap<&'static str, Route>> = LazyLock::new(|| {
    let pool =
        DescriptorPool::decode(pb::DESCRIPTORS).expect("the generated descriptors are valid");
    let mut routes = HashMap::new();
    for method in Rpc::ALL {
        for path in method.gateway_paths() {
            let message = |suffix| {
                pool.get_message_by_name(&message_name(method, suffix)).expect("the message exists")
            };
            let route =
                Route { method, request: message("Request"), response: message("Response") };
            routes.insert(route_of(path).expect("gateway paths start with /v3/"), route);
        }
    }
    routes
});

/// The part of `path` after `/v3/` or its older alias `/v3beta/`. `None` for any other path.
pub fn route_of(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

/// Finds a route such as `kv/range`.
pub fn find(route: &str) -> Option<&'static Route> {
    ROUTES.get(route)
}

/// The full name of a method's request or response type. Most are named after the method.
fn message_name(method: Rpc, suffix: &str) -> String {
    let (service, name) = method.path();
    let (package, _) = service.rsplit_once('.').expect("a service name includes its package");
    match name {
        "Compact" => format!("{package}.Compaction{suffix}"),
        "Observe" => format!("{package}.Leader{suffix}"),
        _ if name.starts_with("User") || name.starts_with("Role") => {
            format!("{package}.Auth{name}{suffix}")
        }
        _ => format!("{package}.{name}{suffix}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_has_its_own_route() {
        assert_eq!(
            ROUTES.len(),
            Rpc::ALL.iter().map(|method| method.gateway_paths().len()).sum::<usize>()
        );
        let route = route_of("/v3beta/auth/user/add").and_then(find).unwrap();
        assert_eq!(route.request.full_name(), "etcdserverpb.AuthUserAddRequest");
    }
}
