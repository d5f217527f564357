//! Reports this board to a coordinator. It changes nothing.

use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::config::{Tls, Url};
use bramble_core::data_dir::DataDir;
use bramble_core::go::format_bytes;
use bramble_core::host::crc32c::crc32c;
use bramble_core::host::free_bytes;
use bramble_core::migrate::{EtcdMember, has_writes_after};
use bramble_core::pb::etcdserverpb::{Member, MemberListRequest, RangeRequest, StatusRequest};
use bramble_core::server::BOOTSTRAP;

use super::protocol::{K3sServer, Membership, Report};
use crate::board::cluster::member::install::check_is_this_board;
use crate::board::k3s::single::facts::{EMBEDDED_ETCD_URL, Node};
use crate::board::k3s::single::plan::{self, Own, Switch, board_of};
use crate::board::k3s::single::proposal::Proposal;
use crate::board::k3s::single::{Wishes, etcd_duties};
use crate::board::machine::folder;
use crate::board::machine::store::open_stopped;
use crate::board::model::backups::installed_destination;
use crate::board::model::board::Board;
use crate::board::model::journal::Direction;
use crate::board::model::k3s::config::ENDPOINT;
use crate::board::model::k3s::facts::{self, API_SERVERS};
use crate::board::model::k3s::{
    Datastore, Fit, Handover, Installation, LogEnd, Origin, Role, Settings, Snapshots, Stage,
    elections,
};
use crate::board::model::pki::roster::RosterEntry;
use crate::board::model::remote::membership::{REQUEST_TIMEOUT, describe, is_listening, resolve};
use crate::board::model::remote::probe;
use crate::board::model::service::Service;
use crate::terminal::{Result, failure};

/// Beside k3s's datastore, a board may hold two temporary copies of the data, and the new store.
const COPIES: u64 = 3;
/// The space for the new store's WAL.
const WAL_BYTES: u64 = 128 << 20;
/// The settings that k3s compares when a server joins an etcd. With an external datastore it does
/// not, so they may have drifted.
const CRITICAL: &str = "cluster-cidr cluster-dns cluster-domain disable disable-cloud-controller disable-helm-controller \
                        disable-network-policy egress-selector-mode embedded-registry flannel-backend flannel-external-ip \
                        flannel-ipv6-masq secrets-encryption secrets-encryption-provider service-cidr supervisor-metrics";

/// The board's record. Without one, its settings tell the stage.
pub fn record(board: &Board) -> Result<Handover> {
    if let Some(record) = Handover::read()? {
        return Ok(record);
    }
    Ok(match &board.service()?.boards {
        Some((roster, _)) => Handover::new(
            Direction::Leave,
            roster.boards.iter().map(RosterEntry::argument).collect(),
        ),
        None => Handover::new(Direction::Switch, Vec::new()),
    })
}

/// Like [`record`], with the stage that is safe if k3s has run in spite of the hold, as it can
/// outside its unit.
pub fn verified_record(board: &Board) -> Result<Handover> {
    let mut record = record(board)?;
    match record.stage {
        Stage::Held | Stage::Converted if lock_held_etcd(board, &record).is_err() => {
            record.stage = Stage::Prepared
        }
        Stage::Installed if !record.has_served && shows_writes(board, &record) => {
            record = record.into_started()
        }
        // k3s removes this flag at its first start after the restore.
        Stage::Restored if !board.k3s()?.settings.server_dir().join("db/reset-flag").exists() => {
            record.stage = Stage::Releasing;
        }
        _ => {}
    }
    Ok(record)
}

/// Keeps the embedded etcd from starting, unless it is retired. Fails if it runs, or if its log no
/// longer ends as `record` says.
pub fn lock_held_etcd(board: &Board, record: &Handover) -> Result<Option<EtcdMember>> {
    let service = board.service()?;
    let Datastore::Etcd(dir) = board.k3s()?.datastore(service) else { return Ok(None) };
    let etcd = EtcdMember::open(&DataDir::at(&dir).member, None, &service.config)?;
    if record.log_end == Some(LogEnd::of_etcd(&etcd)) {
        Ok(Some(etcd))
    } else {
        Err(failure("etcd has run since k3s was stopped"))
    }
}

/// Whether the store is known to have writes after its base revision. This misses a deletion in a
/// running store, and any write in one that does not respond, so `revert` stops the service and
/// checks again.
fn shows_writes(board: &Board, record: &Handover) -> bool {
    let (Some(base), Ok(service)) = (record.base_revision(), board.service()) else {
        return false;
    };
    if service.found.is_stopped() {
        return stopped_store_has_writes(service, base) == Ok(true);
    }
    !facts::written_after(service, "/", base).is_empty()
}

/// Whether the stopped service's store has writes after `base`. A lost store has none to keep, and
/// must not block the way back.
pub fn stopped_store_has_writes(service: &Service, base: i64) -> Result<bool> {
    match open_stopped(&service.config)
        .and_then(|mut member| has_writes_after(&mut member.verify()?, base))
    {
        Err(fault)
            if fault.is_corruption()
                || fault.is_from_disk()
                || !service.config.dirs().member.exists() =>
        {
            Ok(false)
        }
        result => Ok(result?),
    }
}

/// Like [`report`], for boards as the command line names them.
pub fn named(board: &Board, boards: &[String], this: usize) -> Result<Report> {
    let boards: Vec<RosterEntry> = boards
        .iter()
        .map(|text| RosterEntry::parse(text).map_err(failure))
        .collect::<Result<_>>()?;
    report(board, &boards, boards.get(this).ok_or_else(|| failure("the request names no board"))?)
}

/// Inspects the board `this`, which is one of `boards`.
pub fn report(board: &Board, boards: &[RosterEntry], this: &RosterEntry) -> Result<Report> {
    check_is_this_board(this)?;
    for entry in boards {
        resolve(&entry.authority(0))
            .map_err(|why| failure(why).remedy("Give the boards as NAME=ADDRESS"))?;
    }
    let k3s = board.k3s()?;
    let server = matches!(k3s.role, Role::Server(_))
        .then(|| describe_server(board, k3s, boards, this))
        .transpose()?;
    let is_led_elsewhere = server.as_ref().is_some_and(|server| server.follows.is_none());
    let mut report = Report { record: verified_record(board)?, server, ..Report::default() };
    let foreign_server = if is_led_elsewhere { fixed_server(&k3s.settings) } else { None };
    if let Some(url) = foreign_server {
        report.risks.push(format!(
            "k3s's setting `server` names {url}, which is none of the other boards. Unless that leads to any server that is up, remove \
             it: this board could not join a new etcd"
        ));
    }
    let checked = match report.record.stage {
        Stage::Etcd => {
            Node::inspect(board).and_then(|node| check_switch(&node, boards, this, &mut report))
        }
        Stage::Bramble => {
            Node::inspect(board).and_then(|node| check_leave(&node, foreign_server, &mut report))
        }
        _ => Ok(()),
    };
    report.obstacle = checked.err();
    Ok(report)
}

fn describe_server(
    board: &Board,
    k3s: &Installation,
    boards: &[RosterEntry],
    this: &RosterEntry,
) -> Result<K3sServer> {
    let settings = &k3s.settings;
    let addresses = |authority: &str| {
        resolve(authority).unwrap_or_default().into_iter().map(|address| address.ip())
    };
    let url = fixed_server(settings).and_then(|url| Url::parse(url.trim_end_matches('/')).ok());
    let named = Vec::from_iter(url.iter().flat_map(|url| addresses(&url.host)));
    let is_named = |board: &RosterEntry| {
        addresses(&board.authority(0)).any(|address| named.contains(&address))
    };
    let value = |name| {
        Vec::from_iter(settings.list(name, None).iter().map(|setting| setting.value.as_str()))
            .join(",")
    };
    let critical = CRITICAL.split(' ').map(|name| match name {
        "disable" => (format!("{name}=servicelb"), value(name).contains("servicelb").to_string()),
        _ => (name.to_owned(), if settings.is_on(name) { value(name) } else { String::new() }),
    });
    Ok(K3sServer {
        authority: this.authority(
            settings
                .get("https-listen-port")
                .and_then(|port| port.value.parse().ok())
                .unwrap_or(6443),
        ),
        has_joined: settings.is_on("server"),
        follows: boards.iter().position(|board| board.name != this.name && is_named(board)),
        has_reached: match k3s.datastore(board.service()?) {
            Datastore::Bramble => Some(Direction::Switch),
            Datastore::Etcd(_) => Some(Direction::Leave),
            _ => None,
        },
        critical: critical.collect(),
    })
}

/// The value of `server`, if it overrides the [`join_file`].
fn fixed_server(settings: &Settings) -> Option<&str> {
    settings
        .get("server")
        .filter(|server| server.origin > Origin::DropIn(join_file(settings)))
        .map(|server| server.value.as_str())
}

/// The configuration file that makes k3s join a new etcd.
pub fn join_file(settings: &Settings) -> PathBuf {
    settings.drop_in_dir.join("bramble-join.yaml")
}

/// The directory of the embedded etcd, and the disk and settings of the store that succeeds it.
pub fn propose(node: &Node) -> Result<(PathBuf, Proposal)> {
    let step = plan::switch(&node.facts, None, false)?;
    let (Switch::Convert(Own::Etcd(dir)), None) = (&step, &node.journal) else {
        return Err(
            failure("k3s does not run on an embedded etcd").hint("see `sudo bramble k3s status`")
        );
    };
    Ok((
        dir.clone(),
        Proposal::for_store(
            node,
            &step,
            Wishes { tls: Some(false), low_wear: Some(false) },
            false,
        )?,
    ))
}

fn check_switch(
    node: &Node,
    boards: &[RosterEntry],
    this: &RosterEntry,
    report: &mut Report,
) -> Result<()> {
    let (_, proposal) = propose(node)?;
    report.undecided_place = etcd_duties::undecided_place(&node.board())?;
    report.points = proposal.points();
    report.warnings = proposal.warnings;
    report.risks.extend(proposal.risks);
    let discarded = elections::discarded(&node.k3s.settings, &node.k3s.drop_in.origin());
    report.risks.extend(discarded.map(|warning| warning.trim_end_matches('.').to_owned()));
    let view = report.membership.insert(ask_datastore(
        node,
        EMBEDDED_ETCD_URL,
        &node.etcd_tls(),
        board_of,
    )?);
    let used = Vec::from_iter(
        view.members
            .iter()
            .filter_map(|(_, board)| RosterEntry::parse(board.trim_matches('\'')).ok()),
    );
    let used = Vec::from_iter(
        used.iter().flat_map(|board| resolve(&board.authority(0)).unwrap_or_default()),
    );
    // A board may resolve its own name to loopback, so each checks the others.
    for board in boards.iter().filter(|board| *board != this) {
        if !resolve(&board.authority(0))
            .unwrap_or_default()
            .iter()
            .any(|address| used.contains(address))
        {
            let remedy = "`sudo bramble k3s switch` on a server prints etcd's addresses";
            report.risks.push(format!(
                "replication moves to {}, which etcd does not use. {remedy}",
                board.addresses[0]
            ));
        }
    }
    Ok(())
}

/// `foreign_server` is the URL through which k3s would join the new etcd, unless that is another of
/// the boards.
fn check_leave(node: &Node, foreign_server: Option<&str>, report: &mut Report) -> Result<()> {
    let Installation { settings, drop_in, .. } = &node.k3s;
    report.is_deserted = node.facts.has_deserted_store();
    report.is_silent = report.is_deserted && facts::count(&node.service, API_SERVERS) != Ok(0);
    let is_dead = |url: &&str| {
        Url::parse(url.trim_end_matches('/')).is_ok_and(|url| is_listening(&url.host) != Ok(true))
    };
    if let Some(url) = foreign_server.filter(is_dead) {
        return Err(failure(format!("k3s's setting `server` names {url}, which does not answer"))
            .hint("name a running server there"));
    }
    if let (Some(own), Some(snapshots)) =
        (installed_destination(&node.service), Snapshots::of(settings).destination)
        && Path::new(&own.to_string()).starts_with(snapshots.to_string())
    {
        report.risks.push(format!("k3s would take each of Bramble's backups for a snapshot. Afterwards, move {own} elsewhere"));
    }
    let has_other_endpoint = settings.get_without(ENDPOINT, &drop_in.origin()).is_some()
        && !drop_in.selects_by_variable(settings);
    let obstacle = match &node.facts.role {
        _ if node.store.is_none() => Some("Bramble's store is missing or damaged".into()),
        Role::Absent | Role::Agent => None,
        Role::OtherUnit(_) | Role::Kubeadm => {
            Some("the control plane does not run as k3s.service".into())
        }
        Role::Server(_) if node.facts.datastore != Datastore::Bramble => {
            Some("k3s does not use Bramble".into())
        }
        Role::Server(_) if has_other_endpoint => {
            Some(format!("k3s's own settings have {ENDPOINT} too: remove it"))
        }
        Role::Server(_) => node.facts.obstacle.clone(),
    };
    obstacle.map_or(Ok(()), |obstacle| Err(failure(obstacle)))?;
    report.membership =
        Some(ask_datastore(node, &node.service.local_target().url, &node.service.tls, |member| {
            member.name.clone()
        })?);
    Ok(())
}

/// Asks this board's member, which needs no quorum. Also checks that a k3s server here could take
/// its data to another store.
fn ask_datastore(
    node: &Node,
    url: &str,
    tls: &Tls,
    name: fn(&Member) -> String,
) -> Result<Membership> {
    let silent = |why: String| {
        failure(format!("the datastore does not respond ({why})")).hint("start it first")
    };
    let mut client = probe::connect(url, tls).map_err(silent)?;
    let status = client
        .call_blocking(&StatusRequest {}, REQUEST_TIMEOUT)
        .map_err(describe)
        .map_err(silent)?;
    let listed = client
        .call_blocking(&MemberListRequest { linearizable: false }, REQUEST_TIMEOUT)
        .map_err(describe)
        .map_err(silent)?;
    let mut keys = |prefix: &str| {
        let request = facts::prefix_request(
            prefix,
            RangeRequest { keys_only: true, ..RangeRequest::default() },
        );
        client
            .call_blocking(&request, REQUEST_TIMEOUT)
            .map(|found| found.kvs)
            .map_err(describe)
            .map_err(silent)
    };
    let settings = &node.k3s.settings;
    if node.facts.is_installed() {
        settings.program().map_err(failure)?;
        if !keys(BOOTSTRAP)?
            .iter()
            .any(|row| node.facts.tokens.fit(str::from_utf8(&row.key).ok(), true) == Fit::Fits)
        {
            return Err(failure("k3s's token does not fit the cluster, as after a rotation")
                .hint("correct it, and restart k3s"));
        }
        check_space(&settings.server_dir().join("db"), status.db_size_in_use.unsigned_abs())?;
    }
    let header = status.header.unwrap_or_default();
    Ok(Membership {
        cluster_id: header.cluster_id,
        own_id: header.member_id,
        members: listed.members.iter().map(|member| (member.id, name(member))).collect(),
        keys: node.facts.is_installed().then(|| checksum_of_keys(settings)),
        api_servers: keys(API_SERVERS)?.len(),
    })
}

fn check_space(dir: &Path, store_bytes: u64) -> Result<()> {
    let needed = COPIES * store_bytes + WAL_BYTES;
    match free_bytes(&folder::existing_part(dir)).ok().filter(|free| *free < needed) {
        Some(free) => Err(failure(format!(
            "{} needs {} of free space, and has {}",
            dir.display(),
            format_bytes(needed),
            format_bytes(free)
        ))),
        None => Ok(()),
    }
}

/// k3s exits if these files differ from their copies in an external datastore.
fn checksum_of_keys(settings: &Settings) -> u32 {
    let read = |name| fs::read(settings.server_dir().join(name)).unwrap_or_default();
    crc32c(
        &["tls/server-ca.crt", "tls/client-ca.crt", "cred/encryption-config.json"]
            .map(read)
            .concat(),
    )
}
