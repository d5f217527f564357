//! The handshake that opens a peer connection. The dialer sends [`PREFACE`] and a [`Hello`] with
//! both identities and the lane. The acceptor responds with [`WELCOME`] or a [`Refusal`]. Later
//! protocol versions may append fields to the hello.

use std::fmt;

use bytes::Bytes;

use super::Identity;
use super::frame::{self, Put};
use super::message::Fields;
use crate::raft::MemberId;

/// The first bytes of a peer connection. They are not valid HTTP, so an HTTP-only server responds
/// with a recognizable error.
pub const PREFACE: &[u8] = b"BRAMBLE MEMBER\r\n\r\n";
/// The oldest and newest supported protocol versions.
pub const VERSIONS: (u16, u16) = (2, 2);
/// The reason and the remedy for a peer whose newest version precedes [`VERSIONS`].
pub const UPGRADE_TOGETHER: &str = "the peer's release is too old to share a cluster with this \
                                    one: stop all members, and upgrade them together";

/// The largest handshake frame body, in bytes.
pub const LIMIT: usize = 1024;

/// Frame kind of a [`Hello`].
pub const HELLO: u8 = 1;
/// Frame kind of the response that accepts the connection. Its body is the acceptor's newest
/// version.
pub const WELCOME: u8 = 2;
/// Frame kind of a [`Refusal`].
pub const REFUSED: u8 = 3;

/// The class of traffic on a connection. Each lane has its own connection, to avoid head-of-line
/// blocking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Heartbeats, votes and other small messages.
    Urgent,
    /// Append messages.
    Entries,
    /// Peer requests and their responses.
    Requests,
    /// One snapshot transfer.
    Snapshot,
    /// Membership queries from a member that has not joined yet.
    Discovery,
}

impl Lane {
    /// A lane's position here is its number on the wire.
    const ALL: [Lane; 5] =
        [Lane::Urgent, Lane::Entries, Lane::Requests, Lane::Snapshot, Lane::Discovery];
}

/// The dialer's first frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The oldest and newest protocol versions that the dialer supports.
    pub versions: (u16, u16),
    /// The connection's lane.
    pub lane: Lane,
    /// The dialer's identity; all zeros on [`Lane::Discovery`].
    pub from: Identity,
    /// The member that the dialer wants to reach.
    pub to: MemberId,
}

impl Hello {
    /// Creates a hello with this build's protocol versions.
    pub fn new(lane: Lane, from: Identity, to: MemberId) -> Hello {
        Hello { versions: VERSIONS, lane, from, to }
    }

    /// Decodes a hello, ignoring trailing bytes.
    pub fn read(body: Bytes) -> Result<Hello, &'static str> {
        let mut fields = Fields(body);
        let versions = (u16::from_le_bytes(fields.array()?), u16::from_le_bytes(fields.array()?));
        let lane = usize::from(fields.byte()?);
        let lane = *Lane::ALL.get(lane).ok_or("the hello names an unknown lane")?;
        let from = Identity { cluster: fields.number()?, member: MemberId(fields.number()?) };
        Ok(Hello { versions, lane, from, to: MemberId(fields.number()?) })
    }

    /// Checks whether the member `own` may accept this hello.
    pub fn check(&self, own: Identity) -> Result<(), Refusal> {
        if self.versions.0 > VERSIONS.1 || self.versions.1 < VERSIONS.0 {
            return Err(Refusal::OtherVersion(VERSIONS.1));
        }
        if self.lane == Lane::Discovery {
            return Ok(());
        }
        if self.from.cluster != own.cluster {
            return Err(Refusal::OtherCluster(own.cluster));
        }
        if self.from.member == own.member {
            return Err(Refusal::SameMember);
        }
        if self.to != own.member {
            return Err(Refusal::OtherMember(own.member));
        }
        Ok(())
    }
}

impl frame::Body for Hello {
    fn write(&self, to: &mut impl Put) {
        to.put(&self.versions.0.to_le_bytes());
        to.put(&self.versions.1.to_le_bytes());
        to.put(&[
            Lane::ALL.iter().position(|lane| *lane == self.lane).expect("ALL lists every lane")
                as u8,
        ]);
        for number in [self.from.cluster, self.from.member.0, self.to.0] {
            to.put(&number.to_le_bytes());
        }
    }
}

/// Why the acceptor refused a connection. `Display` words it for the dialer's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// There is no common protocol version. Holds the acceptor's newest.
    OtherVersion(u16),
    /// The acceptor belongs to another cluster, with this id.
    OtherCluster(u64),
    /// The acceptor is another member, with this id.
    OtherMember(MemberId),
    /// The dialer and the acceptor have the same id.
    SameMember,
    /// The dialer was removed from the cluster.
    Removed,
    /// The acceptor was forced into a new cluster without the dialer. It is sent as another cluster
    /// with id 0, which no cluster has.
    Abandoned,
    /// The acceptor is still starting. True if it has no state and is itself querying its peers to
    /// bootstrap.
    Starting(bool),
}

impl Refusal {
    /// Decodes a refusal.
    pub fn read(body: Bytes) -> Result<Refusal, &'static str> {
        let mut fields = Fields(body);
        let code = fields.byte()?;
        let number = fields.number()?;
        Ok(match code {
            1 => Refusal::OtherVersion(number as u16),
            2 if number == 0 => Refusal::Abandoned,
            2 => Refusal::OtherCluster(number),
            3 => Refusal::OtherMember(MemberId(number)),
            4 => Refusal::SameMember,
            5 => Refusal::Removed,
            6 => Refusal::Starting(number != 0),
            _ => return Err("the peer refused the connection with an unknown reason code"),
        })
    }
}

impl frame::Body for Refusal {
    fn write(&self, to: &mut impl Put) {
        let (code, number) = match *self {
            Refusal::OtherVersion(version) => (1, u64::from(version)),
            Refusal::OtherCluster(cluster) => (2, cluster),
            Refusal::Abandoned => (2, 0),
            Refusal::OtherMember(member) => (3, member.0),
            Refusal::SameMember => (4, 0),
            Refusal::Removed => (5, 0),
            Refusal::Starting(is_new) => (6, is_new.into()),
        };
        to.put(&[code]);
        to.put(&number.to_le_bytes());
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::OtherVersion(newest) if *newest < VERSIONS.0 => f.write_str(UPGRADE_TOGETHER),
            Refusal::OtherVersion(newest) => write!(
                f,
                "the peer speaks version {newest} of the peer protocol, and this member speaks {}: run the same release on both",
                VERSIONS.1
            ),
            Refusal::OtherCluster(cluster) => write!(
                f,
                "the peer belongs to another cluster ({cluster:x}): one of the two was started with another --initial-cluster or \
                 --initial-cluster-token, or has the data directory of an earlier cluster"
            ),
            Refusal::OtherMember(member) => write!(
                f,
                "the URL leads to member {member}: correct the peer URLs with `member update`, or the address of that host"
            ),
            Refusal::SameMember => f.write_str(
                "the peer has this member's id: either the URL points to this member, or a data directory was copied between the \
                 two hosts, and one of them must be stopped",
            ),
            Refusal::Removed => f.write_str("this member has been removed from the cluster"),
            Refusal::Abandoned => f.write_str(
                "the peer was forced into a new cluster without this member, and stops serving once this cluster has a quorum. \
                 To continue with the peer's data, run `sudo bramble cluster rejoin PEER` here",
            ),
            Refusal::Starting(_) => f.write_str("the peer is still starting"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Identity = Identity { cluster: 7, member: MemberId(1) };

    #[test]
    fn hello_checks_version_cluster_and_member_ids() {
        let hello = |cluster, from, to| {
            Hello::new(Lane::Urgent, Identity { cluster, member: MemberId(from) }, MemberId(to))
        };
        assert_eq!(hello(7, 2, 1).check(OWN), Ok(()));
        assert_eq!(hello(8, 2, 1).check(OWN), Err(Refusal::OtherCluster(7)));
        assert_eq!(hello(7, 1, 1).check(OWN), Err(Refusal::SameMember));
        assert_eq!(hello(7, 2, 3).check(OWN), Err(Refusal::OtherMember(MemberId(1))));
        for (versions, expected) in [
            ((1, 1), Err(Refusal::OtherVersion(2))),
            // The last release announces these.
            ((1, 2), Ok(())),
            ((9, 12), Err(Refusal::OtherVersion(2))),
        ] {
            assert_eq!(Hello { versions, ..hello(7, 2, 1) }.check(OWN), expected);
        }
        assert_eq!(Refusal::OtherVersion(1).to_string(), UPGRADE_TOGETHER);
        // A joining member knows neither the cluster id nor its own.
        assert_eq!(
            Hello::new(Lane::Discovery, Identity { cluster: 0, member: MemberId(0) }, MemberId(0))
                .check(OWN),
            Ok(())
        );
    }
}
