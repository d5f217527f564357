//! `--ssh`, through an `ssh` that runs its command in a local shell. The "boards" record what they
//! are asked to do.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use super::changes::steps;
use super::files;
use crate::support::command::{Output, Running};
use crate::support::under_test;
use crate::support::wait::{DEADLINE, until};

/// The directory of the CA and the boards' temporary directory, with what a shell would expand or
/// split.
const WORKSPACE: &str = "it's $(touch hit) ca";
const REMOTE_TMP: &str = "tmp's `touch hit` \"$HOME\"";

/// The stand-ins. A file `HOST.STATE` in `$RIG` makes a board misbehave.
const COMMANDS: [(&str, &str); 6] = [
    (
        "ssh",
        r#"echo "$*" >>"$RIG/ssh.log"
while [ "${1#-}" != "$1" ]; do
    case $1 in -l | -o) shift ;; esac
    shift
done
export HOST="$1"; shift
[ ! -e "$RIG/$HOST.down" ] || { echo "ssh: connect to host $HOST: No route to host" >&2; exit 255; }
printf 'a login script without a final newline \377'
cd "$RIG/home" && exec sh -c "$*""#,
    ),
    ("id", r#"[ -e "$RIG/$HOST.root" ] && echo 0 || echo 1000"#),
    ("sudo", r#"echo "$HOST" >>"$RIG/sudo.log"; exec "$@""#),
    (
        "grep",
        r#"{ [ "$2" = "this $HOST" ] || [ "${3##*/}" = k3s.yaml ]; } && [ ! -e "$RIG/$HOST.other" ]"#,
    ),
    (
        "systemctl",
        r#"[ "$1" != show ] || exec echo LoadState=loaded; echo "$HOST systemctl ${*%--quiet}" | xargs >>"$RIG/steps.log""#,
    ),
    (
        "bramble",
        r#"[ "$1" != --version ] || [ ! -e "$RIG/$HOST.old" ] || exec echo bramble 0.9.0
[ "$2" = install ] || exit 1
dir=$3; shift 3
[ "$dir" != /etc/bramble-cluster ] || { echo "$HOST" install "$dir" "$@" >>"$RIG/steps.log"; exit; }
[ "$(stat -c %a "$dir" "$dir/member.key" | xargs)" = "700 600" ] || exit 9
[ ! -e "$RIG/$HOST.refuses" ] || { echo "Error: no quorum" >&2; exit 1; }
while [ -e "$RIG/$HOST.slow" ]; do echo installing; sleep 0.05; done
rm -rf "$RIG/installed/$HOST"; cp -r "$dir" "$RIG/installed/$HOST"
echo "$HOST" install "$(sed -n 's/^this //p' "$dir/boards.txt")" "$@" >>"$RIG/steps.log""#,
    ),
];

struct Rig(TempDir);

impl Rig {
    fn new() -> Rig {
        let rig = Rig(tempfile::tempdir().unwrap());
        for dir in ["bin", "home", "installed", REMOTE_TMP] {
            fs::create_dir(rig.path(dir)).unwrap();
        }
        for (name, script) in COMMANDS {
            let path = rig.path("bin").join(name);
            fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        rig
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn set(&self, state: &str, is_set: bool) {
        if is_set { fs::write(self.path(state), "") } else { fs::remove_file(self.path(state)) }
            .unwrap();
    }

    fn start(&self, arguments: &str) -> Running {
        let mut command = Command::new(fs::canonicalize(under_test()).unwrap());
        command
            .arg("cluster")
            .args(arguments.split(' '))
            .args(["--out", WORKSPACE])
            .current_dir(self.0.path())
            .env_clear();
        command.env("PATH", format!("{}:/usr/bin:/bin", self.path("bin").display()));
        command.env("RIG", self.0.path()).env("XDG_RUNTIME_DIR", self.path(REMOTE_TMP));
        Running::start(command, "")
    }

    fn run(&self, arguments: &str) -> Output {
        let output = self.start(arguments).finish();
        assert!(self.is_clean(), "{arguments} left files on a board");
        output
    }

    fn is_clean(&self) -> bool {
        ["home", REMOTE_TMP]
            .iter()
            .all(|dir| fs::read_dir(self.path(dir)).unwrap().next().is_none())
    }

    /// The lines that a log has gained since the last call.
    fn take(&self, log: &str) -> Vec<String> {
        let text = fs::read_to_string(self.path(log)).unwrap_or_default();
        fs::write(self.path(log), "").unwrap();
        text.lines().map(str::to_owned).collect()
    }
}

#[test]
fn ssh_takes_the_printed_steps() {
    let rig = Rig::new();
    rig.set("pi2.root", true);
    rig.run("init pi1 pi2 pi3 --ssh").success();
    assert_eq!(
        rig.take("steps.log"),
        ["pi1 install pi1 --new-cluster", "pi2 install pi2", "pi3 install pi3"]
    );
    assert_eq!(rig.take("sudo.log"), ["pi1", "pi3"]);
    assert_eq!(files(&rig.path("installed/pi1")), files(&rig.path(WORKSPACE).join("pi1")));
    assert!(
        rig.take("ssh.log")
            .iter()
            .all(|line| line.starts_with("-T ") && !line.contains("PRIVATE KEY"))
    );

    // The cluster may exist when init is repeated, so no step founds one.
    for command in [
        "init pi1 pi2 pi3",
        "add pi4",
        "renew",
        "move pi3=fd00::3",
        "revoke pi2",
        "replace pi2",
        "remove pi4",
    ] {
        let before = files(&rig.path(WORKSPACE));
        assert!(rig.run(&format!("{command} --ssh --dry-run")).success().contains("Would install"));
        assert_eq!(files(&rig.path(WORKSPACE)), before, "{command}");
        let mut printed = steps(&rig.run(command).success());
        if command.starts_with("remove") {
            // This step is only for a server with accepted keys, and these boards show none.
            assert_eq!(printed.remove(0), "pi4 install pi4 --remove pi4");
        }
        assert!(rig.take("steps.log").is_empty() && !printed.is_empty());
        let output = rig.run(&format!("{command} --ssh"));
        // These boards take no invitation.
        if command.starts_with("replace") {
            output.failure(1, "cannot pass k3s's token");
        } else {
            output.success();
        }
        assert_eq!(rig.take("steps.log"), printed, "{command}");
    }
}

#[test]
fn first_failure_stops_the_steps() {
    let rig = Rig::new();
    rig.run("init pi1 pi2 pi3").success();
    // A board that the inspection has not reached comes last.
    for (state, cause, order, done) in [
        ("pi2.down", "ssh cannot connect or log in to pi2", [1, 3, 2], 2),
        ("pi2.refuses", "has exited with code 1", [1, 2, 3], 1),
    ] {
        let order = order.map(|number| format!("pi{number} install pi{number}"));
        rig.set(state, true);
        let output = rig.run("renew --ssh");
        output.failure(1, cause);
        output.failure(1, "run this command again");
        assert_eq!(rig.take("steps.log"), order[..done]);
        assert_eq!(steps(&output.text()), order[done..]);
        rig.set(state, false);
    }
    rig.set("pi3.down", true);
    rig.run("replace pi3 --ssh").failure(1, "cannot inspect pi3");

    // A removed board may be dead, or its address may belong to another machine.
    rig.set("pi2.other", true);
    for name in ["pi3", "pi2"] {
        assert!(
            rig.run(&format!("remove {name} --ssh"))
                .success()
                .contains(&format!("{name} is removed, but"))
        );
    }
    assert!(!rig.take("steps.log").concat().contains("systemctl"));
}

#[test]
fn revocation_reaches_the_boards_behind_one_that_is_down() {
    let rig = Rig::new();
    rig.run("init pi1 pi2 pi3 pi4").success();
    rig.set("pi1.down", true);
    let output = rig.run("revoke pi4 --ssh");
    output.failure(1, "ssh cannot connect or log in to pi1");
    assert_eq!(
        rig.take("steps.log"),
        ["pi2 install pi2 --remove pi4", "pi3 install pi3 --remove pi4"]
    );
    assert_eq!(steps(&output.text()), ["pi1 install pi1 --remove pi4"]);

    // The new card joins all the same.
    let output = rig.run("replace pi4 --ssh");
    output.failure(1, "some members may still accept revoked keys");
    output.failure(1, "ssh cannot connect or log in to pi1");
    assert_eq!(rig.take("steps.log"), ["pi4 install pi4", "pi2 install pi2", "pi3 install pi3"]);
}

#[test]
fn board_with_a_release_that_is_too_old_gets_no_folder_and_can_be_revoked() {
    let rig = Rig::new();
    rig.run("init pi1 pi2 pi3").success();
    rig.set("pi3.old", true);
    let before = files(&rig.path(WORKSPACE));
    for command in ["sync", "renew", "replace pi3", "remove pi2"] {
        let output = rig.run(&format!("{command} --ssh"));
        output.failure(1, "pi3 runs a release of Bramble before 0.10.0");
        output.failure(1, "Stop all members, upgrade them together");
        assert_eq!(files(&rig.path(WORKSPACE)), before, "{command}");
        assert_eq!(rig.take("steps.log"), [""; 0], "{command}");
    }
    rig.run("revoke pi3 --ssh").success();
    assert_eq!(
        rig.take("steps.log"),
        ["pi1 install pi1 --remove pi3", "pi2 install pi2 --remove pi3"]
    );
}

#[test]
fn killed_command_leaves_no_key_on_the_board() {
    let rig = Rig::new();
    rig.set("pi1.slow", true);
    let mut running = rig.start("init pi1 --ssh");
    assert!(running.wait_for(DEADLINE, |text| text.contains("installing")) && !rig.is_clean());
    rig.start("renew").finish().failure(1, "is running: wait for it");
    running.kill();
    until("the folder to be deleted", || rig.is_clean().then_some(()));
    rig.set("pi1.slow", false);
    until("the install to end", || rig.take("steps.log").pop());
}

#[test]
fn user_is_validated_and_passed_on() {
    let rig = Rig::new();
    for user in ["-oProxyCommand=x", "a;b", "a/b", "a@b"] {
        rig.run(&format!("init pi1 --ssh --ssh-user {user}")).failure(128, "--ssh-user");
    }
    assert!(!rig.path(WORKSPACE).exists());
    let output = rig.run("init pi1=fd00::1 --ssh-user pi").success();
    assert!(output.contains(" 'pi@[fd00::1]:' && ssh -t pi@fd00::1 sudo"), "{output}");
    rig.run("renew --ssh --ssh-user pi").success();
    assert_eq!(
        rig.take("ssh.log")[..2],
        ["-T -o ConnectTimeout=10 -l pi fd00::1 sh", "-T -l pi fd00::1 sh"]
    );
}
