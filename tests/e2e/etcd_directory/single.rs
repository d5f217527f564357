//! Directories of a single member, written by etcd itself.

use bramble::pb::authpb::permission::Type;
use bramble::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble::pb::etcdserverpb::{
    AlarmRequest, AlarmType, AuthRoleGetRequest, AuthRoleListRequest,
    AuthUserChangePasswordRequest, AuthUserGetRequest, AuthUserListRequest,
};

use super::load::{FORBIDDEN, PREFIX, write_until_stopped};
use super::*;
use crate::support::Code;
use crate::support::dataset::{dump, hash};
use crate::support::requests::*;
use crate::support::volume::Volume;

/// Everything that must be the same on etcd and on Bramble.
fn describe(server: &Server, has_auth: bool) -> String {
    let client = if has_auth { server.client().login("root", "root") } else { server.client() };
    // Older releases do not report the hashed revision.
    let (hash, compacted, _) = hash(&client);
    let mut text =
        format!("{}\nhash {hash:x} from {compacted}\n{}", identity(&client), dump(&client));
    for name in client.call(&AuthUserListRequest {}).users {
        text += &format!(
            "{name}: {:?}\n",
            client.call(&AuthUserGetRequest { name: name.clone() }).roles
        );
    }
    for role in client.call(&AuthRoleListRequest {}).roles {
        text += &format!(
            "{role}: {:?}\n",
            client.call(&AuthRoleGetRequest { role: role.clone() }).perm
        );
    }
    text
}

/// Stops `etcd` under load, and compares Bramble on its directory with etcd on a copy.
fn assert_converts(etcd: &str, stop: Stop, has_auth: bool, flags: &[&str]) {
    let mut server = populated(etcd, &[flags, &["--bcrypt-cost=4"]].concat());
    if has_auth {
        let root = enable_auth(&server.client());
        add_user_with_prefix(&root, "app", Type::Readwrite, PREFIX);
        root.call(&AuthUserChangePasswordRequest {
            name: "app".into(),
            password: "plain-secret".into(),
            ..Default::default()
        });
    }
    let connect = |server: &Server| {
        if has_auth { server.client().login("app", "plain-secret") } else { server.client() }
    };
    let writers = (0..3).map(|_| connect(&server)).collect();
    let acknowledged = write_until_stopped(writers, has_auth, || match stop {
        Stop::Terminate => drop(server.terminate()),
        Stop::Kill => server.kill(),
    });
    let mut reference = Server::builder().binary(oracle(etcd)).prepare();
    copy_dir(server.data_dir(), reference.data_dir());
    reference.spawn();
    switch(&mut server);
    reference.wait_ready();
    acknowledged.assert_present(&connect(&server));
    assert_eq!(describe(&server, has_auth), describe(&reference, has_auth), "{etcd}");
    if has_auth {
        assert_eq!(connect(&server).fail(&put(FORBIDDEN, "")).code, Code::PermissionDenied);
    }
    connect(&server).call(&put(format!("{PREFIX}later"), ""));
    let later = describe(&server, has_auth);
    server.kill();
    server.restart();
    assert_eq!(describe(&server, has_auth), later);
}

#[test]
fn terminated() {
    assert_converts("etcd", Stop::Terminate, false, &[]);
}

#[test]
fn killed_under_load() {
    assert_converts("etcd", Stop::Kill, false, &["--snapshot-count=20"]);
}

#[test]
fn terminated_with_auth() {
    assert_converts("etcd", Stop::Terminate, true, &[]);
}

#[test]
fn killed_with_denied_writes_in_the_tail() {
    assert_converts("etcd", Stop::Kill, true, &RARE_COMMITS);
}

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_older_releases() {
    for etcd in OLDER_ETCDS {
        for has_auth in [false, true] {
            assert_converts(etcd, Stop::Terminate, has_auth, &[]);
            assert_converts(etcd, Stop::Kill, has_auth, &["--snapshot-count=20"]);
            assert_converts(etcd, Stop::Kill, has_auth, &RARE_COMMITS);
        }
    }
}

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_tail_spans_wal_files() {
    let mut server = populated("etcd", &RARE_COMMITS);
    (0..80).for_each(|n| {
        drop(server.client().call(&put(format!("large/{}", n % 7), vec![n; 1 << 20])))
    });
    let expected = hash(&server.client());
    server.kill();
    switch(&mut server);
    assert_eq!(hash(&server.client()), expected);
    assert!(
        fingerprint(server.data_dir())
            .keys()
            .any(|path| path.to_str().unwrap().contains("0000000000000001-"))
    );
}

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_v2_keys_are_refused_until_they_are_deleted() {
    for etcd in &OLDER_ETCDS[..2] {
        let mut server = populated(etcd, &["--enable-v2=true"]);
        let v2 = |server: &Server, args: &[&str]| {
            let etcdctl = oracle("etcdctl34");
            let endpoints = format!("--endpoints={}", server.url());
            run(
                Path::new("env"),
                &[&["ETCDCTL_API=2", etcdctl.to_str().unwrap(), &endpoints], args].concat(),
            )
            .success();
        };
        v2(&server, &["set", "/flannel/config", "{}"]);
        let expected = dump(&server.client());
        server.terminate();
        // Without the flag, which Bramble would refuse first.
        let mut converted = Server::builder().prepare();
        copy_dir(server.data_dir(), converted.data_dir());
        assert_refused(&mut converted, "keys of the v2 API");
        server.restart();
        v2(&server, &["rm", "--recursive", "/flannel"]);
        server.terminate();
        copy_dir(server.data_dir(), converted.data_dir());
        converted.restart();
        assert_eq!(dump(&converted.client()), expected);
    }
}

#[test]
fn alarm_is_kept_and_rejects_writes_in_the_tail() {
    let mut server = populated("etcd", &RARE_COMMITS);
    let alarm = |action: AlarmAction| AlarmRequest {
        action: action as i32,
        member_id: 7,
        alarm: AlarmType::Nospace as i32,
    };
    let alarms = server.client().call(&alarm(AlarmAction::Activate)).alarms;
    assert_eq!(server.client().fail(&put("rejected", "")).code, Code::ResourceExhausted);
    let expected = dump(&server.client());
    server.kill();
    switch(&mut server);
    assert_eq!(
        (dump(&server.client()), server.client().call(&alarm(AlarmAction::Get)).alarms),
        (expected, alarms)
    );
}

#[test]
fn kubeadms_flags_and_a_separate_wal_dir_work_and_there_is_a_way_back() {
    let wal_dir = tempfile::tempdir().unwrap();
    let wal_flag = format!("--wal-dir={}/wal", wal_dir.path().display());
    let mut server = Server::builder().binary(oracle("etcd")).kubeadm().flag(&wal_flag).start();
    populate(&server.client());
    let expected = dump(&server.client());
    server.kill();
    server.add_flag(format!("--wal-dir={}/wrong", wal_dir.path().display()));
    assert_refused(&mut server, "If etcd ran with --wal-dir");
    server.add_flag(wal_flag);
    switch(&mut server);
    assert_eq!(dump(&server.client()), expected);
    server.terminate();

    server.set_binary(oracle("etcd"));
    assert_exits(&mut server, "invalid database");
    let snap = server.data_dir().join("member/snap");
    fs::rename(snap.join("db.etcd"), snap.join("db")).unwrap();
    server.restart();
    assert_eq!(dump(&server.client()), expected);
    server.client().call(&put("after", "the way back"));
    let expected = dump(&server.client());
    server.kill();
    switch(&mut server);
    assert_eq!(dump(&server.client()), expected);
}

#[test]
fn self_signed_certificate_of_etcd_is_reused() {
    let url = format!("https://127.0.0.1:{}", crate::support::server::free_port());
    let urls = ["--listen-peer-urls=", "--initial-advertise-peer-urls=", "--initial-cluster=a="]
        .map(|flag| flag.to_owned() + &url);
    let mut server =
        populated("etcd", &["--peer-auto-tls", "--name=a", &urls[0], &urls[1], &urls[2]]);
    let expected = dump(&server.client());
    let key = server.data_dir().join("fixtures/peer/key.pem");
    let original = fs::read(&key).unwrap();
    server.terminate();
    switch(&mut server);
    assert_eq!(dump(&server.client()), expected);
    assert_eq!(fs::read(key).unwrap(), original);
}

#[test]
fn directory_of_a_running_etcd_is_refused() {
    let etcd = Server::builder().binary(oracle("etcd")).start();
    assert_exits(
        &mut Server::builder().data_dir(etcd.data_dir().to_owned()).prepare(),
        "in use by another process",
    );
    etcd.client().call(&put("still", "works"));
    assert!(!etcd.data_dir().join("member/wal/1").exists());
}

#[test]
fn system_mount_point_is_converted_once_it_has_space() {
    let Some(volume) = Volume::mount(256 << 20) else { return };
    let mut server =
        Server::builder().binary(oracle("etcd")).data_dir(volume.path().to_owned()).start();
    populate(&server.client());
    let expected = dump(&server.client());
    server.kill();
    let filler = volume.fill();
    assert_refused(&mut server, "of disk space");
    fs::remove_file(filler).unwrap();
    switch(&mut server);
    assert_eq!(dump(&server.client()), expected);
}
