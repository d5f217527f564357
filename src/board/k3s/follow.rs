//! Gives k3s the endpoints and certificates of the installed folder. A k3s with another datastore is left alone: it would
//! lose sight of its data.

use std::path::Path;

use super::config::{ENDPOINT, Origin, Setting, Settings};
use super::drop_in::DropIn;
use crate::board::folder::{self, NOTICE};
use crate::board::pki::roster::{Board, CLIENT_PORT};
use crate::board::service::k3s;
use crate::terminal::Exit;

/// Exists from before a change of the drop-in until k3s's restart, so that an interrupted run is completed. So does a reboot.
const RESTART_MARKER: &str = "/run/bramble-k3s-restart";

/// Whether k3s gets the settings.
#[derive(Debug, PartialEq, Eq)]
enum Choice {
    Write,
    /// k3s uses Bramble, through a setting that a drop-in cannot override.
    Overridden,
    Leave,
}

/// Updates k3s's drop-in, and restarts a running k3s if that changes it. `boards` has the present and the previous addresses.
/// With `waits`, it returns when k3s is ready, so that servers restart one at a time.
pub fn follow(boards: &[&Board], waits: bool) -> Result<(), Exit> {
    let unit = k3s::query();
    let settings = Settings::read(unit.as_ref())?;
    let drop_in = DropIn::read(&settings)?;
    let DropIn { path, text: present } = &drop_in;
    let has_other_plans = unit.is_some()
        || settings.server_dir().join("db").exists()
        || ["cluster-init", "server"].iter().any(|name| settings.get(name).is_some())
        || ["/etc/kubernetes", "/var/lib/rancher/k3s/agent"].iter().any(|dir| Path::new(dir).exists());
    let own = drop_in.origin();
    let endpoint = settings.get(ENDPOINT);
    let is_generated = present.starts_with(NOTICE) && endpoint.is_some_and(|endpoint| endpoint.origin == own);
    match choose(endpoint, &own, boards, has_other_plans) {
        Choice::Leave if !is_generated => return Ok(()),
        Choice::Overridden => println_escaped!(
            "Warning: k3s.service or a later file overrides {}. Remove the datastore settings there, and restart k3s.",
            path.display()
        ),
        Choice::Leave | Choice::Write => {}
    }
    let text = drop_in.with_folder()?;
    if text != *present {
        folder::write(Path::new(RESTART_MARKER), "")?;
        drop_in.write(&text)?;
        println_escaped!("Wrote k3s's datastore settings to {}.", path.display());
    }
    if Path::new(RESTART_MARKER).exists() && unit.is_some_and(|unit| !unit.is_stopped()) {
        println_lossy!("Restarting k3s. Its pods keep running.");
        k3s::restart()?;
        if waits && !k3s::wait_until_ready() {
            println_lossy!("Warning: k3s is not ready yet: see `sudo journalctl -u k3s`.");
        }
    }
    folder::remove_unsynced(RESTART_MARKER).map(drop)
}

/// Whether `url` is the client URL of this board or of one of `boards`.
pub fn names_a_board(url: &str, boards: &[&Board]) -> bool {
    let authority = url.strip_prefix("http://").or(url.strip_prefix("https://")).unwrap_or_default();
    let host =
        authority.trim_end_matches('/').strip_suffix(&format!(":{CLIENT_PORT}")).unwrap_or_default().trim_matches(['[', ']']);
    ["localhost", "127.0.0.1", "::1"].contains(&host)
        || boards.iter().any(|board| board.name == host || board.addresses.iter().any(|address| address == host))
}

/// `own` is the origin of Bramble's drop-in. Without an endpoint, `has_other_plans` tells a new card from k3s's own datastores.
fn choose(endpoint: Option<&Setting>, own: &Origin, boards: &[&Board], has_other_plans: bool) -> Choice {
    let Some(Setting { value, origin }) = endpoint else { return if has_other_plans { Choice::Leave } else { Choice::Write } };
    match value.split(',').any(|url| names_a_board(url, boards)) {
        true if origin > own => Choice::Overridden,
        true => Choice::Write,
        false => Choice::Leave,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_k3s_that_uses_bramble_or_has_no_datastore_yet_is_changed() {
        let own = Origin::DropIn(crate::board::k3s::drop_in::NAME.into());
        let board = Board::parse("pi1=fd00::1").unwrap();
        for (value, origin, expected) in [
            ("http://127.0.0.1:2379", Origin::MainFile, Choice::Write),
            ("https://x:2379,https://[fd00::1]:2379", Origin::Variable, Choice::Write),
            ("https://pi1:2379", Origin::DropIn("z.yaml".into()), Choice::Overridden),
            ("http://localhost:2379", Origin::Flag, Choice::Overridden),
            ("https://nas:2379", Origin::MainFile, Choice::Leave),
            ("http://127.0.0.1:12379", Origin::MainFile, Choice::Leave),
            ("postgres://127.0.0.1:2379", Origin::MainFile, Choice::Leave),
        ] {
            assert_eq!(choose(Some(&Setting { value: value.into(), origin }), &own, &[&board], true), expected, "{value}");
        }
        assert_eq!([false, true].map(|has_other_plans| choose(None, &own, &[], has_other_plans)), [Choice::Write, Choice::Leave]);
    }
}
