//! Kills each command of the table, and follows it with `status` and with every command.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::site::{Site, UNCHANGED, UNFINISHED};
use super::start::SAVE;
use super::table::{self, FOLLOWERS, Kill, RESTORE, Row, SYNC};
use crate::support::command::Output;

/// The exit code of a shell whose command was killed.
const KILLED: Option<i32> = Some(128 + 9);

/// The state that a killed command has left.
pub struct Interrupted {
    pub site: Site,
    /// The line that continues, as the status gives it.
    pub line: String,
}

/// Kills the row's command, and asserts that the status reports it. Returns `None` if the test is
/// skipped.
pub fn interrupt(row: &Row) -> Option<Interrupted> {
    let mut site = row.start.boot()?;
    match row.kill {
        Kill::Call(pattern) => {
            site.ok(&format!("echo '{pattern}' >/run/interrupt-at"));
            let output = site.run(row.command);
            assert_eq!(
                site.ok("find /run -maxdepth 1 -name interrupt-at"),
                "",
                "{}{}",
                output.text(),
                output.stderr
            );
        }
        Kill::Sync(dir) => {
            let output = site.run(&format!(
                "strace -o /dev/null -P {dir} -e inject=fsync:signal=KILL {} || exit",
                row.command
            ));
            assert_eq!(output.code, KILLED, "{}{}", output.text(), output.stderr);
        }
    }
    if row.serves {
        site.ok("systemctl restart bramble");
        site.write();
        site.ok(SAVE);
    }
    let finding = site.unfinished(1).expect("the status reports the killed command");
    assert!(finding.id == row.finding && finding.command.contains(row.line), "{finding:?}");
    Some(Interrupted { site, line: finding.command })
}

/// The step that a follower has printed instead of taking it, because it gives up one of two
/// stores.
fn owners_choice(follower: &str, output: &Output) -> Option<String> {
    let text = output.text();
    let line_after = |words: &str| text.split_once(words)?.1.trim_start().lines().next();
    match follower {
        RESTORE => {
            line_after("to give it this cluster instead: ").map(|step| format!("ssh pi1 {step}"))
        }
        // On a terminal, the board would ask.
        SYNC if output.stderr.contains("no terminal") => {
            line_after("These steps remain:").map(str::to_owned)
        }
        _ => None,
    }
}

/// Runs one follower. Returns the state if that is unchanged, and otherwise takes it to its end.
fn follow(state: Interrupted, row: &Row, follower: &str) -> Option<Interrupted> {
    let site = &state.site;
    let before = site.footprint();
    let output = site.run(follower);
    let changes = site.changes_since(&before);
    println!("$ {follower}\n{}{}", output.text(), output.stderr);
    if row.blocks.contains(&follower) || output.stderr.contains(UNFINISHED) {
        output.failure(1, UNFINISHED);
        output.failure(1, &state.line);
    }
    if row.admits.contains(&follower) {
        output.success();
    }
    let choice = owners_choice(follower, &output);
    if let Some(step) = &choice {
        site.boards.sh(&format!("{step} --yes")).success();
    } else if output.code != Some(0) {
        assert!(changes.is_empty(), "the refusal has changed:\n{changes}");
        output.failure(1, UNCHANGED);
    }
    if changes.is_empty() && choice.is_none() {
        return Some(state);
    }
    site.obey_status();
    site.assert_serves_all();
    None
}

/// Tries every follower, even after a failure, and then the line that the status and the refusals
/// have named.
fn check(row: &Row) {
    let mut unchanged = None;
    let mut failed = Vec::new();
    for follower in FOLLOWERS {
        let Some(state) = unchanged.take().or_else(|| interrupt(row)) else { return };
        match catch_unwind(AssertUnwindSafe(|| follow(state, row, follower))) {
            Ok(state) => unchanged = state,
            Err(_) => failed.push(follower),
        }
    }
    let Some(Interrupted { site, .. }) = unchanged.or_else(|| interrupt(row)) else { return };
    site.obey_status();
    site.assert_serves_all();
    assert!(failed.is_empty(), "these followers have failed: {failed:#?}");
}

/// Kills the row's command at each of its calls of `systemctl` in turn. If it has changed anything,
/// the status must lead on.
pub fn kill_at_every_call(row: &Row) {
    let mut unchanged = None;
    for call in 1.. {
        println!("call {call} of {}", row.command);
        let Some(site) = unchanged.take().or_else(|| row.start.boot()) else { return };
        let before = site.footprint();
        site.ok(&format!("echo {call} >/run/interrupt"));
        let output = site.run(row.command);
        if site.run("rm /run/interrupt").code == Some(0) {
            output.success();
            return;
        }
        if site.changes_since(&before).is_empty() {
            unchanged = Some(site);
        } else {
            site.obey_status();
            site.assert_serves_all();
        }
    }
}

#[test]
fn system_slow_backup_on_trial() {
    check(&table::BACKUP_ON_TRIAL);
}

#[test]
fn system_slow_restore_without_store() {
    check(&table::RESTORE_WITHOUT_STORE);
}

#[test]
fn system_slow_restore_on_new_card() {
    check(&table::RESTORE_ON_NEW_CARD);
}

#[test]
fn system_slow_restore_at_age() {
    check(&table::RESTORE_AT_AGE);
}

#[test]
fn system_slow_move_without_store() {
    check(&table::MOVE_WITHOUT_STORE);
}

#[test]
fn system_slow_switch_converted() {
    check(&table::SWITCH_CONVERTED);
}

#[test]
fn system_slow_leave_exported() {
    check(&table::LEAVE_EXPORTED);
}

#[test]
fn system_slow_servers_held() {
    check(&table::SERVERS_HELD);
}

#[test]
fn system_slow_servers_draining() {
    check(&table::SERVERS_DRAINING);
}

#[test]
fn system_slow_install_configured() {
    check(&table::INSTALL_CONFIGURED);
}

#[test]
fn system_slow_recover_marked() {
    check(&table::RECOVER_MARKED);
}

#[test]
fn system_slow_rejoin_as_learner() {
    check(&table::REJOIN_AS_LEARNER);
}
