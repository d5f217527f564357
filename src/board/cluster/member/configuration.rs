//! The files of a board's folder that follow from the roster: the settings of the service and of its clients.

use std::path::Path;

use super::settings::MemberSettings;
use crate::board::cluster::pki::roster::{Board, CLIENT_PORT, Roster};
use crate::board::machine::folder::{self, CA_CERT, CLIENT_CERT, CLIENT_KEY, INSTALLED, NOTICE, ROSTER};
use crate::terminal::Result;

/// Writes the files of `board` into `dir`.
pub fn write(settings: &MemberSettings, dir: &Path, roster: &Roster, board: &Board, generation: u64) -> Result<()> {
    let urls = endpoints_without_mdns(roster);
    let endpoints = urls.join(",");
    let quoted = format!("\"{}\"", urls.join("\", \""));
    let [ca, cert, key] = [CA_CERT, CLIENT_CERT, CLIENT_KEY].map(|name| format!("{INSTALLED}/{name}"));
    let client = format!(
        "{NOTICE}\nexport ETCDCTL_ENDPOINTS='{endpoints}'\nexport ETCDCTL_CACERT={ca}\nexport ETCDCTL_CERT={cert}\n\
         export ETCDCTL_KEY={key}\n"
    );
    let k3s = format!(
        "{NOTICE}\ndatastore-endpoint: \"{endpoints}\"\ndatastore-cafile: {ca}\ndatastore-certfile: {cert}\n\
         datastore-keyfile: {key}\n"
    );
    let kubeadm = format!(
        "{NOTICE}\napiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\netcd:\n  external:\n    \
         endpoints: [{quoted}]\n    caFile: {ca}\n    certFile: {cert}\n    keyFile: {key}\n"
    );
    folder::write(&dir.join("bramble.env"), &settings.environment_file())?;
    folder::write(&dir.join("cluster.conf"), &settings.drop_in())?;
    folder::write(&dir.join("client.env"), &client)?;
    folder::write(&dir.join("k3s.yaml"), &k3s)?;
    folder::write(&dir.join("kubeadm.yaml"), &kubeadm)?;
    folder::write(&dir.join(ROSTER), &roster.to_text_at(Some(board), generation))
}

/// The client URLs for a program on one of the boards. Go's resolver has no mDNS, so a board with only `.local` names is left
/// out, and the program uses its own board's member instead.
fn endpoints_without_mdns(roster: &Roster) -> Vec<String> {
    let url = |board: &Board| {
        let address = board.addresses.iter().find(|address| !address.ends_with(".local"))?;
        Some(Board { addresses: vec![address.clone()], ..board.clone() }.url(CLIENT_PORT))
    };
    // A replacement reorders the roster, and k3s restarts at any change of its endpoints.
    let mut boards: Vec<&Board> = roster.boards.iter().collect();
    boards.sort_by_key(|board| &board.name);
    let mut urls: Vec<String> = boards.into_iter().filter_map(url).collect();
    if urls.len() < roster.boards.len() {
        urls.insert(0, format!("https://127.0.0.1:{CLIENT_PORT}"));
    }
    urls
}
