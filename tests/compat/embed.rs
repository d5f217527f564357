//! The crate `bramble`, as a program that embeds it uses it.

use std::fs;
use std::sync::Arc;

use bramble::config::{self, Command, Config, Program};
use bramble::embed::{Host, Metered, Server};
use bramble::error::Fault;

#[path = "../../src/embed/example.rs"]
mod example;

#[test]
fn embedding_example_reads_its_write() {
    let dir = tempfile::tempdir().unwrap();
    let found = example::put_and_get(dir.path().to_str().unwrap()).unwrap();
    assert_eq!((&found.value[..], found.version), (&b"hello"[..], 1));
    assert!(dir.path().join("member/snap/db").exists());
}

fn config_of(flags: &[String]) -> Config {
    match config::read(Program::Bramble, flags, &[]).unwrap() {
        Command::Serve(config) => *config,
        other => panic!("{other:?}"),
    }
}

fn start(config: &Config) -> Result<Server, Fault> {
    Server::start(config, Host::real(), Arc::new(Metered))
}

#[test]
fn embedded_member_obeys_on_corruption_stop() {
    let dir = tempfile::tempdir().unwrap();
    example::put_and_get(dir.path().to_str().unwrap()).unwrap();
    let checkpoint = dir.path().join("member/snap/db");
    let damaged = vec![0xA5; fs::read(&checkpoint).unwrap().len()];
    fs::write(&checkpoint, &damaged).unwrap();
    let data_dir = format!("--data-dir={}", dir.path().display());

    let stopping = config_of(&[data_dir.clone(), "--on-corruption=stop".into()]);
    let fault = start(&stopping).err().expect("the member repaired itself");
    assert!(fault.is_corruption(), "{fault}");
    assert!(fs::read(&checkpoint).unwrap() == damaged, "the checkpoint has changed");

    // Without the flag, the member rebuilds its checkpoint from the WAL.
    let server = start(&config_of(&[data_dir])).unwrap();
    assert!(server.handle().revision() >= 2);
    server.stop();
    server.wait().unwrap();
}

#[test]
fn embedded_member_refuses_what_only_the_whole_server_does() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let common = [
        format!("--data-dir={}", data.display()),
        format!("--backup-dir={}", dir.path().display()),
    ];
    for flag in ["--restore-if-empty", "--discovery-srv=example.test"] {
        let config = config_of(&[&common[..], &[flag.into()]].concat());
        let fault = start(&config).err().expect("the member started empty");
        assert!(fault.to_string().contains("call cli::serve"), "{fault}");
        assert!(!data.exists());
    }
}
