//! `--ssh`, through an `ssh` that runs its command in a local shell. The boards' agents only record
//! their requests. `agent.rs` tests the real one.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::changes::steps;
use super::files;
use crate::support::command::{Output, Running};
use crate::support::under_test;
use crate::support::wait::DEADLINE;

/// The directory of the CA, with what a shell would expand or split.
const WORKSPACE: &str = "it's $(touch hit) ca";

/// The stand-ins. A file `HOST.STATE` in `$RIG` makes a board misbehave.
const COMMANDS: [(&str, &str); 4] = [
    (
        "ssh",
        r#"printf '%s\n' "$*" >>"$RIG/ssh.log"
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
    ("sudo", r#"echo "$HOST" >>"$RIG/sudo.log"; shift 3; exec "$@""#),
    (
        "bramble",
        r#"[ ! -e "$RIG/$HOST.bare" ] || exit 127
[ ! -e "$RIG/$HOST.release" ] || RELEASE=$(cat "$RIG/$HOST.release")
[ "$1" != --version ] || exec echo "bramble $RELEASE"
case $RELEASE in 0.9.0) exit 1 ;; esac
printf '\nbramble-ready %s\n' "$RELEASE"
while read -r request; do
    case $request in
    '"Inspect"')
        inspection=$(cat "$RIG/$HOST.inspection" 2>/dev/null || echo '{"service":"Down"}')
        printf 'bramble-response {"Ok":%s}\n' "$inspection"
        continue ;;
    '{"Install":'* | '{"Disable":'*) [ ! -e "$RIG/$HOST.crashes" ] || exit 1 ;;
    *) exit 1 ;;
    esac
    while [ -e "$RIG/$HOST.slow" ]; do echo installing; sleep 0.05; done
    printf '%s %s\n' "$HOST" "$request" >>"$RIG/requests.log"
    printf '%s\n' "$request" >"$RIG/$HOST.last"
    echo 'bramble-response {"Ok":null}'
done"#,
    ),
];

/// The name and the text of each file in a request to install a folder.
fn sent_files(request: &Value) -> BTreeMap<String, String> {
    let files = request["Install"]["files"].clone();
    BTreeMap::from_iter(serde_json::from_value::<Vec<(String, String)>>(files).unwrap())
}

/// A request in the form in which [`steps`] returns a printed step, without the host.
fn as_step(request: &Value) -> String {
    if request["Disable"].is_string() {
        return "systemctl disable --now bramble".into();
    }
    let roster = &sent_files(request)["boards.txt"];
    let name = roster.lines().find_map(|line| line.strip_prefix("this ")).unwrap();
    let flags = &request["Install"]["flags"];
    let mut step = format!("install {name}");
    for switch in ["new_cluster", "no_wait", "yes"] {
        if flags[switch] == true {
            step += &format!(" --{}", switch.replace('_', "-"));
        }
    }
    for name in flags["remove"].as_array().unwrap() {
        step += &format!(" --remove {}", name.as_str().unwrap());
    }
    step
}

struct Rig(TempDir);

impl Rig {
    fn new() -> Rig {
        let rig = Rig(tempfile::tempdir().unwrap());
        for dir in ["bin", "home"] {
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
        command.env("RIG", self.0.path()).env("RELEASE", env!("CARGO_PKG_VERSION"));
        Running::start(command, "")
    }

    fn run(&self, arguments: &str) -> Output {
        let output = self.start(arguments).finish();
        assert!(files(&self.path("home")).is_empty(), "{arguments} left files on a board");
        output
    }

    /// The steps that the boards have taken since the last call.
    fn take_steps(&self) -> Vec<String> {
        let describe = |line: &String| {
            let (host, request) = line.split_once(' ').unwrap();
            format!("{host} {}", as_step(&serde_json::from_str(request).unwrap()))
        };
        self.take("requests.log").iter().map(describe).collect()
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
        rig.take_steps(),
        ["pi1 install pi1 --new-cluster", "pi2 install pi2", "pi3 install pi3"]
    );
    assert_eq!(rig.take("sudo.log"), ["pi1", "pi3"]);
    let request = serde_json::from_str(&rig.take("pi1.last")[0]).unwrap();
    assert_eq!(sent_files(&request), files(&rig.path(WORKSPACE).join("pi1")));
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
        assert!(rig.take_steps().is_empty() && !printed.is_empty());
        let output = rig.run(&format!("{command} --ssh"));
        // These boards take no invitation.
        if command.starts_with("replace") {
            output.failure(1, "cannot pass k3s's token");
        } else {
            output.success();
        }
        assert_eq!(rig.take_steps(), printed, "{command}");
    }
}

#[test]
fn first_failure_stops_the_steps() {
    let rig = Rig::new();
    rig.run("init pi1 pi2 pi3").success();
    // A board that the inspection has not reached comes last.
    for (state, cause, order, done) in [
        ("pi2.down", "ssh cannot connect or log in to pi2", [1, 3, 2], 2),
        ("pi2.crashes", "the connection to pi2 is lost", [1, 2, 3], 1),
    ] {
        let order = order.map(|number| format!("pi{number} install pi{number}"));
        rig.set(state, true);
        let output = rig.run("renew --ssh");
        output.failure(1, cause);
        output.failure(1, "run this command again");
        assert_eq!(rig.take_steps(), order[..done]);
        assert_eq!(steps(&output.text()), order[done..]);
        rig.set(state, false);
    }
    rig.set("pi3.bare", true);
    rig.run("replace pi3 --ssh")
        .failure(1, "cannot inspect pi3: Bramble's package is not installed");
    rig.set("pi3.down", true);
    rig.run("replace pi3 --ssh").failure(1, "cannot inspect pi3: ssh cannot connect");

    // A removed board may be dead, or fail.
    for name in ["pi3", "pi2"] {
        rig.set(&format!("{name}.crashes"), true);
        assert!(
            rig.run(&format!("remove {name} --ssh"))
                .success()
                .contains(&format!("{name} is removed, but"))
        );
    }
    assert!(!rig.take_steps().concat().contains("systemctl"));
}

#[test]
fn revocation_reaches_the_boards_behind_one_that_is_down() {
    let rig = Rig::new();
    rig.run("init pi1 pi2 pi3 pi4").success();
    rig.set("pi1.down", true);
    let output = rig.run("revoke pi4 --ssh");
    output.failure(1, "ssh cannot connect or log in to pi1");
    assert_eq!(rig.take_steps(), ["pi2 install pi2 --remove pi4", "pi3 install pi3 --remove pi4"]);
    assert_eq!(steps(&output.text()), ["pi1 install pi1 --remove pi4"]);

    // The new card joins all the same.
    let output = rig.run("replace pi4 --ssh");
    output.failure(1, "some members may still accept revoked keys");
    output.failure(1, "ssh cannot connect or log in to pi1");
    assert_eq!(rig.take_steps(), ["pi4 install pi4", "pi2 install pi2", "pi3 install pi3"]);
}

#[test]
fn board_with_another_release_is_refused_and_can_be_revoked() {
    for (release, cause, remedy) in [
        ("0.9.0", "pi3 runs a release of Bramble before 0.10.0", "Stop all members, upgrade them"),
        ("0.10.0", "pi3 has Bramble 0.10.0", "one at a time"),
        ("100.0.0", "pi3 has Bramble 100.0.0", "Upgrade this machine to 100.0.0"),
    ] {
        let rig = Rig::new();
        rig.run("init pi1 pi2 pi3").success();
        fs::write(rig.path("pi3.release"), release).unwrap();
        let refuses = |command: &str| {
            let before = files(&rig.path(WORKSPACE));
            let output = rig.run(&format!("{command} --ssh"));
            output.failure(1, cause);
            output.failure(1, remedy);
            assert_eq!(files(&rig.path(WORKSPACE)), before, "{command}");
            assert_eq!(rig.take_steps(), [""; 0], "{command}");
        };
        for command in [
            "sync",
            "renew",
            "add pi4",
            "replace pi3",
            "replace pi3 pi4",
            "remove pi2",
            "remove pi3",
            "revoke pi3 --keep",
            "new-ca pi3",
        ] {
            refuses(command);
        }
        rig.run("revoke pi3 --ssh").success();
        assert_eq!(
            rig.take_steps(),
            ["pi1 install pi1 --remove pi3", "pi2 install pi2 --remove pi3"]
        );

        // The revoked card blocks only its own install.
        refuses("replace pi3");
        rig.run("sync --ssh").success();
        assert_eq!(rig.take_steps(), ["pi1 install pi1", "pi2 install pi2"]);
    }
}

#[test]
fn revocation_asks_if_the_quorum_may_need_a_board_with_another_release() {
    let rig = Rig::new();
    rig.run("init pi1 pi2 pi3").success();
    let folder = files(&rig.path(WORKSPACE).join("pi1"));
    let inspection = json!({"service": "Running", "folder": folder});
    fs::write(rig.path("pi1.inspection"), inspection.to_string()).unwrap();
    rig.set("pi2.down", true);
    fs::write(rig.path("pi3.release"), "0.10.0").unwrap();
    let output = rig.run("revoke pi3 --ssh");
    output.failure(1, "add --yes");
    assert!(output.text().contains("Without the revoked pi3, the cluster has no quorum"));
}

#[test]
fn removal_revokes_nothing_until_the_boards_server_has_its_new_key() {
    let rig = Rig::new();
    rig.run("init pi1 pi2 pi3").success();
    rig.run("remove pi3").success();
    fs::write(rig.path("pi3.release"), "0.10.0").unwrap();
    let output = rig.run("remove pi3 --ssh");
    output.failure(1, "cannot install the folder of pi3: it has Bramble 0.10.0");
    output.failure(1, "bramble cluster revoke pi3 --ssh");
    assert_eq!(rig.take_steps(), [""; 0]);

    // The board cannot block its removal.
    for command in ["revoke pi3 --ssh", "remove pi3 --ssh"] {
        rig.run(command).success();
        assert_eq!(
            rig.take_steps(),
            ["pi1 install pi1 --remove pi3", "pi2 install pi2 --remove pi3"]
        );
    }
}

#[test]
fn directory_is_locked_until_the_command_ends() {
    let rig = Rig::new();
    rig.set("pi1.slow", true);
    let mut running = rig.start("init pi1 --ssh");
    assert!(running.wait_for(DEADLINE, |text| text.contains("installing")));
    rig.start("renew").finish().failure(1, "is running: wait for it");
    running.kill();
    rig.run("renew").success();
    rig.set("pi1.slow", false);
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
    let logins = rig.take("ssh.log");
    assert_eq!(logins.len(), 2, "one inspects, and one installs");
    for login in logins {
        assert!(login.contains(" -o ConnectTimeout=10 "), "{login}");
        assert!(login.contains(" -l pi fd00::1 sh -c "), "{login}");
    }
}
