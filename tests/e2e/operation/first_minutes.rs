//! Command output on a single k3s server, during and after the default switch.

use super::site::Site;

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

    let unprivileged = |args: &str| site.run(&format!("setpriv --reuid=65534 --regid=65534 --clear-groups bramble {args}"));
    for args in ["status", "status --check", "registry ls", "undo", "get a", "endpoint health", "snapshot save /tmp/a.db"] {
        let refused = unprivileged(args);
        assert_eq!(
            refused.text() + &refused.stderr,
            "Error: only root can use this board's store: run the command with sudo\n",
            "{args}"
        );
    }
    assert!(unprivileged("status --check -w json").text().contains("client-certificate"));
}
