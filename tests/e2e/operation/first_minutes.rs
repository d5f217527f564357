//! Command output on a single k3s server, during and after the default switch.

use super::site::Site;
use super::start::Start;
use crate::support::interrupt::Interrupter;
use crate::support::server::Server;

/// Runs `command` on a terminal of 80 columns, and answers yes.
fn on_terminal(site: &Site, command: &str) -> String {
    let text = site.ok(&format!("echo y | script -qec 'stty cols 80; {command}' /dev/null"));
    // A line of progress erases itself.
    Vec::from_iter(text.lines().filter_map(|line| line.rsplit("\x1b[K").next())).join("\n")
}

#[test]
fn system_plan_is_short_and_status_leads_to_the_page() {
    let Some(site) = Site::boot() else { return };
    site.ok("systemctl disable --now bramble; ./k3s install");
    let output = on_terminal(&site, "bramble k3s switch");
    let (plan, _) = output.split_once("Go ahead?").unwrap();
    assert_eq!(plan.lines().filter(|line| line.starts_with("- ")).count(), 4);
    assert!(plan.contains("sudo bramble k3s leave") && !plan.contains("ETCD_"));

    let status = on_terminal(&site, "bramble status");
    assert!(plan.lines().chain(status.lines()).all(|line| line.len() <= 80));
    assert!(status.contains("page      http://127.0.0.1:2381/status"));
    site.prints("curl --noproxy '*' -fsL http://127.0.0.1:2381/", &["\nhealth "]);

    let unprivileged = |args: &str| {
        site.run(&format!("setpriv --reuid=65534 --regid=65534 --clear-groups bramble {args}"))
    };
    for args in [
        "status",
        "status --check",
        "registry ls",
        "undo",
        "get a",
        "endpoint health",
        "snapshot save /tmp/a.db",
    ] {
        let refused = unprivileged(args);
        assert_eq!(
            refused.text() + &refused.stderr,
            "Error: only root can use this board's store: run the command with sudo\n",
            "{args}"
        );
    }
    assert!(unprivileged("status --check -w json").text().contains("client-certificate"));
}

/// A command can meet each of these states while the service starts in the background.
#[test]
fn system_unfinished_first_start_is_an_empty_store() {
    const READY: &str = "ready to serve";
    let Some(site) = Start::Sqlite.boot() else { return };
    site.ok("systemctl stop bramble; cd /var/lib/bramble; mv member/wal /root");
    site.refuses("bramble k3s switch --yes", 1, "store is damaged");

    let interrupter = Interrupter::new();
    for step in 1.. {
        let dir = tempfile::tempdir().unwrap();
        let log = interrupter.run(Server::builder(), dir.path(), step, READY);
        println!("{log}");
        site.ok(&format!(
            "rm -rf /var/lib/bramble/member; cp -r {}/. /var/lib/bramble",
            dir.path().display()
        ));
        site.ok("bramble k3s switch --dry-run");
        if log.contains(READY) {
            assert!(step > 5, "the library missed the calls");
            break;
        }
    }

    site.ok(
        "cd /var/lib/bramble; rm -r member; mkdir -p member/snap; echo foreign >member/snap/db",
    );
    site.refuses("bramble k3s switch --yes", 1, "store is damaged");
    site.ok("rm /var/lib/bramble/member/snap/db; bramble k3s switch --yes");
    site.assert_serves_all();
}
