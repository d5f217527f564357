//! `cluster install`: makes this board match its folder.
//!
//! It inspects the other boards and its own store, decides (`install_plan.rs`) and asks, all before
//! it stops the service. The drop-in is written last: until then, a reboot starts the old
//! configuration.
//!
//! `install` first reads the other boards' lists of boards and revoked keys, which override those
//! of an older folder. It refuses a folder of another board, one with revoked keys, and one from
//! before this board was moved or removed. It also refuses while the service has a revocation list
//! of the operator's own (`ETCD_CLIENT_CRL_FILE`, `ETCD_PEER_CRL_FILE`), which `revoked.txt` would
//! replace. The peer port normally accepts only the members' certificates; if the operator has set
//! `ETCD_PEER_CERT_ALLOWED_CN`, that list decides instead.
//!
//! Each member dials its peers from its board's first address, as with etcd's `SetMemberLocalAddr`.
//!
//! `install` retries a membership change that fails with `unhealthy cluster` for 20 seconds, and
//! waits ten minutes for a learner to catch up.

use std::mem::discriminant;
use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use bramble_core::config::{Tls, lossless};
use bramble_core::escape::shell_argument;
use bramble_core::pb::etcdserverpb::ResponseHeader;

use super::arguments::InstallArgs;
use super::install_plan::{Action, Decision, Doubt, Folder, InstallFacts};
use super::restart::StartedWith;
use super::settings::MemberSettings;
use super::{configuration, endpoints, founding, hosts_file, peer_urls, rejoin, removal, report};
use crate::board::follow::follow;
use crate::board::machine::folder::{
    self, CA_CERT, CLIENT_CERT, CLIENT_KEY, INSTALLED, MEMBER_CERT, MEMBER_KEY, REVOKED,
};
use crate::board::machine::paths::{CLUSTER_DROP_IN, FOUNDING_SETTINGS};
use crate::board::machine::store::{Aside, discard_staging};
use crate::board::model::board::Board;
use crate::board::model::journal::Arguments;
use crate::board::model::k3s::handover::is_held;
use crate::board::model::pki::certificates;
use crate::board::model::pki::record::{Record, read_list};
use crate::board::model::pki::roster::{PEER_PORT, RosterEntry};
use crate::board::model::remote::membership;
use crate::board::model::remote::{probe, version};
use crate::board::model::service::Service;
use crate::board::model::service::tuning::{LOW_WEAR_ENDS, PEER_LISTENER};
use crate::board::new_card::{Card, EarlierBackups, Incoming, Phase};
use crate::board::operation::{self, Agreement, Invocation, Kind, Operation, location_word};
use crate::board::steps::quorum::{Others, Quorum};
use crate::board::steps::service::ServiceSteps as _;
use crate::board::steps::store::{inspect_store, lock_store};
use crate::board::{CHANGE_TIMEOUT, RETRY_DELAY, SEE_LOG};
use crate::terminal::progress::omit_details;
use crate::terminal::{ADD_YES, CommandError, Question, Result, failure, misuse, warn};

/// One run of the command, after its inspection.
struct Installer<'a> {
    board: Board,
    /// Has the folder's boards and client certificate.
    service: Service,
    dir: &'a Path,
    options: &'a InstallArgs,
    facts: InstallFacts,
    /// The record to install.
    record: Record,
    settings: MemberSettings,
    /// Present if the board joins others, or takes the place of a dead one.
    card: Option<Card>,
    agreement: Agreement<'a>,
}

/// Installs the named folder, and returns when this board is a voting member.
pub fn run(options: &InstallArgs, invocation: &Invocation) -> Result<()> {
    let dir = &options.folder;
    let path = &lossless::path(dir);
    let entry = check_folder(path, options).map_err(CommandError::unchanged)?.board;
    let removals: String =
        options.remove.iter().map(|name| format!(" --remove {}", shell_argument(name))).collect();
    let by_hand = format!("sudo bramble cluster install {}{removals}", location_word(dir));
    if !is_by_hand(path, &entry) {
        omit_details();
    }
    let line = if is_by_hand(path, &entry) { by_hand } else { "bramble cluster sync --ssh".into() };
    operation::run(Kind::Install, Some(Arguments::public(line)), invocation, |board, operation| {
        install(path, options, board, operation)
    })
}

/// Whether the owner has named `dir`. A coordinator's copy has another name, and ends with its
/// connection.
fn is_by_hand(dir: &Path, board: &RosterEntry) -> bool {
    dir.ends_with(&board.name) || dir == Path::new(INSTALLED)
}

/// Fails unless `dir` is an intact folder of this board.
fn check_folder(dir: &Path, options: &InstallArgs) -> Result<Folder> {
    let folder = read_folder(dir)?;
    if !options.remove.contains(&folder.board.name) {
        certificates::check(dir)?;
    } else if folder.keys.iter().any(|key| folder.record.revoked.contains(key)) {
        // `cluster remove` has revoked its member's key, and replaced its client's.
        certificates::check_pair(dir, CLIENT_CERT, CLIENT_KEY)?;
    } else {
        return Err(misuse(format!("{} cannot remove itself", folder.board.name))
            .hint("run `bramble cluster remove` where you keep the CA's directory"));
    }
    check_is_this_board(&folder.board).map(|()| folder)
}

/// Like [`run`], within a command that holds the lock.
pub fn install(
    dir: &Path,
    options: &InstallArgs,
    board: &Board,
    operation: &Operation,
) -> Result<()> {
    let folder = check_folder(dir, options)?;
    let entry = folder.board.clone();
    if options.remove.contains(&entry.name) {
        let installed = read_folder(Path::new(INSTALLED))?;
        return endpoints::use_other_members(dir, &folder, &installed, board, operation);
    }
    let mut service = board.directories()?.clone();
    service.check_disk_is_mounted()?;
    service.boards = Some((folder.record.roster.clone(), entry.clone()));
    service.tls = client_tls(dir, &folder.record);
    let (facts, mut others) = inspect(&service, dir, folder, options)?;
    let (mut record, warnings) = facts.record()?;
    // The revocations also outlast a damaged or half-installed folder.
    record.revoked.merge(&read_list(&Path::new(INSTALLED).join(REVOKED)).unwrap_or_default());
    warn(&warnings);
    warn(hosts_file::warning(&record.roster, &entry).as_slice());
    service.boards = Some((record.roster.clone(), entry.clone()));
    let settings = MemberSettings::new(&record.roster, &entry).adapt_to(&service.found)?;
    let decision = facts.decide(&record.roster, || inspect_store(&service.config))?;
    if let Others::Running(quorum) = &mut others
        && decision.0 != Action::Update
    {
        version::check_member(&mut quorum.client)?;
    }
    // A coordinator has shown its own plan, with these notices.
    let is_announced = !is_by_hand(dir, &entry) && !operation.consent.dry_run;
    let mut plan = report::plan(&decision, &entry.name, &options.remove);
    if is_announced && decision.1.is_none() && decision.0 != Action::Rejoin {
        plan.lines.clear();
    }
    if !is_announced && service.tuning.low_wear && facts.installed.is_none() {
        plan.say(format!("Warning: {LOW_WEAR_ENDS}."));
    }
    let joins_others = decision.0 != Action::Update && matches!(others, Others::Running(_));
    // A coordinator resumes the backups with its invitation.
    let resumes =
        facts.installed.is_none() && decision.0 != Action::Rejoin && is_by_hand(dir, &entry);
    let backups = match entry.replaces.last() {
        Some(dead) if resumes => Some(EarlierBackups::search(&service, vec![dead.clone()], None)?),
        _ => joins_others.then(EarlierBackups::default),
    };
    let incoming = backups.map(|backups| Incoming { backups, ..Incoming::default() });
    let board = board.with_service(&service);
    let card = incoming.map(|incoming| Card::plan(&board, incoming)).transpose()?;
    if let Some(card) = &card {
        card.describe(&mut plan);
    }
    plan.question = match &decision.1 {
        Some(Doubt::FoundEmpty | Doubt::FoundWithData(_)) => {
            Question::DespiteYes("Found a new cluster?", "To go ahead, add --new-cluster")
        }
        Some(Doubt::GiveUp(_)) if !options.yes => {
            Question::DespiteYes("Give up this board's store?", ADD_YES)
        }
        Some(Doubt::GiveUp(_)) | None => Question::IfRisky,
    };
    match (operation.agree(&plan), &decision.1) {
        (Ok(Some(agreement)), _) => {
            Installer { board, service, dir, options, facts, record, settings, card, agreement }
                .act(&decision, others, operation)
        }
        (Err(error), Some(Doubt::GiveUp(problem))) => {
            Err(error.within(&format!("this board's store {problem}:")))
        }
        (answer, _) => answer.map(drop),
    }
}

fn read_folder(dir: &Path) -> Result<Folder> {
    let (record, Some(board)) = Record::read(dir)? else {
        return Err(failure(format!("{} is not a board's folder", dir.display()))
            .hint("name the one for this board inside it"));
    };
    let path = dir.join(CA_CERT);
    let ca = certificates::certified_key(&folder::read(&path)?);
    let ca = ca.ok_or_else(|| {
        failure(format!("{} is damaged", path.display())).remedy("Copy the folder again")
    })?;
    Ok(Folder { board, ca, keys: certificates::fingerprints(dir)?, record })
}

/// The folder's client certificate. An old folder must not trust a card that this board knows to be
/// revoked.
fn client_tls(dir: &Path, record: &Record) -> Tls {
    let tls = certificates::tls(dir, CLIENT_CERT, CLIENT_KEY);
    let installed = Path::new(INSTALLED).join(REVOKED);
    let is_complete = read_list(&installed)
        .is_ok_and(|list| !list.0.is_empty() && list.count_missing(&record.revoked) == 0);
    if is_complete { Tls { crl_file: Some(installed), ..tls } } else { tls }
}

fn inspect(
    service: &Service,
    dir: &Path,
    folder: Folder,
    options: &InstallArgs,
) -> Result<(InstallFacts, Others)> {
    let Folder { board, record, .. } = &folder;
    let installed = if Path::new(CLUSTER_DROP_IN).exists() {
        read_folder(Path::new(INSTALLED)).ok()
    } else {
        None
    };
    let is_running_member = service.found.is_running()
        && service.variable(PEER_LISTENER.0).is_some_and(|urls| urls != PEER_LISTENER.1);
    let is_update = is_running_member && installed.as_ref().is_some_and(|old| old.ca == folder.ca);
    let others = if is_update && service.local_status().is_ok_and(|status| status.leader != 0) {
        Quorum::at(membership::local_client(&service.tls))
            .map_or_else(Others::Unknown, |quorum| Others::Running(Box::new(quorum)))
    } else if is_update && !board.replaces.contains(&board.name) {
        // An update does not depend on the others, and without a quorum each would cost a timeout.
        Others::Unknown("this board's member has no leader".into())
    } else {
        Others::find(&record.roster, board, &service.tls)
    };
    let facts = InstallFacts {
        folder,
        installed,
        peers: probe::records(&service.other_boards(), &service.tls),
        others: others.view(),
        is_running_member,
        has_certificate: is_installed(dir, MEMBER_CERT)?,
        may_found: options.new_cluster || founding::is_expected(dir, &service.config.data_dir)?,
        remove: options.remove.clone(),
    };
    Ok((facts, others))
}

/// Whether the installed copy of a file equals that in `dir`.
fn is_installed(dir: &Path, name: &str) -> Result<bool> {
    Ok(folder::read_if_exists(Path::new(INSTALLED).join(name))?
        == Some(folder::read(dir.join(name))?))
}

/// Fails unless one of the board's addresses belongs to this machine.
pub fn check_is_this_board(board: &RosterEntry) -> Result<()> {
    let addresses = board.addresses.join(" or ");
    let mut why =
        format!("this machine does not have the address {addresses}. Install it on {}", board.name);
    for host in &board.addresses {
        match membership::is_local(&format!("{host}:{PEER_PORT}")) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) => why = format!("{error}. Give the boards as NAME=ADDRESS"),
        }
    }
    Err(failure(format!("cannot install the folder of {}: {why}", board.name)))
}

impl Installer<'_> {
    fn act(self, decision: &Decision, others: Others, operation: &Operation) -> Result<()> {
        self.run_card(Phase::Files)?;
        let identity = match decision.0 {
            Action::Rejoin => return self.rejoin(operation),
            Action::Update => self.update()?,
            Action::Keep | Action::Join(_) | Action::Found => self.start(decision, others)?,
        };
        folder::remove(FOUNDING_SETTINGS)?;
        let completed = self.complete(&identity);
        // k3s needs the new settings even if the quorum is still missing.
        let followed = self.update_k3s(completed.is_ok() && !self.options.no_wait);
        completed.and(followed)
    }

    fn run_card(&self, phase: Phase) -> Result<()> {
        self.card.iter().try_for_each(|card| {
            card.run(phase, &self.board.with_service(&self.service), self.agreement)
        })
    }

    fn update_k3s(&self, waits: bool) -> Result<()> {
        let former = self.facts.installed.iter().flat_map(|old| &old.record.roster.boards);
        follow(
            &self.board.reinspect(),
            &self.record.roster.boards.iter().chain(former).collect::<Vec<_>>(),
            waits,
        )
    }

    fn rejoin(self, operation: &Operation) -> Result<()> {
        self.write_files()?;
        self.update_k3s(false)?;
        rejoin::rejoin(None, &self.board.reinspect(), operation)?;
        removal::remove_members(&self.options.remove, &self.record.roster, &self.service.tls)
    }

    /// The number of revoked keys that this board does not know yet.
    fn new_revocations(&self) -> usize {
        self.facts.installed.as_ref().map_or(self.record.revoked.0.len(), |old| {
            old.record.revoked.count_missing(&self.record.revoked)
        })
    }

    /// Gives the running member this folder's files. Returns its ids.
    fn update(&self) -> Result<ResponseHeader> {
        let process = StartedWith::inspect(&self.service.found)?;
        // A revoked member is cut off once the list is installed. If it leads, or is one of two, it
        // cannot be removed after that.
        let removed =
            removal::remove_members(&self.options.remove, &self.record.roster, &self.service.tls);
        // A refusal must not keep a revocation from being installed. `complete` then reports it.
        // A board that only leaves the roster is no threat, and the quorum may still need it.
        let is_leaving = |name: &String| self.record.roster.get(name).is_none();
        let may_end_quorum = removed.is_err()
            && self.options.remove.iter().any(is_leaving)
            && Quorum::at(membership::local_client(&self.service.tls)).is_ok();
        if may_end_quorum || self.new_revocations() == 0 && !self.options.no_wait {
            removed?;
        }
        self.write_files()?;
        process.restart_if_outdated(&self.settings, &self.record.roster, &self.service)?;
        let identity = membership::local_identity(&self.service.tls);
        identity.map_err(|why| {
            failure(format!("this board's member does not respond: {why}")).hint(SEE_LOG)
        })
    }

    /// Starts the service with this folder's files. Returns the ids of its member.
    fn start(&self, decision: &Decision, others: Others) -> Result<ResponseHeader> {
        self.service.stop()?;
        self.prepare_store(decision, others).inspect_err(|_| self.service.undo_stop())?;
        self.run_card(Phase::Store)?;
        self.write_files()?;
        self.service.start_and_ask(&|| membership::local_identity(&self.service.tls))
    }

    /// Prepares the stopped service's store, and the cluster, for this member's start.
    fn prepare_store(&self, (action, question): &Decision, others: Others) -> Result<()> {
        let (store, _lock) =
            lock_store(&self.service.config.data_dir, self.service.config.wal_dir.as_deref())?;
        let (final_action, final_question) =
            self.facts.decide(&self.record.roster, || Ok(store))?;
        if final_action != *action
            || final_question.as_ref().map(discriminant) != question.as_ref().map(discriminant)
        {
            return Err(failure("this board's store has been written to since its inspection")
                .unchanged()
                .remedy("Install again"));
        }
        match (action, others) {
            (Action::Join(board), Others::Running(mut quorum)) => {
                folder::remove(FOUNDING_SETTINGS)?;
                quorum.admit(&self.record.roster, board)?;
            }
            (Action::Found, _) => founding::write_settings(&self.facts.folder.board)?,
            _ => return Ok(()),
        }
        let kind =
            if matches!(question, Some(Doubt::GiveUp(_))) { Aside::Old } else { Aside::Unused };
        self.service.move_store_aside(kind)?;
        // After a reinstallation, the service may be waiting for a restore of the old store.
        discard_staging(&self.service.config)
    }

    /// Installs the files and enables the service. The configuration is generated again from the
    /// validated roster.
    fn write_files(&self) -> Result<()> {
        let target = Path::new(INSTALLED);
        folder::create_dir(target, 0o755)?;
        self.record.write_keys(target)?;
        if self.new_revocations() > 0 {
            println_detail!("Revoked keys that are new to this board: {}.", self.new_revocations());
        }
        if target.join(CLIENT_KEY).exists() && !is_installed(self.dir, CLIENT_KEY)? {
            println_escaped!(
                "This board's client key changes. Afterwards, restart any client other than k3s that uses it."
            );
        }
        // The CA comes last, so that a rerun repeats an interrupted change of it.
        for name in [CLIENT_KEY, CLIENT_CERT, MEMBER_CERT, MEMBER_KEY, CA_CERT] {
            folder::write(target.join(name), &folder::read(self.dir.join(name))?)?;
        }
        configuration::write(&self.settings, target, &self.record, &self.facts.folder.board)?;
        self.record.write_history(target)?;
        folder::write(CLUSTER_DROP_IN, &self.settings.drop_in())?;
        // The cluster's certificates replace those for loopback, and low wear ends. This also makes
        // systemd read both drop-ins.
        self.service.tuning.for_member().write()?;
        self.service.enable()
    }

    /// Makes the running member a voter, brings the member list in line with the folder, and prints
    /// the next step.
    fn complete(&self, identity: &ResponseHeader) -> Result<()> {
        // A learner lists no members, and is never part of a quorum.
        if self.options.no_wait
            && probe::local(&self.service.tls)
                .is_ok_and(|own| !own.has_quorum && !own.members.is_empty())
        {
            println_escaped!(
                "The member runs, and has no quorum yet. Next, install the folders of the other boards."
            );
            return Ok(());
        }
        let mut quorum = self.wait_for_quorum()?;
        if quorum.view.id != identity.cluster_id {
            return Err(failure(format!(
                "this board runs cluster {:x}, but the other boards run {:x}",
                identity.cluster_id, quorum.view.id
            ))
            .hint("run `sudo systemctl stop bramble` and install again"));
        }
        quorum.complete(&self.facts.folder.board, identity.member_id)?;
        peer_urls::update(&mut quorum, &self.record.roster, &self.service.tls)?;
        if !self.options.remove.is_empty() {
            removal::remove_members(&self.options.remove, &self.record.roster, &self.service.tls)?;
            quorum = self.wait_for_quorum()?;
        }
        // The coordinator of a switch takes the next steps itself, and that of a removal reports it.
        let is_by_hand = is_by_hand(self.dir, &self.facts.folder.board);
        if is_held() || !is_by_hand && !self.options.remove.is_empty() {
            return Ok(());
        }
        let missing = report::voters(
            &quorum.view.members,
            &self.record.roster,
            &self.facts.folder.board,
            &self.service.tls,
        );
        if !is_by_hand {
            return Ok(());
        }
        match missing[..] {
            [] => println_lossy!("Next: sudo bramble status"),
            _ => println_lossy!("Boards that have yet to join: {}.", missing.join(", ")),
        }
        println_escaped!(
            "Clients need a certificate. Their settings are in {INSTALLED}: k3s.yaml, kubeadm.yaml and client.env."
        );
        Ok(())
    }

    /// Prefers another board's view of the cluster: a learner has none, and this member may be in
    /// the wrong cluster.
    fn wait_for_quorum(&self) -> Result<Quorum> {
        let start = Instant::now();
        loop {
            if let Others::Running(quorum) =
                Others::find(&self.record.roster, &self.facts.folder.board, &self.service.tls)
            {
                return Ok(*quorum);
            }
            match Quorum::at(membership::local_client(&self.service.tls)) {
                Ok(quorum) => return Ok(quorum),
                Err(why) if start.elapsed() > CHANGE_TIMEOUT => {
                    return Err(failure(format!("the folder is installed and the member runs, but it finds no quorum: {why}"))
                        .remedy(
                            "Start the other boards, or install their folders too. If they are lost for good, run `sudo bramble \
                         cluster recover`",
                        ));
                }
                Err(_) => sleep(RETRY_DELAY),
            }
        }
    }
}
