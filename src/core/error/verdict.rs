//! The reasons for which a member with valid files must stay out of its cluster.

/// A conclusion that a member has drawn from its peers. Its own files do not show it, so a marker
/// file carries it across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The member was restored or forced into a new cluster, and its former cluster has had a
    /// quorum since.
    Rival,
    /// The member runs alone, but belongs to a cluster whose other members its store does not know.
    SecondCluster,
    /// The leader's log lacks entries that the member knows to be committed.
    Conflict,
    /// The peers reach another process under the member's id.
    Clone,
    /// The member's hash differs from that of a majority.
    Diverged,
    /// The member's id has acknowledged entries that its files lack.
    Outdated,
}

impl Verdict {
    /// In order of precedence.
    pub const ALL: [Verdict; 6] = [
        Verdict::Rival,
        Verdict::SecondCluster,
        Verdict::Conflict,
        Verdict::Clone,
        Verdict::Diverged,
        Verdict::Outdated,
    ];

    /// The name in marker files, peer messages and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Rival => "rival",
            Verdict::SecondCluster => "second-cluster",
            Verdict::Conflict => "conflict",
            Verdict::Clone => "clone",
            Verdict::Diverged => "diverged",
            Verdict::Outdated => "outdated",
        }
    }

    /// A clause whose "it" is the member.
    pub fn reason(self) -> &'static str {
        match self {
            Verdict::Rival => {
                "it was restored or forced into a second cluster, and its former cluster has had a quorum since"
            }
            Verdict::SecondCluster => {
                "it has started without its data or from an older backup, and so as a second cluster"
            }
            Verdict::Conflict => "it holds committed writes that the other members lack",
            Verdict::Clone => {
                "its data directory is a copy of that of a member that runs elsewhere"
            }
            Verdict::Diverged => "its data differs from the majority's",
            Verdict::Outdated => "its files are older than the writes that it has acknowledged",
        }
    }

    /// Whether the peers hold everything of value in the member's store, so that a repair may
    /// supersede it.
    pub(crate) fn is_repairable(self) -> bool {
        matches!(self, Verdict::Diverged | Verdict::Outdated)
    }
}
