//! Runs a member's real startup against the simulated cluster.
//!
//! A start takes no time. The views that it may need are collected beforehand, and the peers
//! respond to its repair requests at once. Where a real member would wait, it exits and is started
//! again.

use std::cell::RefCell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bramble_core::error::Fault;
use bramble_core::pb::peerpb::{ClusterState, PeerQuestion};
use bramble_core::raft::MemberId;
use bramble_core::server::stepped::{
    Discovery, PeerRequest, StartupNetwork, Stepped, merge_cluster_views,
};
use bytes::Bytes;
use prost::Message;

use super::machine::url;
use super::network::Instance;
use super::watchers::Watcher;
use super::world::{BOOTSTRAP_POLL, FAULTS_END, SECOND, SimEvent, World};
use crate::checker::CheckResult;

/// The cluster as the starting machine `id` sees it.
struct Network<'a> {
    world: RefCell<&'a mut World>,
    id: u64,
    views: &'a [ClusterState],
}

impl StartupNetwork for Network<'_> {
    fn views(&self, urls: &[String]) -> Vec<ClusterState> {
        self.world.borrow_mut().machine(self.id).repair_urls = urls.to_vec();
        self.views.to_vec()
    }

    fn request(&self, from: MemberId, request: PeerRequest) -> Option<Bytes> {
        let mut world = self.world.borrow_mut();
        if PeerQuestion::decode(request.question.clone()).unwrap().change.is_some() {
            let by = Instance { id: self.id, incarnation: world.machine(self.id).incarnation };
            world.send_peer_request(by, request);
            return None;
        }
        world.respond_now(self.id, from, request)
    }

    fn is_dialed(&self, _: MemberId) -> bool {
        !self.views.is_empty()
    }
}

impl World {
    pub fn machine(&mut self, id: u64) -> &mut super::machine::Machine {
        self.machines.get_mut(&id).expect("the machine exists")
    }

    /// Starts the member, which learns of its cluster from `views`. The power may fail during a
    /// repair.
    pub fn boot(&mut self, id: u64, views: &[ClusterState]) -> Result<(), Fault> {
        let may_crash =
            self.machine(id).corruptions > 0 && (self.now < FAULTS_END || self.plan.is_scripted);
        let crash_after = (may_crash && self.rng.permille(200)).then(|| self.rng.below(40));
        let next = self.facts.history.current() + 1;
        let machine = self.machine(id);
        crash_after.inspect(|changes| machine.disk.crash_after(*changes));
        machine.repair_urls.clear();
        let config = machine.config.clone();
        let host = machine.host.clone();
        let tuning = machine.tuning();
        let discovery = Discovery {
            ask: &|_| merge_cluster_views(views.to_vec()).ok().flatten(),
            ..Discovery::EMPTY
        };
        // The replay may compact a write that was synced but not applied before the restart.
        let watch = |handle: &_| Watcher::new(handle, "", next);
        let network = Network { world: RefCell::new(self), id, views };
        let started = Stepped::start_networked(&config, &host, tuning, discovery, &network, watch);
        if crash_after.is_some() && !self.machine(id).disk.cancel_crash() {
            self.facts.coverage.hit("the power fails during a repair");
            return Err(Fault::new("the power has failed"));
        }
        let (server, full_watch) = started?;
        if server.is_guarded() {
            self.after(SECOND, SimEvent::Guard(id));
        } else {
            self.machine(id).repair_urls.clear();
        }
        self.machine(id).on_started(server, full_watch);
        Ok(())
    }

    /// Runs the recipient until it has responded to a request of the starting machine `id`.
    fn respond_now(&mut self, id: u64, from: MemberId, request: PeerRequest) -> Option<Bytes> {
        let to = self.number_of(request.to)?;
        let handle = self.reach(Some(id), Some(to)).filter(|_| !self.cuts.contains(&(to, id)))?;
        if self.machine(to).paused_until > self.now
            || self.machine(to).stalled
            || self.rng.permille(self.plan.loss)
        {
            return None;
        }
        let mut response = pin!(handle.handle_peer_request(from, request.question));
        loop {
            if let Poll::Ready(response) =
                response.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                return Some(response);
            }
            let now = self.now;
            let incarnation = self.machine(to).incarnation;
            let running = self.machine(to).running.as_mut()?;
            running.server.step_checkpoint();
            running.due.turn = now;
            self.turn(to, incarnation).unwrap();
        }
    }

    /// Makes the next start of machine `id` force a new cluster.
    pub fn force(&mut self, id: u64) {
        let urls =
            self.machines.keys().filter(|other| **other != id).map(|other| url(*other)).collect();
        let machine = self.machine(id);
        machine.config.force_new_cluster = true;
        machine.is_forced = true;
        machine.repair_urls = urls;
    }

    /// Lets a forced member look for its former cluster.
    pub fn guard(&mut self, id: u64) -> CheckResult {
        if !self.machine(id).running.as_ref().is_some_and(|running| running.server.is_guarded()) {
            return Ok(());
        }
        let Poll::Ready(views) = self.query_cluster(id) else {
            self.after(BOOTSTRAP_POLL, SimEvent::Guard(id));
            return Ok(());
        };
        self.after(SECOND, SimEvent::Guard(id));
        self.machine(id)
            .running
            .as_mut()
            .expect("the member is running")
            .server
            .check_rivals(&views);
        self.poll_member(id)
    }
}
