//! Reads the intact rows of a corrupt checkpoint file, without LMDB.

use std::cell::Cell;
use std::fs::File;
use std::path::Path;

use super::check::check_readable;
use super::meta::Meta;
use super::parts::Joiner;
use super::table::{Table, verify_checksum};
use crate::error::Fault;

/// One committed version of a checkpoint file. LMDB keeps the last two, which share their unchanged
/// pages.
pub(crate) struct Commit<'a> {
    path: &'a Path,
    meta: Meta,
}

/// An item that [`Commit::scan`] yields.
pub(crate) enum Salvaged<'a> {
    /// A row with a valid checksum: table, key and value.
    Row(Table, &'a [u8], &'a [u8]),
    /// An unknown number of rows is unreadable here.
    Gap,
}

impl Commit<'_> {
    /// The versions of the file whose meta page is intact, newest first.
    pub fn list(path: &Path) -> Vec<Commit<'_>> {
        let metas = File::open(path).map(|file| Meta::readable(path, &file)).unwrap_or_default();
        metas.into_iter().map(|meta| Commit { path, meta }).collect()
    }

    /// Visits rows and gaps in key order.
    ///
    /// # Errors
    /// Any error of `visit`, or corruption that cannot be narrowed to a gap, such as an unreadable root page.
    pub fn scan(&self, visit: &mut dyn FnMut(Salvaged<'_>) -> Result<(), Fault>) -> Result<(), Fault> {
        let (in_gap, mut joiner) = (Cell::new(false), Joiner::default());
        let mut each = |key: &[u8], stored: &[u8]| {
            let table = key.first().copied().and_then(Table::from_prefix);
            let Some((table, value)) = table.zip(verify_checksum(key, stored)) else {
                in_gap.set(true);
                return Ok(());
            };
            // If the previous row lacks its last part, the second attempt starts a new row with
            // this entry.
            for _ in 0..2 {
                if let Ok(row) = joiner.take(key, value) {
                    let Some((key, value)) = row else { return Ok(()) };
                    if in_gap.take() {
                        visit(Salvaged::Gap)?;
                    }
                    return visit(Salvaged::Row(table, &key[1..], value));
                }
                in_gap.set(true);
                joiner = Joiner::default();
            }
            Ok(())
        };
        check_readable(self.path, self.meta, &mut each, &|| in_gap.set(true))?;
        if in_gap.get() || joiner.end().is_err() { visit(Salvaged::Gap) } else { Ok(()) }
    }
}
