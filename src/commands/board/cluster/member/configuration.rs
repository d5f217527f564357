//! The files of a board's folder that follow from the roster: the settings of the service and of
//! its clients.

use std::path::Path;

use super::settings::MemberSettings;
use crate::board::machine::folder::{
    self, CA_CERT, CLIENT_CERT, CLIENT_KEY, INSTALLED, NOTICE, ROSTER,
};
use crate::board::model::pki::kubernetes::{self, Endpoints};
use crate::board::model::pki::record::Record;
use crate::board::model::pki::roster::RosterEntry;
use crate::terminal::Result;

/// Writes the files of `board` into `dir`.
pub fn write(
    settings: &MemberSettings,
    dir: &Path,
    record: &Record,
    board: &RosterEntry,
) -> Result<()> {
    let Record { roster, generation, .. } = record;
    let endpoints = Endpoints::All.urls(&roster.boards).join(",");
    let [ca, cert, key] =
        [CA_CERT, CLIENT_CERT, CLIENT_KEY].map(|name| format!("{INSTALLED}/{name}"));
    let client = format!(
        "{NOTICE}\nexport ETCDCTL_ENDPOINTS='{endpoints}'\nexport ETCDCTL_CACERT={ca}\nexport ETCDCTL_CERT={cert}\n\
         export ETCDCTL_KEY={key}\n"
    );
    folder::write(dir.join("bramble.env"), &settings.environment_file())?;
    folder::write(dir.join("cluster.conf"), &settings.drop_in())?;
    folder::write(dir.join("client.env"), &client)?;
    kubernetes::write(dir, INSTALLED, Endpoints::OwnMember, &roster.boards)?;
    folder::write(dir.join(ROSTER), &roster.to_text(Some(board), *generation))
}
