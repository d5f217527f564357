//! Configurations written by kubeadm, RKE2 and installers for older etcd versions.

use super::*;

#[test]
fn kubeadm_flags_are_accepted() {
    let args = "--name=node1 --feature-gates=InitialCorruptCheck=true \
        --listen-client-urls=https://127.0.0.1:2379,https://192.168.1.5:2379 --advertise-client-urls=https://192.168.1.5:2379 \
        --listen-peer-urls=https://192.168.1.5:2380 --initial-advertise-peer-urls=https://192.168.1.5:2380 \
        --initial-cluster=node1=https://192.168.1.5:2380 --data-dir=/var/lib/etcd --snapshot-count=10000 \
        --watch-progress-notify-interval=5s --cert-file=/etc/kubernetes/pki/etcd/server.crt \
        --key-file=/etc/kubernetes/pki/etcd/server.key --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt --client-cert-auth=true \
        --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt --peer-key-file=/etc/kubernetes/pki/etcd/peer.key \
        --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt --peer-client-cert-auth=true \
        --listen-metrics-urls=http://127.0.0.1:2381";
    let args: Vec<&str> = args.split_whitespace().collect();
    let config = config_of(&args);
    assert_eq!(config.notices, []);
    assert!(
        config.initial_corrupt_check
            && config.client_tls.client_cert_auth
            && config.peer_tls.client_cert_auth
    );
    assert_eq!(config.listen_client_urls.iter().map(|u| u.tls).collect::<Vec<_>>(), [true, true]);
    assert_eq!(
        config.listen_metrics_urls[0].addr,
        ListenAddr::Tcp("127.0.0.1:2381".parse().unwrap())
    );
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(5));
    assert_eq!(config.peer_tls.trusted_ca_file, Some("/etc/kubernetes/pki/etcd/ca.crt".into()));
    assert!(config.verify_bootstrap(no_resolver).is_ok());
}

#[test]
fn rke2_file_is_accepted() {
    let config = yaml_config(
        "advertise-client-urls: https://192.168.1.5:2379
client-transport-security:
  cert-file: /tls/server-client.crt
  client-cert-auth: true
  key-file: /tls/server-client.key
  trusted-ca-file: /tls/server-ca.crt
data-dir: /var/lib/rancher/rke2/server/db/etcd
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
heartbeat-interval: 500
initial-advertise-peer-urls: https://192.168.1.5:2380
initial-cluster: node1-5e7a=https://192.168.1.5:2380
initial-cluster-state: new
listen-client-http-urls: https://127.0.0.1:2382
listen-client-urls: https://127.0.0.1:2379,https://192.168.1.5:2379
listen-metrics-urls: http://127.0.0.1:2381
listen-peer-urls: https://127.0.0.1:2380,https://192.168.1.5:2380
log-outputs:
- stderr
logger: zap
name: node1-5e7a
peer-transport-security:
  cert-file: /tls/peer-server-client.crt
  client-cert-auth: true
  key-file: /tls/peer-server-client.key
  trusted-ca-file: /tls/peer-ca.crt
  allowed-cn: [node1, node2]
  skip-client-san-verification: true
snapshot-count: 10000
socket-options:
  reuse-address: true
  reuse-port: true
",
    );
    assert!(
        config.initial_corrupt_check
            && config.socket_reuse_address
            && config.socket_reuse_port
            && config.log.json
    );
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(5));
    assert_eq!(config.client_tls.key_file, Some("/tls/server-client.key".into()));
    assert_eq!(config.peer_tls.allowed_cns, ["node1", "node2"]);
    assert!(config.peer_tls.skip_client_san_verification && config.client_tls.client_cert_auth);
    assert_eq!(config.listen_client_http_urls[0].url, "https://127.0.0.1:2382");
    assert_eq!(config.min_lease_ttl, Duration::from_secs(8));
    assert!(config.verify_bootstrap(no_resolver).is_ok());
}

#[test]
fn deprecated_flags_are_accepted_with_a_notice() {
    let config = config_of(&[
        "--enable-v2",
        "--enable-v2=true",
        "--proxy=off",
        "--proxy-dial-timeout",
        "1000",
        "--max-snapshots=5",
        "--max-snapshots=6",
        "--v2-deprecation=gone",
        "--experimental-enable-lease-checkpoint",
        "--experimental-snapshot-catch-up-entries=77",
        "--experimental-max-learners=2",
        "-vv=3",
        "--snapshot",
        "--auth-token=jwt,pub-key=a,priv-key=b,sign-method=RS256,ttl=10m",
        "--feature-gates=PriorityRequest=true",
    ]);
    assert_eq!((config.snapshot_catchup_entries, config.max_learners), (77, 2));
    let mut ignored = notice_fields(&config, "flag is no longer supported - ignoring");
    ignored.dedup();
    let gone = "enable-v2 proxy-dial-timeout experimental-enable-lease-checkpoint vv snapshot";
    assert_eq!(ignored, gone.split(' ').collect::<Vec<_>>());
    let no_effect =
        config.notices.iter().filter(|notice| notice.message == "flag has no effect in Bramble");
    let no_effect: Vec<&str> = no_effect.map(|notice| notice.fields[0].1.as_str()).collect();
    assert_eq!(no_effect, ["max-snapshots", "proxy", "v2-deprecation"]);
    assert_eq!(
        notice_fields(&config, "feature gate has no effect in Bramble"),
        ["PriorityRequest"]
    );
    assert_eq!(cause_of(&["--proxy=on"], &[]), {
        let why = "the v2 proxy has been removed from etcd: only off is accepted";
        ConfigErrorKind::Usage(format!("invalid value \"on\" for flag -proxy: {why}"))
    });
}
