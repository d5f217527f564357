//! `cluster install`: makes this board match its folder.
//!
//! A running member of a cluster is at most restarted (`restart.rs`). Any other server is stopped before its store is inspected,
//! and started again if the installation is refused. The drop-in is written last: until then, a reboot starts the old
//! configuration.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use super::restart::StartedWith;
use super::settings::Settings;
use super::{configuration, founding, peer_urls, rejoin, removal};
use crate::backup::parent;
use crate::board::folder::{
    self, CA_CERT, CLIENT_CERT, CLIENT_KEY, DROP_IN, FOUNDING_SETTINGS, INSTALLED, MEMBER_CERT, MEMBER_KEY,
};
use crate::board::members::membership::{self, Others, Quorum};
use crate::board::members::probe;
use crate::board::pki::roster::{Board, PEER_PORT, Roster, RosterFile};
use crate::board::pki::{certificates, keys};
use crate::board::service::Service;
use crate::board::store::{self, Aside, Store};
use crate::board::{CHANGE_TIMEOUT, RETRY_DELAY, SEE_LOG};
use crate::config::Tls;
use crate::escape::shell_word;
use crate::pb::etcdserverpb::{Member, ResponseHeader};
use crate::terminal::Exit;

/// The flags of the command.
pub struct Options {
    /// `--new-cluster`: the operator has agreed to found an empty cluster.
    pub new_cluster: bool,
    /// `--no-wait`: a missing quorum is no error.
    pub no_wait: bool,
    /// `--remove`: the names of the members to remove.
    pub remove: Vec<String>,
}

/// A validated folder of this board.
struct Installer<'a> {
    service: Service,
    dir: &'a Path,
    options: &'a Options,
    roster: Roster,
    board: Board,
    generation: u64,
    settings: Settings,
    /// The client certificate in `dir`.
    tls: Tls,
}

/// Installs the folder `dir`, and returns when this board is a voting member.
pub fn install(dir: &Path, options: &Options) -> Result<(), Exit> {
    let RosterFile { roster, this: Some(board), generation } = RosterFile::read(dir)? else {
        return Err(Exit::error(format!("{} is not a board's folder: name the one for this board inside it", dir.display())));
    };
    if options.remove.contains(&board.name) {
        return Err(Exit::bad_args(format!("{} cannot remove itself: use --remove on a board that stays", board.name)));
    }
    certificates::check(dir)?;
    check_is_this_board(&board)?;
    let mut service = Service::open_to_reconfigure("install")?;
    keys::check_not_revoked(dir, Path::new(INSTALLED))?;
    let settings = Settings::new(&roster, &board).adapt_to(&service.found)?;
    let tls = certificates::tls(dir, CLIENT_CERT, CLIENT_KEY);
    service.boards = Some((Roster { boards: roster.boards.clone() }, board.clone()));
    service.tls = tls.clone();
    let installer = Installer { service, dir, options, roster, board, generation, settings, tls };
    let is_installed = installer.is_installed()?;
    if is_installed && installer.has_lost_its_member() {
        installer.write_files()?;
        drop(installer.service);
        rejoin::rejoin(None, false)?;
        return removal::remove_members(&options.remove, &installer.roster, &installer.tls);
    }
    // With the default peer URL, the server can have no members on other boards.
    let identity = match installer.service.found.is_running() && installer.service.variable("ETCD_LISTEN_PEER_URLS").is_some() {
        true => installer.update(is_installed)?,
        false => installer.start(is_installed)?,
    };
    folder::remove(Path::new(FOUNDING_SETTINGS))?;
    installer.complete(&identity)
}

/// Fails unless one of the board's addresses belongs to this machine.
fn check_is_this_board(board: &Board) -> Result<(), Exit> {
    let addresses = board.addresses.join(" or ");
    let mut why = format!("this machine does not have the address {addresses}. Install it on {}", board.name);
    for host in &board.addresses {
        match membership::resolve(&format!("{host}:{PEER_PORT}")) {
            Ok(found) if found.iter().copied().any(is_local) => return Ok(()),
            Ok(_) => {}
            Err(error) => why = format!("{error}. Add it to DNS or /etc/hosts, or give the boards as NAME=ADDRESS"),
        }
    }
    Err(Exit::error(format!("cannot install the folder of {}: {why}", board.name)))
}

fn is_local(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_ok()
}

impl Installer<'_> {
    /// Gives the running member this folder's files. Returns its ids.
    fn update(&self, is_installed: bool) -> Result<ResponseHeader, Exit> {
        if !is_installed {
            return Err(Exit::error(
                "bramble.service runs with the settings of another cluster or board, and stopping it could cost that cluster its \
                 quorum. If it can spare this member, run `systemctl stop bramble` and install again",
            ));
        }
        let process = StartedWith::inspect(&self.service.found)?;
        // A revoked member is cut off once the list is installed. If it leads, or is one of two, it cannot be removed after that.
        // A failure must not keep the list from being installed, and `complete` reports it.
        _ = removal::remove_members(&self.options.remove, &self.roster, &self.tls);
        self.write_files()?;
        process.restart_if_outdated(&self.settings, &self.roster, &self.service)?;
        let identity = membership::local_identity(&self.tls);
        identity.map_err(|why| Exit::error(format!("this board's member does not respond: {why}: {SEE_LOG}")))
    }

    /// Starts the service with this folder's files. Returns the ids of its member.
    fn start(&self, is_installed: bool) -> Result<ResponseHeader, Exit> {
        let others = Others::find(&self.roster, &self.board, &self.tls);
        if !is_installed {
            check_others(&others, &self.board)?;
        }
        self.service.stop()?;
        let how_to_discard = self.prepare_store(others, is_installed).inspect_err(|_| self.service.undo_stop())?;
        self.write_files()?;
        let started = self.service.start_and_ask(&|| membership::local_identity(&self.tls));
        started.map_err(|Exit { text, .. }| Exit::error(format!("{text}{how_to_discard}")))
    }

    /// Whether the installed copy of a file equals the folder's.
    fn has_installed(&self, name: &str) -> Result<bool, Exit> {
        Ok(folder::read_if_exists(&Path::new(INSTALLED).join(name))? == Some(folder::read(&self.dir.join(name))?))
    }

    /// Whether an earlier run has configured the service as this member of this cluster, with any keys and addresses. Fails if
    /// that run had a newer folder.
    fn is_installed(&self) -> Result<bool, Exit> {
        if !self.has_installed(CA_CERT)? {
            return Ok(false);
        }
        let Ok(installed) = RosterFile::read(Path::new(INSTALLED)) else { return Ok(false) };
        if installed.generation > self.generation {
            return Err(Exit::error(format!(
                "{} is older than the installed folder: boards have since been moved, removed or revoked. Copy the folder again",
                self.dir.display()
            )));
        }
        Ok(Path::new(DROP_IN).exists() && installed.this.is_some_and(|old| old.name == self.board.name))
    }

    /// Whether this folder replaces the board's member, and the cluster has already removed that, as it does for a revoked card.
    fn has_lost_its_member(&self) -> bool {
        let is_own = |member: &Member| member.name == self.board.name;
        self.board.replaces.contains(&self.board.name)
            && matches!(Others::find(&self.roster, &self.board, &self.tls), Others::Running(quorum) if !quorum.members.iter().any(is_own))
    }

    /// Prepares the stopped service's store, and the cluster, for this member's start. Returns the text to append to the
    /// error if that start fails.
    fn prepare_store(&self, others: Others, is_installed: bool) -> Result<String, Exit> {
        let data_dir = &self.service.config.data_dir;
        let wal_dir = self.service.config.wal_dir.as_deref();
        let (store, _lock) = Store::lock(data_dir, wal_dir)?;
        let store_time = crate::host::modified_time(data_dir).ok().filter(|_| !matches!(store, Store::Missing));
        let wal = wal_dir.map(|dir| format!(" empty {},", dir.display())).unwrap_or_default();
        let member = shell_word(&self.service.config.dirs().member);
        let discard = format!(
            "To give up that store, run `systemctl stop bramble; mv -T {member} /root/member.old`,{wal} and install again"
        );
        let refusal =
            |problem| Exit::error(format!("the store in {} {problem}. Nothing was changed. {discard}", data_dir.display()));
        if should_keep(&store, &others, &self.board, is_installed).map_err(refusal)? {
            // A power cut is enough to make a new card's store count as used.
            if !is_installed && matches!(others, Others::Idle) && store.intact().is_none_or(|store| store.keys == 0) {
                founding::check(self.dir, &self.board, store_time, false, self.options.new_cluster)?;
            }
            println_lossy!("Keeping this board's store.");
            // An intact store is not why a start fails, and may be the only copy of the data.
            let is_unreadable = store.intact().is_none();
            return Ok(if is_unreadable { format!(". {discard}") } else { String::new() });
        }
        check_others(&others, &self.board)?;
        let founds = matches!(others, Others::Idle);
        if founds {
            founding::check(self.dir, &self.board, store_time, is_installed, self.options.new_cluster)?;
        }
        if let Others::Running(mut quorum) = others {
            folder::remove(Path::new(FOUNDING_SETTINGS))?;
            // `cluster replace` issues a certificate, so one that is already installed has had its replacement.
            let replaces = if self.has_installed(MEMBER_CERT)? { Vec::new() } else { self.board.replaces.clone() };
            quorum.admit(&self.roster, &Board { replaces, ..self.board.clone() })?;
        }
        store::move_aside(data_dir, wal_dir, Aside::Unused)?;
        if founds {
            founding::write_settings(&self.board)?;
        }
        Ok(String::new())
    }

    /// Installs the files and enables the service. The configuration is generated again from the validated roster.
    fn write_files(&self) -> Result<(), Exit> {
        let (target, drop_in) = (Path::new(INSTALLED), Path::new(DROP_IN));
        folder::create_dir(target, 0o755)?;
        let revoked_count = keys::merge_revoked(self.dir, target)?;
        if revoked_count > 0 {
            println_lossy!("Revoked keys that are new to this board: {revoked_count}.");
        }
        if target.join(CLIENT_KEY).exists() && !self.has_installed(CLIENT_KEY)? {
            println_lossy!("This board's client key changes. Restart k3s or the API server afterwards.");
        }
        for name in [CA_CERT, CLIENT_KEY, CLIENT_CERT, MEMBER_CERT, MEMBER_KEY] {
            folder::write(&target.join(name), &folder::read(&self.dir.join(name))?)?;
        }
        configuration::write_with(&self.settings, target, &self.roster, &self.board, self.generation)?;
        folder::create_dir(parent(drop_in), 0o755)?;
        folder::write(drop_in, &self.settings.drop_in())?;
        self.service.reload()?;
        self.service.enable()
    }

    /// Makes the running member a voter, brings the member list in line with the folder, and prints the next step.
    fn complete(&self, identity: &ResponseHeader) -> Result<(), Exit> {
        // A learner lists no members, and is never part of a quorum.
        if self.options.no_wait && probe::local(&self.tls).is_ok_and(|own| !own.has_quorum && !own.members.is_empty()) {
            println_lossy!("The member runs, and has no quorum yet. Next, install the folders of the other boards.");
            return Ok(());
        }
        let mut quorum = self.wait_for_quorum()?;
        if quorum.cluster_id != identity.cluster_id {
            return Err(Exit::error(format!(
                "this board runs cluster {:x}, but the other boards run {:x}: run `systemctl stop bramble` and install again",
                identity.cluster_id, quorum.cluster_id
            )));
        }
        quorum.complete(&self.board, identity.member_id)?;
        peer_urls::update(&mut quorum, &self.roster, &self.tls)?;
        if !self.options.remove.is_empty() {
            removal::remove_members(&self.options.remove, &self.roster, &self.tls)?;
            quorum = self.wait_for_quorum()?;
        }
        quorum.report(&self.roster, &self.board, &|next| format!("install {}", next.name));
        println_lossy!("Clients need a certificate. Their settings are in {INSTALLED}: k3s.yaml, kubeadm.yaml and client.env.");
        Ok(())
    }

    /// Prefers another board's view of the cluster: a learner has none, and this member may be in the wrong cluster.
    fn wait_for_quorum(&self) -> Result<Quorum, Exit> {
        let start = Instant::now();
        loop {
            if let Others::Running(quorum) = Others::find(&self.roster, &self.board, &self.tls) {
                return Ok(*quorum);
            }
            match Quorum::at(membership::local_client(&self.tls)) {
                Ok(quorum) => return Ok(quorum),
                Err(why) if start.elapsed() > CHANGE_TIMEOUT => {
                    return Err(Exit::error(format!(
                        "the folder is installed and the member runs, but it finds no quorum: {why}. Start the other boards, \
                         or install their folders too. If they are lost for good, run `sudo bramble cluster recover`"
                    )));
                }
                Err(_) => sleep(RETRY_DELAY),
            }
        }
    }
}

/// Fails unless the other boards let `board` join their cluster or found one.
fn check_others(others: &Others, board: &Board) -> Result<(), Exit> {
    Err(Exit::error(match others {
        Others::Running(_) => return Ok(()),
        Others::Idle if board.is_founder => return Ok(()),
        Others::Idle => "no other board runs the cluster: install or start the first board first".into(),
        // They may hold a cluster's data. A second cluster with the same certificates would mislead its clients.
        Others::Unknown(why) if board.is_founder => {
            format!("cannot tell whether the cluster already exists: {why}. Switch on all boards first")
        }
        Others::Unknown(why) => format!("cannot join without a quorum of the other boards: {why}"),
    }))
}

/// Chooses whether `board` starts on its store. If not, the store is missing or unused. The error says why the store can be
/// neither kept nor replaced, and follows "the store".
fn should_keep(store: &Store, others: &Others, board: &Board, is_installed: bool) -> Result<bool, String> {
    let (cluster_id, member_id, is_alone, usage) = match store {
        Store::Missing => return Ok(false),
        // The server completes a first start that was interrupted, and refuses a corrupt store.
        Store::Unreadable(_) | Store::Corrupt { .. } if is_installed => return Ok(true),
        Store::Unreadable(why) | Store::Corrupt { cause: why, .. } => return Err(format!("cannot be read: {why}")),
        Store::Intact(store) => (store.cluster_id, store.member_id, store.is_alone(), store.usage),
    };
    let is_own = match others {
        // The ids are not enough: the package's store has the same ones on every board, and a founder may have kept them.
        Others::Running(quorum) => {
            let is_listed = |member: &Member| {
                let has_moved = is_installed && member.name == board.name;
                member.id == member_id && (has_moved || member.peer_ur_ls.contains(&board.url(PEER_PORT)))
            };
            !is_alone && quorum.cluster_id == cluster_id && quorum.members.iter().any(is_listed)
        }
        // The quorum may depend on an installed member.
        Others::Idle | Others::Unknown(_) => is_installed || board.is_founder && is_alone && usage.is_some(),
    };
    match usage {
        Some(usage) if !is_own => Err(format!("{usage}, and belongs to no current member of this cluster")),
        _ => Ok(is_own),
    }
}
