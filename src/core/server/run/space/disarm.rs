//! Clears NOSPACE alarms once the store is well below its quota (`--auto-disarm-nospace`).
//!
//! A member raises the alarm for its own size and quota, so it also clears its own. An alarm blocks
//! the writes of the whole cluster, so the leader clears that of a member which cannot: one that is
//! gone, or runs without the flag.
//!
//! The leader does not know that member's quota. While the member is active, the leader therefore
//! waits until the store has shrunk. If that was not enough, the member rejects its next write and
//! raises the alarm again, and nothing repeats until the store shrinks further.
//!
//! The store must be below 90% of its quota. Who clears the alarm depends on the member that has
//! raised it:
//!
//! - A member that runs with the flag clears its own after 3 s.
//! - For one that is down or was removed, the leader does so after 6 s.
//! - For one that runs without the flag, the leader does so 6 s after
//!   the store has also shrunk by 10%.
//!
//! The leader does this only if it has the flag itself. An alarm that was raised through the API is
//! cleared in the same way.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::pb::etcdserverpb::alarm_request::AlarmAction;
use crate::pb::etcdserverpb::{AlarmRequest, AlarmType};
use crate::raft::{Core, MemberId};
use crate::server::run::contacts::Contacts;
use crate::server::shared::Shared;
use crate::server::state::command::Command;

/// How long there must be space before a member clears its own alarm. A lost proposal is repeated
/// after the same time.
const OWN_DELAY: Duration = Duration::from_secs(3);
/// The same for another member's alarm. It is longer, so that the member can act first.
const OTHERS_DELAY: Duration = Duration::from_secs(6);

/// Tracks the NOSPACE alarms, by the member that raised each.
#[derive(Default)]
pub(in crate::server::run) struct Disarm {
    alarms: BTreeMap<MemberId, Tracked>,
}

#[derive(Default)]
struct Tracked {
    /// The largest size of this member's store during the alarm.
    peak_bytes: u64,
    /// Since when this member has been entitled to clear the alarm.
    clearable_since: Option<Duration>,
}

impl Disarm {
    /// Proposes to clear each alarm whose cause has been gone for long enough.
    pub fn tick(&mut self, now: Duration, shared: &Shared, core: &Core, contacts: &Contacts) {
        let alarms = shared.state.alarms().list();
        let no_space = alarms.iter().filter(|alarm| alarm.alarm == AlarmType::Nospace as i32);
        let owners: Vec<MemberId> = no_space.map(|alarm| MemberId(alarm.member_id)).collect();
        self.alarms.retain(|owner, _| owners.contains(owner));
        let used = shared.admission.used_bytes();
        let has_space =
            shared.admission.quota_bytes().is_none_or(|quota| is_well_below(used, quota));
        for owner in owners {
            let tracked = self.alarms.entry(owner).or_default();
            tracked.peak_bytes = tracked.peak_bytes.max(used);
            let is_own = owner == core.id();
            let is_active =
                core.conf().members().any(|member| member == owner) && contacts.is_active(owner);
            let may_clear = is_own
                || core.is_leader() && (!is_active || is_well_below(used, tracked.peak_bytes));
            if !has_space || !may_clear || core.leader().is_none() {
                tracked.clearable_since = None;
                continue;
            }
            let due = *tracked.clearable_since.get_or_insert(now)
                + if is_own { OWN_DELAY } else { OTHERS_DELAY };
            // A member that is catching up would judge an outdated store.
            if now >= due && core.applied() >= core.committed() {
                // The alarm may be raised again before the next tick, and must not inherit the
                // peak.
                *tracked = Tracked::default();
                propose_disarm(shared, owner);
            }
        }
    }
}

/// Whether `bytes` is below 90% of `limit`. The margin keeps the next writes from raising the alarm
/// again.
fn is_well_below(bytes: u64, limit: u64) -> bool {
    bytes < limit - limit / 10
}

fn propose_disarm(shared: &Shared, owner: MemberId) {
    log::info!(member:% = owner, used_bytes = shared.admission.used_bytes(); "store is below its quota again: clearing the NOSPACE alarm");
    let request = AlarmRequest {
        action: AlarmAction::Deactivate as i32,
        member_id: owner.0,
        alarm: AlarmType::Nospace as i32,
    };
    shared.propose_internal(Command::Alarm(request));
}
