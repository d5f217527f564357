//! Every flag in the table can be set on the command line, in the environment and in a file.

use std::collections::BTreeSet;

use super::*;
use crate::config::table::{FLAGS, Flag};
use crate::config::value::Form;

/// A valid value for the flag, different from its default.
fn sample(flag: &Flag) -> &'static str {
    match (flag.name, flag.form) {
        ("initial-cluster-state", _) => "existing",
        ("discovery-fallback", _) => "proxy",
        ("v2-deprecation", _) => "gone",
        ("proxy", _) => "off",
        ("on-corruption", _) => "stop",
        ("feature-gates", _) => "InitialCorruptCheck=true",
        ("cors", _) => "http://a:1,http://b:2",
        (name, Form::Text) if name.ends_with("-urls") => "http://127.0.0.1:1,http://127.0.0.1:2",
        (_, Form::Bool) if flag.default == "true" => "false",
        (_, Form::Bool) => "true",
        (_, Form::Number) => "77",
        (_, Form::Duration) => "1h0m7s",
        (_, Form::Text) => "some-text",
        (_, Form::List) => "one,two",
    }
}

fn raw_of(args: &[&str]) -> String {
    match flags::read(&strings(args)) {
        Ok(flags::CommandLine::Flags { settings, positional: None, .. }) => {
            format!("{:?}", flags::raw_args(&settings).unwrap())
        }
        other => panic!("{args:?}: {other:?}"),
    }
}

#[test]
fn every_flag_is_read_in_every_spelling() {
    let nothing = raw_of(&[]);
    for flag in FLAGS {
        let name = flag.name;
        let value = sample(flag);
        let wanted = raw_of(&[&format!("--{name}={value}")]);
        assert_ne!(wanted, nothing, "{name}");
        assert_eq!(raw_of(&[&format!("-{name}={value}")]), wanted, "{name}");
        assert_eq!(raw_of(&[&format!("--{name}={value}"), "--"]), wanted, "{name}");
        let repeated =
            raw_of(&[&format!("--{name}={}", second_sample(flag)), &format!("--{name}={value}")]);
        if ["backup-recipient", "backup-include"].contains(&name) {
            assert_eq!(
                repeated,
                raw_of(&[&format!("--{name}={},{value}", second_sample(flag))]),
                "both count: {name}"
            );
        } else {
            assert_eq!(repeated, wanted, "last wins: {name}");
        }
        if flag.form == Form::Bool {
            for on in
                [vec![format!("--{name}")], vec![format!("-{name}")], vec![format!("--{name}=T")]]
            {
                let on: Vec<&str> = on.iter().map(String::as_str).collect();
                assert_eq!(raw_of(&on), raw_of(&[&format!("--{name}=true")]), "{name}");
            }
        } else {
            assert_eq!(raw_of(&[&format!("--{name}"), value]), wanted, "{name}");
            assert_eq!(raw_of(&[&format!("-{name}"), value]), wanted, "{name}");
        }
    }
}

/// A second valid value for the flag.
fn second_sample(flag: &Flag) -> &str {
    match flag.form {
        Form::Bool => "false",
        Form::Number => "1",
        Form::Duration => "1ns",
        _ => sample(flag),
    }
}

#[test]
fn every_flag_is_read_from_its_variable() {
    for flag in FLAGS.iter().filter(|flag| flag.name != "version") {
        let variable = table::variable(flag.name);
        let mut settings = Vec::new();
        let mut notices = Vec::new();
        let env = [(variable.clone(), sample(flag).to_owned())];
        env::read(&env, &mut settings, &mut notices).unwrap();
        let wanted = raw_of(&[&format!("--{}={}", flag.name, sample(flag))]);
        assert_eq!(format!("{:?}", flags::raw_args(&settings).unwrap()), wanted, "{variable}");
        assert_eq!(notices[0].message, "recognized and used environment variable");
    }
}

#[test]
fn every_flag_is_read_from_a_file() {
    for flag in
        FLAGS.iter().filter(|flag| !["version", "config-file", "discovery"].contains(&flag.name))
    {
        let value = sample(flag);
        let value = match flag.form {
            Form::Bool | Form::Number => value.to_owned(),
            Form::Duration => "3607000000000".into(),
            Form::Text => format!("'{value}'"),
            Form::List => format!("[{value}]"),
        };
        let (block, key) = block_and_key(flag.name);
        let text = if block.is_empty() {
            format!("{key}: {value}\n")
        } else {
            format!("{block}:\n  {key}: {value}\n")
        };
        let mut notices = Vec::new();
        let settings = file::parse("FILE", &text, &mut notices).unwrap();
        let wanted = raw_of(&[&format!("--{}={}", flag.name, sample(flag))]);
        assert_eq!(format!("{:?}", flags::raw_args(&settings).unwrap()), wanted, "{text}");
        assert_eq!(notices, [], "{text}");
    }
}

fn block_and_key(name: &str) -> (&'static str, &str) {
    const SECURITY: [&str; 9] = [
        "cert-file",
        "key-file",
        "client-cert-file",
        "client-key-file",
        "client-cert-auth",
        "trusted-ca-file",
        "auto-tls",
        "crl-file",
        "skip-client-san-verification",
    ];
    match name {
        "client-cert-allowed-cn" => ("client-transport-security", "allowed-cn"),
        "client-cert-allowed-hostname" => ("client-transport-security", "allowed-hostname"),
        "client-crl-file" => ("client-transport-security", "crl-file"),
        "peer-cert-allowed-cn" => ("peer-transport-security", "allowed-cn"),
        "peer-cert-allowed-hostname" => ("peer-transport-security", "allowed-hostname"),
        "socket-reuse-port" => ("socket-options", "reuse-port"),
        "socket-reuse-address" => ("socket-options", "reuse-address"),
        "discovery-endpoints" => ("discovery-config", "endpoints"),
        "discovery-token" => ("discovery-config", "token"),
        "discovery-dial-timeout" => ("discovery-config", "dial-timeout"),
        name if SECURITY.contains(&name) => ("client-transport-security", name),
        name => match name.strip_prefix("peer-").filter(|key| SECURITY.contains(key)) {
            Some(key) => ("peer-transport-security", key),
            None => ("", name),
        },
    }
}

#[test]
fn help_lists_all_etcd_flags() {
    // Printed by `etcd --help` of 3.7.3.
    let etcds = "advertise-client-urls auth-token auth-token-ttl auto-compaction-mode auto-compaction-retention auto-tls \
        backend-batch-interval backend-batch-limit backend-bbolt-freelist-type bcrypt-cost bootstrap-defrag-threshold-megabytes \
        cert-file cipher-suites client-cert-allowed-hostname client-cert-auth client-cert-file client-crl-file client-key-file \
        compact-hash-check-time compaction-batch-limit compaction-sleep-interval corrupt-check-time cors data-dir discovery \
        discovery-cacert discovery-cert discovery-dial-timeout discovery-endpoints discovery-fallback \
        discovery-insecure-skip-tls-verify discovery-insecure-transport discovery-keepalive-time discovery-keepalive-timeout \
        discovery-key discovery-password discovery-proxy discovery-request-timeout discovery-srv discovery-srv-name discovery-token \
        discovery-user distributed-tracing-address distributed-tracing-instance-id distributed-tracing-sampling-rate \
        distributed-tracing-service-name downgrade-check-time election-timeout enable-distributed-tracing enable-grpc-gateway \
        enable-log-rotation enable-pprof feature-gates force-new-cluster grpc-keepalive-interval grpc-keepalive-min-time \
        grpc-keepalive-timeout heartbeat-interval host-whitelist initial-advertise-peer-urls initial-cluster initial-cluster-state \
        initial-cluster-token initial-election-tick-advance key-file listen-client-http-urls listen-client-urls listen-metrics-urls \
        listen-peer-urls log-format log-level log-outputs log-rotation-config-json logger max-concurrent-streams max-learners \
        max-request-bytes max-snapshots max-txn-ops max-wals memory-mlock metrics name peer-auto-tls peer-cert-allowed-cn \
        peer-cert-allowed-hostname peer-cert-file peer-client-cert-auth peer-client-cert-file peer-client-key-file peer-crl-file \
        peer-key-file peer-skip-client-san-verification peer-trusted-ca-file pre-vote quota-backend-bytes raft-read-timeout \
        raft-write-timeout self-signed-cert-validity snapshot-catchup-entries snapshot-count socket-reuse-address socket-reuse-port \
        strict-reconfig-check tls-max-version tls-min-version trusted-ca-file unsafe-no-fsync v2-deprecation wal-dir \
        warning-apply-duration warning-unary-request-duration watch-progress-notify-interval";
    let help = help();
    for name in etcds.split_whitespace() {
        assert!(help.contains(&format!("  --{name} ")), "{name}");
    }
    assert_eq!(etcds.split_whitespace().count(), 113);
    assert!(help.contains("--unsafe-no-fsync"));
}

#[test]
fn help_lists_flags_without_effect_last() {
    let help = help();
    let (working, ignored) = help.split_once("\nFlags without effect").unwrap();
    for flag in FLAGS {
        let entry = format!("\n  --{} '", flag.name);
        let counts = [working, ignored].map(|part| part.matches(&entry).count());
        assert_eq!(counts, if flag.no_effect.is_none() { [1, 0] } else { [0, 1] }, "{}", flag.name);
    }
}

#[test]
fn names_are_unique_and_defaults_parse() {
    let names: BTreeSet<&str> = FLAGS.iter().map(|flag| flag.name).collect();
    assert_eq!(names.len(), FLAGS.len());
    for flag in FLAGS.iter().filter(|flag| !flag.default.is_empty()) {
        assert_eq!((flag.check)(flag.default), Ok(()), "{}", flag.name);
    }
}
