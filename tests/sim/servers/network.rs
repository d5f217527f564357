//! Traffic between members. Raft messages may be lost, duplicated or delayed; peer requests are
//! delivered at most once; snapshots are sent in chunks.

use std::io::Read;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bramble_core::pb::etcdserverpb::MemberListRequest;
use bramble_core::pb::peerpb::{ClusterState, PeerQuestion};
use bramble_core::raft::{Body, MemberId, Message};
use bramble_core::server::Handle;
use bramble_core::server::stepped::{
    NoResponse, PeerRequest, SnapshotReader, SnapshotReceiver, merge_cluster_views, read_cluster,
};
use bytes::Bytes;

use super::machine::url;
use super::world::{ELECTION, MILLI, SECOND, SimEvent, World};
use crate::checker::CheckResult;

/// One incarnation of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Instance {
    pub id: u64,
    pub incarnation: u64,
}

/// A peer request that a member is handling.
pub struct PendingRequest {
    pub by: Instance,
    pub number: u64,
    response: Pin<Box<dyn Future<Output = Bytes>>>,
}

/// A snapshot transfer in progress.
pub struct Transfer {
    from: Instance,
    to: Instance,
    announced: Message,
    source: Box<SnapshotReader>,
    sink: SnapshotReceiver,
}

/// The bootstrap query of a member without state.
pub struct BootstrapQuery {
    /// The queried machines and their pending responses.
    pub peer_requests: Vec<(u64, PendingClusterState)>,
    reported: Vec<ClusterState>,
    until: u64,
}

type PendingClusterState = Pin<Box<dyn Future<Output = Option<ClusterState>>>>;

/// How long a member without state waits for responses.
const BOOTSTRAP_TIMEOUT: u64 = 5 * SECOND;

impl PendingRequest {
    /// The response, if it is ready.
    pub fn poll(&mut self) -> Option<Bytes> {
        match self.response.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(response) => Some(response),
            Poll::Pending => None,
        }
    }
}

impl World {
    /// Sends a member's queued messages, peer requests and snapshots.
    pub fn send_output(&mut self, id: u64) -> CheckResult {
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        let from = Instance { id, incarnation: machine.incarnation };
        let Some(running) = &mut machine.running else { return Ok(()) };
        let messages = running.server.take_messages();
        let peer_requests = running.server.take_peer_requests();
        let snapshots = running.server.take_snapshots();
        messages.into_iter().try_for_each(|message| self.send(message))?;
        peer_requests.into_iter().for_each(|question| self.send_peer_request(from, question));
        snapshots
            .into_iter()
            .for_each(|(announced, source)| self.start_snapshot(from, announced, source));
        Ok(())
    }

    fn send(&mut self, message: Message) -> CheckResult {
        if let Body::Append { prev, entries, .. } = &message.body {
            self.facts.raft.logged(message.from.0, *prev, entries)?;
        }
        if let Some(message) = self.queue_if_disconnected(message) {
            self.transmit(message);
        }
        Ok(())
    }

    /// Sends a message over a connection.
    pub fn transmit(&mut self, message: Message) {
        if self.rng.permille(self.plan.loss) {
            return self.facts.coverage.hit("a message is lost");
        }
        if self.rng.permille(self.plan.duplicates) {
            self.facts.coverage.hit("a message is duplicated");
            let delay = self.rng.between(MILLI, 3 * ELECTION);
            self.after(delay, SimEvent::Deliver(message.clone()));
        }
        let mut delay = self.latency();
        if self.rng.permille(self.plan.late) {
            self.facts.coverage.hit("a message is delayed");
            delay = self.rng.between(20 * MILLI, 4 * ELECTION);
        }
        let arrival = if self.keeps_order {
            self.connections.next_arrival(&message, self.now + delay)
        } else {
            self.now + delay
        };
        self.at(arrival, SimEvent::Deliver(message));
    }

    fn latency(&mut self) -> u64 {
        self.rng.between(MILLI / 5, 5 * MILLI + self.plan.jitter)
    }

    pub fn deliver(&mut self, message: Message) -> CheckResult {
        // The messages of a replaced id may still be in flight.
        let former = self
            .machines
            .iter()
            .find(|(_, machine)| machine.former_ids.contains(&message.from))
            .map(|(id, _)| *id);
        let from = self.number_of(message.from).or(former);
        let to = self.number_of(message.to);
        let (Some(handle), Some(to)) = (self.reach(from, to), to) else { return Ok(()) };
        if self.machines[&to].is_forced || from.is_some_and(|from| self.machines[&from].is_forced) {
            return Ok(());
        }
        if self.machines[&to]
            .running
            .as_ref()
            .is_some_and(|running| running.server.rejects_as_removed(message.from))
        {
            self.facts.coverage.hit("a removed member is refused");
            let from = from.expect("it was reached from there");
            if let Some(refused) =
                self.machines[&from].running.as_ref().filter(|_| former.is_none())
            {
                refused.server.on_removed();
                self.schedule_work(from);
            }
            return Ok(());
        }
        if let Some(raft) =
            self.machines[&to].running.as_ref().and_then(|running| running.server.raft())
        {
            self.facts.coverage.message(&message, raft);
        }
        handle.receive(message);
        self.schedule_work(to);
        Ok(())
    }

    /// The machine that a member runs on, if it has ever started.
    pub fn number_of(&self, member: MemberId) -> Option<u64> {
        self.machines.iter().find(|(_, machine)| machine.member == Some(member)).map(|(id, _)| *id)
    }

    /// The handle of the member on machine `to`, if it is running and reachable from `from`.
    pub fn reach(&self, from: Option<u64>, to: Option<u64>) -> Option<Handle> {
        let from = from?;
        let to = to?;
        if self.cuts.contains(&(from, to)) {
            return None;
        }
        Some(self.machines[&to].running.as_ref()?.server.handle())
    }

    pub fn send_peer_request(
        &mut self,
        by: Instance,
        PeerRequest { to, number, question }: PeerRequest,
    ) {
        let delay = self.latency();
        match self.number_of(to) {
            Some(to) => self.after(delay, SimEvent::PeerRequest { by, to, number, question }),
            None => self.send_response(by, number, Err(NoResponse::Unheard)),
        }
    }

    pub fn deliver_peer_request(
        &mut self,
        by: Instance,
        to: u64,
        number: u64,
        question: Bytes,
    ) -> CheckResult {
        if self.machines[&to].paused_until > self.now {
            self.at(
                self.machines[&to].paused_until,
                SimEvent::PeerRequest { by, to, number, question },
            );
            return Ok(());
        }
        let Some(handle) = self.dial(by.id, to).filter(|_| !self.machines[&to].is_forced) else {
            // A sender that is partitioned mid-request may not know whether the request arrived.
            let unheard = self.rng.permille(500);
            self.send_response(
                by,
                number,
                Err(if unheard { NoResponse::Unheard } else { NoResponse::Unknown }),
            );
            return Ok(());
        };
        self.facts.coverage.hit("a peer request is delivered");
        let from = self.machines[&by.id].member.expect("the member has started");
        let response = Box::pin(async move { handle.handle_peer_request(from, question).await });
        let machine = self.machines.get_mut(&to).expect("the machine exists");
        machine.advance_clock(self.now);
        machine.running.as_mut().expect("it was reached").peer_requests.push(PendingRequest {
            by,
            number,
            response,
        });
        self.poll_member(to)
    }

    /// Schedules the delivery of a response, or of the request's failure.
    pub fn send_response(
        &mut self,
        by: Instance,
        number: u64,
        response: Result<Bytes, NoResponse>,
    ) {
        let lost = self.rng.permille(self.plan.loss);
        let response = if lost && response.is_ok() { Err(NoResponse::Unknown) } else { response };
        let delay = if response.is_ok() { self.latency() } else { self.rng.between(MILLI, SECOND) };
        self.after(delay, SimEvent::PeerResponse { by, number, response });
    }

    pub fn deliver_response(
        &mut self,
        by: Instance,
        number: u64,
        response: Result<Bytes, NoResponse>,
    ) {
        let machine = &self.machines[&by.id];
        if machine.incarnation == by.incarnation
            && let Some(running) = &machine.running
        {
            running.server.handle().on_peer_response(number, response);
            self.schedule_work(by.id);
        }
    }

    fn start_snapshot(&mut self, from: Instance, announced: Message, source: Box<SnapshotReader>) {
        self.facts.coverage.hit("a snapshot is sent");
        let to = self.number_of(announced.to);
        let sink = to
            .and_then(|to| self.dial(from.id, to))
            .and_then(|handle| handle.receive_snapshot(&announced).ok());
        match (to, sink) {
            (Some(id), Some(sink)) => {
                let to = Instance { id, incarnation: self.machines[&id].incarnation };
                self.transfers.push(Some(Transfer { from, to, announced, source, sink }));
                self.after(MILLI, SimEvent::SnapshotChunk(self.transfers.len() - 1));
            }
            _ => self.after(MILLI, SimEvent::SnapshotDone(from, announced.to, false)),
        }
    }

    /// Transfers the next chunk of a snapshot.
    pub fn send_snapshot_chunk(&mut self, number: usize) -> CheckResult {
        let Some(mut transfer) = self.transfers[number].take() else { return Ok(()) };
        let mut chunk = vec![0; 1 + self.rng.below(20_000) as usize];
        let read = match self.reach(Some(transfer.from.id), Some(transfer.to.id)) {
            Some(_) => match transfer.source.read(&mut chunk) {
                Ok(read) => read,
                // The sender stops on its next turn.
                Err(error)
                    if error
                        .get_ref()
                        .and_then(|inner| inner.downcast_ref())
                        .is_some_and(|fault| self.is_corruption(transfer.from.id, fault)) =>
                {
                    return Ok(());
                }
                Err(error) => return Err(format!("cannot read a snapshot: {error}")),
            },
            None => {
                self.after(
                    MILLI,
                    SimEvent::SnapshotDone(transfer.from, transfer.announced.to, false),
                );
                return Ok(());
            }
        };
        let written = transfer
            .sink
            .write(&chunk[..read])
            .map_err(|fault| format!("cannot write a snapshot: {fault}"));
        if read > 0 {
            written?;
            self.transfers[number] = Some(transfer);
            let delay = self.rng.between(MILLI, 30 * MILLI);
            self.after(delay, SimEvent::SnapshotChunk(number));
            return Ok(());
        }
        let Transfer { from, to, announced, sink, .. } = transfer;
        let receiver = announced.to;
        let handle =
            self.machines[&to.id].running.as_ref().expect("it was reached").server.handle();
        let machine = self.machines.get_mut(&to.id).expect("the machine exists");
        machine.advance_clock(self.now);
        let received = handle.finish_snapshot(announced, sink);
        let arrived = received.is_ok();
        if let Err(fault) = received {
            self.note(|| format!("a snapshot is rejected: {fault}"));
        }
        self.after(MILLI, SimEvent::SnapshotDone(from, receiver, arrived));
        self.poll_member(to.id)
    }

    pub fn finish_snapshot(&mut self, from: Instance, to: MemberId, arrived: bool) {
        let machine = &self.machines[&from.id];
        if machine.incarnation == from.incarnation
            && let Some(running) = &machine.running
        {
            running.server.on_snapshot_sent(to, arrived);
            self.schedule_work(from.id);
        }
    }

    /// Fails the peer requests and snapshot transfers of a member that has stopped.
    pub fn fail_transfers(&mut self, id: u64, peer_requests: Vec<PendingRequest>) {
        for PendingRequest { by, number, .. } in peer_requests {
            self.send_response(by, number, Err(NoResponse::Unknown));
        }
        for at in 0..self.transfers.len() {
            if let Some(lost) = self.transfers[at]
                .take_if(|transfer| transfer.from.id == id || transfer.to.id == id)
            {
                self.after(MILLI, SimEvent::SnapshotDone(lost.from, lost.announced.to, false));
            }
        }
    }

    /// Polls the query of a member without usable state. Resolves to the views of the reachable
    /// peers.
    pub fn query_cluster(&mut self, id: u64) -> Poll<Vec<ClusterState>> {
        if self.machines[&id].bootstrap_query.is_none() {
            let machine = &self.machines[&id];
            let urls =
                if machine.has_state { machine.repair_urls.clone() } else { machine.others(id) };
            let is_reached =
                |other: &u64| urls.contains(&url(*other)) && !self.cuts.contains(&(*other, id));
            let others: Vec<u64> = self.machines.keys().copied().filter(is_reached).collect();
            let peer_requests = others
                .into_iter()
                .filter_map(|other| Some((other, query_peer(self.dial(id, other)?))));
            let peer_requests = peer_requests.collect();
            self.machines.get_mut(&id).expect("the machine exists").bootstrap_query =
                Some(BootstrapQuery {
                    peer_requests,
                    reported: Vec::new(),
                    until: self.now + BOOTSTRAP_TIMEOUT,
                });
        }
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        let bootstrap_query = machine.bootstrap_query.as_mut().expect("just made");
        bootstrap_query.peer_requests.retain_mut(|(_, response)| {
            match response.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(cluster) => {
                    bootstrap_query.reported.extend(cluster);
                    false
                }
                Poll::Pending => true,
            }
        });
        let reported = merge_cluster_views(bootstrap_query.reported.clone());
        let is_certain = matches!(&reported, Ok(Some(cluster)) if cluster.is_certain);
        let peer_requests: Vec<u64> =
            bootstrap_query.peer_requests.iter().map(|(other, _)| *other).collect();
        if !is_certain && !peer_requests.is_empty() && self.now < bootstrap_query.until {
            peer_requests.into_iter().for_each(|other| self.schedule_work(other));
            return Poll::Pending;
        }
        let views = machine.bootstrap_query.take().expect("just used").reported;
        if reported.is_ok() || machine.has_state { Poll::Ready(views) } else { Poll::Pending }
    }
}

fn query_peer(handle: Handle) -> PendingClusterState {
    let question =
        PeerQuestion { members: Some(MemberListRequest::default()), ..PeerQuestion::default() };
    Box::pin(async move {
        read_cluster(
            handle
                .handle_peer_request(MemberId(0), prost::Message::encode_to_vec(&question).into())
                .await,
        )
    })
}
