//! What another member has to do: proposals of this one's clients while it does not lead, and questions to others.
//!
//! A proposal goes to the leader once. If that says that it has not taken it, or cannot have heard of it, it goes to the next one; in no
//! other case, or it could be applied twice. Its client is answered when the entry is applied here. While nobody leads, everything waits.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::{Loop, send};
use crate::error::{Error, Fault};
use crate::metrics;
use crate::mvcc::HashKv;
use crate::pb::etcdserverpb::{HashKvResponse, PeerAnswer, PeerQuestion};
use crate::raft::MemberId;
use crate::server::handle::Response;
use crate::server::inbox::{Proposal, Reply};
use crate::server::questions::{self, read_answer, refusal};
use crate::server::seams::Unanswered;

/// Bytes of proposals that go together, but for one.
const TOGETHER_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Forwarding {
    /// Nobody has taken these, each since when.
    waiting: VecDeque<(Duration, Proposal)>,
    /// The leader was given these, by their ids.
    sent: HashMap<u64, (Duration, Proposal)>,
    /// Questions for the leader that nobody was asked.
    unasked: Vec<Question>,
    /// Others have asked this member as the leader, each since when, and it may have to wait for what leaders know.
    inaugurations: Vec<(Duration, Reply<()>)>,
    /// What was asked, by number.
    asked: BTreeMap<u64, Asked>,
    last_number: u64,
    /// Whoever was asked last does not lead. One of us will know better soon.
    not_before: Duration,
}

/// A question of this member's own for whoever leads.
struct Question {
    at: Duration,
    question: Bytes,
    reply: Reply<PeerAnswer>,
}

enum Asked {
    /// To take these proposals.
    Proposals(Vec<u64>),
    /// For the hash of its history.
    Hash(MemberId),
    Question(Question),
}

impl Forwarding {
    /// Proposals that are here.
    pub fn len(&self) -> usize {
        self.waiting.len() + self.sent.len()
    }

    /// Takes in a proposal that waits for somebody to take it.
    pub fn wait(&mut self, at: Duration, proposal: Proposal) {
        self.waiting.push_back((at, proposal));
    }

    /// The entry with this id is applied: who waits for it, if it was sent from here.
    pub fn claim(&mut self, id: u64) -> Option<Reply<Response>> {
        if self.sent.is_empty() { None } else { self.sent.remove(&id)?.1.reply }
    }

    /// The loop ends: nobody will be answered any more.
    pub fn stop(&mut self) {
        metrics::PROPOSALS_FAILED.add(self.len() as u64);
        let sent = self.sent.drain().map(|(_, sent)| sent);
        self.waiting.drain(..).chain(sent).for_each(|(_, proposal)| send(proposal.reply, Err(Error::Stopped)));
        self.unasked.drain(..).for_each(|question| send(Some(question.reply), Err(Error::Stopped)));
    }

    /// Gives up what has waited for so long; `why` knows the reason by when it came.
    pub fn time_out(&mut self, now: Duration, timeout: Duration, why: impl Fn(Duration) -> Error) {
        // Their clients may have come again, and the memory for requests counts only those who wait.
        self.waiting.retain(|(_, proposal)| !proposal.is_given_up());
        let is_late = |at: Duration| at + timeout <= now;
        let late = self.sent.extract_if(|_, (at, _)| is_late(*at)).map(|(_, late)| late);
        let mut late: Vec<(Duration, Proposal)> = late.collect();
        if self.waiting.iter().any(|(at, _)| is_late(*at)) {
            let (gone, waiting) =
                std::mem::take(&mut self.waiting).into_iter().partition::<VecDeque<_>, _>(|(at, _)| is_late(*at));
            self.waiting = waiting;
            late.extend(gone);
        }
        for (at, proposal) in late {
            metrics::PROPOSALS_FAILED.inc();
            send(proposal.reply, Err(why(at)));
        }
        let unasked = self.unasked.extract_if(.., |question| is_late(question.at));
        unasked.for_each(|question| send(Some(question.reply), Err(why(question.at))));
        let inaugurations = self.inaugurations.extract_if(.., |(at, _)| is_late(*at));
        inaugurations.for_each(|(at, reply)| send(Some(reply), Err(why(at))));
        self.asked.retain(|_, asked| !matches!(asked, Asked::Question(question) if question.reply.is_canceled()));
    }

    fn number(&mut self, asked: Asked) -> u64 {
        self.last_number += 1;
        self.asked.insert(self.last_number, asked);
        self.last_number
    }

    /// A number for the question for this member's hash.
    pub fn ask_for_hash(&mut self, member: MemberId) -> u64 {
        self.number(Asked::Hash(member))
    }

    /// The next proposals that go together, and their ids.
    fn next_together(&mut self) -> (Vec<Bytes>, Vec<u64>) {
        let (mut proposals, mut ids, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < TOGETHER_BYTES
            && let Some((at, proposal)) = self.waiting.pop_front()
        {
            if proposal.is_given_up() {
                continue;
            }
            bytes += proposal.data.len();
            proposals.push(proposal.data.clone());
            ids.push(proposal.id);
            self.sent.insert(proposal.id, (at, proposal));
        }
        (proposals, ids)
    }
}

impl Loop {
    /// Gives what waits to whoever leads. True if that is this member, and Raft has something to do.
    pub(super) fn forward(&mut self) -> bool {
        self.inaugurate();
        let forwarding = &mut self.forwarding;
        if forwarding.waiting.is_empty() && forwarding.unasked.is_empty() {
            return false;
        }
        let now = self.shared.host.clock.now();
        let Some(leader) = self.core.leader().filter(|_| now >= forwarding.not_before) else { return false };
        if leader == self.core.id() {
            self.take_over();
            return true;
        }
        while !self.forwarding.waiting.is_empty() {
            let (proposals, ids) = self.forwarding.next_together();
            if ids.is_empty() {
                break;
            }
            let number = self.forwarding.number(Asked::Proposals(ids));
            let question = questions::question(&PeerQuestion { proposals, ..PeerQuestion::default() });
            self.peers.ask(leader, number, question);
        }
        for question in std::mem::take(&mut self.forwarding.unasked) {
            self.ask_now(leader, question);
        }
        false
    }

    /// This member leads now: it proposes what waited for a leader, and answers its own questions as soon as it can.
    fn take_over(&mut self) {
        for (at, proposal) in
            std::mem::take(&mut self.forwarding.waiting).into_iter().filter(|(_, waiting)| !waiting.is_given_up())
        {
            self.propose(proposal, at);
        }
        if self.promoted == Some(self.core.term()) {
            self.forwarding.unasked.drain(..).for_each(|question| send(Some(question.reply), Err(Error::NotLeader)));
        }
    }

    /// Tells whoever asked this member as the leader when it can answer, or that it does not lead.
    fn inaugurate(&mut self) {
        let waits = self.core.is_leader() && self.promoted != Some(self.core.term());
        if !waits && !self.forwarding.inaugurations.is_empty() {
            let answer = if self.core.is_leader() { Ok(()) } else { Err(Error::NotLeader) };
            self.forwarding.inaugurations.drain(..).for_each(|(_, reply)| send(Some(reply), answer.clone()));
        }
    }

    /// Somebody wants to know when this member can answer as the leader.
    pub(super) fn await_office(&mut self, reply: Reply<()>) {
        self.forwarding.inaugurations.push((self.shared.host.clock.now(), reply));
    }

    /// Asks the leader, whoever it is; refused as [`Error::NotLeader`] if it is this member.
    pub(super) fn ask_leader(&mut self, question: Bytes, reply: Reply<PeerAnswer>) {
        self.forwarding.unasked.push(Question { at: self.shared.host.clock.now(), question, reply });
    }

    fn ask_now(&mut self, to: MemberId, question: Question) {
        let bytes = question.question.clone();
        let number = self.forwarding.number(Asked::Question(question));
        self.peers.ask(to, number, bytes);
    }

    /// A question has come to its end.
    pub(super) fn answered(&mut self, number: u64, answer: Result<Bytes, Unanswered>) -> Result<(), Fault> {
        match self.forwarding.asked.remove(&number) {
            None => {}
            Some(Asked::Hash(member)) => {
                let heard = answer != Err(Unanswered::Unheard);
                let answer = answer.ok().and_then(|answer| read_answer(answer).ok()?.hash);
                let hash = answer.map(|HashKvResponse { hash, compact_revision, hash_revision: revision, .. }| HashKv {
                    hash,
                    compact_revision,
                    revision,
                    current: revision,
                });
                return self.compared(member, hash, heard);
            }
            Some(Asked::Proposals(ids)) => self.proposals_answered(&ids, answer),
            Some(Asked::Question(question)) => match answer {
                Ok(answer) => match read_answer(answer) {
                    Err(Error::NotLeader) => self.ask_again(question),
                    answer => send(Some(question.reply), answer),
                },
                Err(Unanswered::Unheard) => self.ask_again(question),
                Err(Unanswered::Unknown) => send(Some(question.reply), Err(Error::TimeoutConnectionLost)),
            },
        }
        Ok(())
    }

    /// Who was asked does not lead, or was not reached.
    fn ask_again(&mut self, question: Question) {
        self.forwarding.unasked.push(question);
        self.wait_a_tick();
    }

    fn proposals_answered(&mut self, ids: &[u64], answer: Result<Bytes, Unanswered>) {
        let refusals: Vec<Option<Error>> = match answer.map(read_answer) {
            Ok(Ok(answer)) => answer.taken.into_iter().map(refusal).collect(),
            Err(Unanswered::Unheard) => vec![Some(Error::NotLeader); ids.len()],
            // They may be in the log: their clients wait until they are applied, or too long.
            Ok(Err(_)) | Err(Unanswered::Unknown) => return,
        };
        for (id, refusal) in ids.iter().zip(refusals) {
            let Some(refusal) = refusal else { continue };
            let Some((at, proposal)) = self.forwarding.sent.remove(id) else { continue };
            if matches!(refusal, Error::NotLeader | Error::NoLeader | Error::LeaderChanged | Error::Stopped) {
                self.forwarding.waiting.push_back((at, proposal));
                self.wait_a_tick();
            } else {
                metrics::PROPOSALS_FAILED.inc();
                send(proposal.reply, Err(refusal));
            }
        }
    }

    fn wait_a_tick(&mut self) {
        self.forwarding.not_before = self.shared.host.clock.now() + self.settings.tick;
    }

    /// Another member leads now than the one that was asked last, or nobody does.
    pub(super) fn ask_anew(&mut self) {
        self.forwarding.not_before = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::PutRequest;
    use crate::server::command::Command;

    /// A client that gives up every second and tries again would leave as many requests in memory as there are seconds without a leader.
    #[test]
    fn nothing_is_kept_for_clients_that_have_given_up() {
        let mut forwarding = Forwarding::default();
        let (reply, client) = futures_channel::oneshot::channel();
        let (command, at) = (Command::Put(PutRequest::default()), Duration::ZERO);
        forwarding.wait(at, Proposal { id: 1, command, data: Bytes::new(), reply: Some(reply), taken: None });
        let tick = |forwarding: &mut Forwarding| forwarding.time_out(at, Duration::from_secs(5), |_| Error::Timeout);
        tick(&mut forwarding);
        assert_eq!(forwarding.len(), 1);
        drop(client);
        tick(&mut forwarding);
        assert_eq!(forwarding.len(), 0);
    }
}
