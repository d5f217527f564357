//! The states in which the tests begin.

use super::site::{BOARDS, Site};
use crate::e2e::cluster::setup::boards::INSTALL_PACKAGE;

/// A state with one acknowledged key. Unless it has two servers, `pi2` is unused.
#[derive(Clone, Copy)]
pub enum Start {
    /// One k3s server on SQLite.
    Sqlite,
    /// One k3s server on Bramble.
    Switched,
    /// Also has backups on `/mnt/usb`, which reach back more than a second.
    BackedUp,
    /// Has only those backups, and no k3s.
    NewCard,
    /// Two k3s servers on their embedded etcd.
    Etcd,
    /// Two k3s servers on a Bramble cluster.
    Cluster,
    /// Both members of that cluster are down.
    Outage,
    /// `pi2` has recovered from that outage alone.
    Superseded,
}

/// Saves the store as the file that the table's `restore` names.
pub const SAVE: &str = "bramble snapshot save saved.db";

impl Start {
    /// Returns `None` if the test is skipped.
    pub fn boot(self) -> Option<Site> {
        let mut site = Site::boot()?;
        self.set_up(&mut site);
        Some(site)
    }

    fn set_up(self, site: &mut Site) {
        match self {
            Start::Sqlite => {
                site.ok("./k3s install");
                site.write();
            }
            Start::Switched => {
                Start::Sqlite.set_up(site);
                site.ok("bramble k3s switch --yes");
                site.ok(SAVE);
            }
            Start::BackedUp => {
                Start::Switched.set_up(site);
                // The backups' names have whole seconds.
                site.ok("bramble backup /mnt/usb; sleep 2; bramble put mistake 1");
            }
            Start::NewCard => {
                Start::Switched.set_up(site);
                site.ok("bramble backup /mnt/usb");
                wipe_card(site, 1);
            }
            Start::Etcd => {
                site.on_all("systemctl disable --now bramble");
                install_on_etcd(site);
                site.write();
            }
            Start::Cluster => {
                set_up_servers(site, BOARDS);
                site.write();
                site.on_all(SAVE);
            }
            Start::Outage => {
                Start::Cluster.set_up(site);
                site.on_all("kill -9 $(cat /run/service/pid); systemctl stop bramble");
            }
            Start::Superseded => {
                Start::Outage.set_up(site);
                site.run_on(2, "bramble cluster recover --yes").success();
            }
        }
    }
}

/// Leaves a server with only the package and its disks.
pub fn wipe_card(site: &Site, number: u8) {
    let script = "[ ! -e /etc/systemd/system/k3s.service ] || ./k3s uninstall; systemctl stop bramble
        rm -rf /etc/rancher /var/lib/* /etc/bramble-* /etc/default/bramble /etc/systemd/system/* /run/bramble-*; systemctl daemon-reload";
    site.run_on(number, &format!("{script}; {INSTALL_PACKAGE}")).success();
}

/// Installs k3s on both boards, with a new embedded etcd.
pub fn install_on_etcd(site: &Site) {
    site.ok("./k3s install --cluster-init=true");
    site.run_on(2, "./k3s install --server=https://10.79.0.1:6443").success();
}

/// Forms a cluster of all `boards`, each with a k3s server.
pub fn set_up_servers(site: &Site, boards: &str) {
    site.ok(&format!("bramble cluster init {boards} --ssh --yes"));
    site.on_all(
        "install -Dm644 /etc/bramble-cluster/k3s.yaml /etc/rancher/k3s/config.yaml.d/bramble.yaml",
    );
    site.on_all("rm -rf /etc/systemd/system/k3s.service.d; ./k3s install");
}
