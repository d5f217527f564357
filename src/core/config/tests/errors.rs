//! Error texts for invalid flags.

use super::*;

/// The expected texts come from etcd 3.7.3, which exits with 2.
#[test]
fn syntax_errors_match_go() {
    let cases: &[(&[&str], &str)] = &[
        (&["--nope"], "flag provided but not defined: -nope"),
        (&["--nope=3"], "flag provided but not defined: -nope"),
        (&["--experimental-foo"], "flag provided but not defined: -experimental-foo"),
        (&["--experimental-name=x"], "flag provided but not defined: -experimental-name"),
        (&["--listen_client_urls=x"], "flag provided but not defined: -listen_client_urls"),
        (&["--name"], "flag needs an argument: -name"),
        (&["--version=x"], "invalid boolean value \"x\" for -version: parse error"),
        (&["---x"], "bad flag syntax: ---x"),
        (&["--=x"], "bad flag syntax: --=x"),
        (&["-=x"], "bad flag syntax: -=x"),
        (&["--snapshot-count=x"], "invalid value \"x\" for flag -snapshot-count: parse error"),
        (&["--snapshot-count=-1"], "invalid value \"-1\" for flag -snapshot-count: parse error"),
        (
            &["--snapshot-count=99999999999999999999"],
            "invalid value \"99999999999999999999\" for flag -snapshot-count: value out of range",
        ),
        (
            &["--grpc-keepalive-timeout=5"],
            "invalid value \"5\" for flag -grpc-keepalive-timeout: parse error",
        ),
        (
            &["--listen-client-urls=foo"],
            "invalid value \"foo\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: foo",
        ),
        (
            &["--listen-peer-urls", "127.0.0.1:2380"],
            "invalid value \"127.0.0.1:2380\" for flag -listen-peer-urls: parse \"127.0.0.1:2380\": first path segment in URL cannot contain colon",
        ),
        (
            &["--initial-cluster-state=x"],
            "invalid value \"x\" for flag -initial-cluster-state: invalid value",
        ),
        (
            &["--feature-gates=x"],
            "invalid value \"x\" for flag -feature-gates: missing bool value for x",
        ),
        (
            &["--feature-gates=X=true"],
            "invalid value \"X=true\" for flag -feature-gates: unrecognized feature gate: X",
        ),
        (
            &["--max-concurrent-streams=5000000000"],
            "invalid value \"5000000000\" for flag -max-concurrent-streams: strconv.ParseUint: parsing \"5000000000\": value out of range",
        ),
        (
            &["--client-cert-auth=maybe"],
            "invalid boolean value \"maybe\" for -client-cert-auth: parse error",
        ),
        (
            &["--v2-deprecation=foo"],
            "invalid value \"foo\" for flag -v2-deprecation: invalid value \"foo\"",
        ),
        (
            &["--quota-backend-bytes=1.5"],
            "invalid value \"1.5\" for flag -quota-backend-bytes: parse error",
        ),
        (
            &["--discovery-fallback=z"],
            "invalid value \"z\" for flag -discovery-fallback: invalid value",
        ),
        (
            &["--cors=x"],
            "invalid value \"x\" for flag -cors: URL scheme must be http, https, unix, or unixs: x",
        ),
        (&["--version", "--nope"], "flag provided but not defined: -nope"),
        (&["--name=a", "--name"], "flag needs an argument: -name"),
    ];
    for (args, text) in cases {
        assert_eq!(cause_of(args, &[]), ConfigErrorKind::Usage((*text).to_owned()), "{args:?}");
    }
}

/// The expected texts come from etcd 3.7.3, which exits with 1.
#[test]
fn validation_errors_match_etcd() {
    let cases: &[(&[&str], &str)] = &[
        (&["junk"], "\"junk\" is not a valid flag"),
        (&["-"], "\"-\" is not a valid flag"),
        (&["--", "foo"], "\"foo\" is not a valid flag"),
        (&["help"], "\"help\" is not a valid flag"),
        (&["--version", "junk", "--nope"], "\"junk\" is not a valid flag"),
        (
            &["--listen-client-urls=http://127.0.0.1:23790"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            &["--listen-client-urls="],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            &["--listen-client-urls=http://example.com:1", "--advertise-client-urls=http://x:1"],
            "expected IP in URL for binding (http://example.com:1)",
        ),
        (&["--listen-peer-urls=http://:2380"], "expected IP in URL for binding (http://:2380)"),
        (
            &["--advertise-client-urls=http://:1"],
            "--advertise-client-urls \"http://:1\" must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host (http://:1))",
        ),
        (
            &["--initial-advertise-peer-urls=http://:1"],
            "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty host (http://:1))",
        ),
        (&["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (&["--election-timeout=0"], "--election-timeout must be >0 (set to 0ms)"),
        (
            &["--election-timeout=499"],
            "--election-timeout[499ms] should be at least as 5 times as --heartbeat-interval[100ms]",
        ),
        (
            &["--election-timeout=50001"],
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        ),
        (&["--auto-compaction-mode=x"], "unknown auto-compaction-mode \"x\""),
        (&["--auto-compaction-mode="], "undefined auto-compaction-mode"),
        (
            &["--auto-compaction-retention=x"],
            "error parsing CompactionRetention: time: invalid duration \"x\"",
        ),
        (
            &["--auto-compaction-retention=-5"],
            "error parsing CompactionRetention: time: missing unit in duration \"-5\"",
        ),
        (
            &["--initial-cluster=default"],
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ",
        ),
        (
            &["--initial-cluster=default=x"],
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: x",
        ),
        (
            &["--discovery-srv=foo", "--initial-cluster=default=http://localhost:2380"],
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"",
        ),
        (
            &["--discovery-token=foo"],
            "both --discovery-token and --discovery-endpoints must be set",
        ),
        (
            &["--discovery-endpoints=foo"],
            "both --discovery-token and --discovery-endpoints must be set",
        ),
        (&["--cipher-suites=foo"], "unexpected TLS cipher suite \"foo\""),
        (
            &["--tls-min-version=TLS1.1"],
            "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)",
        ),
        (
            &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            &["--tls-min-version=TLS1.3", "--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA"],
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (&["--logger=foo"], "unknown logger option \"foo\""),
        (&["--logger=capnslog"], "--logger=capnslog is removed in v3.5"),
        (&["--log-format=foo"], "unknown log format: foo, supported values json, console"),
        (&["--log-outputs=default,stdout"], "multi logoutput for \"default\" is not supported yet"),
        (
            &["--enable-log-rotation"],
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        ),
        (&["--compact-hash-check-time=0s"], "--compact-hash-check-time must be >0 (set to 0s)"),
        (
            &["--discovery-fallback=proxy"],
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
        ),
        (&["--config-file=/nonexist"], "open /nonexist: no such file or directory"),
        (
            &["--feature-gates=LeaseCheckpointPersist=true"],
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ),
        (
            &["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=-1"],
            "distributed tracing configurition is not valid: (tracing sampling rate must be positive)",
        ),
        (
            &[
                "--listen-client-urls=https://127.0.0.1:1",
                "--advertise-client-urls=https://127.0.0.1:1",
            ],
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS scheme",
        ),
        (
            &[
                "--listen-client-urls=https://127.0.0.1:1",
                "--advertise-client-urls=https://127.0.0.1:1",
                "--cert-file=/c",
            ],
            "KeyFile and CertFile must both be present[key: , cert: /c]",
        ),
        (
            &["--listen-client-http-urls=http://localhost:2379"],
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url http://localhost:2379",
        ),
        (&["--auth-token=foo"], "auth: invalid auth options"),
        (
            &["--listen-metrics-urls=https://127.0.0.1:1"],
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        (
            &["--listen-peer-urls=https://127.0.0.1:1"],
            "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented",
        ),
    ];
    for (args, text) in cases {
        assert_eq!(cause_of(args, &[]), ConfigErrorKind::Flags((*text).to_owned()), "{args:?}");
    }
}

#[test]
fn unsupported_settings_are_rejected() {
    let cases: &[(&[&str], &str)] = &[
        (&["--log-level=foo"], "unrecognized level: \"foo\""),
        (&["--max-request-bytes=0"], "--max-request-bytes must be >0"),
        (&["--discovery=https://discovery.etcd.io/x"], "--discovery is not supported"),
        (
            &["--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA", "--tls-max-version=TLS1.2"],
            "lists no supported suite; choose from TLS_ECDHE_ECDSA",
        ),
        (&["--auto-compaction-retention=-5m"], "\"-5m\" is negative"),
        (&["--auto-compaction-retention=9999999999"], "hours is out of range"),
        (&["--self-signed-cert-validity=99999999999"], "at most 1000 years"),
    ];
    for (args, text) in cases {
        let ConfigErrorKind::Flags(cause) = cause_of(args, &[]) else { panic!("{args:?}") };
        assert!(cause.contains(text), "{args:?}: {cause}");
    }
}
