//! Several members in one process, with real disks and clocks and an in-memory network.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use smol::block_on;

use super::config;
use crate::error::Fault;
use crate::host::{Disk, File, Host, OsDisk};
use crate::pb::etcdserverpb::MemberListRequest;
use crate::pb::peerpb::{ClusterState, PeerQuestion};
use crate::raft::{MemberId, Message};
use crate::server::handle::Handle;
use crate::server::io::PeerIo;
use crate::server::peer::{NoResponse, decode_response, encode_request};
use crate::server::startup::{Discovery, Server, Tuning};
use crate::server::state::membership::Membership;
use crate::server::storage::snapshot::SnapshotReader;
use crate::wal::NoObserver;

/// Short enough for a test, long enough for a machine that others use too.
const FLAGS: [&str; 2] = ["--heartbeat-interval=50", "--election-timeout=1000"];

/// The running members and the injected network faults.
#[derive(Default)]
pub struct Net {
    members: Mutex<BTreeMap<MemberId, (String, Handle)>>,
    cut_off: Mutex<BTreeSet<MemberId>>,
    mute: Mutex<BTreeSet<MemberId>>,
    send_blocked: Mutex<BTreeSet<MemberId>>,
}

impl Net {
    fn reach(&self, from: MemberId, to: MemberId) -> Option<Handle> {
        let cut_off = self.cut_off.lock().unwrap();
        if cut_off.contains(&from) || cut_off.contains(&to) {
            return None;
        }
        self.members.lock().unwrap().get(&to).map(|(_, handle)| handle.clone())
    }

    /// Drops all traffic to and from this member.
    pub fn cut_off(&self, member: MemberId) {
        self.cut_off.lock().unwrap().insert(member);
    }

    /// Drops this member's peer requests, including forwarded proposals. Raft messages still pass.
    pub fn mute(&self, member: MemberId) {
        self.mute.lock().unwrap().insert(member);
    }

    /// Drops this member's outgoing Raft messages. It still receives.
    pub fn drop_messages_from(&self, member: MemberId) {
        self.send_blocked.lock().unwrap().insert(member);
    }

    pub fn heal(&self) {
        self.cut_off.lock().unwrap().clear();
    }

    /// Fetches the cluster's state from a member at one of these URLs.
    fn cluster(&self, urls: &[String]) -> Option<ClusterState> {
        let members = self.members.lock().unwrap().clone();
        let handle = members
            .values()
            .find(|(url, _)| urls.contains(url))
            .map(|(_, handle)| handle.clone())?;
        let request =
            PeerQuestion { members: Some(MemberListRequest::default()), ..PeerQuestion::default() };
        decode_response(block_on(handle.handle_peer_request(MemberId(0), encode_request(&request))))
            .unwrap()
            .cluster
    }
}

/// One member's connection to the network.
struct Links {
    net: Arc<Net>,
    own: Handle,
    opened: Instant,
}

impl PeerIo for Links {
    fn send(&mut self, messages: Vec<Message>) {
        let is_blocked =
            |message: &Message| self.net.send_blocked.lock().unwrap().contains(&message.from);
        for message in messages.into_iter().filter(|message| !is_blocked(message)) {
            if let Some(peer) = self.net.reach(message.from, message.to) {
                peer.receive(message);
            }
        }
    }

    fn set_members(&mut self, _: &Membership) {}

    fn connected_for(&self, _: MemberId) -> Option<Duration> {
        Some(self.opened.elapsed())
    }

    fn request(&mut self, to: MemberId, number: u64, body: Bytes) {
        let own = self.own.clone();
        let is_mute = self.net.mute.lock().unwrap().contains(&own.member_id());
        let peer = if is_mute { None } else { self.net.reach(own.member_id(), to) };
        let response = async move {
            let response = match peer {
                Some(peer) => Ok(peer.handle_peer_request(own.member_id(), body).await),
                None => Err(NoResponse::Unheard),
            };
            own.on_peer_response(number, response);
        };
        smol::spawn(response).detach();
    }

    fn send_snapshot(&mut self, message: Message, mut snapshot: Box<SnapshotReader>) {
        let own = self.own.clone();
        let peer = self.net.reach(message.from, message.to);
        thread::spawn(move || {
            let to = message.to;
            let mut delivered = false;
            if let Some(peer) = peer
                && let Ok(mut incoming) = peer.receive_snapshot(&message)
            {
                let mut chunk = [0; 777];
                loop {
                    let read = snapshot.read(&mut chunk).unwrap();
                    if read == 0 {
                        break;
                    }
                    incoming.write(&chunk[..read]).unwrap();
                }
                peer.finish_snapshot(message, incoming).unwrap();
                delivered = true;
            }
            own.on_snapshot_sent(to, delivered);
        });
    }
}

/// A member's directory and flags, which outlive its restarts.
pub struct Board {
    pub dir: tempfile::TempDir,
    pub name: String,
    pub flags: Vec<String>,
    /// The free bytes that its disk reports.
    pub free: Arc<AtomicU64>,
}

/// The real disk, with a configurable amount of reported free space.
struct FakeFreeSpace(Arc<AtomicU64>);

impl Disk for FakeFreeSpace {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        OsDisk.open(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        OsDisk.create(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        OsDisk.create_dir(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        OsDisk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsDisk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.sync_dir(dir)
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(self.0.load(Ordering::Relaxed))
    }
}

pub fn url(name: &str) -> String {
    format!("http://{name}.test:2380")
}

impl Board {
    /// `cluster` lists the member names for `--initial-cluster`.
    pub fn new(name: &str, cluster: &[&str], state: &str, more: &[&str]) -> Board {
        let named: Vec<String> =
            cluster.iter().map(|name| format!("{name}={}", url(name))).collect();
        let mut flags: Vec<String> =
            FLAGS.iter().chain(more).map(|flag| (*flag).to_owned()).collect();
        flags.extend([
            format!("--name={name}"),
            format!("--initial-cluster={}", named.join(",")),
            format!("--initial-cluster-state={state}"),
            format!("--initial-advertise-peer-urls={}", url(name)),
        ]);
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        Board { dir, name: name.to_owned(), flags, free: Arc::new(AtomicU64::new(u64::MAX)) }
    }

    pub fn start(&self, net: &Arc<Net>) -> Result<Server, Fault> {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        let connect = |own: &Handle| {
            let links = Links { net: net.clone(), own: own.clone(), opened: Instant::now() };
            net.members.lock().unwrap().insert(own.member_id(), (url(&self.name), own.clone()));
            Ok(Box::new(links) as Box<dyn PeerIo>)
        };
        let tuning = Tuning { wal_segment_bytes: 256 << 10, ..Tuning::default() };
        let config = config(self.dir.path(), &flags);
        let host = Host { disk: Arc::new(FakeFreeSpace(self.free.clone())), ..Host::real() };
        let discovery = Discovery { ask: &|urls| net.cluster(urls), ..Discovery::EMPTY };
        Server::start_tuned(&config, host, Arc::new(NoObserver), tuning, discovery, connect)
    }

    pub fn wal_dir(&self) -> PathBuf {
        self.dir.path().join("member/wal")
    }
}

/// Starts all members concurrently, because startup waits for a leader.
pub fn start_all(boards: &[Board], net: &Arc<Net>) -> Vec<Server> {
    thread::scope(|scope| {
        let starts: Vec<_> =
            boards.iter().map(|board| scope.spawn(|| board.start(net).unwrap())).collect();
        starts.into_iter().map(|start| start.join().unwrap()).collect()
    })
}

/// Stops a member and disconnects it.
pub fn stop(server: Server, net: &Net) {
    net.members.lock().unwrap().remove(&server.handle().member_id());
    server.stop();
    server.wait().unwrap();
}

/// Waits until a member exits by itself.
pub fn end(server: Server, net: &Net) {
    let id = server.handle().member_id();
    server.wait().unwrap();
    net.members.lock().unwrap().remove(&id);
}
