//! Several members of one cluster, each a process of its own, with the network between them in our hands.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{
    HashKvRequest, HashKvResponse, Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MoveLeaderRequest, StatusRequest, StatusResponse,
};
use rustix::process::{Pid, Signal, kill_process};

use super::directory::Directory;
use super::net::{Id, MOST, Net, Weather};
use crate::support::calendar::Calendar;
use crate::support::random::Random;
use crate::support::requests::{Unary, everything};
use crate::support::server::{Ports, free_port};
use crate::support::volume::{Frozen, Volume};
use crate::support::wait::{DEADLINE, until, until_within};
use crate::support::{Client, Code, Server, Status, under_test};

/// Short, so that tests are; long enough for two cores that others use too.
const TIMING: [&str; 2] = ["--heartbeat-interval=100", "--election-timeout=1000"];

/// How long a question to one member may take, of which another may know the answer.
pub const PATIENCE: Duration = Duration::from_millis(1_500);

/// Where a member listens, and where others find it.
#[derive(Clone, Copy)]
pub struct Address {
    /// Its own ports.
    pub ports: Ports,
    /// The port of its peer URL, which leads there.
    pub found_at: u16,
    /// The size of a disk that is the member's alone; none: its data lie with all others'.
    pub disk: Option<u64>,
    /// Whether its calendar may jump.
    pub jumps: bool,
}

impl Address {
    /// Ports that nobody listens on now.
    pub fn free() -> Address {
        Address { ports: Ports::free(), found_at: free_port(), disk: None, jumps: false }
    }

    /// The same, with nothing between members.
    pub fn direct() -> Address {
        let ports = Ports::free();
        Address { ports, found_at: ports.peer, ..Address::free() }
    }
}

/// The members that there are and have been. All are killed and removed when dropped.
pub struct Cluster {
    net: Arc<Net>,
    /// The number of the first member on the network.
    first: Id,
    /// Whom clients can ask.
    pub directory: Arc<Directory>,
    /// How many processes were killed.
    pub kills: usize,
    binary: PathBuf,
    flags: Vec<String>,
    members: Vec<Place>,
}

/// A place for a member: its server, which may run or not, and where others find it.
struct Place {
    server: Server,
    /// Its own, where it has one; and what fills it, and what makes it stand still.
    disk: Option<Volume>,
    filler: Option<PathBuf>,
    stall: Option<Frozen>,
    calendar: Option<Calendar>,
    peer_url: String,
    found_at: u16,
    is_running: bool,
    is_paused: bool,
    /// Its id in the cluster of now; none: it is not in it.
    id: Option<u64>,
}

impl Cluster {
    /// So many members of the server under test, with their defaults but for the timing, ready to serve.
    pub fn start(size: usize) -> Cluster {
        Cluster::of(under_test(), size, &[])
    }

    /// The same of any binary, with more flags.
    pub fn of(binary: PathBuf, size: usize, flags: &[&str]) -> Cluster {
        let addresses: Vec<Address> = (0..size).map(|_| Address::free()).collect();
        Cluster::at(&addresses, binary, flags)
    }

    /// A member at each address: clusters at the same ones have the same ids.
    pub fn at(addresses: &[Address], binary: PathBuf, flags: &[&str]) -> Cluster {
        Cluster::on(Arc::new(Net::new(Random::from_seed(addresses.len() as u64))), 0, addresses, binary, flags)
    }

    /// Another cluster with the same peer URLs at the same time, and so with the same ids: each finds only its own members there.
    pub fn twin(&self, binary: PathBuf, flags: &[&str]) -> Cluster {
        let address = |place: &Place| Address { found_at: place.found_at, ..Address::free() };
        let addresses: Vec<Address> = self.members.iter().map(address).collect();
        Cluster::on(self.net.clone(), self.first + MOST, &addresses, binary, flags)
    }

    fn on(net: Arc<Net>, first: Id, addresses: &[Address], binary: PathBuf, flags: &[&str]) -> Cluster {
        let size = addresses.len();
        let flags = TIMING.iter().chain(flags).map(|flag| (*flag).to_owned()).collect();
        let mut cluster = Cluster { net, first, directory: Arc::default(), kills: 0, binary, flags, members: Vec::new() };
        for address in addresses {
            cluster.prepare(*address);
        }
        let everybody = cluster.initial_cluster(&(0..size).collect::<Vec<_>>());
        for member in 0..size {
            cluster.members[member].server.add_flag(format!("--initial-cluster={everybody}"));
            cluster.spawn(member);
        }
        cluster.wait_ready();
        cluster.learn_ids();
        cluster
    }

    /// A place more, without a process, of whom the others know nothing.
    pub fn prepare(&mut self, address: Address) -> Id {
        let id = self.members.len();
        let Address { ports, found_at, disk, jumps } = address;
        let peer_url = format!("http://127.0.0.1:{found_at}");
        let mut builder = Server::builder()
            .binary(self.binary.clone())
            .ports(ports)
            .flag(format!("--name={}", name(id)))
            .flag(format!("--initial-advertise-peer-urls={peer_url}"));
        for flag in &self.flags {
            builder = builder.flag(flag);
        }
        if found_at != ports.peer {
            self.net.stand_for(self.first + id, found_at, ports.peer);
        }
        let disk = disk.and_then(Volume::mount);
        if let Some(disk) = &disk {
            builder = builder.data_dir(disk.path().join("data"));
        }
        let calendar = if jumps { Calendar::new() } else { None };
        for (name, value) in calendar.iter().flat_map(Calendar::env) {
            builder = builder.env(name, value);
        }
        let server = builder.prepare();
        self.members.push(Place {
            server,
            disk,
            filler: None,
            stall: None,
            calendar,
            peer_url,
            found_at,
            is_running: false,
            is_paused: false,
            id: None,
        });
        id
    }

    /// How many places there are; members are numbered below that.
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// `--initial-cluster`
    fn initial_cluster(&self, members: &[Id]) -> String {
        let line = |id: &Id| format!("{}={}", name(*id), self.members[*id].peer_url);
        members.iter().map(line).collect::<Vec<_>>().join(",")
    }

    /// Members that belong to the cluster.
    pub fn belonging(&self) -> Vec<Id> {
        (0..self.size()).filter(|id| self.members[*id].id.is_some()).collect()
    }

    /// Members that run and are not paused.
    pub fn running(&self) -> Vec<Id> {
        (0..self.size()).filter(|id| self.members[*id].is_running && !self.members[*id].is_paused).collect()
    }

    /// A member's server.
    pub fn server(&self, member: Id) -> &Server {
        &self.members[member].server
    }

    /// Where others find a member.
    pub fn peer_url(&self, member: Id) -> &str {
        &self.members[member].peer_url
    }

    /// A member's id in the cluster.
    ///
    /// # Panics
    /// If it is in none.
    pub fn id(&self, member: Id) -> u64 {
        self.members[member].id.expect("it belongs to the cluster")
    }

    /// Asks a member, once.
    pub fn ask<R: Unary>(&self, member: Id, request: &R) -> Result<R::Reply, Status> {
        let unreachable = |error| Status::new(Code::Unavailable, format!("no connection: {error}"));
        let client = Client::connect(&self.members[member].server.target()).map_err(unreachable)?;
        client.hanging_up_after(PATIENCE).try_call(request)
    }

    /// Asks a member until it answers.
    #[track_caller]
    pub fn insist<R: Unary>(&self, member: Id, request: &R) -> R::Reply {
        let start = Instant::now();
        loop {
            match self.ask(member, request) {
                Ok(reply) => return reply,
                Err(status) if start.elapsed() < DEADLINE => drop(status),
                Err(status) => panic!("{} answers {} with {status:?} for {DEADLINE:?}", name(member), R::PATH),
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Starts a member's process, without waiting for anything.
    pub fn spawn(&mut self, member: Id) {
        let place = &mut self.members[member];
        self.net.introduce(self.first + member, || {
            place.server.spawn();
            place.server.pid()
        });
        (place.is_running, place.is_paused) = (true, false);
        self.directory.add(member, place.server.target());
    }

    /// Waits until everybody who runs answers a linearizable read.
    #[track_caller]
    pub fn wait_ready(&mut self) {
        for place in self.members.iter_mut().filter(|place| place.is_running && !place.is_paused) {
            place.server.wait_ready();
        }
    }

    fn learn_ids(&mut self) {
        let first = self.running()[0];
        let members = self.insist(first, &MemberListRequest { linearizable: true }).members;
        for place in &mut self.members {
            place.id = members.iter().find(|member| member.peer_ur_ls.contains(&place.peer_url)).map(|member| member.id);
        }
    }

    /// Runs a member with another binary from its next start on.
    pub fn set_binary(&mut self, member: Id, binary: PathBuf) {
        self.members[member].server.set_binary(binary);
    }

    /// SIGKILL.
    pub fn kill(&mut self, member: Id) {
        self.directory.remove(member);
        let place = &mut self.members[member];
        place.server.kill();
        (place.is_running, place.is_paused) = (false, false);
        self.kills += 1;
    }

    /// SIGKILL for everybody at once, as when the power fails; then all start again.
    #[track_caller]
    pub fn kill_all(&mut self) {
        let running: Vec<Id> = (0..self.size()).filter(|member| self.members[*member].is_running).collect();
        self.directory.close();
        running.iter().for_each(|member| self.directory.remove(*member));
        running.iter().for_each(|member| self.signal(*member, Signal::KILL));
        running.iter().for_each(|member| self.kill(*member));
        self.net.tear();
        self.heal();
        self.wait_ready();
        self.directory.begin_epoch();
    }

    /// SIGTERM, and waits for the end.
    pub fn terminate(&mut self, member: Id) {
        self.directory.remove(member);
        self.members[member].server.terminate();
        self.members[member].is_running = false;
    }

    /// SIGSTOP: it keeps its connections and its belief to lead, and says nothing.
    pub fn pause(&mut self, member: Id) {
        self.signal(member, Signal::STOP);
        self.members[member].is_paused = true;
    }

    /// SIGCONT.
    pub fn resume(&mut self, member: Id) {
        self.signal(member, Signal::CONT);
        self.members[member].is_paused = false;
    }

    fn signal(&self, member: Id, signal: Signal) {
        let pid = Pid::from_raw(self.members[member].server.pid() as i32).expect("a process");
        kill_process(pid, signal).expect("it runs");
    }

    /// No room is left on a member's disk. False: it has none of its own.
    pub fn fill_disk(&mut self, member: Id) -> bool {
        let place = &mut self.members[member];
        place.filler = place.filler.take().or_else(|| place.disk.as_ref().map(Volume::fill));
        place.filler.is_some()
    }

    /// A member's disk takes nothing for so long. False: it has none of its own.
    pub fn stall_disk(&mut self, member: Id, time: Duration) -> bool {
        let place = &mut self.members[member];
        // One stall after the other.
        if let Some(stall) = place.stall.take() {
            stall.wait();
        }
        place.stall = place.disk.as_ref().map(|disk| disk.freeze(time));
        place.stall.is_some()
    }

    /// A member's calendar is so many days off. False: it has none of its own.
    pub fn set_calendar(&self, member: Id, days: i64) -> bool {
        let calendar = &self.members[member].calendar;
        calendar.iter().for_each(|calendar| calendar.set(days));
        calendar.is_some()
    }

    /// Everything well again: clear weather, everybody runs.
    pub fn heal(&mut self) {
        self.net.clear();
        for (id, place) in self.members.iter_mut().enumerate() {
            if let Some(filler) = place.filler.take() {
                std::fs::remove_file(filler).expect("a file that can be removed");
            }
            if let Some(stall) = place.stall.take() {
                stall.wait();
            }
            place.calendar.iter().for_each(|calendar| calendar.set(0));
            // What a full disk does to etcd.
            if place.is_running && place.server.has_ended() {
                self.directory.remove(id);
                place.server.kill();
                place.is_running = false;
            }
        }
        for member in self.belonging() {
            if self.members[member].is_paused {
                self.resume(member);
            }
            if !self.members[member].is_running {
                self.spawn(member);
            }
        }
    }

    /// Cuts a member off from all others: both ways, or only what it says, or only what it hears.
    pub fn cut_off(&self, member: Id, is_mute: bool, is_deaf: bool) {
        for other in (0..self.size()).filter(|other| *other != member) {
            if is_mute {
                self.set_way(member, other, Weather::CUT);
            }
            if is_deaf {
                self.set_way(other, member, Weather::CUT);
            }
        }
    }

    /// Weather on the way from one member to another.
    pub fn set_way(&self, from: Id, to: Id, weather: Weather) {
        self.net.set(self.first + from, self.first + to, weather);
    }

    /// Closes all connections between members; what was on its way is lost.
    pub fn tear(&self) {
        self.net.tear();
    }

    /// The same weather on all ways.
    pub fn weather(&self, weather: Weather) {
        for from in 0..self.size() {
            (0..self.size()).filter(|to| *to != from).for_each(|to| self.set_way(from, to, weather));
        }
    }

    /// A member's status, if it tells it.
    pub fn status(&self, member: Id) -> Option<StatusResponse> {
        self.ask(member, &StatusRequest {}).ok()
    }

    /// The leader of those who run, once most of them agree about it.
    #[track_caller]
    pub fn leader(&self) -> Id {
        patiently("most members to agree on a leader", || self.elected())
    }

    /// Whom most members take for their leader now, if it runs.
    pub fn elected(&self) -> Option<Id> {
        let said: Vec<u64> = self.running().into_iter().filter_map(|member| Some(self.status(member)?.leader)).collect();
        let enough = self.belonging().len() / 2 + 1;
        let is_elected = |id: u64| said.iter().filter(|said| **said == id).count() >= enough;
        self.running().into_iter().find(|member| self.members[*member].id.is_some_and(is_elected))
    }

    /// Somebody who does not lead.
    pub fn follower(&self) -> Id {
        let leader = self.leader();
        self.running().into_iter().find(|member| *member != leader).expect("more than one member runs")
    }

    /// Gives the office to a member.
    pub fn move_leader(&self, to: Id) {
        let target_id = self.id(to);
        patiently("the leader to hand over", || {
            let leader = self.leader();
            (leader == to || self.ask(leader, &MoveLeaderRequest { target_id }).is_ok() && self.leader() == to).then_some(())
        });
    }

    /// Adds a member in a place that was prepared, and starts it.
    #[track_caller]
    pub fn join(&mut self, member: Id, is_learner: bool) {
        let url = self.members[member].peer_url.clone();
        let through = self.running()[0];
        let request = MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner };
        // Refused as long as not all are well connected. What was not answered may have been done.
        let id = patiently("the members to take another one", || {
            let listed = self.insist(through, &MemberListRequest { linearizable: true }).members;
            let known = listed.iter().find(|member| member.peer_ur_ls.contains(&url)).map(|member| member.id);
            known.or_else(|| self.ask(through, &request).ok()?.member.map(|member| member.id))
        });
        let mut everybody = self.belonging();
        everybody.push(member);
        let everybody = self.initial_cluster(&everybody);
        let place = &mut self.members[member];
        place.id = Some(id);
        place.server.add_flag(format!("--initial-cluster={everybody}"));
        place.server.add_flag("--initial-cluster-state=existing");
        self.spawn(member);
    }

    /// Makes a learner a voter, as soon as it has caught up.
    #[track_caller]
    pub fn promote(&self, member: Id) {
        let (id, through) = (self.id(member), self.leader());
        patiently("the learner to catch up", || {
            let is_voter = |listed: &Member| listed.id == id && !listed.is_learner;
            let _ = self.ask(through, &MemberPromoteRequest { id });
            let listed = self.insist(through, &MemberListRequest { linearizable: true }).members;
            listed.iter().any(is_voter).then_some(())
        });
    }

    /// Takes a member out of the cluster; its process ends by itself, if it runs and hears of it.
    #[track_caller]
    pub fn remove(&mut self, member: Id) {
        let id = self.id(member);
        let through = self.running().into_iter().find(|other| *other != member).expect("somebody stays");
        patiently("the members to let one go", || {
            let _ = self.ask(through, &MemberRemoveRequest { id });
            let listed = self.insist(through, &MemberListRequest { linearizable: true }).members;
            (!listed.iter().any(|listed| listed.id == id)).then_some(())
        });
        self.members[member].id = None;
    }

    /// Waits until a removed member's process has ended by itself.
    #[track_caller]
    pub fn wait_gone(&mut self, member: Id) {
        let place = &mut self.members[member];
        until("a removed member to end", || place.server.has_ended().then_some(()));
        self.kill(member);
    }

    /// Removes a member's data, as a new card does. It must not run.
    pub fn wipe(&mut self, member: Id) {
        assert!(!self.members[member].is_running, "{} runs", name(member));
        let data = self.members[member].server.data_dir();
        if data.exists() {
            std::fs::remove_dir_all(data).expect("removable data");
        }
    }

    /// Waits until everybody who runs has the same state, and gives its revision. Nobody may write meanwhile.
    #[track_caller]
    pub fn agree(&self) -> i64 {
        let members = self.running();
        for member in &members {
            // Whoever answers this has caught up with what was acknowledged before.
            self.insist(*member, &bramble::pb::etcdserverpb::RangeRequest { limit: 1, ..everything() });
        }
        let mut told = Vec::new();
        for _ in 0..200 {
            told = members
                .iter()
                .map(|member| self.insist(*member, &HashKvRequest { revision: 0 }))
                .collect::<Vec<HashKvResponse>>();
            let revision = |reply: &HashKvResponse| reply.header.as_ref().map_or(0, |header| header.revision);
            if told.windows(2).all(|two| {
                (two[0].hash, revision(&two[0]), two[0].compact_revision)
                    == (two[1].hash, revision(&two[1]), two[1].compact_revision)
            }) {
                return revision(&told[0]);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        panic!("members do not come to the same state: {told:#?}");
    }
}

/// Of a test that fails the logs are kept whole.
impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let test = std::thread::current().name().unwrap_or("main").replace("::", "-");
            let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(test);
            let keep = |(id, place): (Id, &Place)| {
                std::fs::create_dir_all(&dir)?;
                std::fs::write(dir.join(format!("{}-{}.log", name(id), place.server.ports().client)), place.server.log())
            };
            match self.members.iter().enumerate().try_for_each(keep) {
                Ok(()) => eprintln!("all logs are in {}", dir.display()),
                Err(error) => eprintln!("the logs are lost: {error}"),
            }
        }
    }
}

/// Asks until there is an answer. Each question has a connection of its own, of which the kernel keeps a trace for a minute.
#[track_caller]
pub fn patiently<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    until_within(what, DEADLINE, Duration::from_millis(50), condition)
}

/// `--name`
pub fn name(member: Id) -> String {
    format!("m{}", member + 1)
}
