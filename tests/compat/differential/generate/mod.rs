//! Generates random steps, weighted by the profile of the case.

mod auth;
mod requests;
mod wire;

use std::collections::VecDeque;

use bramble::pb::authpb::Permission;
use bramble::pb::etcdserverpb::{
    DefragmentRequest, HashKvRequest, HashRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberListRequest,
    MemberPromoteRequest, MemberRemoveRequest, MoveLeaderRequest, StatusRequest,
};
use bramble::pb::health::HealthCheckRequest;
use bytes::Bytes;
use prost::Message;

use super::method::method;
use super::side::Side;
use super::step::{End, Step};
use crate::support::random::Random;

pub use requests::KEYS;

const JWT: &str = concat!(
    "--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key=",
    env!("CARGO_MANIFEST_DIR"),
    "/compat/differential/jwt.key"
);

/// The kind of step that a case favours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Requests of every kind.
    Plain,
    /// Malformed messages and frames.
    Wire,
    /// Values near the size limits of a request, a watch fragment or a chunk.
    Large,
    /// Small `--max-request-bytes` and `--max-txn-ops`.
    Limits,
    /// Restarts after SIGKILL or SIGTERM.
    Restarts,
    /// Lease expiry.
    Leases,
    /// Maintenance, membership, alarms, HTTP.
    Operator,
    /// Requests through the JSON gateway.
    Gateway,
    /// Users, roles and permissions, with simple tokens. Some requests use the JSON gateway.
    Auth,
    /// Like `Auth`, with JWTs, which every change of a user or role makes stale.
    Jwt,
}

impl Profile {
    /// The profiles without auth and the gateway.
    pub const BASIC: [Profile; 7] = [
        Profile::Plain,
        Profile::Wire,
        Profile::Large,
        Profile::Limits,
        Profile::Restarts,
        Profile::Leases,
        Profile::Operator,
    ];

    /// The other profiles.
    pub const EXTENDED: [Profile; 3] = [Profile::Gateway, Profile::Auth, Profile::Jwt];

    /// The basic profile that a seed selects.
    pub fn of(seed: u64) -> Profile {
        Profile::BASIC[(seed % Profile::BASIC.len() as u64) as usize]
    }

    /// Whether a case creates users and enables auth.
    pub fn has_auth(self) -> bool {
        matches!(self, Profile::Auth | Profile::Jwt)
    }

    /// The profile in the `# profile:` header of a regression case.
    pub fn from_header(text: &str) -> Profile {
        let name =
            text.lines().find_map(|line| line.strip_prefix("# profile: ")).unwrap_or("Plain");
        Profile::BASIC
            .into_iter()
            .chain(Profile::EXTENDED)
            .find(|profile| format!("{profile:?}") == name)
            .unwrap_or_else(|| panic!("unknown profile {name:?}"))
    }

    /// The flags that both servers get.
    pub fn flags(self) -> &'static [&'static str] {
        match self {
            Profile::Limits => &["--max-request-bytes=2000", "--max-txn-ops=5"],
            // The shortest lease is one and a half election timeouts.
            Profile::Leases => &["--heartbeat-interval=50", "--election-timeout=1000"],
            Profile::Auth => &["--bcrypt-cost=4", "--auth-token-ttl=3600"],
            Profile::Jwt => &["--bcrypt-cost=4", JWT],
            _ => &[],
        }
    }
}

/// A source of steps.
pub struct Generator {
    random: Random,
    profile: Profile,
    revision: i64,
    compacted: i64,
    member: u64,
    /// Steps until raised alarms are cleared.
    alarmed: Option<u32>,
    /// Steps that must come next, in order.
    planned: VecDeque<Step>,
    /// Every permission that was requested for a role, whether or not the role still has it.
    grants: Vec<(String, Permission)>,
}

impl Generator {
    /// Creates a generator. Its steps depend only on `random` and on the state passed to `next`.
    pub fn new(random: Random, profile: Profile) -> Generator {
        let planned = VecDeque::new();
        let grants = Vec::new();
        let mut generator = Generator {
            random,
            profile,
            revision: 1,
            compacted: -1,
            member: 0,
            alarmed: None,
            planned,
            grants,
        };
        if profile.has_auth() {
            generator.plan_users();
        }
        generator
    }

    /// Generates the next step for the current state of `side`.
    pub fn next(&mut self, side: &Side) -> Step {
        (self.revision, self.compacted, self.member) =
            (side.revision, side.compacted(), side.member);
        match self.alarmed {
            Some(0) => {
                self.alarmed = None;
                return Step::call("Maintenance/Alarm", &self.alarm(2));
            }
            Some(more) => self.alarmed = Some(more - 1),
            None => {}
        }
        if self.profile.has_auth() {
            if self.planned.is_empty() {
                self.plan_with_auth(side.callers.is_enabled);
            }
            let step = self.planned.pop_front().expect("a step was planned");
            return if self.chance(8) { step.through_gateway() } else { step };
        }
        if self.profile == Profile::Gateway {
            return self.step().through_gateway();
        }
        if self.chance(4) { self.special() } else { self.step() }
    }

    /// A step of the kind that the profile favours.
    fn special(&mut self) -> Step {
        match self.profile {
            Profile::Plain | Profile::Gateway | Profile::Auth | Profile::Jwt => self.step(),
            Profile::Wire => self.bytes(),
            Profile::Large => self.large(),
            Profile::Limits => self.near_limit(),
            Profile::Restarts => match self.random.below(24) {
                0 => Step::Restart(End::Kill),
                1 => Step::Restart(End::Terminate),
                _ => self.step(),
            },
            Profile::Leases => match self.random.below(20) {
                0 => Step::LeaseAndExpiry(
                    self.random.below(6) as usize,
                    self.short_lease().encode_to_vec().into(),
                ),
                _ => self.lease_step(),
            },
            Profile::Operator => self.operator_step(),
        }
    }

    /// A step of any kind.
    fn step(&mut self) -> Step {
        match self.random.below(1000) {
            0..250 => Step::call("KV/Range", &self.range()),
            250..300 => Step::call("KV/RangeStream", &self.range()),
            300..480 => Step::call("KV/Put", &self.put()),
            480..540 => Step::call("KV/DeleteRange", &self.delete_range()),
            540..760 => Step::call("KV/Txn", &self.txn(0)),
            760..775 => Step::call("KV/Compact", &self.compact()),
            775..850 => self.lease_step(),
            850..900 => self.operator_step(),
            900..920 => self.bytes(),
            920..985 => Step::Watch(self.watch_request().encode_to_vec().into()),
            _ => Step::EndWatches,
        }
    }

    fn lease_step(&mut self) -> Step {
        let id = self.lease();
        match self.random.below(12) {
            0..4 => Step::call("Lease/LeaseGrant", &self.grant()),
            4 if self.chance(3) => {
                Step::LeaseAndRevoke(LeaseGrantRequest { id: 0, ttl: 600 }.encode_to_vec().into())
            }
            4 => Step::LeaseAndRevoke(self.short_lease().encode_to_vec().into()),
            5..7 => Step::call("Lease/LeaseRevoke", &LeaseRevokeRequest { id }),
            7..9 => Step::call(
                "Lease/LeaseTimeToLive",
                &LeaseTimeToLiveRequest { id, keys: self.chance(2) },
            ),
            9 => Step::call("Lease/LeaseLeases", &LeaseLeasesRequest {}),
            _ => {
                let one = |generator: &mut Generator| {
                    LeaseKeepAliveRequest { id: generator.lease() }.encode_to_vec().into()
                };
                Step::Call(
                    method("Lease/LeaseKeepAlive"),
                    (0..self.random.below(4)).map(|_| one(self)).collect(),
                )
            }
        }
    }

    fn operator_step(&mut self) -> Step {
        let id = self.one_of(&[0, 1, 2, self.member]);
        match self.random.below(40) {
            0..8 => Step::call(
                "Maintenance/HashKV",
                &HashKvRequest { revision: self.random_revision() },
            ),
            8 => Step::call("Maintenance/Hash", &HashRequest {}),
            9..11 => Step::call(
                "Cluster/MemberList",
                &MemberListRequest { linearizable: self.chance(2) },
            ),
            // Never remove the only member: the servers reject that with different messages.
            11 => Step::call(
                "Cluster/MemberRemove",
                &MemberRemoveRequest { id: self.random.below(3) },
            ),
            12 => Step::call("Cluster/MemberPromote", &MemberPromoteRequest { id }),
            13 => Step::call("Cluster/MemberUpdate", &self.member_update()),
            14 => Step::call("Cluster/MemberAdd", &self.member_add()),
            15 => Step::call("Maintenance/MoveLeader", &MoveLeaderRequest { target_id: id }),
            16..18 => Step::call("Maintenance/Downgrade", &self.downgrade()),
            18..20 => Step::call("Maintenance/Alarm", &self.alarm(0)),
            20..22 if self.alarmed.is_none() => {
                self.alarmed = Some(8);
                Step::call("Maintenance/Alarm", &self.alarm(1))
            }
            20..22 => Step::call("Maintenance/Alarm", &self.alarm(2)),
            22..26 => Step::call("Maintenance/Status", &StatusRequest {}),
            26 => Step::call("Maintenance/Defragment", &DefragmentRequest {}),
            27 => {
                let service = self.one_of(&["", "etcdserverpb.KV", "nonsense"]);
                Step::call("Health/Check", &HealthCheckRequest { service: service.to_owned() })
            }
            28..31 => self.unknown_method(),
            _ => self.http(),
        }
    }

    /// Puts large values, and reads or deletes them.
    fn large(&mut self) -> Step {
        let length = match self.random.below(8) {
            // Near the request size limits of the Raft log and of gRPC, allowing for overhead.
            0 => 1_572_864 - 20 - self.random.below(24) as usize,
            1 => 2_097_152 - self.random.below(40) as usize,
            2 => 1_572_864 + self.random.below(40) as usize,
            _ => self.one_of(&[100_000, 300_000, 700_000, 1_000_000]),
        };
        match self.random.below(4) {
            0 | 1 => Step::PutOf(length, self.put().encode_to_vec().into()),
            2 => Step::call("KV/RangeStream", &self.range()),
            _ => Step::call("KV/DeleteRange", &self.delete_range()),
        }
    }

    /// A request near the limits of [`Profile::Limits`].
    fn near_limit(&mut self) -> Step {
        match self.random.below(3) {
            0 => Step::PutOf(
                2000 - 20 - self.random.below(24) as usize,
                self.put().encode_to_vec().into(),
            ),
            1 => Step::PutOf(
                2000 + 512 * 1024 - self.random.below(40) as usize,
                self.put().encode_to_vec().into(),
            ),
            _ => Step::call("KV/Txn", &self.txn(0)),
        }
    }

    /// Returns true with a probability of one in `of`.
    fn chance(&mut self, of: u64) -> bool {
        self.random.below(of) == 0
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.random.below(all.len() as u64) as usize]
    }

    fn random_bytes(&mut self, below: u64) -> Bytes {
        (0..self.random.below(below)).map(|_| self.random.next() as u8).collect()
    }
}
