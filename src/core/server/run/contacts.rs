//! Failure detection: which members have sent this member a Raft message recently.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::host::Clock;
use crate::raft::{Core, MemberId};

/// The last contact with each member. Only a leader receives messages from all members.
pub(super) struct Contacts {
    clock: Arc<dyn Clock>,
    /// A member is inactive after this long without a message.
    timeout: Duration,
    members: BTreeMap<MemberId, Contact>,
}

struct Contact {
    /// Start of the current period of uninterrupted activity.
    since: Duration,
    last: Duration,
    /// The member's process has exited since its last message.
    is_down: bool,
}

impl Contacts {
    pub fn new(clock: Arc<dyn Clock>, timeout: Duration) -> Contacts {
        Contacts { clock, timeout, members: BTreeMap::new() }
    }

    /// Records a message from a member.
    pub fn record(&mut self, from: MemberId) {
        let now = self.clock.now();
        let contact =
            self.members.entry(from).or_insert(Contact { since: now, last: now, is_down: false });
        if now > contact.last + self.timeout {
            contact.since = now;
        }
        (contact.last, contact.is_down) = (now, false);
    }

    /// Marks a member as inactive until its next message.
    pub fn mark_down(&mut self, member: MemberId) {
        self.members.entry(member).and_modify(|contact| contact.is_down = true);
    }

    /// Whether another member is active.
    pub fn is_active(&self, member: MemberId) -> bool {
        self.is_active_for(member, Duration::ZERO)
    }

    /// Whether another member is active and has been for at least `period`.
    pub fn is_active_for(&self, member: MemberId, period: Duration) -> bool {
        let now = self.clock.now();
        let contact = self.members.get(&member).filter(|contact| !contact.is_down);
        contact.is_some_and(|contact| {
            now <= contact.last + self.timeout && contact.since + period <= now
        })
    }

    /// The number of active voters other than `excluded`. This member counts as active.
    pub fn active_voters_without(&self, core: &Core, excluded: MemberId) -> usize {
        self.active_voters(core).filter(|voter| *voter != excluded).count()
    }

    /// Whether nothing can be committed without `member`.
    pub fn is_needed_for_quorum(&self, core: &Core, member: MemberId) -> bool {
        core.conf().is_voter(member)
            && 2 * self.active_voters_without(core, member) <= core.conf().voters.len()
    }

    fn active_voters(&self, core: &Core) -> impl Iterator<Item = MemberId> {
        core.conf()
            .voters
            .iter()
            .copied()
            .filter(move |voter| *voter == core.id() || self.is_active(*voter))
    }
}
