//! The servers behind one side of a comparison, and waits for the state that etcd updates
//! asynchronously.

use bramble::pb::etcdserverpb::{MemberListRequest, StatusRequest};

use super::step::End;
use crate::support::cluster::members::{Cluster, until_slowly};
use crate::support::wait::until;
use crate::support::{Server, http};

/// The deployment of a server.
pub enum Deployment {
    /// A single member.
    Single(Server),
    /// A cluster, and the index of the follower that receives the requests.
    Follower(Cluster, usize),
}

impl Deployment {
    /// Makes the last member of a new cluster its leader and the first the follower under test.
    /// Waits until that follower knows the leader and every member's published attributes.
    pub fn follower_of(cluster: Cluster) -> Deployment {
        cluster.move_leader(cluster.size() - 1);
        until_slowly("the follower to learn the leader and the members' attributes", || {
            let leader = cluster.try_call(0, &StatusRequest {}).ok()?.leader;
            let members =
                cluster.try_call(0, &MemberListRequest { linearizable: true }).ok()?.members;
            (leader != 0
                && leader != cluster.id(0)
                && members.iter().all(|member| !member.name.is_empty()))
            .then_some(())
        });
        Deployment::Follower(cluster, 0)
    }

    /// The server that receives the requests.
    pub fn server(&self) -> &Server {
        match self {
            Deployment::Single(server) => server,
            Deployment::Follower(cluster, member) => cluster.server(*member),
        }
    }

    /// Stops the server and starts it again.
    pub fn restart(&mut self, end: End) {
        match (self, end) {
            (Deployment::Single(server), end) => {
                match end {
                    End::Kill => server.kill(),
                    End::Terminate => drop(server.terminate()),
                }
                server.restart();
            }
            (Deployment::Follower(cluster, member), end) => {
                match end {
                    End::Kill => cluster.kill(*member),
                    End::Terminate => cluster.terminate(*member),
                }
                cluster.spawn(*member);
                cluster.wait_ready();
            }
        }
    }

    /// Waits until the cluster and storage versions equal the server's minor version. After a
    /// start, etcd raises one and then the other in the background, which can take seconds.
    pub fn wait_for_versions(&self) {
        until_slowly("the cluster and storage versions to be raised", || {
            let versions: serde_json::Value =
                serde_json::from_str(&http::get(self.server(), "/version").body).ok()?;
            let minor = |field: &str| Some(versions[field].as_str()?.rsplit_once('.')?.0);
            (minor("etcdcluster")? == minor("etcdserver")?
                && minor("storage")? == minor("etcdserver")?)
            .then_some(())
        });
    }

    /// Waits until every member has applied the acknowledged writes. A follower can acknowledge a
    /// lease's revocation before the leader applies it, and the leader would still renew the lease.
    pub fn wait_applied(&self) {
        if let Deployment::Follower(cluster, _) = self {
            for member in cluster.running() {
                until("a member to serve a linearizable read", || {
                    cluster.server(member).is_serving().then_some(())
                });
            }
        }
    }
}
