//! Inspects k3s, the service and its store. It changes nothing.

use std::path::Path;

use bramble_core::config::Tls;
use bramble_core::data_dir::DataDir;
use bramble_core::migrate::EtcdMember;
use bramble_core::pb::etcdserverpb::Member;
use bramble_core::server::offline::check_stopped;

use super::plan::refused;
use crate::board::machine::folder;
use crate::board::machine::store::Summary;
use crate::board::model::board::Board;
use crate::board::model::journal::SwitchRecord;
use crate::board::model::k3s::drop_in::Texts;
use crate::board::model::k3s::facts::StoreFacts;
use crate::board::model::k3s::{Datastore, Installation, K3sFacts, StoreKind};
use crate::board::model::pki::certificates;
use crate::board::model::remote::probe;
use crate::board::model::service::Service;
use crate::board::steps::store::inspect_store;
use crate::terminal::{Result, failure};

/// The address at which the embedded etcd serves its own k3s.
pub const EMBEDDED_ETCD_URL: &str = "https://127.0.0.1:2379";

/// The board as the command has found it.
pub struct Node {
    board: Board,
    pub service: Service,
    pub k3s: Installation,
    pub journal: Option<SwitchRecord>,
    pub facts: K3sFacts,
    /// Present if the store is intact.
    pub store: Option<Summary>,
}

impl Node {
    /// Reads the store of `board`, and the journal.
    pub fn inspect(board: &Board) -> Result<Node> {
        let service = board.service()?.clone();
        service.check_uses_variables()?;
        service.check_disk_is_mounted()?;
        let store = inspect_store(&service.config)?;
        let k3s = board.k3s()?.clone();
        let journal = SwitchRecord::read()?;
        let facts = K3sFacts::gather(
            &k3s,
            &service,
            StoreFacts::of(&service, &store, journal.as_ref()),
            journal.as_ref(),
        );
        Ok(Node {
            board: board.clone(),
            service,
            k3s,
            journal,
            facts,
            store: store.intact().cloned(),
        })
    }

    /// The board, with the settings that the command has given its service.
    pub fn board(&self) -> Board {
        self.board.with_service(&self.service)
    }

    /// Whether the service of a single board has no store, and waits for one. A restore or a move
    /// that has begun leaves files in the staging directory, and does not count.
    pub fn awaits_restore(&self) -> bool {
        self.facts.store.kind == StoreKind::Empty
            && folder::is_empty(&self.service.config.dirs().staging())
    }

    /// The datastore that k3s would select now.
    pub fn datastore_now(&self) -> Result<Datastore> {
        Ok(self.board.reinspect().k3s()?.datastore(&self.service))
    }

    /// Fails unless k3s is stopped, and still has the datastore that the plan is based on.
    pub fn check_k3s_is_unchanged(&self) -> Result<()> {
        let board = self.board.reinspect();
        let k3s = board.k3s()?;
        let is_same = match (k3s.datastore(&self.service), &self.facts.datastore) {
            (Datastore::None, Datastore::Missing) => true,
            (now, planned) => now == *planned,
        };
        if k3s.unit.as_ref().is_some_and(|unit| !unit.is_stopped()) || !is_same {
            return Err(failure("k3s has been started or changed meanwhile")
                .remedy("Run this command again"));
        }
        Ok(())
    }

    /// The texts of the drop-ins that select the service, with its present settings.
    pub fn texts_for_bramble(&self) -> Result<Texts> {
        let Installation { drop_in, settings, .. } = &self.k3s;
        // The file also reaches a server in another unit. One that runs with the variables is not
        // restarted for that.
        if self.service.boards.is_some() && !self.facts.is_running() {
            return drop_in.with_folder();
        }
        match drop_in.with_service(&self.service, settings, self.facts.is_sole_server())? {
            Some(texts) => Ok(texts),
            None if self.facts.datastore == Datastore::Bramble && !self.facts.is_misconnected => {
                Ok(drop_in.with_elections())
            }
            None => Err(refused(
                "bramble.service has certificates or a socket that no command of Bramble has set up",
            )),
        }
    }

    /// The members of the embedded etcd in `dir`, whether it runs or not.
    pub fn etcd_members(&self, dir: &Path) -> Result<Vec<Member>> {
        if check_stopped(dir).is_ok() {
            return Ok(
                EtcdMember::open(&DataDir::at(dir).member, None, &self.service.config)?.members()
            );
        }
        let target = probe::Target { name: "etcd".into(), url: EMBEDDED_ETCD_URL.into() };
        let unknown =
            |why| refused(&format!("k3s's embedded etcd does not list its members: {why}"));
        Ok(probe::one(&target, &self.etcd_tls()).map_err(unknown)?.members)
    }

    /// The certificates with which k3s reaches its embedded etcd.
    pub fn etcd_tls(&self) -> Tls {
        let dir = self.k3s.settings.server_dir().join("tls/etcd");
        Tls {
            trusted_ca_file: Some(dir.join("server-ca.crt")),
            ..certificates::tls(&dir, "client.crt", "client.key")
        }
    }
}
