//! `docs/moving.sh`, which copies the keys of any server with etcd's API.

use std::process::Command;

use crate::support::command::{Output, Running};
use crate::support::kubernetes::kine::{BOOTSTRAP_KEY, Kine};
use crate::support::requests::*;
use crate::support::{Client, Server, under_test};

fn run_script(from: &str, to: &Server) -> Output {
    let mut command = Command::new("sh");
    command
        .args([concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/moving.sh"), from, &to.url()])
        .env("CLIENT", under_test());
    Running::start(command, "").finish()
}

fn assert_copies_what_k3s_needs(source: &Client, url: &str) {
    let kept: [(&str, &[u8]); 2] =
        [(BOOTSTRAP_KEY, b"\0\xffCAs"), ("/registry/pods/default/web", b"pod")];
    for (key, value) in kept.into_iter().chain([("/registry/events/default/web.1", &b"event"[..])])
    {
        source.call(&put(key, value));
    }
    let target = Server::builder().start();
    run_script(url, &target).success();
    let mut copied = target.client().call(&everything()).kvs;
    copied.retain(|kv| kv.key != "/registry/health");
    assert_eq!(
        Vec::from_iter(copied.iter().map(|kv| (str::from_utf8(&kv.key).unwrap(), &kv.value[..]))),
        kept
    );
    run_script(url, &target).failure(1, "already has keys");
}

#[test]
fn script_copies_the_objects_and_the_bootstrap_key() {
    let source = Server::builder().start();
    assert_copies_what_k3s_needs(&source.client(), &source.url());
}

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_script_copies_from_kine() {
    let kine = Kine::start();
    assert_copies_what_k3s_needs(&kine.client(), &format!("http://127.0.0.1:{}", kine.port()));
}
