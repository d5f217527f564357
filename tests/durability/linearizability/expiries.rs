//! Bounds the time at which each short lease expired.
//!
//! No client observes an expiry directly, but responses show when a lease still existed and when it
//! was gone. Without these bounds an expiry could happen at any time, each one would double the
//! search space, and the search would not finish.

use std::collections::{BTreeSet, HashMap};

use bramble::pb::etcdserverpb::LeaseRevokeRequest;

use super::clients::SHORT_TTL_SECS;
use super::group::NO_LEASE;
use super::history::{EXPIRY, ONE_SERVER, Operation, Reply, Request, Time};

/// The interval in which a lease may have expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// Lower bound: the later of the end of the TTL and the last call that found the lease.
    from: Time,
    /// Upper bound: the first response that found the lease gone.
    pub until: Time,
}

/// Evidence about one lease id, collected from responses.
#[derive(Default)]
struct Observations {
    /// Number of requests that may have granted this id. With more than one, an observation cannot
    /// be attributed to a particular grant.
    grants: usize,
    /// For each grant with a short TTL, the earliest time at which the TTL ends.
    ttl_end: Vec<Time>,
    is_revoked: bool,
    /// Call and return times of the operations that found the lease present, and absent.
    present: Vec<(Time, Time)>,
    absent: Vec<(Time, Time)>,
}

impl Observations {
    /// Records that an operation found the lease present or absent.
    fn record(&mut self, call: Time, returned: Time, is_present: bool) {
        let observations = if is_present { &mut self.present } else { &mut self.absent };
        observations.push((call, returned));
    }

    /// The expiry window of the grant whose TTL ends at `ttl_end`, or `None` if a client revoked
    /// it.
    fn window(&self, ttl_end: Time) -> Option<Window> {
        if self.grants > 1 {
            return Some(Window { from: ttl_end, until: Time::MAX });
        }
        if self.is_revoked {
            return None;
        }
        let from = self.present.iter().map(|(call, _)| *call).max().unwrap_or(0).max(ttl_end);
        let first_present =
            self.present.iter().map(|(_, returned)| *returned).min().unwrap_or(Time::MAX);
        let after_that = self.absent.iter().filter(|(call, _)| *call > first_present);
        Some(Window {
            from,
            until: after_that.map(|(_, returned)| *returned).min().unwrap_or(Time::MAX),
        })
    }
}

/// The windows of all short leases that may have expired. An id that was granted more than once has
/// several windows, all with the same upper bound.
pub fn windows(history: &[Operation]) -> Vec<(i64, Window)> {
    let mut leases: HashMap<i64, Observations> = HashMap::new();
    for operation in history.iter().filter(|operation| operation.client != EXPIRY) {
        if let (Request::Grant(grant), reply) = (&operation.request, operation.reply())
            && !matches!(reply, Some(Reply::Rejected(_)))
        {
            let observations = leases.entry(grant.id).or_default();
            observations.grants += 1;
            if grant.ttl == SHORT_TTL_SECS {
                observations.ttl_end.push(operation.call + SHORT_TTL_SECS as u64 * 1_000_000_000);
            }
        }
    }
    for operation in history {
        let Some((returned, reply)) = &operation.end else { continue };
        let mut record = |id: i64, is_present: bool| {
            if let Some(observations) = leases.get_mut(&id) {
                observations.record(operation.call, *returned, is_present);
            }
        };
        match (&operation.request, reply) {
            (Request::Grant(grant), Reply::Grant(_)) => record(grant.id, true),
            (Request::Put(put), Reply::Put(_)) => record(put.lease, true),
            (Request::Put(put), Reply::Rejected(text)) if text == NO_LEASE => {
                record(put.lease, false)
            }
            (Request::TimeToLive(times), Reply::TimeToLive(reply)) => {
                record(times.id, reply.ttl != -1)
            }
            (Request::Leases(_), Reply::Leases(reply)) => {
                let received: BTreeSet<i64> = reply.leases.iter().map(|lease| lease.id).collect();
                for (id, observations) in &mut leases {
                    observations.record(operation.call, *returned, received.contains(id));
                }
            }
            (Request::Revoke(revoke), Reply::Rejected(_)) => record(revoke.id, false),
            (Request::Revoke(revoke), Reply::Revoke(_)) => {
                if let Some(observations) = leases.get_mut(&revoke.id) {
                    observations.is_revoked = true;
                }
            }
            _ => {}
        }
    }
    leases
        .iter()
        .flat_map(|(id, observations)| {
            observations
                .ttl_end
                .iter()
                .filter_map(|ttl_end| Some((*id, observations.window(*ttl_end)?)))
        })
        .collect()
}

/// The expiries that `history` may contain, modelled as revocations without a response.
pub fn of(history: &[Operation]) -> Vec<Operation> {
    let expiry = |(id, window): (i64, Window)| Operation {
        client: EXPIRY,
        epoch: 0,
        source: ONE_SERVER,
        call: window.from,
        request: Request::Revoke(LeaseRevokeRequest { id }),
        end: None,
    };
    windows(history).into_iter().map(expiry).collect()
}

#[cfg(test)]
mod tests {
    use super::super::checker::{Verdict, linearize};
    use super::super::group::{self, Group, Writes};
    use super::super::keys::group_of_lease;
    use super::*;
    use crate::support::requests::grant;
    use bramble::pb::etcdserverpb::{
        LeaseGrantResponse, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    };

    const SECOND: Time = 1_000_000_000;

    fn operation(call: Time, request: Request, reply: Option<Reply>) -> Operation {
        Operation {
            client: 0,
            epoch: 0,
            source: ONE_SERVER,
            call,
            request,
            end: reply.map(|reply| (call + 1, reply)),
        }
    }

    fn granted(call: Time) -> Operation {
        operation(
            call,
            Request::Grant(grant(SHORT_TTL_SECS, 7)),
            Some(Reply::Grant(LeaseGrantResponse::default())),
        )
    }

    fn seen(call: Time, ttl: i64) -> Operation {
        let reply = LeaseTimeToLiveResponse { id: 7, ttl, ..LeaseTimeToLiveResponse::default() };
        operation(
            call,
            Request::TimeToLive(LeaseTimeToLiveRequest { id: 7, keys: false }),
            Some(Reply::TimeToLive(reply)),
        )
    }

    fn revoked(call: Time, reply: Reply) -> Operation {
        operation(call, Request::Revoke(LeaseRevokeRequest { id: 7 }), Some(reply))
    }

    #[test]
    fn expiry_window_is_bounded_by_observations() {
        let window = |history: &[Operation]| windows(history).first().map(|(_, window)| *window);
        let over = |from, until| Some(Window { from, until });
        assert_eq!(
            window(&[granted(5)]),
            over(5 + 2 * SECOND, Time::MAX),
            "not before the TTL ends"
        );
        let early = seen(3, -1);
        let history =
            [early, granted(5), seen(3 * SECOND, 0), seen(4 * SECOND, -1), seen(5 * SECOND, -1)];
        assert_eq!(window(&history), over(3 * SECOND, 4 * SECOND + 1));
        // A lease that reappears has an empty window, so the search will find no linearization.
        assert_eq!(
            window(&[granted(5), seen(4 * SECOND, -1), seen(5 * SECOND, 0)]),
            over(5 * SECOND, 4 * SECOND + 1)
        );
        assert_eq!(
            window(&[granted(5), revoked(SECOND, Reply::Revoke(LeaseRevokeResponse::default()))]),
            None
        );
        let missed = revoked(3 * SECOND, Reply::Rejected(NO_LEASE.to_owned()));
        assert_eq!(window(&[granted(5), missed]), over(5 + 2 * SECOND, 3 * SECOND + 1));
        // With two grants of one id, an observation cannot be attributed to either.
        assert_eq!(
            window(&[granted(5), seen(4 * SECOND, -1), granted(5 * SECOND)]),
            over(5 + 2 * SECOND, Time::MAX)
        );
    }

    #[test]
    fn regranted_lease_expires_after_its_own_ttl() {
        let missed_at = |call| {
            let mut history = vec![granted(5), granted(3 * SECOND), seen(call, -1)];
            history.extend(of(&history));
            history.sort_by_key(|operation| operation.call);
            linearize(
                &Group::default(),
                &group::calls(&history, group_of_lease(7), &Writes::new()),
                1000,
            )
        };
        assert!(matches!(missed_at(6 * SECOND), Verdict::Linearizable));
        assert!(matches!(missed_at(4 * SECOND), Verdict::Impossible { .. }));
    }
}
