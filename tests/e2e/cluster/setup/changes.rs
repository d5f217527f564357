//! The folders and the steps of `cluster move`, `remove`, `client` and `revoke`.

use std::fs;
use std::path::Path;

use ring::digest::{SHA256, digest};
use tempfile::TempDir;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

use super::{changed, cluster, files};

/// A directory with three boards.
pub fn three_boards() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    cluster(dir.path(), "init", &["pi1=192.0.2.1", "pi2=192.0.2.2", "pi3=192.0.2.3"]).success();
    dir
}

/// The printed steps, each as its host and its remote command after `sudo`.
pub fn steps(output: &str) -> Vec<String> {
    let commands = output.lines().filter_map(|line| Some(line.split_once(" ssh -t ")?.1));
    commands.map(|command| command.replace(" sudo", "").replace(" bramble cluster", "")).collect()
}

/// The hash by which the lists name the key of a certificate.
fn key_hash(pem: &str) -> String {
    let (_, pem) = parse_x509_pem(pem.as_bytes()).unwrap();
    digest(&SHA256, pem.parse_x509().unwrap().public_key().raw)
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// The subject of a certificate, and its alternative names other than the IPv6 addresses.
fn names(pem: &str) -> Vec<String> {
    let (_, pem) = parse_x509_pem(pem.as_bytes()).unwrap();
    let certificate = pem.parse_x509().unwrap();
    let alternatives = certificate
        .subject_alternative_name()
        .unwrap()
        .into_iter()
        .flat_map(|names| &names.value.general_names);
    let alternatives = alternatives.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress([a, b, c, d]) => Some(format!("{a}.{b}.{c}.{d}")),
        _ => None,
    });
    [certificate.subject().to_string()].into_iter().chain(alternatives).collect()
}

fn roster(dir: &Path) -> String {
    fs::read_to_string(dir.join("boards.txt")).unwrap()
}

#[test]
fn move_keeps_keys_and_can_swap_addresses() {
    let dir = three_boards();
    let dir = dir.path();
    let before = files(dir);
    for (boards, cause) in [
        (&[][..], "as NAME=ADDRESS"),
        (&["pi3"], "as NAME=ADDRESS"),
        (&["pi9=192.0.2.9"], "no board named pi9"),
        (&["pi3=192.0.2.2"], "same address"),
        (&["pi3=192.0.2.8", "pi3=192.0.2.9"], "already is a board"),
        (&["pi3=a;b"], "not a host name"),
    ] {
        cluster(dir, "move", boards).failure(128, cause);
    }
    assert_eq!(files(dir), before);

    for generation in 1..=2 {
        let output =
            cluster(dir, "move", &["pi3=192.0.2.2", "pi2=192.0.2.3,pi2.example"]).success();
        let expected = [
            "192.0.2.3 install pi2 --no-wait",
            "192.0.2.2 install pi3 --no-wait",
            "192.0.2.1 install pi1",
        ];
        assert_eq!(steps(&output), expected);
        let boards = "pi1=192.0.2.1 founder\npi2=192.0.2.3,pi2.example\npi3=192.0.2.2\n";
        assert_eq!(roster(dir), format!("bramble-cluster 2\ngeneration {generation}\n{boards}"));
        assert_eq!(
            roster(&dir.join("pi1")),
            format!("bramble-cluster 2\ngeneration {generation}\nthis pi1\n{boards}")
        );
    }
    assert!(
        changed(dir, &before)
            .iter()
            .all(|name| !name.ends_with(".key") && name != "pi1/member.crt")
    );
    assert_eq!(
        names(&files(dir)["pi2/member.crt"]),
        ["CN=pi2", "192.0.2.3", "pi2.example", "pi2", "localhost", "127.0.0.1"]
    );
}

#[test]
fn remove_can_be_repeated_and_keeps_one_board() {
    let dir = three_boards();
    let dir = dir.path();
    for name in ["pi9", "../pi1", ""] {
        cluster(dir, "remove", &[name]).failure(128, "no board named");
    }
    cluster(dir, "remove", &["pi1", "pi2", "pi3"]).failure(1, "no running board would remain");
    for _ in 0..2 {
        let output = cluster(dir, "remove", &["pi1"]).success();
        let disable = "192.0.2.1 systemctl disable --now bramble";
        let redirect = "192.0.2.1 install pi1 --remove pi1";
        assert_eq!(
            steps(&output),
            [
                redirect,
                "192.0.2.2 install pi2 --remove pi1",
                "192.0.2.3 install pi3 --remove pi1",
                disable
            ]
        );
        assert!(
            output.contains("neither may fail") && output.contains("revokes the keys of pi1"),
            "{output}"
        );
        assert!(roster(dir).ends_with("\npi2=192.0.2.2\npi3=192.0.2.3\n"));
    }
    // The board that now has the address keeps its service.
    cluster(dir, "replace", &["pi3", "pi4=192.0.2.1"]).success();
    assert!(!cluster(dir, "remove", &["pi1"]).success().contains("disable"));
    // pi4 may never have removed pi3.
    assert_eq!(
        steps(&cluster(dir, "remove", &["pi4"]).success())[1],
        "192.0.2.2 install pi2 --remove pi3 --remove pi4"
    );
}

#[test]
fn edited_roster_is_accepted() {
    let dir = three_boards();
    let dir = dir.path();
    let before = files(dir);
    let edited = "\u{feff}# Rack\r\nbramble-cluster 1 \r\n\r\n\tpi1=192.0.2.1\tfounder # top\r\npi2=192.0.2.2  \rpi3=192.0.2.3";
    fs::write(dir.join("boards.txt"), edited).unwrap();
    cluster(dir, "init", &["pi1=192.0.2.1", "pi2=192.0.2.2", "pi3=192.0.2.3"]).success();
    assert_eq!(changed(dir, &before), ["boards.txt"]);
    cluster(dir, "renew", &[]).success();
    assert_eq!(roster(dir), edited);
    fs::write(dir.join("boards.txt"), "bramble-cluster 3\n").unwrap();
    cluster(dir, "renew", &[]).failure(1, "a newer release wrote it");
}

#[test]
fn client_is_no_board() {
    let dir = three_boards();
    let dir = dir.path();
    cluster(dir, "remove", &["pi3"]).success();
    let before = files(dir);
    for name in ["", "-a", "../a", "a b", "$(id)", "\u{1b}[2J", &"a".repeat(65)] {
        cluster(dir, "client", &[name]).failure(128, "not a valid client name");
    }
    for name in ["pi1", "pi3"] {
        cluster(dir, "client", &[name]).failure(128, "is the name of a board");
    }
    assert_eq!(files(dir), before);

    // The peer port admits only certificates for localhost, which is not this one's host name but
    // its user.
    cluster(dir, "client", &["localhost"]).success();
    cluster(dir, "client --days 1", &["app"]).success();
    let issued = files(dir);
    assert_eq!(names(&issued["client_localhost/client.crt"]), ["CN=localhost"]);
    assert_eq!(names(&issued["client_app/gateway.crt"]), ["OU=app"]);
    cluster(dir, "add", &["app"]).failure(128, "is the name of a client");
    cluster(dir, "replace", &["pi2", "app"]).failure(128, "is the name of a client");

    cluster(dir, "move", &["pi2=192.0.2.9"]).success();
    assert!(cluster(dir, "renew", &[]).success().contains("client_app, client_localhost"));
    let renewed: Vec<String> =
        changed(dir, &issued).into_iter().filter(|name| name.starts_with("client_app/")).collect();
    assert_eq!(
        renewed,
        ["client.crt", "client.env", "gateway.crt", "k3s.yaml", "kubeadm.yaml"]
            .map(|name| format!("client_app/{name}"))
    );
}

#[test]
fn revoke_replaces_keys_and_leaves_the_board_out_until_it_has_a_card() {
    let dir = three_boards();
    let dir = dir.path();
    let card = files(dir);
    let output = cluster(dir, "revoke", &["pi1"]).success();
    assert_eq!(
        steps(&output),
        ["192.0.2.2 install pi2 --remove pi1", "192.0.2.3 install pi3 --remove pi1"]
    );
    assert!(
        output.contains("every Kubernetes Secret")
            && output.contains("bramble cluster replace pi1"),
        "{output}"
    );
    assert_eq!(
        roster(dir),
        "bramble-cluster 2\ngeneration 1\npi2=192.0.2.2\npi3=192.0.2.3\npi1=192.0.2.1 replaces=pi1\n"
    );
    let mut entries =
        ["pi1/member.crt", "pi1/client.crt"].map(|name| format!("{} pi1\n", key_hash(&card[name])));
    entries.sort();
    let revoked = files(dir);
    assert_eq!(revoked["pi2/k3s.yaml"], card["pi2/k3s.yaml"], "k3s would restart");
    for list in ["revoked.txt", "pi1/revoked.txt", "pi2/revoked.txt"] {
        assert_eq!(revoked[list], format!("bramble-keys 1\n{}", entries.concat()));
    }
    let new_keys: Vec<String> =
        changed(dir, &card).into_iter().filter(|name| name.ends_with(".key")).collect();
    assert_eq!(new_keys, ["pi1/client.key", "pi1/member.key"]);

    let output = cluster(dir, "move", &["pi3=192.0.2.9"]).success();
    assert_eq!(steps(&output), ["192.0.2.9 install pi3 --no-wait", "192.0.2.2 install pi2"]);
    assert!(output.contains("Leaving out pi1"), "{output}");

    // An interruption leaves a revoked key in the folder.
    fs::write(dir.join("pi1/member.key"), &card["pi1/member.key"]).unwrap();
    let output = cluster(dir, "replace", &["pi1"]).success();
    assert_eq!(
        steps(&output),
        ["192.0.2.1 install pi1", "192.0.2.2 install pi2", "192.0.2.9 install pi3"]
    );
    assert!(!files(dir)["revoked.txt"].contains(&key_hash(&files(dir)["pi1/member.crt"])));

    let output = cluster(dir, "revoke --keep", &["pi3"]).success();
    assert_eq!(
        steps(&output),
        ["192.0.2.9 install pi3", "192.0.2.2 install pi2", "192.0.2.1 install pi1"]
    );
    let output = cluster(dir, "replace", &["pi2", "pi4"]).success();
    assert_eq!(
        steps(&output),
        ["pi4 install pi4", "192.0.2.9 install pi3", "192.0.2.1 install pi1"]
    );
    let list = &files(dir)["pi4/revoked.txt"];
    assert!(
        ["pi1", "pi2", "pi3"]
            .iter()
            .all(|name| list.contains(&key_hash(&card[&format!("{name}/member.crt")]))),
        "{list}"
    );
}

#[test]
fn revoke_finds_keys_whose_folder_is_gone() {
    let dir = three_boards();
    let dir = dir.path();
    cluster(dir, "client", &["app"]).success();
    let issued = files(dir);
    cluster(dir, "remove", &["pi3"]).success();
    for name in ["pi2", "pi3", "client_app"] {
        fs::remove_dir_all(dir.join(name)).unwrap();
    }
    cluster(dir, "renew", &[]).success();
    for (name, certificate) in
        [("app", "client_app/gateway.crt"), ("pi3", "pi3/member.crt"), ("pi2", "pi2/client.crt")]
    {
        cluster(dir, "revoke", &[name]).success();
        assert!(files(dir)["pi1/revoked.txt"].contains(&key_hash(&issued[certificate])), "{name}");
    }
}

#[test]
fn refused_revocation_changes_nothing() {
    let dir = three_boards();
    let dir = dir.path();
    // Release f171c9a keeps no list of issued keys.
    fs::remove_file(dir.join("issued.txt")).unwrap();
    fs::remove_dir_all(dir.join("pi3")).unwrap();
    let before = files(dir);
    cluster(dir, "revoke", &["pi3"]).failure(1, "its keys are unknown");
    cluster(dir, "replace", &["pi3"]).failure(1, "its keys are unknown");
    for name in ["pi9", "PI1", "./pi1", "\u{1b}[2J"] {
        cluster(dir, "revoke", &[name]).failure(128, "choose one of pi1, pi2, pi3");
    }
    cluster(&dir.join("pi1"), "revoke", &["pi2"]).failure(1, "is a board's folder");
    fs::write(dir.join("revoked.txt"), "").unwrap();
    cluster(dir, "revoke", &["pi2"]).failure(1, "Put a good copy back");
    assert_eq!(changed(dir, &before), ["revoked.txt"]);
}

#[test]
fn only_board_is_revoked_without_steps() {
    let dir = tempfile::tempdir().unwrap();
    cluster(dir.path(), "init", &["pi1"]).success();
    let output = cluster(dir.path(), "revoke", &["pi1"]).success();
    assert!(steps(&output).is_empty() && output.contains("sudo bramble restore"), "{output}");
    assert_eq!(steps(&cluster(dir.path(), "renew", &[]).success()), ["pi1 install pi1"]);
    assert!(roster(dir.path()).ends_with("pi1=pi1 founder\n"));
}
