//! Checks every response against the revision order and against real time.
//!
//! Each completed operation gets a position in the [`Timeline`]: a write is at the revision in its
//! response header, and any other operation is just after that revision. The checks are:
//!
//! 1. At its position, the operation produces exactly the recorded events and the response that the
//!    client received.
//! 2. No operation is positioned before a revision that was observed before it was sent.
//! 3. Each revision that no response accounts for is the complete effect of one write without a
//!    response.

use std::collections::{HashMap, HashSet};

use bramble::pb::etcdserverpb::response_op::Response;
use bramble::pb::mvccpb::Event;

use super::history::{EXPIRY, Millis, Operation, Reply, Request, Time};
use super::timeline::{Evaluation, FIRST, Timeline};
use super::violation::Violation;

/// A watch observed a revision. The revision is therefore committed, and no linearizable request
/// sent later may be served from an older one.
#[derive(Clone, Copy, Debug)]
pub struct WatchObservation {
    /// Time of the observation.
    pub time: Time,
    /// The observed revision.
    pub revision: i64,
    /// Index of the watch.
    pub watch: usize,
    /// The server that sent it; see [`Operation::source`].
    pub source: usize,
}

/// The position of an operation in the revision order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Position {
    /// The operation created this revision.
    At(i64),
    /// The operation found the store at this revision.
    After(i64),
}

/// Checks the whole history.
///
/// # Errors
/// Returns the first violation found.
pub fn check(
    history: &[Operation],
    timeline: &Timeline,
    watch_observations: &[WatchObservation],
) -> Result<(), Violation> {
    let seen = Seen::new(history, watch_observations, |_| true);
    let mut positions = locate_completed(history, timeline, &seen)?;
    check_times(history, &positions, &seen, watch_observations)?;
    attribute_remaining(history, timeline, &seen, &mut positions)
}

/// Computes and verifies the positions of the operations that got a response.
fn locate_completed(
    history: &[Operation],
    timeline: &Timeline,
    seen: &Seen,
) -> Result<Vec<Option<Position>>, Violation> {
    let mut positions = vec![None; history.len()];
    let mut writer = vec![None; (timeline.last() + 1) as usize];
    // A revoke response does not say what it deleted, so other operations claim revisions first.
    let (others, revocations): (Vec<usize>, Vec<usize>) = (0..history.len())
        .partition(|index| !matches!(history[*index].request, Request::Revoke(_)));
    for index in others.into_iter().chain(revocations) {
        let operation = &history[index];
        let (Some(reply), Some(revision)) = (operation.reply(), operation.revision()) else {
            continue;
        };
        if !(FIRST - 1..=timeline.last()).contains(&revision) {
            return Err(Violation::new(
                format!(
                    "a response has revision {revision}, but the history ends at {}",
                    timeline.last()
                ),
                [operation.to_string()],
            ));
        }
        let (expected, events) = Evaluation::of(timeline, revision - 1, &operation.request);
        // A revocation cannot have created a revision that was already known. A write without a
        // response may have deleted its keys.
        let wrote = !events.is_empty()
            && writes(reply).unwrap_or_else(|| seen.is_new(revision, operation.call));
        if wrote && events == timeline.events(revision) && matches_expected(reply, expected) {
            if let Some(other) = writer[revision as usize] {
                // If two revocations fit, the other one created the revision and this one found no
                // keys left to delete.
                if writes(reply).is_some()
                    || !Evaluation::of(timeline, revision, &operation.request).1.is_empty()
                {
                    let both: [&Operation; 2] = [operation, &history[other]];
                    return Err(Violation::new(
                        format!("two writes have revision {revision}"),
                        both.map(ToString::to_string),
                    ));
                }
                positions[index] = Some(Position::After(revision));
            } else {
                writer[revision as usize] = Some(index);
                positions[index] = Some(Position::At(revision));
            }
            continue;
        }
        let (expected, events) = Evaluation::of(timeline, revision, &operation.request);
        if writes(reply) == Some(true) || !events.is_empty() || !matches_expected(reply, expected) {
            return Err(contradiction(operation, revision, timeline));
        }
        positions[index] = Some(Position::After(revision));
    }
    Ok(positions)
}

/// Whether the response shows that a revision was created, or `None` if it does not say.
fn writes(reply: &Reply) -> Option<bool> {
    match reply {
        Reply::Put(_) => Some(true),
        Reply::DeleteRange(delete) => Some(delete.deleted > 0),
        Reply::Txn(txn) => Some(txn.responses.iter().any(|response| match &response.response {
            Some(Response::ResponsePut(_)) => true,
            Some(Response::ResponseDeleteRange(delete)) => delete.deleted > 0,
            _ => false,
        })),
        Reply::Revoke(_) => None,
        Reply::Range(_)
        | Reply::Compact(_)
        | Reply::Grant(_)
        | Reply::TimeToLive(_)
        | Reply::Leases(_)
        | Reply::Rejected(_) => Some(false),
    }
}

fn matches_expected(reply: &Reply, expected: Option<Reply>) -> bool {
    match (without_headers(reply.clone()), expected) {
        (Reply::Range(reply), Some(Reply::Range(expected))) => reply == expected,
        (Reply::Put(reply), Some(Reply::Put(expected))) => reply == expected,
        (Reply::DeleteRange(reply), Some(Reply::DeleteRange(expected))) => reply == expected,
        (Reply::Txn(reply), Some(Reply::Txn(expected))) => reply == expected,
        (_, expected) => expected.is_none(),
    }
}

fn without_headers(mut reply: Reply) -> Reply {
    match &mut reply {
        Reply::Range(range) => range.header = None,
        Reply::Put(put) => put.header = None,
        Reply::DeleteRange(delete) => delete.header = None,
        Reply::Txn(txn) => {
            txn.header = None;
            for response in &mut txn.responses {
                match &mut response.response {
                    Some(Response::ResponseRange(range)) => range.header = None,
                    Some(Response::ResponsePut(put)) => put.header = None,
                    Some(Response::ResponseDeleteRange(delete)) => delete.header = None,
                    Some(Response::ResponseTxn(_)) | None => {}
                }
            }
        }
        _ => {}
    }
    reply
}

fn contradiction(operation: &Operation, revision: i64, timeline: &Timeline) -> Violation {
    let evaluation = |base| {
        let (reply, events) = Evaluation::of(timeline, base, &operation.request);
        format!("just after revision {base} it would produce {events:?} and return {reply:?}")
    };
    let happened = format!("revision {revision} is {:?}", timeline.events(revision));
    let lines = [operation.to_string(), happened, evaluation(revision - 1), evaluation(revision)];
    Violation::new(format!("a response does not match revision {revision} in its header"), lines)
}

/// Attributes each remaining revision to a write without a response. If several fit, such as two
/// deletions of one key, the one with the earliest deadline is chosen.
fn attribute_remaining(
    history: &[Operation],
    timeline: &Timeline,
    seen: &Seen,
    positions: &mut [Option<Position>],
) -> Result<(), Violation> {
    let made = |position: &Option<Position>| {
        if let Some(Position::At(revision)) = position { Some(*revision) } else { None }
    };
    let taken: HashSet<i64> = positions.iter().filter_map(made).collect();
    let deadlines = deadlines(history);
    let mut lost: Vec<usize> =
        (0..history.len()).filter(|index| history[*index].end.is_none()).collect();
    let deadline = |index: usize| match history[index].client {
        EXPIRY => i64::MAX,
        _ => deadlines[history[index].epoch],
    };
    lost.sort_by_key(|index| deadline(*index));
    for (revision, events) in
        timeline.since(FIRST).filter(|(revision, _)| !taken.contains(revision))
    {
        let fits = |index: &usize| {
            seen.is_new(revision, history[*index].call)
                && revision <= deadline(*index)
                && Evaluation::of(timeline, revision - 1, &history[*index].request).1 == events
        };
        let Some(at) = lost.iter().position(fits) else {
            return Err(unexplained(history, timeline, revision, events, &lost));
        };
        positions[lost.remove(at)] = Some(Position::At(revision));
    }
    Ok(())
}

/// Per epoch, the oldest revision in a response to a request of a later epoch. A request without a
/// response cannot have created a newer revision, because its server process had exited.
fn deadlines(history: &[Operation]) -> Vec<i64> {
    let epochs = history.iter().map(|operation| operation.epoch + 1).max().unwrap_or(0);
    let mut deadlines = vec![i64::MAX; epochs];
    for operation in history.iter().filter(|operation| !operation.may_lag()) {
        for deadline in &mut deadlines[..operation.epoch] {
            *deadline = (*deadline).min(operation.revision().unwrap_or(i64::MAX));
        }
    }
    deadlines
}

fn unexplained(
    history: &[Operation],
    timeline: &Timeline,
    revision: i64,
    events: &[Event],
    lost: &[usize],
) -> Violation {
    let touches = |index: &&usize| {
        let (_, would) = Evaluation::of(timeline, revision - 1, &history[**index].request);
        would.iter().any(|event| events.contains(event))
    };
    let partly = lost
        .iter()
        .filter(touches)
        .take(5)
        .map(|index| format!("it partly matches: {}", history[*index]));
    let happened = format!("revision {revision} is {events:?}");
    Violation::new("no request explains a revision", [happened].into_iter().chain(partly))
}

/// An observation of a revision.
#[derive(Clone, Copy)]
struct Witness {
    time: Time,
    revision: i64,
    /// Index of the observing operation (`Ok`) or watch (`Err`).
    by: Result<usize, usize>,
}

/// The observations that raised the highest observed revision, in time order.
struct Seen(Vec<Witness>);

impl Seen {
    /// Collects the observations from the sources that `includes` accepts.
    fn new(
        history: &[Operation],
        watch_observations: &[WatchObservation],
        includes: impl Fn(usize) -> bool,
    ) -> Seen {
        let operations =
            history.iter().enumerate().filter(|(_, operation)| includes(operation.source));
        let responses = operations.filter_map(|(index, operation)| {
            Some(Witness {
                time: operation.returned()?,
                revision: operation.revision()?,
                by: Ok(index),
            })
        });
        let events = watch_observations
            .iter()
            .filter(|seen| includes(seen.source))
            .map(|seen| Witness { time: seen.time, revision: seen.revision, by: Err(seen.watch) });
        let mut all: Vec<Witness> = responses.chain(events).collect();
        all.sort_by_key(|witness| witness.time);
        let mut newest = 0;
        all.retain(|witness| {
            let is_newer = witness.revision > newest;
            newest = newest.max(witness.revision);
            is_newer
        });
        Seen(all)
    }

    /// The observation of the highest revision before `time`.
    fn before(&self, time: Time) -> Option<&Witness> {
        self.0[..self.0.partition_point(|witness| witness.time < time)].last()
    }

    /// Whether `revision` is newer than all that were observed before `time`.
    fn is_new(&self, revision: i64, time: Time) -> bool {
        self.before(time).is_none_or(|witness| witness.revision < revision)
    }
}

/// Checks real-time order. No operation may be older than a revision observed before it was sent,
/// and a write must be newer. A read that may lag is compared only with observations from the same
/// source.
fn check_times(
    history: &[Operation],
    positions: &[Option<Position>],
    seen: &Seen,
    watch_observations: &[WatchObservation],
) -> Result<(), Violation> {
    let mut seen_by_source: HashMap<usize, Seen> = HashMap::new();
    for (operation, position) in history.iter().zip(positions) {
        let source = operation.source;
        let seen = match operation.may_lag() {
            true => seen_by_source
                .entry(source)
                .or_insert_with(|| Seen::new(history, watch_observations, |other| other == source)),
            false => seen,
        };
        let (Some(position), Some(newest)) = (position, seen.before(operation.call)) else {
            continue;
        };
        let is_old = match *position {
            Position::At(revision) => revision <= newest.revision,
            Position::After(revision) => revision < newest.revision,
        };
        if is_old {
            return Err(stale(history, operation, *position, newest));
        }
    }
    Ok(())
}

fn stale(
    history: &[Operation],
    operation: &Operation,
    position: Position,
    newest: &Witness,
) -> Violation {
    let what = match position {
        Position::At(_) => "a write has a revision that was observed before it was sent",
        Position::After(_) if operation.is_serializable() => {
            "a serializable read went back in time"
        }
        Position::After(_) => {
            "a response is older than a revision observed before the request was sent"
        }
    };
    let by = match newest.by {
        Ok(index) => history[index].to_string(),
        Err(watch) => format!("watch {watch}"),
    };
    let seen =
        format!("revision {} was seen at {} ms by {by}", newest.revision, Millis(newest.time));
    Violation::new(format!("{what}: {position:?}"), [operation.to_string(), seen])
}
