//! Reads a store with a line of progress, or moves it aside and says where to.

use std::path::{Path, PathBuf};

use bramble_core::config::Config;
use bramble_core::error::Fault;
use bramble_core::server::offline::StoppedMember;

use crate::board::machine::store::{self, Aside, Part, Store};
use crate::terminal::Result;
use crate::terminal::progress::with_elapsed;

const READING: &str = "Reading the store";

/// See [`Store::inspect`].
pub fn inspect_store(config: &Config) -> Result<Store> {
    with_elapsed(READING, || Store::inspect(config))
}

/// See [`Store::lock`].
pub fn lock_store(
    data_dir: &Path,
    wal_dir: Option<&Path>,
) -> Result<(Store, Option<StoppedMember>), Fault> {
    with_elapsed(READING, || Store::lock(data_dir, wal_dir))
}

/// See [`Store::of_member`].
pub fn inspect_member(dir: &Path) -> Result<Store, Fault> {
    with_elapsed(READING, || Store::of_member(dir))
}

/// See [`store::move_aside`].
pub fn move_store(
    data_dir: &Path,
    wal_dir: Option<&Path>,
    kind: Aside,
) -> Result<Option<PathBuf>, Fault> {
    store::move_aside(data_dir, wal_dir, kind, &|part, target| {
        let target = target.display();
        match (part, kind) {
            (Part::Member, Aside::Old) => println_escaped!("Moved the old store to {target}."),
            (Part::Member, Aside::Unused) => println_detail!("Moved the unused store to {target}."),
            (Part::Wal, _) => println_escaped!("Moved its WAL to {target}."),
        }
    })
}
