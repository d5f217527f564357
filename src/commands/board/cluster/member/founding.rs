//! Founds an empty cluster on the first board.
//!
//! A new card has no record of its cluster, and boards that are stopped look like boards that were
//! never installed. So the first board's old folder on a new card looks like a first installation,
//! and the operator has to confirm one. The exception is a folder that was just created, for a card
//! that was already in service: no other card can have founded its cluster.
//!
//! The first board founds an empty cluster only if all others are reachable and run no member. Only
//! `install` does that, never the service, so a board that has lost its store does not come back
//! with an empty one. To confirm, `install` asks, or needs `--new-cluster` without a terminal. It
//! does not ask during `init --ssh`, or if the folder is less than an hour old and the board's
//! store is older than the folder.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bramble_core::data_dir::DataDir;
use bramble_core::host::{OsRandom, Random as _, modified_time, unix_time};

use crate::board::machine::folder::{self, CREATED};
use crate::board::machine::paths::{CLUSTER_DROP_IN, FOUNDING_SETTINGS};
use crate::board::model::pki::roster::{PEER_PORT, RosterEntry};
use crate::terminal::Result;

/// How long a folder counts as just created. The limit excludes a spare card that was prepared
/// before the cluster.
const NEW_FOLDER_AGE: Duration = Duration::from_secs(3600);

/// Whether the folder `dir` may found an empty cluster without a question, on the board whose store
/// is in `data_dir`.
pub fn is_expected(dir: &Path, data_dir: &Path) -> Result<bool> {
    // An interrupted founding may continue.
    if Path::new(FOUNDING_SETTINGS).exists() {
        return Ok(true);
    }
    let created = folder::read_if_exists(dir.join(CREATED))?.and_then(|text| parse_time(&text));
    // The directory's last new or removed entry is no older than the store.
    let store =
        if DataDir::at(data_dir).member.exists() { modified_time(data_dir).ok() } else { None };
    // The drop-in shows that this card has been in a cluster.
    Ok(!Path::new(CLUSTER_DROP_IN).exists()
        && is_first_installation(created, store, UNIX_EPOCH + unix_time()))
}

/// Makes the service's next start found the cluster.
pub fn write_settings(board: &RosterEntry) -> Result<()> {
    println_lossy!("Founding a new, empty cluster.");
    // The random token gives new ids, which no member of an earlier cluster accepts.
    let token = OsRandom::new().next_u64();
    let member = format!("{}={}", board.name, board.url(PEER_PORT));
    let settings = format!(
        "ETCD_INITIAL_CLUSTER={member}\nETCD_INITIAL_CLUSTER_STATE=new\nETCD_INITIAL_CLUSTER_TOKEN={token:x}\n"
    );
    folder::write(FOUNDING_SETTINGS, &settings)
}

fn parse_time(milliseconds: &str) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_millis(milliseconds.trim().parse().ok()?))
}

/// Whether the folder was created a short time ago, and after the store. A board's clock that is
/// behind gives false.
fn is_first_installation(
    folder: Option<SystemTime>,
    store: Option<SystemTime>,
    now: SystemTime,
) -> bool {
    folder.zip(store).is_some_and(|(folder, store)| {
        store < folder && now.duration_since(folder).is_ok_and(|age| age < NEW_FOLDER_AGE)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_folder_on_an_older_card_is_a_first_installation() {
        for (folder, store, now, expected) in [
            ("2000000\n", "1000000", "2060000", true),
            ("2000000", "2030000", "2060000", false),
            ("2000000", "1000000", "9000000", false),
            ("2000000", "1000000", "1500000", false),
            ("2000000", "", "2060000", false),
            ("soon", "1000000", "2060000", false),
        ] {
            let is_first = is_first_installation(
                parse_time(folder),
                parse_time(store),
                parse_time(now).unwrap(),
            );
            assert_eq!(is_first, expected, "{folder} {store} {now}");
        }
    }
}
