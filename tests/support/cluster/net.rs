//! A fault-injecting TCP proxy for peer traffic. Each member's peer URL points at a port of the
//! proxy. A link can be cut in either direction, delayed, limited in bandwidth, or given packet
//! loss.
//!
//! The proxy identifies the connecting member by the process that owns the socket. It never parses
//! the traffic, so it works with TLS.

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

/// A member's index, from 0. Two clusters can share a proxy and even their peer URLs; the second
/// cluster's indices start at [`MAX_MEMBERS`].
pub type Id = usize;
/// The maximum size of a cluster.
pub const MAX_MEMBERS: usize = 64;

/// The conditions of the link from one member to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkConditions {
    /// Nothing arrives. Data is delivered when the link is restored, unless the connection was
    /// closed first.
    pub is_cut: bool,
    /// New connections in this direction are closed at once. Those that the other member opens work
    /// in both directions.
    pub rejects_dials: bool,
    /// One-way latency.
    pub delay: Duration,
    /// The upper bound of a further, uniformly random delay of each chunk.
    pub jitter: Duration,
    /// Percentage of chunks that are lost. TCP retransmits them, so they and all later data are
    /// delayed.
    pub lost_percent: u64,
    /// A chunk that fills a packet holds up its connection, as a wrong MTU does.
    pub drops_full_packets: bool,
    /// Bandwidth limit of each connection, or `None` for no limit.
    pub bytes_per_sec: Option<u64>,
}

impl LinkConditions {
    /// A link that delivers nothing.
    pub const CUT: LinkConditions = LinkConditions { is_cut: true, ..LinkConditions::HEALTHY };
    /// A link without faults.
    pub const HEALTHY: LinkConditions = LinkConditions {
        is_cut: false,
        rejects_dials: false,
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        lost_percent: 0,
        drops_full_packets: false,
        bytes_per_sec: None,
    };
}

/// TCP's minimum retransmission timeout.
const MIN_RTO: Duration = Duration::from_millis(200);
/// The size of one read, and the number of chunks that a link buffers.
const CHUNK_SIZE: usize = 16 << 10;
const MAX_CHUNKS: usize = 64;
const FULL_PACKET_BYTES: usize = 1400;

/// The proxy. Dropping it closes all connections.
pub struct Proxy {
    shared: Arc<Shared>,
    stop: smol::channel::Sender<()>,
    thread: Option<JoinHandle<()>>,
    executor: Arc<Executor<'static>>,
}

struct Shared {
    /// The pid of each started member.
    processes: Mutex<HashMap<Id, u32>>,
    /// For each proxy port: the members that it serves (one per cluster) and their peer ports.
    routes: Mutex<HashMap<u16, Vec<(Id, u16)>>>,
    links: Mutex<Links>,
    /// Notified when `links` changes.
    changed: Event,
    random: Mutex<Random>,
}

#[derive(Default)]
struct Links {
    conditions: HashMap<(Id, Id), LinkConditions>,
    /// The number of times that all connections were closed.
    resets: u64,
    bottleneck: Option<Bottleneck>,
}

/// The network interface of one member, which all its connections share.
struct Bottleneck {
    member: Id,
    bytes_per_sec: u64,
    /// When each direction has transmitted its queue.
    free_at: [Instant; 2],
}

impl Proxy {
    /// Creates a proxy without faults. `random` decides which chunks are lost.
    pub fn new(random: Random) -> Proxy {
        let shared = Shared {
            processes: Mutex::default(),
            routes: Mutex::default(),
            links: Mutex::default(),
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
        Proxy { shared: Arc::new(shared), stop, thread: Some(thread), executor }
    }

    /// Forwards connections to `port` to the member that listens on `peer_port`.
    pub fn add_route(&self, member: Id, port: u16, peer_port: u16) {
        let mut routes = self.shared.routes.lock().unwrap();
        let members = routes.entry(port).or_default();
        members.push((member, peer_port));
        if members.len() > 1 {
            return;
        }
        let listener = std::net::TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
        let listener = TcpListener::try_from(listener).expect("a socket");
        let shared = self.shared.clone();
        let executor = Arc::downgrade(&self.executor);
        let accept = async move {
            // The upgrade fails once the proxy is dropped.
            while let (Ok((socket, from)), Some(executor)) =
                (listener.accept().await, executor.upgrade())
            {
                let shared = shared.clone();
                let proxy = async move {
                    // On an error both sockets are closed, which is how the members learn of it.
                    let _ = shared.proxy(socket, from, port).await;
                };
                executor.spawn(proxy).detach();
            }
        };
        self.executor.spawn(accept).detach();
    }

    /// Registers a member's process, which `start` spawns. The lock is held meanwhile, so no
    /// connection is accepted from an unknown pid.
    pub fn register(&self, member: Id, start: impl FnOnce() -> u32) {
        let mut processes = self.shared.processes.lock().unwrap();
        processes.insert(member, start());
    }

    /// Sets the conditions of one link.
    pub fn set(&self, from: Id, to: Id, conditions: LinkConditions) {
        self.shared.links.lock().unwrap().conditions.insert((from, to), conditions);
        self.shared.changed.notify(usize::MAX);
    }

    /// Limits all connections of `member` together, in each direction.
    pub fn limit_bandwidth(&self, member: Id, bytes_per_sec: u64) {
        self.shared.links.lock().unwrap().bottleneck =
            Some(Bottleneck { member, bytes_per_sec, free_at: [Instant::now(); 2] });
    }

    /// Removes the faults from all links.
    pub fn clear(&self) {
        self.shared.links.lock().unwrap().conditions.clear();
        self.shared.links.lock().unwrap().bottleneck = None;
        self.shared.changed.notify(usize::MAX);
    }

    /// Closes all connections. Data in flight is lost.
    pub fn reset_connections(&self) {
        self.shared.links.lock().unwrap().resets += 1;
        self.shared.changed.notify(usize::MAX);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.stop.try_send(());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Proxies one connection until a member closes it or all connections are closed.
    async fn proxy(&self, client: TcpStream, from: SocketAddr, port: u16) -> io::Result<()> {
        let Some(caller) = self.owner(from.port(), port) else { return Ok(()) };
        let is_same_cluster =
            |(member, _): &&(Id, u16)| member / MAX_MEMBERS == caller / MAX_MEMBERS;
        let Some((to, peer_port)) =
            self.routes.lock().unwrap()[&port].iter().find(is_same_cluster).copied()
        else {
            return Ok(());
        };
        if self.conditions((caller, to)).rejects_dials {
            return Ok(());
        }
        let resets = self.links.lock().unwrap().resets;
        let relay = async {
            // The TCP handshake needs both directions.
            self.until_open(caller, to).await;
            self.until_open(to, caller).await;
            let server = TcpStream::connect(("127.0.0.1", peer_port)).await?;
            client.set_nodelay(true)?;
            server.set_nodelay(true)?;
            let outbound = self.forward(client.clone(), server.clone(), (caller, to));
            let inbound = self.forward(server.clone(), client.clone(), (to, caller));
            future::try_zip(outbound, inbound).await.map(drop)
        };
        let reset = async {
            self.until(|links| links.resets != resets).await;
            Ok(())
        };
        future::or(relay, reset).await
    }

    /// Forwards one direction of a connection until EOF.
    async fn forward(
        &self,
        mut client: TcpStream,
        mut server: TcpStream,
        link: (Id, Id),
    ) -> io::Result<()> {
        let (queue, queued) = smol::channel::bounded::<(Instant, Vec<u8>)>(MAX_CHUNKS);
        let read = async {
            let mut free_at = Instant::now();
            loop {
                let mut chunk = vec![0; CHUNK_SIZE];
                let length = client.read(&mut chunk).await?;
                chunk.truncate(length);
                free_at = self.arrival(link, length, free_at);
                // EOF is queued in order too, as an empty chunk.
                if queue.send((free_at, chunk)).await.is_err() || length == 0 {
                    return io::Result::Ok(());
                }
            }
        };
        let write = async {
            while let Ok((due, chunk)) = queued.recv().await {
                if due > Instant::now() {
                    Timer::at(due).await;
                }
                self.until_open(link.0, link.1).await;
                if chunk.len() > FULL_PACKET_BYTES {
                    self.until(|links| {
                        !links
                            .conditions
                            .get(&link)
                            .is_some_and(|conditions| conditions.drops_full_packets)
                    })
                    .await;
                }
                if let Some(transmitted) = self.pass_bottleneck(link, chunk.len()) {
                    Timer::at(transmitted).await;
                }
                if chunk.is_empty() {
                    return server.close().await;
                }
                server.write_all(&chunk).await?;
            }
            Ok(())
        };
        future::try_zip(read, write).await.map(drop)
    }

    /// The arrival time of a chunk that is sent now. It is never before `earlier`, the previous
    /// chunk's.
    fn arrival(&self, link: (Id, Id), length: usize, earlier: Instant) -> Instant {
        let LinkConditions { delay, jitter, lost_percent, bytes_per_sec, .. } =
            self.conditions(link);
        let mut due = Instant::now() + delay;
        if !jitter.is_zero() {
            due +=
                Duration::from_micros(self.random.lock().unwrap().below(jitter.as_micros() as u64));
        }
        if lost_percent > 0 && self.random.lock().unwrap().below(100) < lost_percent {
            due += MIN_RTO + 2 * delay;
        }
        let transmit_time = bytes_per_sec
            .map_or(Duration::ZERO, |rate| Duration::from_secs_f64(length as f64 / rate as f64));
        due.max(earlier) + transmit_time
    }

    /// Queues a chunk at the bottleneck, if the link has one, and returns when it will have passed.
    fn pass_bottleneck(&self, (from, to): (Id, Id), length: usize) -> Option<Instant> {
        /// Makes up for this thread's late wakeups.
        const ALLOWANCE: Duration = Duration::from_millis(20);
        let mut links = self.links.lock().unwrap();
        let bottleneck = links.bottleneck.as_mut()?;
        let free_at =
            &mut bottleneck.free_at[[from, to].iter().position(|end| *end == bottleneck.member)?];
        *free_at = (Instant::now() - ALLOWANCE).max(*free_at)
            + Duration::from_secs_f64(length as f64 / bottleneck.bytes_per_sec as f64);
        Some(*free_at)
    }

    fn conditions(&self, link: (Id, Id)) -> LinkConditions {
        self.links.lock().unwrap().conditions.get(&link).copied().unwrap_or_default()
    }

    async fn until_open(&self, from: Id, to: Id) {
        self.until(|links| {
            !links.conditions.get(&(from, to)).is_some_and(|conditions| conditions.is_cut)
        })
        .await;
    }

    async fn until(&self, is: impl Fn(&Links) -> bool) {
        loop {
            // Listen before checking, so that no change is missed.
            let change = self.changed.listen();
            if is(&self.links.lock().unwrap()) {
                return;
            }
            change.await;
        }
    }

    /// The member that owns the connection from port `local` to port `remote`. `None` if it is
    /// already closed or belongs to no member.
    fn owner(&self, local: u16, remote: u16) -> Option<Id> {
        let processes = self.processes.lock().unwrap();
        let link = format!("socket:[{}]", inode(local, remote)?);
        let has = |pid: &u32| {
            let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            files
                .filter_map(|file| fs::read_link(file.path()).ok())
                .any(|target| target.as_os_str() == link.as_str())
        };
        processes.iter().find(|(_, pid)| has(pid)).map(|(member, _)| *member)
    }
}

/// The inode of the loopback socket between two ports, from sock_diag(7). Reading `/proc/net/tcp`
/// instead takes seconds on a busy machine, during which no heartbeat would be forwarded.
fn inode(local: u16, remote: u16) -> Option<u32> {
    const SOCK_DIAG_BY_FAMILY: [u8; 2] = 20u16.to_ne_bytes();
    const REQUEST_BYTES: u32 = 72;
    /// Offsets of `nlmsg_type` and `idiag_inode` in the response.
    const TYPE_AT: usize = 4;
    const INODE_AT: usize = 84;
    let host = [&Ipv4Addr::LOCALHOST.octets()[..], &[0; 12]].concat();
    // nlmsghdr; inet_diag_req_v2 for every state; its inet_diag_sockid, without interface and
    // cookie.
    let header = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY,
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &[0; 8],
    ];
    let kind = [[libc::AF_INET as u8, libc::IPPROTO_TCP as u8, 0, 0], [0xff; 4]];
    let id = [&local.to_be_bytes()[..], &remote.to_be_bytes(), &host, &host, &[0; 4], &[0xff; 8]];
    let kernel = socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    );
    let mut kernel = fs::File::from(kernel.expect("a kernel with sock_diag"));
    kernel.write_all(&[header.concat(), kind.concat(), id.concat()].concat()).unwrap();
    let mut response = [0; 512];
    let length = kernel.read(&mut response).unwrap();
    let inode = response.get(INODE_AT..length)?.first_chunk()?;
    response[TYPE_AT..].starts_with(&SOCK_DIAG_BY_FAMILY).then_some(u32::from_ne_bytes(*inode))
}

#[test]
fn socket_is_found_by_its_ports() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (server, from) = listener.accept().unwrap();
    for end in [client, server] {
        let found = inode(end.local_addr().unwrap().port(), end.peer_addr().unwrap().port());
        assert_eq!(
            found.map(u64::from),
            Some(rustix::fs::fstat(&end).unwrap().st_ino),
            "the kernel needs CONFIG_INET_DIAG"
        );
    }
    assert_eq!(inode(from.port(), from.port()), None);
}
