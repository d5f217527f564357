//! `bramble cluster`. This file, `changes` and `ssh` test the commands that write folders; the
//! others need root and namespaces.
//!
//! `make soak SUITE=setup` runs them on three network namespaces, with a script in place of
//! systemd. It sets up, grows, replaces and renews a cluster under load. Then each board command is
//! killed at every call of `systemctl`, and the test follows the status's advice.

mod agent;
pub mod boards;
mod changes;
mod install;
mod lifecycle;
mod load;
mod order;
mod page;
mod recovery;
mod ssh;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use x509_parser::pem::parse_x509_pem;

use crate::support::command::{self, Output, Running};
use crate::support::server::free_port;
use crate::support::wait::until;
use crate::support::{oracle, under_test};

/// Runs a `cluster` command on `dir`.
fn cluster(dir: &Path, command: &str, boards: &[&str]) -> Output {
    let args: Vec<&str> = ["cluster"].into_iter().chain(command.split(' ')).collect();
    command::run(
        &under_test(),
        &[&args[..], &["--out", dir.to_str().unwrap(), "--"], boards].concat(),
    )
}

/// Every file below `dir` with its text, by relative path.
fn files(dir: &Path) -> BTreeMap<String, String> {
    let list = |dir: &Path| -> Vec<PathBuf> {
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
    };
    let paths =
        list(dir).into_iter().flat_map(|path| if path.is_dir() { list(&path) } else { vec![path] });
    paths
        .map(|path| {
            (
                path.strip_prefix(dir).unwrap().to_str().unwrap().to_owned(),
                fs::read_to_string(path).unwrap(),
            )
        })
        .collect()
}

/// The files of `before` that differ now.
fn changed(dir: &Path, before: &BTreeMap<String, String>) -> Vec<String> {
    let now = files(dir);
    before
        .iter()
        .filter(|(name, text)| now.get(*name) != Some(text))
        .map(|(name, _)| name.clone())
        .collect()
}

/// Like [`changed`], without the lists that record new keys and certificates. Asserts that those
/// have only grown.
fn changed_except_lists(dir: &Path, before: &BTreeMap<String, String>) -> Vec<String> {
    let (lists, others): (Vec<String>, Vec<String>) = changed(dir, before)
        .into_iter()
        .partition(|name| name.ends_with("issued.txt") || name.ends_with("history.txt"));
    let now = files(dir);
    assert!(
        !lists.is_empty()
            && lists.iter().all(|name| before[name].lines().all(|line| now[name].contains(line)))
    );
    others
}

/// The start and the end of a certificate's validity, in Unix seconds.
fn validity(pem: &str) -> (i64, i64) {
    let (_, pem) = parse_x509_pem(pem.as_bytes()).unwrap();
    let validity = pem.parse_x509().unwrap().validity().clone();
    (validity.not_before.timestamp(), validity.not_after.timestamp())
}

#[test]
fn init_writes_private_folders_and_overwrites_nothing() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("it's $HOME");
    let boards = ["pi1", "pi2=10.0.0.2,pi2.lan", "pi3=FD00::3"];
    let output = cluster(&dir, "init", &boards).success();
    assert!(
        output.contains(
            r"it'\''s $HOME/pi3' '[fd00::3]:' && ssh -t fd00::3 sudo bramble cluster install pi3"
        ),
        "{output}"
    );
    let written = files(&dir);
    for (name, text) in &written {
        let mode = fs::metadata(dir.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, if text.contains("PRIVATE KEY") { 0o600 } else { 0o644 }, "{name}");
        assert_eq!(text.contains(&written["ca.key"]), name == "ca.key");
        assert!(!name.ends_with(".crt") || validity(text).0 == 0, "{name} is not valid in 1970");
    }
    let timings = "[leader-elect-lease-duration=30s, leader-elect-renew-deadline=24s, leader-elect-retry-period=5s]";
    assert_eq!(written["pi2/k3s.yaml"].matches(timings).count(), 3);
    assert!(written["pi2/k3s.yaml"].contains("datastore-endpoint: \"https://127.0.0.1:2379\"\n"));
    assert!(written["pi2/kubeadm.yaml"].contains("endpoints: [\"https://127.0.0.1:2379\"]\n"));
    assert!(
        written["pi2/client.env"]
            .contains("'https://pi1:2379,https://10.0.0.2:2379,https://[fd00::3]:2379'")
    );

    // An interruption leaves some files missing.
    fs::remove_dir_all(dir.join("pi3")).unwrap();
    fs::rename(dir.join("pi2/member.crt"), dir.join("pi2/member.crt.part")).unwrap();
    cluster(&dir, "init", &boards).success();
    assert_eq!(
        changed_except_lists(&dir, &written),
        ["pi2/member.crt", "pi3/client.crt", "pi3/client.key", "pi3/member.crt", "pi3/member.key"]
    );

    cluster(&dir, "init", &["pi1"]).failure(1, "init overwrites nothing");
    fs::remove_file(dir.join("ca.key")).unwrap();
    let written = files(&dir);
    cluster(&dir, "init", &boards).failure(1, "put the CA's key back");
    cluster(&dir, "add", &["pi4"]).failure(1, "put the CA's key back");
    cluster(parent.path(), "init", &["pi1"]).failure(1, "init overwrites nothing");
    assert_eq!(files(&dir), written);
}

#[test]
fn invalid_boards_are_refused_before_anything_is_written() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("out");
    for name in [
        "",
        "..",
        "a/b",
        "-oProxyCommand",
        "a b",
        "a\nb",
        "%H",
        "$(id)",
        "a\"",
        "\u{1b}[2J",
        "ca.key",
        &"a.".repeat(40),
    ] {
        let output = cluster(&dir, "init", &["pi1", &format!("{name}=10.0.0.2")]);
        output.failure(128, "not a valid board name");
        assert!(!output.stderr.contains('\u{1b}'));
    }
    for address in ["", "a;b", "https://a", "a:2380", "10.0.0.256", "fe80::1%eth0", "a,", "*.lan"] {
        cluster(&dir, "init", &[&format!("pi1={address}")])
            .failure(128, "not a host name or an IP address");
    }
    for (boards, cause) in [
        (&[][..], "at least one board"),
        (&["localhost"], "cannot connect"),
        (&["a=::ffff:127.0.0.1"], "cannot connect"),
        (&["pi1", "PI1=b"], "already is a board"),
        (&["pi1", "pi2=b,PI1"], "same address"),
    ] {
        cluster(&dir, "init", boards).failure(128, cause);
    }
    cluster(&dir, "init --days 0", &["pi1"]).failure(128, "--days");
    cluster(&dir, "renew", &[]).failure(1, "set --out");
    assert!(!dir.exists());
}

#[test]
fn add_replace_and_renew_can_be_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    cluster(dir, "init --days 1", &["pi1"]).success();
    cluster(dir, "replace", &["pi1"]).failure(1, "sudo bramble restore");
    let first = files(dir);
    for (command, boards) in [
        ("add", &["pi2", "pi3"][..]),
        ("replace", &["pi2", "pi4=10.0.0.4"]),
        ("replace", &["pi4", "pi5"]),
    ] {
        cluster(dir, command, boards).success();
        cluster(dir, command, boards).success();
    }
    assert_eq!(
        files(dir)["boards.txt"],
        "bramble-cluster 2\ngeneration 2\npi1=pi1 founder\npi3=pi3\npi5=pi5 replaces=pi2 replaces=pi4\n"
    );
    assert!(
        changed(dir, &first).iter().all(|name| !name.ends_with(".crt") && !name.ends_with(".key"))
    );
    cluster(dir, "add", &["pi3=10.0.0.3"]).failure(128, "already is a board");
    cluster(dir, "replace", &["pi9"]).failure(128, "no board named pi9");
    cluster(&dir.join("pi1"), "add", &["pi9"]).failure(1, "is a board's folder");

    cluster(dir, "add", &["pi2"]).success();
    cluster(dir, "replace", &["pi1"]).success();
    let before = files(dir);
    assert_eq!(
        before["boards.txt"],
        "bramble-cluster 2\ngeneration 3\npi3=pi3\npi5=pi5 replaces=pi4\npi2=pi2\npi1=pi1 replaces=pi1\n"
    );
    cluster(dir, "renew --days 5000", &[]).success();
    let renewed = ["pi1", "pi2", "pi3", "pi5"]
        .map(|name| [format!("{name}/client.crt"), format!("{name}/member.crt")]);
    assert_eq!(changed_except_lists(dir, &before), renewed.concat());
    assert!(validity(&files(dir)["pi1/member.crt"]).1 > validity(&before["pi1/member.crt"]).1);
}

#[test]
fn install_refuses_a_damaged_folder() {
    let dir = tempfile::tempdir().unwrap();
    // The address is reserved for documentation, so no machine takes this folder for its own.
    cluster(dir.path(), "init", &["pi1=192.0.2.1"]).success();
    let install =
        |dir: &Path| command::run(&under_test(), &["cluster", "install", dir.to_str().unwrap()]);
    let folder = dir.path().join("pi1");
    install(dir.path()).failure(1, "is not a board's folder");
    fs::copy(folder.join("client.key"), folder.join("member.key")).unwrap();
    install(&folder).failure(1, "does not belong to the certificate");
    fs::write(folder.join("boards.txt"), "bramble-cluster 1\nthis pi1\npi1=a\"b\n").unwrap();
    install(&folder).failure(1, "not a host name");
}

/// Runs etcd itself too, whose checks of certificates are those of k3s and kube-apiserver.
#[test]
fn generated_settings_work_with_go() {
    let dir = tempfile::tempdir().unwrap();
    cluster(dir.path(), "init", &["pi1"]).success();
    cluster(dir.path(), "renew", &[]).success();
    let folder = dir.path().join("pi1");
    for server in [under_test(), oracle("etcd")] {
        let client_port = free_port();
        let peer_port = free_port();
        let data = tempfile::tempdir().unwrap();
        let command = |program: &Path, file: &str| {
            let text = fs::read_to_string(folder.join(file)).unwrap();
            // etcd cannot read a list of revoked keys.
            let is_supported = |line: &&str| {
                program == fs::canonicalize(under_test()).unwrap() || !line.contains("_CRL_FILE=")
            };
            let text = text
                .split_inclusive('\n')
                .filter(is_supported)
                .collect::<String>()
                .replace(
                    "/run/credentials/bramble.service/cluster.key",
                    "/etc/bramble-cluster/member.key",
                )
                .replace("//pi1:", "//0.0.0.0:")
                .replace("0.0.0.0:2379", &format!("127.0.0.1:{client_port}"))
                .replace("0.0.0.0:2380", &format!("127.0.0.1:{peer_port}"))
                .replace("=existing", "=new")
                .replace("/etc/bramble-cluster/", "");
            let mut command = Command::new("/bin/sh");
            command
                .args(["-ec", &format!("set -a\n{text}exec \"$@\""), "sh"])
                .arg(program)
                .current_dir(&folder)
                .env_clear();
            command
        };
        let mut serve = command(&fs::canonicalize(server).unwrap(), "bramble.env");
        serve.env("ETCD_DATA_DIR", data.path());
        let running = Running::start(serve, "");
        until("the server", || {
            running.output_so_far().stderr.contains("ready to serve client requests").then_some(())
        });
        let mut put = command(&oracle("etcdctl"), "client.env");
        put.args(["--dial-timeout=50s", "--command-timeout=50s", "put", "a", "b"]);
        assert_eq!(Running::start(put, "").finish().success(), "OK\n");
    }
}

#[test]
fn generated_endpoints_need_no_mdns() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("ca");
    cluster(&dir, "init", &["pi1=pi1.local", "pi2=pi2.local,10.0.0.2", "pi3=PI3.LOCAL"]).success();
    cluster(&dir, "client", &["server"]).success();
    let written = files(&dir);
    for (name, deadline, count) in
        [("k3s.yaml", "renew-deadline=30s", 3), ("kubeadm.yaml", "renew-deadline, value: 30s", 2)]
    {
        let remote = &written[&format!("client_server/{name}")];
        assert!(
            remote.contains(r#""https://10.0.0.2:2379""#) && !remote.contains("127.0.0.1"),
            "{remote}"
        );
        assert_eq!(remote.matches(deadline).count(), count, "{remote}");
        assert!(!written[&format!("pi1/{name}")].contains(deadline));
    }
    assert!(written["pi1/client.env"].contains("'https://127.0.0.1:2379,https://10.0.0.2:2379'"));
}
