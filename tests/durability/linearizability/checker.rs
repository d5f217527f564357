//! Linearizability checker: Wing and Gong's search ("Testing and Verifying Concurrent Objects",
//! 1993) with Lowe's memoization ("Testing for Linearizability", 2017), as in Porcupine.
//!
//! An operation takes effect at some point between its call and its return. An operation that never
//! returned (an *open* operation) takes effect between its call and its deadline, or never. The
//! search is depth-first with backtracking, and visits each pair of linearized set and state once.
//! Two reductions keep it tractable:
//!
//! - Open operations are linearized as late as possible. If one commutes with the next completed
//!   operation, only the order that puts the open one last is tried. Otherwise every unobserved
//!   open operation would double the work.
//! - A read-only operation that is eligible and matches the current state is linearized at once,
//!   since any other candidate can equally follow it.

use std::collections::HashSet;
use std::fmt;
use std::hash::Hash;

use super::history::Time;

/// The state of a sequential model.
pub trait Object<A>: Clone + Eq + Hash + fmt::Debug {
    /// Applies `action`, an operation with its response if it has one. Returns the next state, or
    /// `None` if that response is impossible in this state.
    fn step(&self, action: &A) -> Option<Self>;

    /// Whether `action`, given its response, leaves every state unchanged.
    fn is_read_only(action: &A) -> bool;
}

/// An operation and its time interval.
pub struct Call<A> {
    /// Time just before the request was sent.
    pub call: Time,
    /// Time just after the response arrived, or `None` for an open operation.
    pub returned: Option<Time>,
    /// An open operation cannot be linearized after any operation called at or after this time.
    pub deadline: Time,
    /// The operation.
    pub action: A,
}

/// The result of a search.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict<O> {
    /// A linearization exists.
    Linearizable,
    /// No linearization exists. The fields describe the longest prefix that was found.
    Impossible {
        /// The state after that prefix.
        state: O,
        /// Indices of the operations that were eligible next. None leads to a linearization, and
        /// one of them must precede all later operations.
        stuck: Vec<usize>,
    },
    /// The search was abandoned after this many steps.
    Undecided(u64),
}

/// Searches for a linearization of `calls`, for at most `max_steps` steps.
pub fn linearize<A, O: Object<A>>(initial: &O, calls: &[Call<A>], max_steps: u64) -> Verdict<O> {
    let mut search = Search::new(calls);
    let mut path = vec![search.node(initial.clone(), 0, None)];
    let mut tried = HashSet::new();
    let mut farthest: Option<(usize, O, Vec<usize>)> = None;
    let mut steps = 0;
    while let Some(node) = path.last_mut() {
        if let Some(done) = node.done.take() {
            search.unmark_done(done);
        }
        if search.left == 0 {
            return Verdict::Linearizable;
        }
        if farthest.as_ref().is_none_or(|(left, ..)| search.left < *left) {
            farthest = Some((search.left, node.state.clone(), node.candidates.clone()));
        }
        let Some(next) = node.candidates.get(node.tried).copied() else {
            path.pop();
            continue;
        };
        node.tried += 1;
        steps += 1;
        if steps > max_steps {
            return Verdict::Undecided(max_steps);
        }
        let Some(state) = node.state.step(&calls[next].action) else { continue };
        let is_open = calls[next].returned.is_none();
        if is_open && state == node.state
            || !is_open && search.commutes_with_open(next, &state, &node.after_open)
        {
            continue;
        }
        search.mark_done(next);
        let newest_call = node.newest_call.max(calls[next].call);
        if tried.insert((search.done_set(newest_call), state.clone())) {
            node.done = Some(next);
            let after_open = is_open.then(|| (next, node.state.clone()));
            path.push(search.node(state, newest_call, after_open));
        } else {
            search.unmark_done(next);
        }
    }
    let (_, state, stuck) = farthest.expect("a node was visited");
    Verdict::Impossible { state, stuck }
}

/// A state on the search path, with its candidate next operations.
struct Node<O> {
    state: O,
    /// The latest call time among the linearized operations.
    newest_call: Time,
    /// If the last linearized operation is open, its index and the state before it.
    after_open: Option<(usize, O)>,
    candidates: Vec<usize>,
    /// Number of candidates tried so far.
    tried: usize,
    /// The candidate that leads to the next node on the path.
    done: Option<usize>,
}

struct Search<'a, A> {
    calls: &'a [Call<A>],
    /// Indices of the completed operations, ordered by call time.
    closed: Vec<usize>,
    /// Indices of the open operations, ordered by call time.
    open: Vec<usize>,
    done: Vec<bool>,
    /// All operations in `closed[..frontier]` are linearized.
    frontier: usize,
    /// Number of operations in `closed` that are not linearized yet.
    left: usize,
}

impl<A> Search<'_, A> {
    fn new(calls: &[Call<A>]) -> Search<'_, A> {
        let mut order: Vec<usize> = (0..calls.len()).collect();
        order.sort_by_key(|index| calls[*index].call);
        let (closed, open): (Vec<usize>, Vec<usize>) =
            order.into_iter().partition(|index| calls[*index].returned.is_some());
        Search {
            calls,
            left: closed.len(),
            closed,
            open,
            done: vec![false; calls.len()],
            frontier: 0,
        }
    }

    /// Builds a node. Its candidates are the operations called before the earliest return among the
    /// remaining ones. They are ordered by return time, with open operations last, because those
    /// are needed only if nothing else fits.
    fn node<O: Object<A>>(
        &self,
        state: O,
        newest_call: Time,
        after_open: Option<(usize, O)>,
    ) -> Node<O> {
        let mut bound = Time::MAX;
        let mut candidates = Vec::new();
        for index in self.closed[self.frontier..].iter().copied() {
            if self.calls[index].call > bound {
                break;
            }
            if !self.done[index] {
                bound = bound.min(self.calls[index].returned.expect("it is closed"));
                candidates.push(index);
            }
        }
        candidates.retain(|index| self.calls[*index].call <= bound);
        candidates.sort_by_key(|index| self.calls[*index].returned);
        if let Some(read) =
            candidates.iter().copied().find(|index| self.is_safe_read(*index, &state, newest_call))
        {
            return Node {
                state,
                newest_call,
                after_open,
                candidates: vec![read],
                tried: 0,
                done: None,
            };
        }
        let may_be = |index: &usize| {
            !self.done[*index]
                && self.calls[*index].call <= bound
                && self.is_before_deadline(*index, newest_call)
        };
        candidates.extend(self.open.iter().copied().filter(may_be));
        Node { state, newest_call, after_open, candidates, tried: 0, done: None }
    }

    /// Whether an operation can be linearized at once: it matches `state`, leaves it unchanged, and
    /// passes no open operation's deadline.
    fn is_safe_read<O: Object<A>>(&self, index: usize, state: &O, newest_call: Time) -> bool {
        let Call { call, action, .. } = &self.calls[index];
        let keeps_eligible = |open: &usize| {
            self.done[*open]
                || !self.is_before_deadline(*open, newest_call)
                || self.is_before_deadline(*open, *call)
        };
        O::is_read_only(action)
            && self.open.iter().all(keeps_eligible)
            && state.step(action).is_some()
    }

    /// Whether an open operation may still follow an operation called at `newest_call`.
    fn is_before_deadline(&self, open: usize, newest_call: Time) -> bool {
        newest_call < self.calls[open].deadline
    }

    /// Whether `next`, which leads to `state`, commutes with the open operation linearized just
    /// before it.
    fn commutes_with_open<O: Object<A>>(
        &self,
        next: usize,
        state: &O,
        after_open: &Option<(usize, O)>,
    ) -> bool {
        let Some((open, before)) = after_open else { return false };
        self.is_before_deadline(*open, self.calls[next].call)
            && before
                .step(&self.calls[next].action)
                .and_then(|then| then.step(&self.calls[*open].action))
                .as_ref()
                == Some(state)
    }

    fn mark_done(&mut self, index: usize) {
        self.done[index] = true;
        self.left -= usize::from(self.calls[index].returned.is_some());
        while self.closed.get(self.frontier).is_some_and(|index| self.done[*index]) {
            self.frontier += 1;
        }
    }

    fn unmark_done(&mut self, index: usize) {
        self.done[index] = false;
        if self.calls[index].returned.is_some() {
            self.left += 1;
            let call = self.calls[index].call;
            let at = self.closed.partition_point(|other| self.calls[*other].call < call);
            self.frontier = self.frontier.min(at);
        }
    }

    /// Compact cache key for the linearized set: the frontier and the linearized operations beyond
    /// it. Open operations past their deadline are omitted.
    fn done_set(&self, newest_call: Time) -> (usize, Vec<u32>) {
        let beyond = self.closed.len() - self.left - self.frontier;
        let is_done = |index: &&usize| self.done[**index];
        let closed = self.closed[self.frontier..].iter().filter(is_done).take(beyond);
        let open = self
            .open
            .iter()
            .filter(|index| self.done[**index] && self.is_before_deadline(**index, newest_call));
        (self.frontier, closed.chain(open).map(|index| *index as u32).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Debug, PartialEq, Eq, Hash)]
    struct Register(u8);

    enum Action {
        Write(u8),
        Read(u8),
        /// Compare-and-swap from the first value to the second. The response says whether it
        /// succeeded.
        Swap(u8, u8, Option<bool>),
    }

    impl Object<Action> for Register {
        fn step(&self, action: &Action) -> Option<Register> {
            match *action {
                Action::Write(value) => Some(Register(value)),
                Action::Read(value) => (self.0 == value).then(|| self.clone()),
                Action::Swap(from, to, received) => {
                    let swapped = self.0 == from;
                    (received.is_none_or(|received| received == swapped))
                        .then(|| if swapped { Register(to) } else { self.clone() })
                }
            }
        }

        fn is_read_only(action: &Action) -> bool {
            matches!(action, Action::Read(_) | Action::Swap(_, _, Some(false)))
        }
    }

    use Action::{Read, Swap, Write};

    /// Checks a history of (call, return, operation). A return time of 0 marks an open operation.
    fn verdict(history: impl IntoIterator<Item = (Time, Time, Action)>) -> Verdict<Register> {
        let call = |(call, returned, action)| Call {
            call,
            returned: (returned > 0).then_some(returned),
            deadline: 500,
            action,
        };
        linearize(&Register(0), &history.into_iter().map(call).collect::<Vec<_>>(), 100_000)
    }

    #[track_caller]
    fn assert_impossible(
        history: impl IntoIterator<Item = (Time, Time, Action)>,
        last_state: u8,
        left: &[usize],
    ) {
        assert_eq!(
            verdict(history),
            Verdict::Impossible { state: Register(last_state), stuck: left.to_vec() }
        );
    }

    #[test]
    fn concurrent_operations_may_take_effect_in_either_order() {
        for read in [0, 1, 2] {
            assert_eq!(
                verdict([(1, 9, Write(1)), (2, 8, Write(2)), (3, 7, Read(read))]),
                Verdict::Linearizable,
                "{read}"
            );
        }
        assert_impossible([(1, 9, Write(1)), (2, 8, Write(2)), (3, 7, Read(3))], 1, &[2]);
    }

    #[test]
    fn stale_read_is_rejected() {
        assert_eq!(verdict([(1, 2, Write(1)), (3, 4, Read(1))]), Verdict::Linearizable);
        assert_impossible([(1, 2, Write(1)), (3, 4, Read(0))], 1, &[1]);
    }

    #[test]
    fn reads_are_monotonic() {
        assert_eq!(
            verdict([(1, 9, Write(1)), (2, 3, Read(0)), (4, 5, Read(1))]),
            Verdict::Linearizable
        );
        assert_impossible([(1, 9, Write(1)), (2, 3, Read(1)), (4, 5, Read(0))], 1, &[2]);
    }

    #[test]
    fn open_operation_applies_at_most_once_within_its_interval() {
        assert_eq!(verdict([(1, 0, Write(1)), (2, 3, Read(0))]), Verdict::Linearizable);
        assert_eq!(
            verdict([(1, 0, Write(1)), (2, 3, Read(0)), (8, 9, Read(1))]),
            Verdict::Linearizable
        );
        assert_impossible(
            [(1, 0, Write(1)), (2, 3, Read(1)), (4, 5, Write(2)), (6, 7, Read(1))],
            2,
            &[3],
        );
        assert_impossible([(2, 3, Read(1)), (4, 0, Write(1))], 0, &[0]);
        assert_eq!(
            verdict([(1, 0, Write(1)), (499, 501, Read(0)), (499, 502, Read(1))]),
            Verdict::Linearizable
        );
        assert_impossible([(1, 0, Write(1)), (500, 501, Read(0)), (502, 503, Read(1))], 0, &[2]);
    }

    #[test]
    fn only_one_concurrent_swap_succeeds() {
        let swaps = |first, second| [(1, 5, Swap(0, 1, first)), (2, 6, Swap(0, 2, second))];
        assert_eq!(verdict(swaps(Some(true), Some(false))), Verdict::Linearizable);
        assert_eq!(verdict(swaps(Some(false), Some(true))), Verdict::Linearizable);
        assert_eq!(verdict(swaps(None, Some(true))), Verdict::Linearizable);
        assert!(matches!(verdict(swaps(Some(true), Some(true))), Verdict::Impossible { .. }));
    }

    /// Linearizing the swap before the write is wrong, which shows only many operations later.
    #[test]
    fn search_backtracks() {
        let lost = (1, 0, Swap(0, 5, None));
        let busy = (2..20).map(|at| (at * 10, at * 10 + 5, Swap(7, 8, Some(false))));
        let history = [lost, (2, 15, Read(0)), (3, 16, Write(3))]
            .into_iter()
            .chain(busy)
            .chain([(900, 901, Read(3))]);
        assert_eq!(verdict(history), Verdict::Linearizable);
    }

    #[test]
    fn search_stops_at_step_limit() {
        let writes = (0..20).map(|n| (1, 100, Write(n)));
        assert_eq!(verdict(writes.chain([(1, 100, Read(99))])), Verdict::Undecided(100_000));
    }

    /// Compares the search with a check of every permutation, on small random histories.
    #[test]
    fn search_agrees_with_brute_force() {
        let mut random = crate::support::random::Random::from_seed(1);
        let mut impossible = 0;
        for case in 0..3_000 {
            let history: Vec<Call<Action>> = (0..6)
                .map(|_| {
                    let call = random.below(12);
                    let value = random.below(3) as u8;
                    let other = random.below(3) as u8;
                    let end = call + 1 + random.below(6);
                    let returned = (random.below(5) > 0).then_some(end);
                    let action = match random.below(3) {
                        0 => Write(value),
                        1 => Read(value),
                        _ => Swap(value, other, returned.map(|_| random.below(2) == 0)),
                    };
                    Call { call, returned, deadline: 2 + random.below(14), action }
                })
                .collect();
            let possible = exists(&Register(0), &history, &mut [false; 6]);
            impossible += usize::from(!possible);
            assert_eq!(
                linearize(&Register(0), &history, 100_000) == Verdict::Linearizable,
                possible,
                "case {case}"
            );
        }
        assert!(
            (300..2_700).contains(&impossible),
            "both verdicts must be common: {impossible} impossible"
        );
    }

    fn exists(state: &Register, history: &[Call<Action>], done: &mut [bool; 6]) -> bool {
        let left = |done: &[bool; 6]| (0..6).filter(|n| !done[*n]).collect::<Vec<_>>();
        if left(done).iter().all(|n| history[*n].returned.is_none()) {
            return true;
        }
        left(done).into_iter().any(|next| {
            let waits = |other: &usize| {
                history[*other].returned.is_some_and(|returned| returned < history[next].call)
            };
            if left(done).iter().any(waits) {
                return false;
            }
            let is_late =
                |other: usize| done[other] && history[other].call >= history[next].deadline;
            if history[next].returned.is_none() && (0..6).any(is_late) {
                return false;
            }
            let Some(state) = state.step(&history[next].action) else { return false };
            done[next] = true;
            let found = exists(&state, history, done);
            done[next] = false;
            found
        })
    }
}
