//! A cluster of server processes, with faults injected into their network, disks and clocks.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{
    HashKvRequest, HashKvResponse, Member, MemberAddRequest, MemberListRequest,
    MemberPromoteRequest, MemberRemoveRequest, MoveLeaderRequest, StatusRequest, StatusResponse,
};
use rustix::process::{Pid, Signal, kill_process};

use super::directory::Directory;
use super::net::{Id, LinkConditions, MAX_MEMBERS, Proxy};
use crate::support::random::Random;
use crate::support::requests::{Unary, everything};
use crate::support::server::{Builder, Ports, free_port};
use crate::support::volume::{Frozen, Volume};
use crate::support::wait::{DEADLINE, until, until_within};
use crate::support::wall_clock::WallClock;
use crate::support::{Client, Code, Security, Server, Status, under_test};

/// Timeouts that are short enough for fast tests and long enough for a shared two-core machine.
const TIMING: [&str; 2] = ["--heartbeat-interval=100", "--election-timeout=1000"];

/// Timeout of a request to one member, after which the caller can try another.
pub const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The ports and the environment of one member.
#[derive(Clone, Copy)]
pub struct Address {
    /// The ports that the member listens on.
    pub ports: Ports,
    /// The port in its advertised peer URL. The proxy forwards it to the peer port, unless they are
    /// equal.
    pub proxy_port: u16,
    /// The size in bytes of the member's own volume, or `None` to use the shared file system.
    pub disk: Option<u64>,
    /// Whether the member gets a fake wall clock.
    pub fake_clock: bool,
}

impl Address {
    /// Picks free ports, with peer traffic passing through the proxy.
    pub fn free() -> Address {
        Address { ports: Ports::free(), proxy_port: free_port(), disk: None, fake_clock: false }
    }

    /// Picks free ports, with peer traffic bypassing the proxy.
    pub fn direct() -> Address {
        let ports = Ports::free();
        Address { ports, proxy_port: ports.peer, ..Address::free() }
    }
}

/// The current and former members of a cluster. Dropping it kills them and removes their files.
pub struct Cluster {
    proxy: Arc<Proxy>,
    /// The id of the first member in the proxy.
    first: Id,
    /// The members that clients can connect to.
    pub directory: Arc<Directory>,
    /// The number of processes killed so far.
    pub kills: usize,
    binary: PathBuf,
    flags: Vec<String>,
    members: Vec<Slot>,
}

/// A member's server, which may or may not be running, and its injected faults.
struct Slot {
    server: Server,
    /// The member's own volume, if any. `filler` and `stall` are faults injected into it.
    disk: Option<Volume>,
    filler: Option<PathBuf>,
    stall: Option<Frozen>,
    clock: Option<WallClock>,
    peer_url: String,
    proxy_port: u16,
    is_running: bool,
    is_paused: bool,
    /// The member id, or `None` if the server is not currently a member.
    id: Option<u64>,
}

impl Cluster {
    /// Starts `size` members of the server under test and waits until they are ready.
    pub fn start(size: usize) -> Cluster {
        Cluster::of(under_test(), size, &[])
    }

    /// Like [`Cluster::start`], with the given binary and extra flags.
    pub fn of(binary: PathBuf, size: usize, flags: &[&str]) -> Cluster {
        let addresses: Vec<Address> = (0..size).map(|_| Address::free()).collect();
        Cluster::at(&addresses, binary, flags)
    }

    /// Starts one member at each address. Clusters with the same addresses have the same member
    /// ids.
    pub fn at(addresses: &[Address], binary: PathBuf, flags: &[&str]) -> Cluster {
        Cluster::on(
            Arc::new(Proxy::new(Random::from_seed(addresses.len() as u64))),
            0,
            addresses,
            binary,
            flags,
        )
    }

    /// Starts a second cluster with the same peer URLs, and therefore the same ids. The proxy
    /// routes each cluster to its own members.
    pub fn twin(&self, binary: PathBuf, flags: &[&str]) -> Cluster {
        let address = |slot: &Slot| Address { proxy_port: slot.proxy_port, ..Address::free() };
        let addresses: Vec<Address> = self.members.iter().map(address).collect();
        Cluster::on(self.proxy.clone(), self.first + MAX_MEMBERS, &addresses, binary, flags)
    }

    /// Like [`Cluster::at`], without timing flags.
    pub fn with_default_timeouts(addresses: &[Address], binary: PathBuf) -> Cluster {
        let proxy = Arc::new(Proxy::new(Random::from_seed(addresses.len() as u64)));
        Cluster::prepared(proxy, 0, addresses, binary, Vec::new()).bootstrap()
    }

    /// Starts one member at each address, with the configuration that `builder` returns for it.
    pub fn configured(addresses: &[Address], builder: impl Fn(Id) -> Builder) -> Cluster {
        let proxy = Arc::new(Proxy::new(Random::from_seed(addresses.len() as u64)));
        let mut cluster = Cluster::prepared(proxy, 0, &[], under_test(), Vec::new());
        for (member, address) in addresses.iter().enumerate() {
            cluster.prepare_with(*address, builder(member));
        }
        cluster.bootstrap()
    }

    /// Starts members that can relay, as those on separate boards do. They have mutual TLS with one
    /// CA, advertise the addresses from 127.0.0.11 on, and have no timing flags. Each client of the
    /// [`Directory`] has one member's local endpoint.
    pub fn of_boards(addresses: &[Address], configure: impl Fn(Id, Builder) -> Builder) -> Cluster {
        let proxy = Arc::new(Proxy::new(Random::from_seed(addresses.len() as u64)));
        let mut cluster = Cluster::prepared(proxy, 0, &[], under_test(), Vec::new());
        cluster.directory = Arc::new(Directory::of_boards(addresses.len()));
        for (member, address) in addresses.iter().enumerate() {
            let mut builder = Server::builder().security(Security::Mutual).host(Ipv4Addr::new(
                127,
                0,
                0,
                11 + member as u8,
            ));
            if let Some(certs) = cluster.members.first().and_then(|slot| slot.server.certs()) {
                builder = builder.certs(certs.clone());
            }
            cluster.prepare_with(*address, configure(member, builder));
        }
        cluster.bootstrap()
    }

    fn on(
        proxy: Arc<Proxy>,
        first: Id,
        addresses: &[Address],
        binary: PathBuf,
        flags: &[&str],
    ) -> Cluster {
        let flags = TIMING.iter().chain(flags).map(|flag| (*flag).to_owned()).collect();
        Cluster::prepared(proxy, first, addresses, binary, flags).bootstrap()
    }

    fn prepared(
        proxy: Arc<Proxy>,
        first: Id,
        addresses: &[Address],
        binary: PathBuf,
        flags: Vec<String>,
    ) -> Cluster {
        let mut cluster = Cluster {
            proxy,
            first,
            directory: Arc::default(),
            kills: 0,
            binary,
            flags,
            members: Vec::new(),
        };
        for address in addresses {
            cluster.prepare(*address);
        }
        cluster
    }

    /// Starts all slots as a new cluster, and waits until they are ready.
    fn bootstrap(mut self) -> Cluster {
        let initial = self.initial_cluster(&(0..self.size()).collect::<Vec<_>>());
        for member in 0..self.size() {
            self.members[member].server.add_flag(format!("--initial-cluster={initial}"));
            self.spawn(member);
        }
        self.wait_ready();
        self.learn_ids();
        self
    }

    /// Adds a slot for a server that is not started and not yet a member.
    pub fn prepare(&mut self, address: Address) -> Id {
        self.prepare_with(address, Server::builder().binary(self.binary.clone()))
    }

    fn prepare_with(&mut self, address: Address, builder: Builder) -> Id {
        let id = self.members.len();
        let Address { ports, proxy_port, disk, fake_clock: has_fake_clock } = address;
        let peer_url = builder.peer_url(proxy_port);
        let mut builder = builder
            .ports(ports)
            .flag(format!("--name={}", name(id)))
            .flag(format!("--initial-advertise-peer-urls={peer_url}"));
        for flag in &self.flags {
            builder = builder.flag(flag);
        }
        if proxy_port != ports.peer {
            self.proxy.add_route(self.first + id, proxy_port, ports.peer);
        }
        let disk = disk.and_then(Volume::mount);
        if let Some(disk) = &disk {
            builder = builder.data_dir(disk.path().join("data"));
        }
        let wall_clock = if has_fake_clock { WallClock::new() } else { None };
        for (name, value) in wall_clock.iter().flat_map(WallClock::env) {
            builder = builder.env(name, value);
        }
        let server = builder.prepare();
        self.members.push(Slot {
            server,
            disk,
            filler: None,
            stall: None,
            clock: wall_clock,
            peer_url,
            proxy_port,
            is_running: false,
            is_paused: false,
            id: None,
        });
        id
    }

    /// The number of slots. Members are numbered from 0.
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// `--initial-cluster`
    fn initial_cluster(&self, members: &[Id]) -> String {
        let line = |id: &Id| format!("{}={}", name(*id), self.members[*id].peer_url);
        members.iter().map(line).collect::<Vec<_>>().join(",")
    }

    /// The slots that are currently members of the cluster.
    pub fn current_members(&self) -> Vec<Id> {
        (0..self.size()).filter(|id| self.members[*id].id.is_some()).collect()
    }

    /// The members that are running and not paused.
    pub fn running(&self) -> Vec<Id> {
        (0..self.size())
            .filter(|id| self.members[*id].is_running && !self.members[*id].is_paused)
            .collect()
    }

    /// A member's server.
    pub fn server(&self, member: Id) -> &Server {
        &self.members[member].server
    }

    /// A member's advertised peer URL.
    pub fn peer_url(&self, member: Id) -> &str {
        &self.members[member].peer_url
    }

    /// A member's id in the cluster.
    ///
    /// # Panics
    /// If the slot is not currently a member.
    pub fn id(&self, member: Id) -> u64 {
        self.members[member].id.expect("the slot is a member")
    }

    /// Sends one request to a member on a new connection, with a timeout.
    pub fn try_call<R: Unary>(&self, member: Id, request: &R) -> Result<R::Response, Status> {
        self.call_within(member, request, REQUEST_TIMEOUT)
    }

    fn call_within<R: Unary>(
        &self,
        member: Id,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, Status> {
        let unreachable = |error| Status::new(Code::Unavailable, format!("no connection: {error}"));
        let client = Client::connect_with_timeout(&self.server(member).target(), None, timeout)
            .map_err(unreachable)?;
        client.try_call(request)
    }

    /// Retries a request to a member until it succeeds. Each attempt may take as long as all earlier
    /// ones together, so a slow request succeeds too.
    #[track_caller]
    pub fn call_with_retry<R: Unary>(&self, member: Id, request: &R) -> R::Response {
        let start = Instant::now();
        loop {
            match self.call_within(member, request, REQUEST_TIMEOUT.max(start.elapsed())) {
                Ok(response) => return response,
                Err(status) if start.elapsed() < DEADLINE => drop(status),
                Err(status) => panic!(
                    "{} still fails {} with {status:?} after {DEADLINE:?}",
                    name(member),
                    R::PATH
                ),
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Starts a member's process without waiting for it to be ready.
    pub fn spawn(&mut self, member: Id) {
        let slot = &mut self.members[member];
        self.proxy.register(self.first + member, || {
            slot.server.spawn();
            slot.server.pid()
        });
        (slot.is_running, slot.is_paused) = (true, false);
        self.directory.add(member, slot.server.local_target());
    }

    /// Waits until every running member serves a linearizable read.
    #[track_caller]
    pub fn wait_ready(&mut self) {
        for slot in self.members.iter_mut().filter(|slot| slot.is_running && !slot.is_paused) {
            slot.server.wait_ready();
        }
    }

    /// Reads the members' ids from the cluster. A repair changes them.
    pub fn learn_ids(&mut self) {
        let first = self.running()[0];
        let members =
            self.call_with_retry(first, &MemberListRequest { linearizable: true }).members;
        for slot in &mut self.members {
            slot.id = members
                .iter()
                .find(|member| member.peer_ur_ls.contains(&slot.peer_url))
                .map(|member| member.id);
        }
    }

    /// Runs a member with another binary from its next start on.
    pub fn set_binary(&mut self, member: Id, binary: PathBuf) {
        self.members[member].server.set_binary(binary);
    }

    /// Adds a flag for a member's later starts.
    pub fn add_flag(&mut self, member: Id, flag: &str) {
        self.members[member].server.add_flag(flag);
    }

    /// Sends SIGKILL to a member.
    pub fn kill(&mut self, member: Id) {
        self.directory.remove(member);
        let slot = &mut self.members[member];
        slot.server.kill();
        (slot.is_running, slot.is_paused) = (false, false);
        self.kills += 1;
    }

    /// Kills all members at once, as a power loss does, and restarts them.
    #[track_caller]
    pub fn kill_all(&mut self) {
        let running: Vec<Id> =
            (0..self.size()).filter(|member| self.members[*member].is_running).collect();
        self.directory.close();
        running.iter().for_each(|member| self.directory.remove(*member));
        running.iter().for_each(|member| self.signal(*member, Signal::KILL));
        running.iter().for_each(|member| self.kill(*member));
        self.proxy.reset_connections();
        self.heal();
        self.wait_ready();
        self.directory.start_epoch();
    }

    /// Sends SIGTERM to a member and waits for it to exit.
    pub fn terminate(&mut self, member: Id) {
        self.directory.remove(member);
        self.members[member].server.terminate();
        self.members[member].is_running = false;
    }

    /// Sends SIGSTOP. The member keeps its connections and its role, but sends nothing.
    pub fn pause(&mut self, member: Id) {
        self.signal(member, Signal::STOP);
        self.members[member].is_paused = true;
    }

    /// Sends SIGCONT.
    pub fn resume(&mut self, member: Id) {
        self.signal(member, Signal::CONT);
        self.members[member].is_paused = false;
    }

    fn signal(&self, member: Id, signal: Signal) {
        let pid = Pid::from_raw(self.members[member].server.pid() as i32).expect("a process");
        kill_process(pid, signal).expect("the process is running");
    }

    /// Fills a member's disk. Returns false if the member has no volume of its own.
    pub fn fill_disk(&mut self, member: Id) -> bool {
        let slot = &mut self.members[member];
        slot.filler = slot.filler.take().or_else(|| slot.disk.as_ref().map(Volume::fill));
        slot.filler.is_some()
    }

    /// Blocks writes to a member's disk for `time`. Returns false if the member has no volume of
    /// its own.
    pub fn stall_disk(&mut self, member: Id, time: Duration) -> bool {
        let slot = &mut self.members[member];
        // Freezes cannot overlap.
        if let Some(stall) = slot.stall.take() {
            stall.wait();
        }
        slot.stall = slot.disk.as_ref().map(|disk| disk.freeze(time));
        slot.stall.is_some()
    }

    /// Offsets a member's wall clock by `days`. Returns false if the member has no fake clock.
    pub fn set_clock_offset(&self, member: Id, days: i64) -> bool {
        let wall_clock = &self.members[member].clock;
        wall_clock.iter().for_each(|wall_clock| wall_clock.set(days));
        wall_clock.is_some()
    }

    /// Removes all injected faults, and resumes or restarts every member.
    pub fn heal(&mut self) {
        self.proxy.clear();
        for (id, slot) in self.members.iter_mut().enumerate() {
            if let Some(filler) = slot.filler.take() {
                std::fs::remove_file(filler).expect("a file that can be removed");
            }
            if let Some(stall) = slot.stall.take() {
                stall.wait();
            }
            slot.clock.iter().for_each(|wall_clock| wall_clock.set(0));
            // etcd exits when its disk is full.
            if slot.is_running && slot.server.has_exited() {
                self.directory.remove(id);
                slot.server.kill();
                slot.is_running = false;
            }
        }
        for member in self.current_members() {
            if self.members[member].is_paused {
                self.resume(member);
            }
            if !self.members[member].is_running {
                self.spawn(member);
            }
        }
    }

    /// Partitions a member from all others, in the outbound direction, the inbound direction or
    /// both.
    pub fn isolate(&self, member: Id, outbound: bool, inbound: bool) {
        for other in (0..self.size()).filter(|other| *other != member) {
            if outbound {
                self.set_link(member, other, LinkConditions::CUT);
            }
            if inbound {
                self.set_link(other, member, LinkConditions::CUT);
            }
        }
    }

    /// Sets the conditions of the link from one member to another.
    pub fn set_link(&self, from: Id, to: Id, conditions: LinkConditions) {
        self.proxy.set(self.first + from, self.first + to, conditions);
    }

    /// Limits the peer traffic of a member to this many Mbit/s in each direction.
    pub fn limit_bandwidth(&self, member: Id, megabits: u64) {
        self.proxy.limit_bandwidth(self.first + member, megabits * 125_000);
    }

    /// Closes all peer connections. Data in flight is lost.
    pub fn reset_connections(&self) {
        self.proxy.reset_connections();
    }

    /// Sets the conditions of all links.
    pub fn set_all_links(&self, conditions: LinkConditions) {
        for from in 0..self.size() {
            (0..self.size())
                .filter(|to| *to != from)
                .for_each(|to| self.set_link(from, to, conditions));
        }
    }

    /// A member's status, or `None` if the request fails.
    pub fn status(&self, member: Id) -> Option<StatusResponse> {
        self.try_call(member, &StatusRequest {}).ok()
    }

    /// Waits until a majority agrees on a running leader, and returns it.
    #[track_caller]
    pub fn leader(&self) -> Id {
        until_slowly("a majority to agree on a leader", || self.elected())
    }

    /// The running member that a majority currently reports as leader, if any.
    pub fn elected(&self) -> Option<Id> {
        let leaders: Vec<u64> = self
            .running()
            .into_iter()
            .filter_map(|member| Some(self.status(member)?.leader))
            .collect();
        let quorum = self.current_members().len() / 2 + 1;
        let is_elected =
            |id: u64| leaders.iter().filter(|leaders| **leaders == id).count() >= quorum;
        self.running().into_iter().find(|member| self.members[*member].id.is_some_and(is_elected))
    }

    /// A running member other than the leader.
    pub fn follower(&self) -> Id {
        let leader = self.leader();
        self.running()
            .into_iter()
            .find(|member| *member != leader)
            .expect("more than one member runs")
    }

    /// Transfers leadership to a member.
    pub fn move_leader(&self, to: Id) {
        let target_id = self.id(to);
        until_slowly("the leadership transfer", || {
            let leader = self.leader();
            (leader == to
                || self.try_call(leader, &MoveLeaderRequest { target_id }).is_ok()
                    && self.leader() == to)
                .then_some(())
        });
    }

    /// Adds a prepared slot to the cluster, and starts its server.
    #[track_caller]
    pub fn join(&mut self, member: Id, is_learner: bool) {
        let url = self.members[member].peer_url.clone();
        let via = self.running()[0];
        let request = MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner };
        // The cluster rejects the change until all members are connected. A request that timed out
        // may still have been applied.
        let id = until_slowly("the member to be added", || {
            let listed =
                self.call_with_retry(via, &MemberListRequest { linearizable: true }).members;
            let known = listed
                .iter()
                .find(|member| member.peer_ur_ls.contains(&url))
                .map(|member| member.id);
            known.or_else(|| self.try_call(via, &request).ok()?.member.map(|member| member.id))
        });
        let mut initial = self.current_members();
        initial.push(member);
        let initial = self.initial_cluster(&initial);
        let slot = &mut self.members[member];
        slot.id = Some(id);
        slot.server.add_flag(format!("--initial-cluster={initial}"));
        slot.server.add_flag("--initial-cluster-state=existing");
        self.spawn(member);
    }

    /// Promotes a learner as soon as it has caught up.
    #[track_caller]
    pub fn promote(&self, member: Id) {
        let id = self.id(member);
        let via = self.leader();
        until_slowly("the learner to catch up", || {
            let is_voter = |listed: &Member| listed.id == id && !listed.is_learner;
            let _ = self.try_call(via, &MemberPromoteRequest { id });
            let listed =
                self.call_with_retry(via, &MemberListRequest { linearizable: true }).members;
            listed.iter().any(is_voter).then_some(())
        });
    }

    /// Removes a member from the cluster. Its process exits if it is running and learns of the
    /// removal.
    #[track_caller]
    pub fn remove(&mut self, member: Id) {
        let id = self.id(member);
        let via = self
            .running()
            .into_iter()
            .find(|other| *other != member)
            .expect("another member is running");
        until_slowly("the member to be removed", || {
            let _ = self.try_call(via, &MemberRemoveRequest { id });
            let listed =
                self.call_with_retry(via, &MemberListRequest { linearizable: true }).members;
            (!listed.iter().any(|listed| listed.id == id)).then_some(())
        });
        self.members[member].id = None;
    }

    /// Waits until a removed member's process has exited.
    #[track_caller]
    pub fn wait_exited(&mut self, member: Id) {
        let slot = &mut self.members[member];
        until("the removed member to exit", || slot.server.has_exited().then_some(()));
        self.kill(member);
    }

    /// Deletes a stopped member's data directory, as replacing its SD card does.
    pub fn wipe(&mut self, member: Id) {
        assert!(!self.members[member].is_running, "{} is still running", name(member));
        let data = self.members[member].server.data_dir();
        if data.exists() {
            std::fs::remove_dir_all(data).expect("removable data");
        }
    }

    /// Waits until all running members have the same hash and revisions, and returns the revision.
    /// No client may write meanwhile.
    #[track_caller]
    pub fn wait_converged(&self) -> i64 {
        let members = self.running();
        for member in &members {
            // A linearizable read makes the member catch up with all acknowledged writes.
            self.call_with_retry(
                *member,
                &bramble::pb::etcdserverpb::RangeRequest { limit: 1, ..everything() },
            );
        }
        let mut hashes = Vec::new();
        for _ in 0..200 {
            hashes = members
                .iter()
                .map(|member| self.call_with_retry(*member, &HashKvRequest { revision: 0 }))
                .collect::<Vec<HashKvResponse>>();
            let revision = |response: &HashKvResponse| {
                response.header.as_ref().map_or(0, |header| header.revision)
            };
            if hashes.windows(2).all(|two| {
                (two[0].hash, revision(&two[0]), two[0].compact_revision)
                    == (two[1].hash, revision(&two[1]), two[1].compact_revision)
            }) {
                return revision(&hashes[0]);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        panic!("the members did not converge: {hashes:#?}");
    }

    /// Saves the members' complete logs in a directory that has the name of the current thread.
    pub fn save_logs(&self) {
        let test = std::thread::current().name().unwrap_or("main").replace("::", "-");
        let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(test);
        let keep = |(id, slot): (Id, &Slot)| {
            std::fs::create_dir_all(&dir)?;
            std::fs::write(
                dir.join(format!("{}-{}.log", name(id), slot.server.ports().client)),
                slot.server.log(),
            )
        };
        match self.members.iter().enumerate().try_for_each(keep) {
            Ok(()) => eprintln!("all logs are in {}", dir.display()),
            Err(error) => eprintln!("cannot save the logs: {error}"),
        }
    }
}

/// Saves the logs if the test is failing.
impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.save_logs();
        }
    }
}

/// Polls `condition` at a low rate, because each request opens a connection that stays in TIME_WAIT
/// for a minute.
#[track_caller]
pub fn until_slowly<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    until_within(what, DEADLINE, Duration::from_millis(50), condition)
}

/// A member's `--name`.
pub fn name(member: Id) -> String {
    format!("m{}", member + 1)
}
