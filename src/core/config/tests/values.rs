//! Defaults, and the settings derived from flags.

use super::*;

#[test]
fn defaults_apply_without_flags() {
    let config = config_of(&[]);
    assert_eq!((config.name.as_str(), config.data_dir.to_str()), ("default", Some("default.etcd")));
    assert_eq!(
        config.listen_client_urls[0].addr,
        ListenAddr::Tcp("127.0.0.1:2379".parse().unwrap())
    );
    assert_eq!(config.listen_peer_urls[0].url, "http://localhost:2380");
    assert_eq!(config.advertise_client_urls, ["http://localhost:2379"]);
    assert_eq!(
        config.initial_cluster,
        [("default".to_owned(), vec!["http://localhost:2380".to_owned()])]
    );
    assert_eq!(
        (config.heartbeat_interval, config.election_timeout),
        (Duration::from_millis(500), Duration::from_secs(5))
    );
    assert_eq!(config.min_lease_ttl, Duration::from_secs(2));
    assert_eq!((config.snapshot_count, config.snapshot_catchup_entries), (10_000, 5_000));
    assert_eq!(config.quota_backend_bytes, Some(2_147_483_648));
    assert_eq!(
        (config.max_txn_ops, config.max_request_bytes, config.max_concurrent_streams),
        (128, 1_572_864, u32::MAX)
    );
    assert_eq!(config.keepalive_min_time, Duration::from_secs(5));
    assert_eq!(
        (config.keepalive_interval, config.keepalive_timeout),
        (Duration::from_hours(2), Duration::from_secs(20))
    );
    assert_eq!(config.auto_compaction, AutoCompaction::Off);
    assert_eq!(
        (config.compaction_batch_limit, config.compaction_sleep_interval),
        (1000, Duration::from_millis(10))
    );
    assert_eq!(config.watch_progress_notify_interval, Duration::from_mins(10));
    assert_eq!(config.warning_apply_duration, Duration::from_millis(100));
    assert_eq!(config.warning_unary_request_duration, Duration::from_millis(300));
    assert!(config.cors.is_empty() && config.host_whitelist.is_empty());
    assert!(
        config.pre_vote
            && config.strict_reconfig_check
            && !config.join_existing
            && !config.unsafe_no_fsync
    );
    assert_eq!(
        (config.client_tls.min_version, config.client_tls.max_version),
        (TlsVersion::Tls12, TlsVersion::Tls13)
    );
    assert_eq!((config.max_learners, config.initial_cluster_token.as_str()), (1, "etcd-cluster"));
    assert!(
        config.wal_dir.is_none()
            && config.listen_metrics_urls.is_empty()
            && config.listen_client_http_urls.is_empty()
    );
}

#[test]
fn flags_set_their_fields() {
    type Holds = fn(&Config) -> bool;
    let cases: &[(&[&str], Holds)] = &[
        (&["--name=n1"], |c| {
            c.name == "n1"
                && c.data_dir.to_str() == Some("n1.etcd")
                && c.initial_cluster[0].0 == "n1"
        }),
        (&["--data-dir=/d"], |c| c.data_dir.to_str() == Some("/d")),
        (&["--wal-dir=/w"], |c| c.wal_dir.as_ref().unwrap().to_str() == Some("/w")),
        (&["--snapshot-count=7"], |c| c.snapshot_count == 7),
        (&["--snapshot-count=0"], |c| c.snapshot_count == 10_000),
        (&["--snapshot-catchup-entries=7"], |c| c.snapshot_catchup_entries == 7),
        (&["--quota-backend-bytes=5"], |c| c.quota_backend_bytes == Some(5)),
        (&["--quota-backend-bytes=-1"], |c| c.quota_backend_bytes.is_none()),
        (&["--max-txn-ops=7"], |c| c.max_txn_ops == 7),
        (&["--max-request-bytes=7"], |c| c.max_request_bytes == 7),
        (&["--max-concurrent-streams=7"], |c| c.max_concurrent_streams == 7),
        (&["--grpc-keepalive-min-time=7s"], |c| c.keepalive_min_time == Duration::from_secs(7)),
        (&["--max-concurrent-streams=0"], |c| c.max_concurrent_streams == u32::MAX),
        (&["--grpc-keepalive-interval=1ns"], |c| c.keepalive_interval == Duration::from_secs(1)),
        (&["--grpc-keepalive-interval=0s"], |c| c.keepalive_interval == Duration::ZERO),
        (&["--grpc-keepalive-timeout=-1s"], |c| c.keepalive_timeout == Duration::ZERO),
        (&["--socket-reuse-port"], |c| c.socket_reuse_port && !c.socket_reuse_address),
        (&["--socket-reuse-address"], |c| c.socket_reuse_address && !c.socket_reuse_port),
        (&["--feature-gates=InitialCorruptCheck=true"], |c| c.initial_corrupt_check),
        (&["--experimental-initial-corrupt-check=true"], |c| c.initial_corrupt_check),
        (&["--experimental-initial-corrupt-check"], |c| c.initial_corrupt_check),
        (&["--feature-gates=CompactHashCheck=true"], |c| {
            c.compact_hash_check_time == Duration::from_mins(1)
        }),
        (&["--experimental-compact-hash-check-enabled=true"], |c| {
            c.compact_hash_check_time == Duration::from_mins(1)
        }),
        (
            &[
                "--experimental-compact-hash-check-enabled",
                "--experimental-compact-hash-check-time=7s",
            ],
            |c| c.compact_hash_check_time == Duration::from_secs(7),
        ),
        (&["--compact-hash-check-time=7s"], |c| c.compact_hash_check_time.is_zero()),
        (&["--initial-cluster-state=existing"], |c| c.join_existing),
        (&["--initial-cluster-token=t"], |c| c.initial_cluster_token == "t"),
        (&["--strict-reconfig-check=false"], |c| !c.strict_reconfig_check),
        (&["--pre-vote=false"], |c| !c.pre_vote),
        (&["--force-new-cluster"], |c| c.force_new_cluster),
        (&["--unsafe-no-fsync"], |c| c.unsafe_no_fsync),
        (&["--max-learners=3"], |c| c.max_learners == 3),
        (&["--metrics=extensive"], |c| c.extensive_metrics),
        (&["--metrics=basic"], |c| !c.extensive_metrics),
        (&["--corrupt-check-time=1m"], |c| c.corrupt_check_time == Duration::from_mins(1)),
        (&["--compaction-batch-limit=7"], |c| c.compaction_batch_limit == 7),
        (&["--compaction-batch-limit=0"], |c| c.compaction_batch_limit == 1000),
        (&["--compaction-sleep-interval=7ms"], |c| {
            c.compaction_sleep_interval == Duration::from_millis(7)
        }),
        (&["--watch-progress-notify-interval=5s"], |c| {
            c.watch_progress_notify_interval == Duration::from_secs(5)
        }),
        (&["--default-watch-progress-notify-interval=5s"], |c| {
            c.watch_progress_notify_interval == Duration::from_secs(5)
        }),
        (
            &["--watch-progress-notify-interval=1s", "--default-watch-progress-notify-interval=5s"],
            |c| c.watch_progress_notify_interval == Duration::from_secs(1),
        ),
        (&["--watch-progress-notify-interval=1ms"], |c| {
            c.watch_progress_notify_interval == Duration::from_millis(100)
        }),
        (&["--experimental-watch-progress-notify-interval=5s"], |c| {
            c.watch_progress_notify_interval == Duration::from_secs(5)
        }),
        (&["--warning-apply-duration=7s"], |c| c.warning_apply_duration == Duration::from_secs(7)),
        (&["--warning-unary-request-duration=0"], |c| {
            c.warning_unary_request_duration == Duration::from_millis(300)
        }),
        (&["--cors=http://b:1,http://a:1"], |c| c.cors == ["http://a:1", "http://b:1"]),
        (&["--host-whitelist=b,a"], |c| c.host_whitelist == ["a", "b"]),
        (&["--host-whitelist="], |c| c.host_whitelist.is_empty()),
        (&["--log-outputs=/x,stdout"], |c| c.log.outputs == ["/x", "stdout"]),
        (&["--log-level=debug"], |c| c.log.level == LevelFilter::Debug),
        (&["--log-level=fatal"], |c| c.log.level == LevelFilter::Error),
        (&["--listen-metrics-urls=http://[::1]:2381"], |c| {
            c.listen_metrics_urls[0].addr == ListenAddr::Tcp("[::1]:2381".parse().unwrap())
        }),
        (&["--listen-client-http-urls=http://127.0.0.1:2382"], |c| {
            c.listen_client_http_urls.len() == 1
        }),
    ];
    for (args, holds) in cases {
        assert!(holds(&config_of(args)), "{args:?}");
    }
}

#[test]
fn automatic_compaction_takes_hours_durations_and_revisions() {
    let compaction = |args: &[&str]| config_of(args).auto_compaction;
    let hours = |n: u64| AutoCompaction::Periodic(Duration::from_hours(n));
    assert_eq!(compaction(&["--auto-compaction-retention=1h"]), hours(1));
    assert_eq!(compaction(&["--auto-compaction-retention=5"]), hours(5));
    assert_eq!(
        compaction(&["--auto-compaction-retention=5m"]),
        AutoCompaction::Periodic(Duration::from_mins(5))
    );
    assert_eq!(
        compaction(&["--auto-compaction-retention=0", "--auto-compaction-mode=revision"]),
        AutoCompaction::Off
    );
    let revisions = ["--auto-compaction-mode=revision", "--auto-compaction-retention=1000"];
    assert_eq!(compaction(&revisions), AutoCompaction::Revision(1000));
    let odd = config_of(&["--auto-compaction-mode=revision", "--auto-compaction-retention=1us"]);
    assert_eq!(odd.auto_compaction, AutoCompaction::Revision(1000));
    assert!(odd.notices.iter().any(|notice| notice.message.contains("counts as revisions")));
}

#[test]
fn min_lease_ttl_follows_timeouts() {
    let ttl = |args: &[&str]| config_of(args).min_lease_ttl.as_secs();
    assert_eq!(ttl(&[]), 2);
    assert_eq!(ttl(&["--heartbeat-interval=100", "--election-timeout=1000"]), 2);
    assert_eq!(ttl(&["--heartbeat-interval=500", "--election-timeout=5000"]), 8); // 15 ticks are 7.5 s
    assert_eq!(ttl(&["--election-timeout=5000"]), 8); // 75 ticks of 100 ms
    assert_eq!(ttl(&["--heartbeat-interval=50"]), 2);
    assert_eq!(ttl(&["--heartbeat-interval=1000"]), 7); // etcd refuses less than 5 ticks
}

#[test]
fn memory_limit_is_parsed() {
    let limit = |args: &[&str]| config_of(args).memory_limit.map(|bytes| bytes >> 20);
    assert_eq!(limit(&[]), Some(256), "half of 512 MiB");
    assert_eq!(limit(&["--memory-limit=-1"]), None);
    assert_eq!(limit(&["--memory-limit=201326592"]), Some(192));
    assert_eq!(limit(&["--memory-limit=64M"]), Some(64));
    let refused =
        ConfigErrorKind::Flags("--memory-limit must be at least 67108864 (set to 1000)".into());
    assert_eq!(cause_of(&["--memory-limit=1000"], &[]), refused);
}

#[test]
fn relaxed_durability_needs_prefixes() {
    assert_eq!(config_of(&[]).relaxed, None);
    let alone = config_of(&["--relaxed-leases", "--relaxed-interval=1s"]);
    assert_eq!(alone.relaxed, None);
    assert!(alone.notices.iter().any(
        |notice| notice.message == "--relaxed-leases has no effect without --relaxed-prefixes"
    ));
    assert_eq!(
        config_of(&["--relaxed-prefixes=,"]).relaxed,
        None,
        "an empty prefix would match all keys"
    );
    let named =
        config_of(&["--relaxed-prefixes=/registry/leases/,/registry/events/", "--relaxed-leases"]);
    let prefixes = vec!["/registry/leases/".to_owned(), "/registry/events/".to_owned()];
    assert_eq!(
        named.relaxed,
        Some(Relaxed { prefixes, leases: true, interval: Duration::from_secs(10) })
    );
    let file = yaml_config("relaxed-prefixes: [a/, b/]\nrelaxed-interval: 500ms\n");
    let prefixes = vec!["a/".to_owned(), "b/".to_owned()];
    assert_eq!(
        file.relaxed,
        Some(Relaxed { prefixes, leases: false, interval: Duration::from_millis(500) })
    );
    let refused = ConfigErrorKind::Flags("--relaxed-interval must be >0 (set to 0s)".into());
    assert_eq!(cause_of(&["--relaxed-prefixes=a", "--relaxed-interval=0s"], &[]), refused);
}

#[test]
fn heartbeat_scales_with_election_timeout() {
    let config = config_of(&["--election-timeout=1000"]);
    assert_eq!(
        (config.heartbeat_interval, config.election_timeout),
        (Duration::from_millis(100), Duration::from_secs(1))
    );
    let config = config_of(&["--heartbeat-interval=100"]);
    assert_eq!(
        (config.heartbeat_interval, config.election_timeout),
        (Duration::from_millis(100), Duration::from_secs(5))
    );
}

#[test]
fn tls_flags_are_validated() {
    let urls =
        ["--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://127.0.0.1:1"];
    let with = |more: &[&str]| read_as(Program::Bramble, &[&urls[..], more].concat(), &[]);
    let config = |more: &[&str]| match with(more) {
        Ok(Command::Serve(config)) => *config,
        other => panic!("{other:?}"),
    };
    let files = ["--cert-file=/c", "--key-file=/k"];
    // A trusted CA file alone does not make a certificate's name a user.
    assert!(
        !config(&[&files[..], &["--trusted-ca-file=/ca"]].concat()).client_tls.client_cert_auth
    );
    assert!(!config(&files).client_tls.client_cert_auth);
    assert!(config(&["--auto-tls"]).client_tls.auto_tls);
    let both = config(&[&files[..], &["--auto-tls"]].concat());
    assert!(!both.client_tls.auto_tls);
    assert!(
        both.notices
            .iter()
            .any(|notice| notice.message == "ignoring client auto TLS since certs given")
    );
    let suites = "--cipher-suites=TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_CBC_SHA,TLS_AES_128_GCM_SHA256";
    let some = config(&[&files[..], &[suites]].concat());
    assert_eq!(some.client_tls.cipher_suites, ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"]);
    assert_eq!(some.peer_tls.cipher_suites, some.client_tls.cipher_suites);
    assert_eq!(
        notice_fields(&some, "ignoring TLS cipher suite that is unsupported or not configurable"),
        ["TLS_RSA_WITH_AES_128_CBC_SHA", "TLS_AES_128_GCM_SHA256"]
    );
    for (more, text) in [
        (&["--client-cert-auth"][..], "--client-cert-auth needs --trusted-ca-file"),
        (
            &["--client-cert-file=/x"],
            "ClientKeyFile and ClientCertFile must both be present or both absent",
        ),
        (
            &["--client-cert-allowed-cn=a", "--client-cert-allowed-hostname=b,c"],
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\"], hostnames=[\"b\" \"c\"])",
        ),
    ] {
        let ConfigErrorKind::Flags(why) = with(&[&files[..], more].concat()).unwrap_err().cause
        else {
            panic!()
        };
        assert!(why.contains(text), "{why}");
    }
    let plain = config_of(&["--cert-file=/c", "--client-cert-auth"]);
    assert_eq!(
        plain
            .notices
            .iter()
            .filter(|notice| notice.message.starts_with("scheme is http or unix"))
            .count(),
        2
    );
}

#[test]
fn log_format_follows_program_name_and_flags() {
    let json = |program, args: &[&str]| match read_as(program, args, &[]) {
        Ok(Command::Serve(config)) => config.log.json,
        other => panic!("{other:?}"),
    };
    assert!(json(Program::Etcd, &[]) && !json(Program::Bramble, &[]));
    assert!(
        json(Program::Bramble, &["--logger=zap"]) && json(Program::Bramble, &["--log-format=json"])
    );
    assert!(
        !json(Program::Etcd, &["--log-format=console"])
            && !json(Program::Bramble, &["--logger=zap", "--log-format=console"])
    );
    assert_eq!(Program::named("/usr/local/bin/etcd"), Program::Etcd);
    assert_eq!(Program::named("etcd"), Program::Etcd);
    assert_eq!(Program::named("./bramble"), Program::Bramble);
    assert_eq!(Program::named(""), Program::Bramble);
    let refusal =
        read_as(Program::Bramble, &["--logger=zap", "--election-timeout=1"], &[]).unwrap_err();
    assert!(refusal.log.json, "an error must be logged in the configured format");
}

#[test]
fn auth_flags_are_parsed() {
    let auth = config_of(&[]).auth;
    assert_eq!(
        (auth.tokens, auth.token_ttl.as_secs(), auth.bcrypt_cost),
        (TokenType::Simple, 300, 10)
    );
    let auth = config_of(&["--auth-token=", "--auth-token-ttl=0", "--bcrypt-cost=32"]).auth;
    assert_eq!(
        (auth.tokens, auth.token_ttl.as_secs(), auth.bcrypt_cost),
        (TokenType::None, 300, 10)
    );

    let config = config_of(&[
        "--auth-token=jwt,sign-method=ES256,priv-key=k.pem,ttl=1h,colour=red",
        "--bcrypt-cost=4",
    ]);
    let expected = JwtOptions {
        sign_method: "ES256".into(),
        private_key: Some("k.pem".into()),
        public_key: None,
        ttl: Duration::from_hours(1),
    };
    assert_eq!((&config.auth.tokens, config.auth.bcrypt_cost), (&TokenType::Jwt(expected), 4));
    assert_eq!(notice_fields(&config, "ignoring an unknown option of --auth-token"), ["colour"]);

    for flag in [
        "--auth-token=jwt,ttl",
        "--auth-token=jwt,ttl=soon",
        "--auth-token=simple,a=1,a=2",
        "--auth-token=jwt,a=b=c",
    ] {
        assert_eq!(
            cause_of(&[flag], &[]),
            ConfigErrorKind::Flags("auth: invalid auth options".into()),
            "{flag}"
        );
    }
}
