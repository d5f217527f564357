//! Advertised URLs and `--initial-cluster`.

use super::*;

#[test]
fn wildcard_listener_advertises_default_host() {
    let config = config_of(&["--name=n", "--listen-peer-urls=http://0.0.0.0:2390"]);
    assert_eq!(config.initial_advertise_peer_urls, ["http://192.168.7.9:2390"]);
    assert_eq!(config.initial_cluster[0].1, ["http://192.168.7.9:2390"]);
    assert_eq!(notice_fields(&config, "detected default host for advertise"), ["192.168.7.9"]);
    let config = yaml_config("listen-client-urls: http://0.0.0.0:2379\n");
    assert_eq!(config.advertise_client_urls, ["http://192.168.7.9:2379"]);
}

#[test]
fn initial_cluster_must_list_this_member() {
    let fault =
        |args: &[&str]| config_of(args).verify_bootstrap(no_resolver).unwrap_err().to_string();
    assert!(config_of(&[]).verify_bootstrap(no_resolver).is_ok());
    assert_eq!(
        fault(&["--initial-cluster=a=http://localhost:2380"]),
        "couldn't find local name \"default\" in the initial cluster configuration"
    );
    assert_eq!(
        fault(&["--initial-cluster="]),
        "couldn't find local name \"default\" in the initial cluster configuration"
    );
    assert_eq!(
        fault(&["--initial-cluster=default=http://localhost:1"]),
        "--initial-cluster has default=http://localhost:1 but missing from --initial-advertise-peer-urls=http://localhost:2380 \
         (resolved urls: \"http://localhost:2380\" != \"http://localhost:1\")"
    );
    assert_eq!(
        fault(&["--initial-cluster=default=http://localhost:2380,b=http://localhost:2380"]),
        "initial cluster b=http://localhost:2380,default=http://localhost:2380 has duplicate url"
    );
    let two = "--initial-advertise-peer-urls=http://localhost:2380,http://localhost:2381";
    let text = "--initial-advertise-peer-urls has http://localhost:2381 but missing from --initial-cluster=\
                default=http://localhost:2380,default=http://localhost:2381";
    assert_eq!(fault(&[two, "--initial-cluster=default=http://localhost:2380"]), text);
    // A joining member's URLs were registered by `member add`, so only its name is checked.
    let joins =
        ["--initial-cluster-state=existing", "--initial-cluster=default=http://localhost:1"];
    assert!(config_of(&joins).verify_bootstrap(no_resolver).is_ok());
}

#[test]
fn differing_urls_are_resolved() {
    let args = [
        "--initial-cluster=default=http://node1:2380",
        "--initial-advertise-peer-urls=http://10.0.0.1:2380",
    ];
    let config = config_of(&args);
    let resolver = |host: &str| match host {
        "node1:2380" => Ok(vec!["10.0.0.1:2380".to_owned()]),
        other => Err(format!("no {other}")),
    };
    assert!(config.verify_bootstrap(resolver).is_ok());
    assert!(
        config
            .verify_bootstrap(no_resolver)
            .unwrap_err()
            .to_string()
            .contains("(failed to resolve node1:2380)")
    );
}
