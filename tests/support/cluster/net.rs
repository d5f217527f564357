//! The network between members: each one's peer URL is a port of ours, and all that is sent there passes through here. So a way can be
//! cut, in one direction alone if need be, be slow, narrow, or lose what TCP then sends again.
//!
//! Who connects is known by the process that the socket belongs to: nothing is read of what the members say, TLS or not.

use std::collections::HashMap;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use event_listener::Event;
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};
use smol::io::{AsyncReadExt, AsyncWriteExt};
use smol::net::{TcpListener, TcpStream};
use smol::{Executor, Timer, future};

use crate::support::random::Random;

/// A member by its number, from 0 on. Two clusters may share a network, and even their peer URLs: those of the second are numbered from
/// [`MOST`] on.
pub type Id = usize;
/// Members of a cluster at most.
pub const MOST: usize = 64;

/// What bytes meet on their way from one member to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weather {
    /// Nothing arrives. What was sent does later, when the way is open again, unless the connection is given up before.
    pub is_cut: bool,
    /// So long it takes.
    pub delay: Duration,
    /// Of a hundred pieces so many are lost. TCP sends them again, so they are late, and all that is behind them.
    pub lost_percent: u64,
    /// No more than so many bytes a second; none: as many as there are.
    pub bytes_per_sec: Option<u64>,
}

impl Weather {
    /// Nothing passes.
    pub const CUT: Weather = Weather { is_cut: true, ..Weather::CLEAR };
    /// As if there were nothing between.
    pub const CLEAR: Weather = Weather { is_cut: false, delay: Duration::ZERO, lost_percent: 0, bytes_per_sec: None };
}

/// The shortest time after which TCP sends again.
const SENT_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// What is read at once, and how many of those wait on a way.
const PIECE: usize = 16 << 10;
const PIECES: usize = 64;

/// All ways between members. Gone when dropped, with every connection.
pub struct Net {
    shared: Arc<Shared>,
    stop: smol::channel::Sender<()>,
    thread: Option<JoinHandle<()>>,
    executor: Arc<Executor<'static>>,
}

struct Shared {
    /// The process of each member that runs.
    processes: Mutex<HashMap<Id, u32>>,
    /// Who stands behind each of our ports, one of each cluster, and the port where he listens.
    behind: Mutex<HashMap<u16, Vec<(Id, u16)>>>,
    ways: Mutex<Ways>,
    /// The ways are not what they were.
    changed: Event,
    random: Mutex<Random>,
}

#[derive(Default)]
struct Ways {
    weather: HashMap<(Id, Id), Weather>,
    /// How often all connections were torn.
    tears: u64,
}

impl Net {
    /// Clear weather everywhere. Chance decides what is lost.
    pub fn new(random: Random) -> Net {
        let shared = Shared {
            processes: Mutex::default(),
            behind: Mutex::default(),
            ways: Mutex::default(),
            changed: Event::new(),
            random: Mutex::new(random),
        };
        let executor = Arc::new(Executor::new());
        let (stop, stopped) = smol::channel::bounded(1);
        let run = {
            let executor = executor.clone();
            move || {
                let _ = smol::block_on(executor.run(stopped.recv()));
            }
        };
        let thread = std::thread::Builder::new().name("net".into()).spawn(run).expect("a thread");
        Net { shared: Arc::new(shared), stop, thread: Some(thread), executor }
    }

    /// Takes connections at `port` on behalf of a member that listens at `peer_port`.
    pub fn stand_for(&self, member: Id, port: u16, peer_port: u16) {
        let mut behind = self.shared.behind.lock().unwrap();
        let members = behind.entry(port).or_default();
        members.push((member, peer_port));
        if members.len() > 1 {
            return;
        }
        let listener = std::net::TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
        let listener = TcpListener::try_from(listener).expect("a socket");
        let (shared, executor) = (self.shared.clone(), Arc::downgrade(&self.executor));
        let accept = async move {
            // Without an executor everything is over.
            while let (Ok((socket, from)), Some(executor)) = (listener.accept().await, executor.upgrade()) {
                let shared = shared.clone();
                let carry = async move {
                    // A connection that fails is closed at both ends, which is all that there is to say.
                    let _ = shared.carry(socket, from, port).await;
                };
                executor.spawn(carry).detach();
            }
        };
        self.executor.spawn(accept).detach();
    }

    /// Starts a member's process by `start`, which gives its pid. No connection of it is met before it is known.
    pub fn introduce(&self, member: Id, start: impl FnOnce() -> u32) {
        let mut processes = self.shared.processes.lock().unwrap();
        processes.insert(member, start());
    }

    /// From now on.
    pub fn set(&self, from: Id, to: Id, weather: Weather) {
        self.shared.ways.lock().unwrap().weather.insert((from, to), weather);
        self.shared.changed.notify(usize::MAX);
    }

    /// Clear weather everywhere.
    pub fn clear(&self) {
        self.shared.ways.lock().unwrap().weather.clear();
        self.shared.changed.notify(usize::MAX);
    }

    /// Closes all connections; what was on its way is lost.
    pub fn tear(&self) {
        self.shared.ways.lock().unwrap().tears += 1;
        self.shared.changed.notify(usize::MAX);
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        let _ = self.stop.try_send(());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Carries what two members say to each other until one of them hangs up or the connection is torn.
    async fn carry(&self, near: TcpStream, from: SocketAddr, port: u16) -> io::Result<()> {
        let Some(caller) = self.owner(from.port(), port) else { return Ok(()) };
        let is_near = |(member, _): &&(Id, u16)| member / MOST == caller / MOST;
        let Some((to, peer_port)) = self.behind.lock().unwrap()[&port].iter().find(is_near).copied() else { return Ok(()) };
        let tears = self.ways.lock().unwrap().tears;
        let talk = async {
            // A connection needs both ways to come about.
            self.until_open(caller, to).await;
            self.until_open(to, caller).await;
            let far = TcpStream::connect(("127.0.0.1", peer_port)).await?;
            near.set_nodelay(true)?;
            far.set_nodelay(true)?;
            let there = self.pass(near.clone(), far.clone(), (caller, to));
            let back = self.pass(far.clone(), near.clone(), (to, caller));
            future::try_zip(there, back).await.map(drop)
        };
        let torn = async {
            self.until(|ways| ways.tears != tears).await;
            Ok(())
        };
        future::or(talk, torn).await
    }

    /// Passes bytes on, one way, to their end.
    async fn pass(&self, mut near: TcpStream, mut far: TcpStream, way: (Id, Id)) -> io::Result<()> {
        let (queue, queued) = smol::channel::bounded::<(Instant, Vec<u8>)>(PIECES);
        let read = async {
            let mut free_at = Instant::now();
            loop {
                let mut piece = vec![0; PIECE];
                let length = near.read(&mut piece).await?;
                piece.truncate(length);
                free_at = self.arrival(way, length, free_at);
                // The end comes in its turn too: as an empty piece.
                if queue.send((free_at, piece)).await.is_err() || length == 0 {
                    return io::Result::Ok(());
                }
            }
        };
        let write = async {
            while let Ok((due, piece)) = queued.recv().await {
                if due > Instant::now() {
                    Timer::at(due).await;
                }
                self.until_open(way.0, way.1).await;
                if piece.is_empty() {
                    return far.close().await;
                }
                far.write_all(&piece).await?;
            }
            Ok(())
        };
        future::try_zip(read, write).await.map(drop)
    }

    /// When a piece that is sent now arrives: never before what was sent earlier.
    fn arrival(&self, way: (Id, Id), length: usize, earlier: Instant) -> Instant {
        let Weather { delay, lost_percent, bytes_per_sec, .. } = self.weather(way);
        let mut due = Instant::now() + delay;
        if lost_percent > 0 && self.random.lock().unwrap().below(100) < lost_percent {
            due += SENT_AGAIN_AFTER + 2 * delay;
        }
        let narrow = bytes_per_sec.map_or(Duration::ZERO, |rate| Duration::from_secs_f64(length as f64 / rate as f64));
        due.max(earlier) + narrow
    }

    fn weather(&self, way: (Id, Id)) -> Weather {
        self.ways.lock().unwrap().weather.get(&way).copied().unwrap_or_default()
    }

    async fn until_open(&self, from: Id, to: Id) {
        self.until(|ways| !ways.weather.get(&(from, to)).is_some_and(|weather| weather.is_cut)).await;
    }

    async fn until(&self, is: impl Fn(&Ways) -> bool) {
        loop {
            // First the ear, then the look: no change falls between.
            let change = self.changed.listen();
            if is(&self.ways.lock().unwrap()) {
                return;
            }
            change.await;
        }
    }

    /// The member whose process has a connection from port `local` to port `remote`; none: it has hung up already, or is no member.
    fn owner(&self, local: u16, remote: u16) -> Option<Id> {
        let processes = self.processes.lock().unwrap();
        let link = format!("socket:[{}]", inode(local, remote)?);
        let has = |pid: &u32| {
            let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            files.filter_map(|file| fs::read_link(file.path()).ok()).any(|target| target.as_os_str() == link.as_str())
        };
        processes.iter().find(|(_, pid)| has(pid)).map(|(member, _)| *member)
    }
}

/// The socket between two ports of loopback, by sock_diag(7). To read `/proc/net/tcp` takes seconds on a busy machine, in which no
/// heartbeat would be carried.
fn inode(local: u16, remote: u16) -> Option<u32> {
    const SOCK_DIAG_BY_FAMILY: [u8; 2] = 20u16.to_ne_bytes();
    const REQUEST_BYTES: u32 = 72;
    /// Of `nlmsg_type` and `idiag_inode` in the answer.
    const TYPE_AT: usize = 4;
    const INODE_AT: usize = 84;
    let host = [&Ipv4Addr::LOCALHOST.octets()[..], &[0; 12]].concat();
    // nlmsghdr; inet_diag_req_v2 for every state; its inet_diag_sockid, without interface and cookie.
    let header = [&REQUEST_BYTES.to_ne_bytes()[..], &SOCK_DIAG_BY_FAMILY, &(libc::NLM_F_REQUEST as u16).to_ne_bytes(), &[0; 8]];
    let kind = [[libc::AF_INET as u8, libc::IPPROTO_TCP as u8, 0, 0], [0xff; 4]];
    let id = [&local.to_be_bytes()[..], &remote.to_be_bytes(), &host, &host, &[0; 4], &[0xff; 8]];
    let kernel = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG));
    let mut kernel = fs::File::from(kernel.expect("a kernel with sock_diag"));
    kernel.write_all(&[header.concat(), kind.concat(), id.concat()].concat()).unwrap();
    let mut answer = [0; 512];
    let length = kernel.read(&mut answer).unwrap();
    let inode = answer.get(INODE_AT..length)?.first_chunk()?;
    answer[TYPE_AT..].starts_with(&SOCK_DIAG_BY_FAMILY).then_some(u32::from_ne_bytes(*inode))
}

#[test]
fn a_socket_is_found_by_its_ports() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let near = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (far, from) = listener.accept().unwrap();
    for end in [near, far] {
        let found = inode(end.local_addr().unwrap().port(), end.peer_addr().unwrap().port());
        assert_eq!(found.map(u64::from), Some(rustix::fs::fstat(&end).unwrap().st_ino), "the kernel needs CONFIG_INET_DIAG");
    }
    assert_eq!(inode(from.port(), from.port()), None);
}
