//! Three members, the control plane of the first one's board, and the events that happen to them.

use std::fmt;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Mutex;
use std::thread::sleep;
use std::time::Duration;

use bramble::pb::etcdserverpb::{DefragmentRequest, HashKvRequest};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::case::{Case, Event};
use super::requests::{self, Requests};
use crate::results;
use crate::store::K3S_ETCD_TIMEOUTS;
use crate::support::cluster::members::{Address, Cluster, name};
use crate::support::cluster::net::Id;
use crate::support::corruption::db_path;
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::load::filler;
use crate::support::measure::Side;
use crate::support::measure::slow_volume::SlowVolume;
use crate::support::process::evict_mapped;
use crate::support::requests::{IntoOp, key, put, then};
use crate::support::server::{Builder, free_port};
use crate::support::wait::{DEADLINE, until_within};

/// The member on the API server's board.
pub const LOCAL: Id = 0;
/// The member that never fails. It leads when the event happens to a follower.
pub const HEALTHY: Id = 1;
pub const REMOTE: Id = 2;

/// The Leases of k3s's components that have the default renew deadline of 10 s.
pub const ELECTIONS: [&str; 3] = ["controller-manager", "scheduler", "cloud-controller-manager"];
/// The settings of `bramble cluster init`, apart from names, addresses and files.
const GENERATED: [(&str, &str); 4] = [
    ("ETCD_DIAL_INITIAL_CLUSTER", "true"),
    ("ETCD_PEER_CERT_ALLOWED_HOSTNAME", "localhost"),
    ("ETCD_DEFAULT_MEMBER_LOCAL_ADDR", "true"),
    ("ETCD_MAX_REQUEST_BYTES", "2101248"),
];
/// The timings that it generates for those elections.
const GENERATED_TIMINGS: [&str; 3] = [
    "--leader-elect-lease-duration=30s",
    "--leader-elect-renew-deadline=24s",
    "--leader-elect-retry-period=5s",
];

const STALL: Duration = Duration::from_secs(60);
/// How long a board is silent or a card is unusable: long enough to lose an election with either
/// timings.
const OUTAGE: Duration = Duration::from_secs(30);
/// The time between a leadership transfer and the event.
pub const SETTLE: Duration = Duration::from_secs(2);
/// The least time between the short events of all clusters. An API server that reconnects takes a
/// core for a second or two.
const SPACING: Duration = Duration::from_secs(6);
/// How long the requests continue once all members serve, and no client is relayed.
const AFTERMATH: Duration = Duration::from_secs(3);
const MISSED_WRITES: usize = 20_000;

/// Held during the parts of a round that use all cores, so that they do not overlap those of
/// another cluster.
static CPU: Mutex<()> = Mutex::new(());
/// Held for [`SPACING`] before a short event.
static TURN: Mutex<()> = Mutex::new(());

/// The outcome of one event.
pub struct Round {
    pub requests: Requests,
    pub lost_elections: usize,
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Requests { sent, slowest, slowest_at, outage, errors } = &self.requests;
        write!(f, "outage {:.3} s, ", outage.as_secs_f64())?;
        write!(f, "slowest {:.3} s at {:.1} s, ", slowest.as_secs_f64(), slowest_at.as_secs_f64())?;
        write!(
            f,
            "{} of {sent} requests failed, {} elections lost",
            errors.len(),
            self.lost_elections
        )?;
        errors.first().map_or(Ok(()), |error| write!(f, "; first error {error:.250}"))
    }
}

/// The processes and disks for one case. The fields are in drop order.
pub struct Boards {
    case: Case,
    /// The flags of the elections.
    timings: Vec<String>,
    plane: ControlPlane,
    cluster: Cluster,
    /// The local member's device, if the event needs one.
    card: Option<SlowVolume>,
    _dir: TempDir,
}

impl Boards {
    /// Starts the members and the control plane, and stores the data that the event needs.
    pub fn start(case: Case, side: Side) -> Boards {
        let dir = tempfile::Builder::new().prefix("bramble-boards-").tempdir().unwrap();
        let card = case.event.needs_card().then(|| {
            SlowVolume::mount().expect("this benchmark needs root, FUSE and loop devices")
        });
        let mut cluster = Cluster::of_boards(
            &[(); 3].map(|()| Address::direct()),
            |member, builder| match &card {
                Some(card) if member == LOCAL => configure(builder, side, card.volume.path()),
                _ => configure(builder, side, &dir.path().join(name(member))),
            },
        );
        if case.event == Event::Repair {
            store_100_megabytes(&mut cluster);
        }
        let timings = if side == Side::Bramble {
            GENERATED_TIMINGS.map(String::from).into()
        } else {
            Vec::new()
        };
        let plane = start_control_plane(&cluster, &timings);
        Boards { case, timings, plane, cluster, card, _dir: dir }
    }

    /// Measures one event and the recovery from it.
    pub fn run_round(&mut self) -> Round {
        let event = self.case.event;
        let affected = if matches!(event, Event::Silent | Event::Returns) { REMOTE } else { LOCAL };
        if event == Event::StalledReads {
            // This moves the rows of the last round from memory to the card.
            self.cluster.server(LOCAL).client().call(&DefragmentRequest {});
        }
        let leader = if self.case.is_leader { affected } else { HEALTHY };
        self.cluster.move_leader(leader);
        if matches!(event, Event::Silent | Event::Full | Event::ReadOnly | Event::Upgrade) {
            let _turn = TURN.lock();
            sleep(SPACING);
        } else {
            sleep(SETTLE);
        }
        if event == Event::Returns {
            self.cluster.kill(REMOTE);
            self.cluster.leader();
        }
        let cpu = matches!(event, Event::Returns | Event::Repair).then(|| CPU.lock());
        if event == Event::Returns {
            self.write_while_away();
        } else {
            // The leader may have changed during the wait.
            self.cluster.move_leader(leader);
        }
        let requests = requests::during(&self.plane.api(), || {
            self.inject();
            self.recover(affected);
            drop(cpu);
            await_aftermath(&self.cluster);
        });
        Round {
            requests,
            lost_elections: self.plane.restart_lost_elections(&ELECTIONS, &self.timings),
        }
    }

    /// Saves the logs of the members and the control plane below `target/tmp`.
    pub fn save_logs(&self, trial: &str) {
        self.cluster.save_logs();
        for (component, log) in self.plane.logs() {
            fs::write(results::scratch(&format!("{trial}-{component}.log")), log).unwrap();
        }
    }

    fn inject(&mut self) {
        match self.case.event {
            Event::Silent => {
                self.cluster.pause(REMOTE);
                sleep(OUTAGE);
            }
            Event::Returns => self.cluster.spawn(REMOTE),
            Event::StalledReads => self.stall_with_reads(),
            Event::StalledWrites => self.card().volume.freeze(STALL).wait(),
            Event::Full => self.fill_card(),
            Event::ReadOnly => self.restart_read_only(),
            Event::Upgrade => self.cluster.terminate(LOCAL),
            Event::Repair => self.corrupt_and_repair(),
        }
    }

    /// Resumes or starts a member, and waits until it serves its own clients.
    fn recover(&mut self, member: Id) {
        until_within("the member to serve", DEADLINE, Duration::from_millis(200), || {
            self.cluster.heal();
            self.cluster.try_call(member, &key("ready?")).ok()
        });
    }

    fn card(&self) -> &SlowVolume {
        self.card.as_ref().expect("the event needs a card")
    }

    fn write_while_away(&self) {
        let value = filler(256);
        let puts: Vec<_> = (0..MISSED_WRITES)
            .map(|number| put(format!("/missed/{}", number % 1000), &value))
            .collect();
        for result in self.cluster.server(self.cluster.leader()).client().call_all(&puts, 200) {
            result.expect("two members accept writes");
        }
    }

    fn stall_with_reads(&self) {
        let server = self.cluster.server(LOCAL);
        let _stall = self.card().stall();
        evict_mapped(server, &db_path(server.data_dir()));
        sleep(STALL);
        // etcd may wait for a write before it gets to any read.
        assert!(
            server.is_etcd() || self.card().volume.has_pending_read(),
            "no read has reached the stalled card"
        );
    }

    fn fill_card(&self) {
        let volume = &self.card().volume;
        // Reserving most of the space takes no CPU time from the other clusters, as writing it
        // would.
        let ballast = tempfile::tempfile_in(volume.path()).unwrap();
        let space = statvfs(volume.path()).unwrap();
        _ = fallocate(&ballast, FallocateFlags::empty(), 0, space.f_bavail * space.f_frsize);
        let filler = volume.fill();
        sleep(OUTAGE);
        fs::remove_file(filler).unwrap();
    }

    /// Either server exits at its first failed write. The kill stands for that, because a remount
    /// needs the files closed.
    fn restart_read_only(&mut self) {
        self.cluster.kill(LOCAL);
        self.card().volume.set_read_only(true);
        for _ in 0..OUTAGE.as_secs() / restart_delay().as_secs() {
            sleep(restart_delay());
            self.cluster.heal();
        }
        self.card().volume.set_read_only(false);
    }

    fn corrupt_and_repair(&mut self) {
        let data_dir = self.cluster.server(LOCAL).data_dir().to_owned();
        let db = File::options().write(true).open(db_path(&data_dir)).unwrap();
        db.write_all_at(
            &vec![0xa5; 256 << 10],
            (db.metadata().unwrap().len() / 2).next_multiple_of(4096),
        )
        .unwrap();
        // A hash reads every row, so the member finds the corruption and exits.
        _ = self.cluster.server(LOCAL).client().try_call(&HashKvRequest { revision: 0 });
        self.cluster.wait_exited(LOCAL);

        // A member refuses a fourth repair within 30 days.
        let path = data_dir.join("member/repair.json");
        let read_record = || serde_json::from_slice::<Value>(&fs::read(&path).unwrap()).unwrap();
        let mut record = read_record();
        record["replaced_at"] = json!([]);
        fs::write(&path, record.to_string()).unwrap();

        sleep(restart_delay());
        self.recover(LOCAL);
        assert_ne!(
            read_record()["replaced_at"],
            json!([]),
            "the member was not repaired from its peers"
        );
    }
}

/// Starts the local board's API server, and the elections with `timings`.
pub fn start_control_plane(cluster: &Cluster, timings: &[String]) -> ControlPlane {
    let mut plane = ControlPlane::start_apiserver_only(&cluster.server(LOCAL).into(), &[]);
    requests::create_old_objects(&plane.api());
    for lease in ELECTIONS {
        plane.start_election(lease, timings);
    }
    plane
}

/// Waits until the API server has been back at its own member for [`AFTERMATH`].
pub fn await_aftermath(cluster: &Cluster) {
    until_within("the relay to end", 2 * DEADLINE, Duration::from_millis(500), || {
        let log = cluster.server(LOCAL).log();
        let last = log.lines().rfind(|line| {
            line.contains("relaying this host's clients") || line.contains("stopped")
        });
        last.is_none_or(|line| !line.contains("to another member")).then_some(())
    });
    sleep(AFTERMATH);
}

/// Configures a member whose files are in `dir`.
pub fn configure(builder: Builder, side: Side, dir: &Path) -> Builder {
    let builder = builder.binary(side.binary()).peer_tls().data_dir(dir.join("data"));
    match side {
        Side::Bramble => GENERATED
            .into_iter()
            .fold(builder.installed(), |builder, (name, value)| builder.env(name, value)),
        Side::Etcd => {
            let builder = builder
                .flag(format!("--listen-client-http-urls=https://127.0.0.1:{}", free_port()));
            K3S_ETCD_TIMEOUTS
                .into_iter()
                .fold(builder, Builder::flag)
                .flag("--watch-progress-notify-interval=5s")
        }
    }
}

/// The local member gets the data as a Raft snapshot. Otherwise its young WAL could rebuild the
/// store without the peers.
fn store_100_megabytes(cluster: &mut Cluster) {
    cluster.move_leader(HEALTHY);
    cluster.kill(LOCAL);
    let value = filler(2000);
    let client = cluster.server(HEALTHY).client();
    let batch = |batch| {
        then((0..5).map(|number| put(format!("/bulk/{batch}/{number}"), &value).op()).collect())
    };
    for result in client.call_all(&(0..10_000).map(batch).collect::<Vec<_>>(), 50) {
        result.expect("two members accept writes");
    }
    // The leader shortens its log after a checkpoint.
    client.call(&DefragmentRequest {});
    cluster.spawn(LOCAL);
    cluster.call_with_retry(LOCAL, &key("ready?"));
    cluster.server(LOCAL).client().call(&DefragmentRequest {});
}

/// The packaged unit's `RestartSec`.
fn restart_delay() -> Duration {
    let unit = include_str!("../../../systemd/bramble.service");
    let seconds = unit
        .lines()
        .find_map(|line| line.strip_prefix("RestartSec=")?.strip_suffix('s')?.parse().ok());
    Duration::from_secs(seconds.expect("the unit has a RestartSec in whole seconds"))
}
