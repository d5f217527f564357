//! Faults to inject into a cluster. A fault lasts until [`Cluster::heal`] is called or the affected
//! member is back.

use std::fmt;
use std::time::{Duration, Instant};

use crate::support::cluster::members::{Cluster, name};
use crate::support::cluster::net::{Id, LinkConditions};
use crate::support::random::Random;

/// How long to wait for a leader. Longer than an election among connected members.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Selects the member that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The leader at the time of injection.
    Leader,
    /// Any running member other than the leader.
    Follower,
}

/// A process, network, disk, clock or membership fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// SIGKILL.
    Kill(Role),
    /// SIGTERM followed by an immediate start, as in an upgrade.
    Restart(Role),
    /// SIGSTOP.
    Pause(Role),
    /// Partitions the member from its peers in both directions.
    Isolate(Role),
    /// Drops traffic from the member; it still receives.
    DropOutbound(Role),
    /// Drops traffic to the member; it still sends.
    DropInbound(Role),
    /// Cuts one direction of the link between two members. Both still reach the others.
    CutOneWay,
    /// Adds 200 ms of latency and 5% loss to every link.
    LossyLinks,
    /// Limits every link to 200 kB/s.
    SlowLinks,
    /// Freezes the member's volume for 1 to 4 seconds, which can outlast an election. Needs root.
    DiskStall(Role),
    /// A disk stalls, and all members are killed while that member is ahead of its WAL.
    KillAllDuringStall(Role),
    /// Fills the member's volume. Needs root.
    DiskFull(Role),
    /// Moves the member's wall clock years ahead, or decades back towards 1970. Needs libfaketime.
    ClockJump(Role),
    /// Transfers leadership to a follower.
    TransferLeadership,
    /// Kills all members at once.
    KillAll,
    /// Removes the member, wipes its data and adds it again: as a learner first if the flag is
    /// true, otherwise as a voter.
    Replace(Role, bool),
}

/// The fault was not injected, because the member has no volume or fake clock of its own.
#[derive(Debug)]
pub struct Unsupported {
    /// The member that the fault would have affected.
    pub member: Id,
}

impl InjectedFault {
    /// Draws a random fault.
    pub fn any(random: &mut Random) -> InjectedFault {
        let role = if random.below(2) == 0 { Role::Leader } else { Role::Follower };
        match random.below(28) {
            0..5 => InjectedFault::Kill(role),
            5..7 => InjectedFault::Restart(role),
            7..10 => InjectedFault::Pause(role),
            10..13 => InjectedFault::Isolate(role),
            13..15 => InjectedFault::DropOutbound(role),
            15..17 => InjectedFault::DropInbound(role),
            17..18 => InjectedFault::CutOneWay,
            18..19 => InjectedFault::LossyLinks,
            19..20 => InjectedFault::SlowLinks,
            20..21 => InjectedFault::TransferLeadership,
            21..22 => InjectedFault::KillAll,
            22..24 => InjectedFault::DiskStall(role),
            24 => InjectedFault::DiskFull(role),
            25 => InjectedFault::ClockJump(role),
            _ => InjectedFault::Replace(role, random.below(2) == 0),
        }
    }

    /// Whether the fault can be injected only into a healthy cluster.
    pub fn needs_healthy_cluster(self) -> bool {
        matches!(self, InjectedFault::TransferLeadership | InjectedFault::Replace(..))
    }

    /// Injects the fault.
    ///
    /// # Errors
    /// [`Unsupported`] for a disk or clock fault on a member that lacks a volume or a fake clock.
    pub fn inject(self, cluster: &mut Cluster, random: &mut Random) -> Result<(), Unsupported> {
        match self {
            InjectedFault::Kill(role) => cluster.kill(select_member(cluster, role)),
            InjectedFault::Restart(role) => {
                let member = select_member(cluster, role);
                cluster.terminate(member);
                cluster.spawn(member);
            }
            InjectedFault::Pause(role) => cluster.pause(select_member(cluster, role)),
            InjectedFault::Isolate(role) => {
                cluster.isolate(select_member(cluster, role), true, true)
            }
            InjectedFault::DropOutbound(role) => {
                cluster.isolate(select_member(cluster, role), true, false)
            }
            InjectedFault::DropInbound(role) => {
                cluster.isolate(select_member(cluster, role), false, true)
            }
            InjectedFault::CutOneWay => {
                let members = cluster.current_members();
                let from = random.below(members.len() as u64) as usize;
                let to =
                    (from + 1 + random.below(members.len() as u64 - 1) as usize) % members.len();
                cluster.set_link(members[from], members[to], LinkConditions::CUT);
            }
            InjectedFault::LossyLinks => {
                cluster.set_all_links(LinkConditions {
                    delay: Duration::from_millis(200),
                    lost_percent: 5,
                    ..LinkConditions::HEALTHY
                });
            }
            InjectedFault::SlowLinks => cluster.set_all_links(LinkConditions {
                bytes_per_sec: Some(200_000),
                ..LinkConditions::HEALTHY
            }),
            InjectedFault::DiskStall(role)
            | InjectedFault::DiskFull(role)
            | InjectedFault::ClockJump(role) => {
                let member = select_member(cluster, role);
                let is_injected = match self {
                    InjectedFault::DiskFull(_) => cluster.fill_disk(member),
                    InjectedFault::ClockJump(_) => {
                        cluster.set_clock_offset(member, [4_000, -19_999][random.below(2) as usize])
                    }
                    _ => cluster.stall_disk(member, Duration::from_secs(1 + random.below(4))),
                };
                if !is_injected {
                    return Err(Unsupported { member });
                }
            }
            InjectedFault::TransferLeadership => {
                cluster.move_leader(select_member(cluster, Role::Follower))
            }
            InjectedFault::KillAllDuringStall(role) => {
                let member = select_member(cluster, role);
                if !cluster.stall_disk(member, Duration::from_secs(2)) {
                    return Err(Unsupported { member });
                }
                std::thread::sleep(Duration::from_secs(1));
                cluster.kill_all();
            }
            InjectedFault::KillAll => cluster.kill_all(),
            InjectedFault::Replace(role, is_learner) => {
                replace(cluster, select_member(cluster, role), is_learner)
            }
        }
        Ok(())
    }
}

/// Returns a running member with `role`. Falls back to any running member if earlier faults leave
/// the cluster without a leader for [`LEADER_TIMEOUT`].
fn select_member(cluster: &Cluster, role: Role) -> Id {
    let start = Instant::now();
    let mut leader = cluster.elected();
    while leader.is_none() && start.elapsed() < LEADER_TIMEOUT {
        leader = cluster.elected();
    }
    let is_wanted = |member: &Id| (leader == Some(*member)) == (role == Role::Leader);
    let running = cluster.running();
    running.iter().copied().find(is_wanted).unwrap_or(running[0])
}

/// Replaces a member's storage. A member that rejoins as a learner is killed before its removal, as
/// after an SD card failure. One that rejoins as a voter is removed while it runs.
fn replace(cluster: &mut Cluster, member: Id, is_learner: bool) {
    if is_learner {
        cluster.kill(member);
        cluster.remove(member);
    } else {
        cluster.remove(member);
        cluster.wait_exited(member);
    }
    cluster.wipe(member);
    cluster.join(member, is_learner);
    if is_learner {
        cluster.promote(member);
    }
    cluster.wait_ready();
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// Describes each member's leader, term and index, to help diagnose a failed test.
pub fn describe(cluster: &Cluster) -> String {
    let line = |member: Id| match cluster.status(member) {
        Some(status) => {
            let leader = status.leader;
            let term = status.raft_term;
            let index = status.raft_index;
            format!(
                "{} (id {:x}): leader {leader:x}, term {term}, index {index}",
                name(member),
                cluster.id(member)
            )
        }
        None => format!("{} does not respond", name(member)),
    };
    cluster.current_members().into_iter().map(line).collect::<Vec<_>>().join("; ")
}
