//! What happens to members of a cluster. Each trouble begins, and ends when [`Cluster::heal`] ends all of them or a member comes back.

use std::fmt;
use std::time::{Duration, Instant};

use crate::support::cluster::members::{Cluster, name};
use crate::support::cluster::net::{Id, Weather};
use crate::support::random::Random;

/// Longer than it takes to elect one among members who hear each other.
const WITHOUT_LEADER: Duration = Duration::from_secs(10);

/// Whom it meets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whom {
    /// Whoever leads at that moment.
    Leader,
    /// Anybody who does not.
    Follower,
}

/// One trouble.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// SIGKILL.
    Kill(Whom),
    /// SIGTERM, and a start right after: what an upgrade does.
    Restart(Whom),
    /// SIGSTOP.
    Pause(Whom),
    /// No way from or to it.
    CutOff(Whom),
    /// Others do not hear it, but it hears them.
    Mute(Whom),
    /// It does not hear others, but they hear it.
    Deaf(Whom),
    /// One way between two members is cut, both reach the others.
    OneWay,
    /// Everything takes 200 ms, and of a hundred pieces five are lost.
    Far,
    /// Narrow ways.
    Narrow,
    /// A disk that stands still for seconds, longer than an election takes.
    Stall(Whom),
    /// A disk without room.
    Full(Whom),
    /// A calendar that is years ahead, or back in 1970.
    Jump(Whom),
    /// The office changes hands by request.
    Handover,
    /// The power fails everywhere at once.
    KillAll,
    /// A member is removed, its data is gone, and it joins anew: as a learner first, or as a voter at once.
    Replace(Whom, bool),
}

impl Trouble {
    /// Any of them.
    pub fn any(random: &mut Random) -> Trouble {
        let whom = if random.below(2) == 0 { Whom::Leader } else { Whom::Follower };
        match random.below(28) {
            0..5 => Trouble::Kill(whom),
            5..7 => Trouble::Restart(whom),
            7..10 => Trouble::Pause(whom),
            10..13 => Trouble::CutOff(whom),
            13..15 => Trouble::Mute(whom),
            15..17 => Trouble::Deaf(whom),
            17..18 => Trouble::OneWay,
            18..19 => Trouble::Far,
            19..20 => Trouble::Narrow,
            20..21 => Trouble::Handover,
            21..22 => Trouble::KillAll,
            22..24 => Trouble::Stall(whom),
            24 => Trouble::Full(whom),
            25 => Trouble::Jump(whom),
            _ => Trouble::Replace(whom, random.below(2) == 0),
        }
    }

    /// Whether it needs a cluster that is well.
    pub fn needs_health(self) -> bool {
        matches!(self, Trouble::Handover | Trouble::Replace(..))
    }

    /// Lets it begin.
    pub fn begin(self, cluster: &mut Cluster, random: &mut Random) {
        match self {
            Trouble::Kill(whom) => cluster.kill(find(cluster, whom)),
            Trouble::Restart(whom) => {
                let member = find(cluster, whom);
                cluster.terminate(member);
                cluster.spawn(member);
            }
            Trouble::Pause(whom) => cluster.pause(find(cluster, whom)),
            Trouble::CutOff(whom) => cluster.cut_off(find(cluster, whom), true, true),
            Trouble::Mute(whom) => cluster.cut_off(find(cluster, whom), true, false),
            Trouble::Deaf(whom) => cluster.cut_off(find(cluster, whom), false, true),
            Trouble::OneWay => {
                let members = cluster.belonging();
                let from = random.below(members.len() as u64) as usize;
                let to = (from + 1 + random.below(members.len() as u64 - 1) as usize) % members.len();
                cluster.set_way(members[from], members[to], Weather::CUT);
            }
            Trouble::Far => {
                cluster.weather(Weather { delay: Duration::from_millis(200), lost_percent: 5, ..Weather::CLEAR });
            }
            Trouble::Narrow => cluster.weather(Weather { bytes_per_sec: Some(200_000), ..Weather::CLEAR }),
            // Without a disk or a calendar of its own a member sleeps instead.
            Trouble::Stall(whom) | Trouble::Full(whom) | Trouble::Jump(whom) => {
                let member = find(cluster, whom);
                let is_done = match self {
                    Trouble::Full(_) => cluster.fill_disk(member),
                    Trouble::Jump(_) => cluster.set_calendar(member, [4_000, -19_999][random.below(2) as usize]),
                    _ => cluster.stall_disk(member, Duration::from_secs(1 + random.below(4))),
                };
                if !is_done {
                    cluster.pause(member);
                }
            }
            Trouble::Handover => cluster.move_leader(find(cluster, Whom::Follower)),
            Trouble::KillAll => cluster.kill_all(),
            Trouble::Replace(whom, is_learner) => replace(cluster, find(cluster, whom), is_learner),
        }
    }
}

/// Where other troubles leave no leader for long, anybody will do.
fn find(cluster: &Cluster, whom: Whom) -> Id {
    let start = Instant::now();
    let mut leader = cluster.elected();
    while leader.is_none() && start.elapsed() < WITHOUT_LEADER {
        leader = cluster.elected();
    }
    let is_wanted = |member: &Id| (leader == Some(*member)) == (whom == Whom::Leader);
    let running = cluster.running();
    running.iter().copied().find(is_wanted).unwrap_or(running[0])
}

/// A board gets a new card: after the old one has died, if it joins as a learner, or else because somebody wants it so.
fn replace(cluster: &mut Cluster, member: Id, is_learner: bool) {
    if is_learner {
        cluster.kill(member);
        cluster.remove(member);
    } else {
        cluster.remove(member);
        cluster.wait_gone(member);
    }
    cluster.wipe(member);
    cluster.join(member, is_learner);
    if is_learner {
        cluster.promote(member);
    }
    cluster.wait_ready();
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// What is known of the members, for a reader of a failure.
pub fn describe(cluster: &Cluster) -> String {
    let line = |member: Id| match cluster.status(member) {
        Some(status) => {
            let (leader, term, index) = (status.leader, status.raft_term, status.raft_index);
            format!("{} (id {:x}): leader {leader:x}, term {term}, index {index}", name(member), cluster.id(member))
        }
        None => format!("{} does not answer", name(member)),
    };
    cluster.belonging().into_iter().map(line).collect::<Vec<_>>().join("; ")
}
