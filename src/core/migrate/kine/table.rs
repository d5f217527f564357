//! The queries of kine's table.

use std::collections::BTreeMap;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, OptionalExtension};

use super::row::{MAX_REVISION, Row};
use crate::error::Fault;
use crate::migrate::sqlite::{corrupt, unreadable};

/// The table's columns, in order.
const COLUMNS: &str =
    "id, name, created, deleted, create_revision, prev_revision, lease, value, old_value";
/// `old_value` repeats an earlier row, so only its length is read, which counts as progress.
const SELECT: &str = "SELECT name, created, deleted, create_revision, prev_revision, lease, value, \
                      rowid, octet_length(old_value), id IS rowid FROM kine";

/// Receives the id and the meaning of a row.
type Visitor<'a> = &'a mut dyn FnMut(i64, Row<'_>) -> Result<(), Fault>;

/// Fails unless the database has the table, with the known columns.
pub(super) fn check_schema(connection: &Connection) -> Result<(), Fault> {
    if !connection.table_exists(None, "kine").map_err(unreadable)? {
        return Err(Fault::new(
            "it is an SQLite database without the table `kine`, so k3s did not write it",
        ));
    }
    let query = "SELECT group_concat(name, ', ') = ?1 FROM pragma_table_info('kine')";
    if !connection.query_row(query, [COLUMNS], |row| row.get::<_, bool>(0)).map_err(unreadable)? {
        return Err(Fault::new(format!(
            "its table `kine` has an unknown schema. This release reads the columns {COLUMNS}"
        )));
    }
    Ok(())
}

/// The highest id that kine has issued, or 0 if that is not recorded. Clients may know it even if
/// its row has been deleted, so it must not be used again.
pub(super) fn last_issued_id(connection: &Connection) -> Result<i64, Fault> {
    if !connection.table_exists(None, "sqlite_sequence").map_err(unreadable)? {
        return Ok(0);
    }
    let query = "SELECT seq FROM sqlite_sequence WHERE name = 'kine' ORDER BY seq DESC";
    let id = connection.query_row(query, [], |row| Ok(row.get_ref(0)?.as_i64().ok()));
    match id.optional().map_err(unreadable)? {
        None => Ok(0),
        Some(Some(id)) if id <= MAX_REVISION => Ok(id),
        Some(_) => Err(corrupt("sqlite_sequence has a value that kine does not write")),
    }
}

/// Visits every row, in the order of the ids. `progress` receives the bytes read so far.
pub(super) fn scan(
    connection: &Connection,
    progress: &dyn Fn(u64),
    visit: Visitor<'_>,
) -> Result<(), Fault> {
    let mut query = connection.prepare(&format!("{SELECT} ORDER BY rowid")).map_err(unreadable)?;
    let mut rows = query.query([]).map_err(unreadable)?;
    let has_text_names = has_text_names(connection).map_err(unreadable)?;
    let mut previous = None;
    let mut done = 0;
    while let Some(row) = rows.next().map_err(unreadable)? {
        let (id, parsed, bytes) = read(row)?;
        if has_text_names && matches!(row.get_ref_unwrap(0), ValueRef::Integer(_)) {
            return Err(corrupt(&format!("row {id} has a number in a column of text")));
        }
        if previous.replace(id) >= Some(id) {
            return Err(corrupt(&format!("row {id} is out of order")));
        }
        done += bytes;
        progress(done);
        visit(id, parsed)?;
    }
    Ok(())
}

/// Whether SQLite stores every name as text. Older versions of kine declare the column as INTEGER.
fn has_text_names(connection: &Connection) -> rusqlite::Result<bool> {
    let query = "SELECT type LIKE 'TEXT' FROM pragma_table_info('kine') WHERE name = 'name'";
    connection.query_row(query, [], |row| row.get(0))
}

/// Like [`scan`], for the rows whose ids are the keys of `wanted`. It reads only their pages.
pub(super) fn look_up(
    connection: &Connection,
    wanted: &BTreeMap<i64, i64>,
    progress: &dyn Fn(u64),
    visit: Visitor<'_>,
) -> Result<(), Fault> {
    let mut query =
        connection.prepare(&format!("{SELECT} WHERE rowid = ?1")).map_err(unreadable)?;
    let mut done = 0;
    for id in wanted.keys() {
        let mut rows = query.query([id]).map_err(unreadable)?;
        let row = rows.next().map_err(unreadable)?;
        let (_, row, bytes) =
            read(row.ok_or_else(|| corrupt(&format!("row {id} cannot be found by its id")))?)?;
        done += bytes;
        progress(done);
        visit(*id, row)?;
    }
    Ok(())
}

/// The id, the meaning and the approximate size of a result of [`SELECT`].
fn read<'a>(row: &'a rusqlite::Row<'_>) -> Result<(i64, Row<'a>, u64), Fault> {
    let columns = std::array::from_fn(|index| row.get_ref_unwrap(index));
    let id = row.get(columns.len()).map_err(unreadable)?;
    let old_bytes: Option<u32> = row.get(columns.len() + 1).map_err(unreadable)?;
    // A table that was rebuilt by hand may keep the revisions in an ordinary column.
    if !row.get::<_, bool>(columns.len() + 2).map_err(unreadable)? {
        return Err(Fault::new(
            "its table `kine` has an unknown schema: `id` is not the primary key",
        ));
    }
    let length = |column: &ValueRef<'_>| column.as_bytes().map_or(1, |bytes| bytes.len() as u64);
    let bytes = columns.iter().map(length).sum::<u64>() + u64::from(old_bytes.unwrap_or(0));
    Ok((id, Row::parse(id, columns)?, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_that_differs_from_the_rowid_is_refused() {
        let connection = Connection::open_in_memory().unwrap();
        let fill = format!(
            "CREATE TABLE kine ({COLUMNS}); INSERT INTO kine VALUES (7, '/a', 1, 0, 0, 0, 0, X'00', NULL)"
        );
        connection.execute_batch(&fill).unwrap();
        let fault = scan(&connection, &|_| {}, &mut |_, _| Ok(())).unwrap_err();
        assert!(fault.to_string().contains("`id` is not the primary key"), "{fault}");
    }
}
