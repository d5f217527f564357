//! Fuzzes the YAML configuration file. Input: the file's contents.

use std::fs;
use std::path::PathBuf;
use std::sync::LazyLock;

use bramble_core::config::{self, Command, ConfigErrorKind, Program};
use tempfile::TempDir;

use super::flags;

static DIR: LazyLock<TempDir> = LazyLock::new(super::memory_dir);

pub fn run(data: &[u8]) {
    let path = DIR.path().join(format!("{:?}.yml", std::thread::current().id()));
    match read(&path, data) {
        Ok(Command::Serve(config)) => {
            flags::check_config(&config);
            let commented = [b"# a comment changes nothing\n", data].concat();
            match read(&path, &commented) {
                Ok(Command::Serve(other)) => {
                    assert_eq!(format!("{other:?}"), format!("{config:?}"))
                }
                other => panic!("adding a comment changed the outcome to {other:?}"),
            }
        }
        Ok(other) => panic!("unexpected command from a configuration file: {other:?}"),
        Err(ConfigErrorKind::Flags(text)) => assert!(!text.is_empty()),
        Err(other) => panic!("unexpected error kind for a configuration file: {other:?}"),
    }
}

fn read(path: &PathBuf, data: &[u8]) -> Result<Command, ConfigErrorKind> {
    fs::write(path, data).expect("write the temporary file");
    let args = [format!("--config-file={}", path.display())];
    config::read(Program::Bramble, &args, &[]).map_err(|refusal| refusal.cause)
}
