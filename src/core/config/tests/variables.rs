//! `ETCD_*` environment variables.

use super::*;

#[test]
fn flag_conflicts_with_its_variable() {
    for (args, env) in [
        (["--name=y"], ("ETCD_NAME", "x")),
        (["--name=y"], ("ETCD_NAME", "")),
        (
            ["--watch-progress-notify-interval=5s"],
            ("ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL", "5s"),
        ),
    ] {
        assert_eq!(cause_of(&args, &[env]), ConfigErrorKind::Conflict(env.0.into()));
    }
    // etcd reports the conflict first.
    assert_eq!(
        cause_of(&["--name=y"], &[("ETCD_NAME", "x"), ("ETCD_ELECTION_TIMEOUT", "x")]),
        ConfigErrorKind::Conflict("ETCD_NAME".into())
    );
}

#[test]
fn malformed_and_unknown_variables_are_reported() {
    let text = |env| match cause_of(&[], &[env]) {
        ConfigErrorKind::Flags(text) => text,
        other => panic!("{other:?}"),
    };
    assert_eq!(
        text(("ETCD_SNAPSHOT_COUNT", "x")),
        "invalid value \"x\" for ETCD_SNAPSHOT_COUNT: parse error"
    );
    assert_eq!(
        text(("ETCD_CLIENT_CERT_AUTH", "x")),
        "invalid value \"x\" for ETCD_CLIENT_CERT_AUTH: parse error"
    );
    let env = [
        ("ETCD_FOO", "x"),
        ("ETCD_VERSION", "3"),
        ("ETCD_DATA_DIR", ""),
        ("ETCD_UNSUPPORTED_ARCH", "arm"),
        ("ETCD_DISCOVERY_PASSWORD", "secret"),
        ("ETCD_ROOT_PASSWORD", "secret"),
        ("PATH", "/bin"),
        ("ETCDCTL_API", "3"),
    ];
    let Ok(Command::Serve(config)) = read_as(Program::Etcd, &[], &env) else { panic!() };
    assert_eq!(
        notice_fields(&config, "unrecognized environment variable"),
        ["ETCD_DATA_DIR=", "ETCD_FOO=x", "ETCD_ROOT_PASSWORD=***"]
    );
    assert_eq!(
        notice_fields(&config, "cannot set special environment variable"),
        ["ETCD_VERSION", "3"]
    );
    assert!(!format!("{:?}", config.notices).contains("secret"));
}

#[test]
fn data_directory_with_a_lossy_name_stays_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let given = format!("{}/{}", dir.path().display(), lossless::encode(b"\xfc"));
    let data_dir = || match read_as(Program::Etcd, &[], &[("ETCD_DATA_DIR", &given)]) {
        Ok(Command::Serve(config)) => config.data_dir,
        other => panic!("{other:?}"),
    };
    assert!(data_dir().as_os_str().as_encoded_bytes().ends_with(b"/\xfc"));
    std::fs::create_dir(dir.path().join("\u{fffd}")).unwrap();
    assert_eq!(data_dir(), dir.path().join("\u{fffd}"));
}
