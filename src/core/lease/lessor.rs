//! The lease table, with the leader's expiry and checkpoint queues.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;

use crate::error::Error;

use super::LeaseId;

/// The largest TTL that a client may request, in seconds.
pub const MAX_TTL_SECS: i64 = 9_000_000_000;

/// After a leader change, deadlines are spread so that at most this many leases expire per second.
/// Each expiry is a log entry, and the affected clients would otherwise all return at once.
const EXPIRIES_PER_SECOND: u32 = 750;

/// Lower bound for the configured intervals. With zero, one call would requeue the same lease
/// forever.
const MIN_INTERVAL: Duration = Duration::from_millis(1);

/// Settings of a [`Lessor`], fixed at startup.
#[derive(Clone, Debug)]
pub struct Config {
    /// The minimum TTL. etcd uses 1.5 election timeouts, so that a lease outlives an election.
    pub min_ttl_secs: i64,
    /// An expired lease is reported again after this long, in case its revocation was lost.
    pub retry_interval: Duration,
    /// How often the leader checkpoints the remaining TTL of leases whose TTL exceeds this
    /// interval, so that a new leader does not restart them from the full TTL.
    pub checkpoint_interval: Duration,
}

/// The persistent state of a lease. Attachments are stored with the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRecord {
    /// The lease's id.
    pub id: LeaseId,
    /// The granted TTL.
    pub ttl_secs: i64,
    /// The remaining TTL at the last lease checkpoint, if there was one since the last renewal.
    pub remaining_secs: Option<i64>,
}

/// The result of [`Lessor::renew`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease has its full TTL again, counted from now.
    Renewed {
        /// The granted TTL.
        ttl_secs: i64,
    },
    /// The lease was not renewed. An applied or pending lease checkpoint records a shorter TTL,
    /// which a new leader would use. Propose a checkpoint with 0 remaining, and renew again once it
    /// is applied.
    ResetFirst,
    /// [`Lessor::expired`] has reported the lease, but its revocation is not applied yet. Until
    /// then, a leader change or a crash may revive it.
    Expired,
}

/// The result of [`Lessor::time_to_live`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// Whole seconds left; 0 if the lease has expired.
    pub remaining_secs: i64,
    /// The granted TTL.
    pub granted_secs: i64,
}

/// All leases of a member. See the [module documentation](super).
#[derive(Debug)]
pub struct Lessor {
    config: Config,
    leases: BTreeMap<LeaseId, Lease>,
    by_key: BTreeMap<Bytes, LeaseId>,
    /// Leases granted, revoked or checkpointed since the last [`Lessor::take_changed`].
    changed: BTreeSet<LeaseId>,
    role: Role,
}

#[derive(Debug)]
struct Lease {
    ttl_secs: i64,
    remaining_secs: Option<i64>,
    keys: BTreeSet<Bytes>,
    clock: Clock,
}

/// A lease's timing state. Meaningful only on the leader.
#[derive(Clone, Copy, Debug, Default)]
struct Clock {
    deadline: Duration,
    /// The lease's key in [`Leader::expiries`]. It is at or before `deadline`, because a renewal
    /// moves only the deadline. Once the lease is reported as expired, it is the later time of the
    /// next report.
    queued: Duration,
    /// When the lease was last granted, renewed or checkpointed.
    refreshed: Duration,
    /// The lease's key in [`Leader::checkpoints`], at or before `refreshed`.
    checkpoint_queued: Option<Duration>,
    /// A lease checkpoint is proposed but not yet applied. It would undo a renewal made in the
    /// meantime.
    checkpointing: bool,
}

#[derive(Debug)]
enum Role {
    Follower,
    Leader(Leader),
}

/// The leader's timer queues, with at most one entry per lease in each. Renewals leave them alone:
/// a lease that is popped too early is requeued.
#[derive(Debug, Default)]
struct Leader {
    expiries: BTreeSet<(Duration, LeaseId)>,
    checkpoints: BTreeSet<(Duration, LeaseId)>,
}

impl Lessor {
    /// Creates a follower's lessor from stored leases. The caller attaches the keys as it loads
    /// them.
    pub fn new(config: Config, stored: impl IntoIterator<Item = LeaseRecord>) -> Lessor {
        let config = Config {
            retry_interval: config.retry_interval.max(MIN_INTERVAL),
            checkpoint_interval: config.checkpoint_interval.max(MIN_INTERVAL),
            ..config
        };
        let lease =
            |record: LeaseRecord| (record.id, Lease::new(record.ttl_secs, record.remaining_secs));
        let leases = stored.into_iter().map(lease).collect();
        Lessor {
            config,
            leases,
            by_key: BTreeMap::new(),
            changed: BTreeSet::new(),
            role: Role::Follower,
        }
    }

    /// The lessor's settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The TTL to grant for a requested `ttl_secs`. Call it before proposing the grant, so that the
    /// log holds the result and members with different settings agree. Fails above
    /// [`MAX_TTL_SECS`].
    pub fn effective_ttl_secs(&self, ttl_secs: i64) -> Result<i64, Error> {
        if ttl_secs > MAX_TTL_SECS {
            return Err(Error::LeaseTtlTooLarge);
        }
        Ok(ttl_secs.max(self.config.min_ttl_secs).max(1))
    }

    /// Creates a lease with a TTL from [`Lessor::effective_ttl_secs`]; a TTL below 1 counts as 1.
    /// Fails if the id is 0 or in use, or if the TTL is too large.
    pub fn grant(&mut self, id: LeaseId, ttl_secs: i64, now: Duration) -> Result<(), Error> {
        if id == LeaseId::NONE {
            return Err(Error::LeaseNotFound);
        }
        if ttl_secs > MAX_TTL_SECS {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(Error::LeaseExists);
        }
        let mut lease = Lease::new(ttl_secs.max(1), None);
        if let Role::Leader(leader) = &mut self.role {
            let deadline = now + lease.full_ttl();
            leader.enqueue(id, &mut lease, deadline, now, self.config.checkpoint_interval);
        }
        self.leases.insert(id, lease);
        self.changed.insert(id);
        Ok(())
    }

    /// Removes a lease and returns its keys, sorted, for deletion in one revision.
    pub fn revoke(&mut self, id: LeaseId) -> Result<Vec<Bytes>, Error> {
        let lease = self.leases.remove(&id).ok_or(Error::LeaseNotFound)?;
        if let Role::Leader(leader) = &mut self.role {
            leader.dequeue(id, &lease.clock);
        }
        for key in &lease.keys {
            self.by_key.remove(key);
        }
        self.changed.insert(id);
        Ok(lease.keys.into_iter().collect())
    }

    /// Restarts a lease's TTL. Fails with [`Error::NotLeader`] on a follower.
    ///
    /// A lease past its deadline can still be renewed, because the process may have been paused
    /// with the keepalive waiting in a socket. That ends once [`Lessor::expired`] has reported the
    /// lease, because its revocation may then be in the log.
    pub fn renew(&mut self, id: LeaseId, now: Duration) -> Result<Renewal, Error> {
        let Role::Leader(_) = self.role else { return Err(Error::NotLeader) };
        let lease = self.leases.get_mut(&id).ok_or(Error::LeaseNotFound)?;
        let reported_expired = lease.clock.queued > lease.clock.deadline;
        if reported_expired {
            return Ok(Renewal::Expired);
        }
        if lease.remaining_secs.is_some() || lease.clock.checkpointing {
            // Block further checkpoints: one proposed after the reset would undo it.
            lease.clock.checkpointing = true;
            return Ok(Renewal::ResetFirst);
        }
        lease.clock.deadline = lease.clock.deadline.max(now + lease.full_ttl());
        lease.clock.refreshed = now;
        Ok(Renewal::Renewed { ttl_secs: lease.ttl_secs })
    }

    /// Attaches a key to a lease, detaching it from any other. The lessor retains `key`, so it
    /// should not be a slice of a larger buffer.
    pub fn attach(&mut self, key: Bytes, id: LeaseId) -> Result<(), Error> {
        if !self.leases.contains_key(&id) {
            return Err(Error::LeaseNotFound);
        }
        self.detach(&key);
        self.leases.get_mut(&id).expect("checked above").keys.insert(key.clone());
        self.by_key.insert(key, id);
        Ok(())
    }

    /// Detaches a key and returns the lease that it was attached to.
    pub fn detach(&mut self, key: &[u8]) -> Option<LeaseId> {
        let id = self.by_key.remove(key)?;
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.keys.remove(key);
        }
        Some(id)
    }

    /// Whether the lease exists.
    pub fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    /// The keys of a lease, sorted. Empty for an unknown lease.
    pub fn keys(&self, id: LeaseId) -> impl Iterator<Item = &Bytes> + '_ {
        self.leases.get(&id).into_iter().flat_map(|lease| &lease.keys)
    }

    /// The first key of a lease at or after `from`.
    pub(crate) fn first_key(&self, id: LeaseId, from: &[u8]) -> Option<&Bytes> {
        self.leases
            .get(&id)?
            .keys
            .range::<[u8], _>((Bound::Included(from), Bound::Unbounded))
            .next()
    }

    /// The lease that `key` is attached to.
    pub fn lease_of(&self, key: &[u8]) -> Option<LeaseId> {
        self.by_key.get(key).copied()
    }

    /// A lease's remaining and granted TTL. Fails with [`Error::NotLeader`] on a follower.
    pub fn time_to_live(&self, id: LeaseId, now: Duration) -> Result<TimeToLive, Error> {
        let Role::Leader(_) = self.role else { return Err(Error::NotLeader) };
        let lease = self.leases.get(&id).ok_or(Error::LeaseNotFound)?;
        let remaining_secs = lease.clock.deadline.saturating_sub(now).as_secs() as i64;
        Ok(TimeToLive { remaining_secs, granted_secs: lease.ttl_secs })
    }

    /// All leases, in order of expiry. A follower has no deadlines and sorts by the last recorded
    /// remaining TTL.
    pub fn leases(&self) -> Vec<LeaseId> {
        let mut leases: Vec<_> =
            self.leases.iter().map(|(&id, lease)| (self.expiry(lease), id)).collect();
        leases.sort_unstable();
        leases.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns up to `limit` expired leases, in order of expiry; none on a follower. Each is
    /// reported once per retry interval until it is revoked. The caller must first handle all
    /// renewals received before `now`, or a stalled event loop would expire leases that clients
    /// kept alive.
    pub fn expired(&mut self, now: Duration, limit: usize) -> Vec<LeaseId> {
        let Role::Leader(leader) = &mut self.role else { return Vec::new() };
        let mut expired = Vec::new();
        while expired.len() < limit
            && let Some(&(queued, id)) = leader.expiries.first()
            && queued <= now
        {
            leader.expiries.pop_first();
            let lease = self.leases.get_mut(&id).expect("queued leases exist");
            lease.clock.queued = if lease.clock.deadline <= now {
                expired.push(id);
                now + self.config.retry_interval
            } else {
                lease.clock.deadline
            };
            leader.expiries.insert((lease.clock.queued, id));
        }
        expired
    }

    /// Starts tracking deadlines, when this member becomes leader or starts alone. The previous
    /// leader's renewals are unknown, so each lease gets its checkpointed or full TTL plus
    /// `extend`, counted from `now`. Deadlines that are too close together are then postponed to
    /// limit the expiry rate.
    ///
    /// The leader's no-op entry must be applied first, or an older leader's lease checkpoint could
    /// undo a renewal.
    pub fn promote(&mut self, now: Duration, extend: Duration) {
        let mut order: Vec<_> =
            self.leases.iter().map(|(&id, lease)| (now + extend + lease.promised(), id)).collect();
        order.sort_unstable();
        let gap = Duration::from_secs(1) / EXPIRIES_PER_SECOND;
        let mut leader = Leader::default();
        let mut next_slot = Duration::ZERO;
        for (deadline, id) in order {
            let deadline = deadline.max(next_slot);
            next_slot = deadline + gap;
            let lease = self.leases.get_mut(&id).expect("listed above");
            leader.enqueue(id, lease, deadline, now, self.config.checkpoint_interval);
        }
        self.role = Role::Leader(leader);
    }

    /// Stops tracking deadlines, when this member loses leadership.
    pub fn demote(&mut self) {
        self.role = Role::Follower;
    }

    /// Returns up to `limit` leases with their remaining seconds, to be proposed and then passed to
    /// [`Lessor::apply_checkpoint`]; none on a follower.
    ///
    /// A lease is due once per checkpoint interval. It is included after half the interval if
    /// another lease is due, so that leases granted at different times soon share one log entry. A
    /// lease is skipped while its previous checkpoint is unapplied.
    pub fn checkpoints_due(&mut self, now: Duration, limit: usize) -> Vec<(LeaseId, i64)> {
        let interval = self.config.checkpoint_interval;
        let Role::Leader(leader) = &mut self.role else { return Vec::new() };
        let mut due = Vec::new();
        let is_due =
            leader.checkpoints.first().is_some_and(|(queued, _)| *queued + interval <= now);
        let half_interval = interval / 2;
        while is_due
            && due.len() < limit
            && let Some(&(queued, id)) = leader.checkpoints.first()
            && queued + half_interval <= now
        {
            leader.checkpoints.pop_first();
            let lease = self.leases.get_mut(&id).expect("queued leases exist");
            let clock = &mut lease.clock;
            let remaining = clock.deadline.saturating_sub(now);
            if clock.refreshed + half_interval <= now {
                if !clock.checkpointing && !remaining.is_zero() {
                    due.push((id, ceil_secs(remaining)));
                    clock.checkpointing = true;
                }
                clock.refreshed = now;
            }
            // Requeue even a lease that is about to expire, since it may be renewed.
            clock.checkpoint_queued = Some(clock.refreshed);
            leader.checkpoints.insert((clock.refreshed, id));
        }
        due
    }

    /// Applies a lease checkpoint; 0 or less resets it to the full TTL. An unknown lease is
    /// ignored, since it may have been revoked meanwhile. The leader keeps its deadline, which is
    /// more accurate.
    pub fn apply_checkpoint(&mut self, id: LeaseId, remaining_secs: i64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.remaining_secs =
                (remaining_secs > 0).then_some(remaining_secs.min(lease.ttl_secs));
            lease.clock.checkpointing = false;
            self.changed.insert(id);
        }
    }

    /// The records of all leases, sorted by id.
    pub fn records(&self) -> impl Iterator<Item = LeaseRecord> + '_ {
        self.leases.iter().map(|(&id, lease)| lease.record(id))
    }

    /// Returns the leases whose record changed since the last call, sorted by id. A revoked lease
    /// has no record.
    pub fn take_changed(&mut self) -> Vec<(LeaseId, Option<LeaseRecord>)> {
        let record = |id| self.leases.get(&id).map(|lease| lease.record(id));
        std::mem::take(&mut self.changed).into_iter().map(|id| (id, record(id))).collect()
    }

    fn expiry(&self, lease: &Lease) -> Duration {
        match self.role {
            Role::Leader(_) => lease.clock.deadline,
            Role::Follower => lease.promised(),
        }
    }
}

impl Lease {
    fn new(ttl_secs: i64, remaining_secs: Option<i64>) -> Lease {
        Lease { ttl_secs, remaining_secs, keys: BTreeSet::new(), clock: Clock::default() }
    }

    fn full_ttl(&self) -> Duration {
        Duration::from_secs(self.ttl_secs.max(0).unsigned_abs())
    }

    /// The TTL that a new leader must honour: the checkpointed remainder, or else the full TTL.
    fn promised(&self) -> Duration {
        self.remaining_secs
            .map_or(self.full_ttl(), |secs| Duration::from_secs(secs.max(0).unsigned_abs()))
    }

    fn record(&self, id: LeaseId) -> LeaseRecord {
        LeaseRecord { id, ttl_secs: self.ttl_secs, remaining_secs: self.remaining_secs }
    }
}

impl Leader {
    fn enqueue(
        &mut self,
        id: LeaseId,
        lease: &mut Lease,
        deadline: Duration,
        now: Duration,
        checkpoint_interval: Duration,
    ) {
        let checkpoint_queued = (lease.full_ttl() > checkpoint_interval).then_some(now);
        lease.clock = Clock {
            deadline,
            queued: deadline,
            refreshed: now,
            checkpoint_queued,
            checkpointing: false,
        };
        self.expiries.insert((deadline, id));
        self.checkpoints.extend(checkpoint_queued.map(|queued| (queued, id)));
    }

    fn dequeue(&mut self, id: LeaseId, clock: &Clock) {
        self.expiries.remove(&(clock.queued, id));
        if let Some(queued) = clock.checkpoint_queued {
            self.checkpoints.remove(&(queued, id));
        }
    }
}

/// Rounds up to whole seconds, so that a lease never gets less time than was promised.
fn ceil_secs(duration: Duration) -> i64 {
    duration.as_secs() as i64 + i64::from(duration.subsec_nanos() > 0)
}
