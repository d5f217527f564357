//! Several members in one process, on real disks and clocks, and a network of the tests' own between them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use bytes::Bytes;
use smol::block_on;

use super::super::boot::{Server, Tuning};
use super::super::bootstrap::Outside;
use super::super::copy::Outgoing;
use super::super::handle::Handle;
use super::super::membership::Membership;
use super::super::questions::{question, read_answer};
use super::super::seams::{Peers, Unanswered};
use super::config;
use crate::error::Fault;
use crate::host::{Disk, File, Host, OsDisk};
use crate::pb::etcdserverpb::{ClusterState, MemberListRequest, PeerQuestion};
use crate::raft::{MemberId, Message};
use crate::wal::NoObserver;

/// Short enough for a test, long enough for a machine that others use too.
const FLAGS: [&str; 2] = ["--heartbeat-interval=50", "--election-timeout=1000"];

/// The members that run, and which links are cut.
#[derive(Default)]
pub struct Net {
    members: Mutex<BTreeMap<MemberId, (String, Handle)>>,
    cut_off: Mutex<BTreeSet<MemberId>>,
    mute: Mutex<BTreeSet<MemberId>>,
    unheard: Mutex<BTreeSet<MemberId>>,
}

impl Net {
    fn reach(&self, from: MemberId, to: MemberId) -> Option<Handle> {
        let cut_off = self.cut_off.lock().unwrap();
        if cut_off.contains(&from) || cut_off.contains(&to) {
            return None;
        }
        self.members.lock().unwrap().get(&to).map(|(_, handle)| handle.clone())
    }

    /// Nothing comes to this member or from it.
    pub fn cut_off(&self, member: MemberId) {
        self.cut_off.lock().unwrap().insert(member);
    }

    /// Whatever this member asks others is lost, its proposals included. Raft goes on.
    pub fn mute(&self, member: MemberId) {
        self.mute.lock().unwrap().insert(member);
    }

    /// Whatever this member says to others is lost. It hears them.
    pub fn lose_words_of(&self, member: MemberId) {
        self.unheard.lock().unwrap().insert(member);
    }

    pub fn heal(&self) {
        self.cut_off.lock().unwrap().clear();
    }

    /// What the members at these URLs say of the cluster.
    fn cluster(&self, urls: &[String]) -> Option<ClusterState> {
        let members = self.members.lock().unwrap().clone();
        let handle = members.values().find(|(url, _)| urls.contains(url)).map(|(_, handle)| handle.clone())?;
        let asked = PeerQuestion { members: Some(MemberListRequest::default()), ..PeerQuestion::default() };
        read_answer(block_on(handle.answer_peer(MemberId(0), question(&asked)))).unwrap().cluster
    }
}

/// One member's links.
struct Links {
    net: Arc<Net>,
    own: Handle,
}

impl Peers for Links {
    fn send(&mut self, messages: Vec<Message>) {
        let is_unheard = |message: &Message| self.net.unheard.lock().unwrap().contains(&message.from);
        for message in messages.into_iter().filter(|message| !is_unheard(message)) {
            if let Some(peer) = self.net.reach(message.from, message.to) {
                peer.receive(message);
            }
        }
    }

    fn set_members(&mut self, _: &Membership) {}

    fn ask(&mut self, to: MemberId, number: u64, question: Bytes) {
        let own = self.own.clone();
        let is_mute = self.net.mute.lock().unwrap().contains(&own.member_id());
        let peer = if is_mute { None } else { self.net.reach(own.member_id(), to) };
        let answer = async move {
            let answer = match peer {
                Some(peer) => Ok(peer.answer_peer(own.member_id(), question).await),
                None => Err(Unanswered::Unheard),
            };
            own.answered(number, answer);
        };
        smol::spawn(answer).detach();
    }

    fn send_copy(&mut self, announced: Message, mut copy: Box<Outgoing>) {
        let (own, peer) = (self.own.clone(), self.net.reach(announced.from, announced.to));
        thread::spawn(move || {
            let (to, mut arrived) = (announced.to, false);
            if let Some(peer) = peer
                && let Ok(mut incoming) = peer.receive_copy(&announced)
            {
                let mut piece = [0; 777];
                loop {
                    let read = copy.read(&mut piece).unwrap();
                    if read == 0 {
                        break;
                    }
                    incoming.write(&piece[..read]).unwrap();
                }
                peer.has_received(announced, incoming).unwrap();
                arrived = true;
            }
            own.copy_sent(to, arrived);
        });
    }
}

/// A member's directory and flags, from one life to the next.
pub struct Board {
    pub dir: tempfile::TempDir,
    pub name: String,
    pub flags: Vec<String>,
    /// Bytes that its disk says are free.
    pub free: Arc<AtomicU64>,
}

/// The real disk, but for how much room it tells.
struct Told(Arc<AtomicU64>);

impl Disk for Told {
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
    /// `cluster`: the members' names at its beginning, or when it joins.
    pub fn new(name: &str, cluster: &[&str], state: &str, more: &[&str]) -> Board {
        let named: Vec<String> = cluster.iter().map(|name| format!("{name}={}", url(name))).collect();
        let mut flags: Vec<String> = FLAGS.iter().chain(more).map(|flag| (*flag).to_owned()).collect();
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
            let links = Links { net: net.clone(), own: own.clone() };
            net.members.lock().unwrap().insert(own.member_id(), (url(&self.name), own.clone()));
            Ok(Box::new(links) as Box<dyn Peers>)
        };
        let tuning = Tuning { wal_segment_bytes: 256 << 10, ..Tuning::default() };
        let config = config(self.dir.path(), &flags);
        let host = Host { disk: Arc::new(Told(self.free.clone())), ..Host::real() };
        let outside = Outside { ask: &|urls| net.cluster(urls), ..Outside::EMPTY };
        Server::start_tuned(&config, host, Arc::new(NoObserver), tuning, outside, connect)
    }

    pub fn wal_dir(&self) -> PathBuf {
        self.dir.path().join("member/wal")
    }
}

/// Starts all of them at once: none leads alone.
pub fn start_all(boards: &[Board], net: &Arc<Net>) -> Vec<Server> {
    thread::scope(|scope| {
        let starts: Vec<_> = boards.iter().map(|board| scope.spawn(|| board.start(net).unwrap())).collect();
        starts.into_iter().map(|start| start.join().unwrap()).collect()
    })
}

/// Ends a member as a process does.
pub fn stop(server: Server, net: &Net) {
    net.members.lock().unwrap().remove(&server.handle().member_id());
    server.stop();
    server.wait().unwrap();
}

/// Waits until a member has ended by itself.
pub fn end(server: Server, net: &Net) {
    let id = server.handle().member_id();
    server.wait().unwrap();
    net.members.lock().unwrap().remove(&id);
}
