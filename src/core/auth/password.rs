//! Password hashes, as Go's bcrypt package writes them. Hashing takes tens of milliseconds or more.
//!
//! Each step of `--bcrypt-cost` (4 to 31, default 10) doubles the time of a login. Logins use at
//! most half of the cores.

use super::AuthError;

/// bcrypt ignores everything after this many bytes, so longer passwords cannot be set.
const MAX_PASSWORD_BYTES: usize = 72;

/// Hashes `password` with 2^`cost` rounds. `cost` must be 4 to 31.
pub fn hash(password: &str, cost: u32, salt: [u8; 16]) -> Result<String, AuthError> {
    if password.len() > MAX_PASSWORD_BYTES {
        return Err(AuthError::PasswordTooLong);
    }
    let parts = bcrypt::hash_with_salt(password, cost, salt).expect("the cost is in range");
    Ok(parts.format_for_version(bcrypt::Version::TwoA))
}

/// Whether `password` matches `hash`. A malformed hash matches nothing.
pub fn verify(password: &str, hash: &[u8]) -> bool {
    str::from_utf8(hash).is_ok_and(|hash| bcrypt::verify(password, hash).unwrap_or(false))
}
