//! Users and roles in the buckets of etcd's database.

use prost::Message;

use super::schema::{AUTH, AUTH_ENABLED, AUTH_ROLES, AUTH_USERS, corrupt};
use crate::auth::{AuthState, StoredAuth};
use crate::bbolt::{Builder, Database};
use crate::error::Fault;

/// Key in [`AUTH`]: the auth revision, big-endian.
const AUTH_REVISION: &[u8] = b"authRevision";

/// Reads the auth state. Missing buckets count as empty.
pub(crate) fn read(database: &Database) -> Result<AuthState, Fault> {
    let is_enabled = database.get(AUTH, AUTH_ENABLED)?.is_some_and(|flag| flag != [0]);
    let revision = match database.get(AUTH, AUTH_REVISION)? {
        Some(bytes) => u64::from_be_bytes(
            bytes[..].try_into().map_err(|_| corrupt("the auth revision is malformed"))?,
        ),
        None => 0,
    };
    let users = read_bucket(database, AUTH_USERS)?;
    let roles = read_bucket(database, AUTH_ROLES)?;
    AuthState::from_stored(StoredAuth { is_enabled, revision, users, roles }).map_err(corrupt)
}

fn read_bucket<M: Message + Default>(database: &Database, bucket: &[u8]) -> Result<Vec<M>, Fault> {
    let mut messages = Vec::new();
    database.scan(bucket, &mut |_, value| {
        messages.push(M::decode(value).map_err(|_| corrupt("a user or role cannot be decoded"))?);
        Ok(())
    })?;
    Ok(messages)
}

/// Writes the three auth buckets, or nothing if auth was never used.
pub(super) fn write(auth: &AuthState, builder: &mut Builder<'_>) -> Result<(), Fault> {
    if !auth.is_used() {
        return Ok(());
    }
    let StoredAuth { is_enabled, revision, users, roles } = auth.to_stored();
    builder.put(AUTH_ENABLED, &[is_enabled.into()])?;
    builder.put(AUTH_REVISION, &revision.to_be_bytes())?;
    builder.end_bucket(AUTH)?;
    roles.iter().try_for_each(|role| builder.put(&role.name, &role.encode_to_vec()))?;
    builder.end_bucket(AUTH_ROLES)?;
    users.iter().try_for_each(|user| builder.put(&user.name, &user.encode_to_vec()))?;
    builder.end_bucket(AUTH_USERS)
}
