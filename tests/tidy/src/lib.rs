//! Reads Bramble's source as text, for the checks in this package's `tests` and for the run of the
//! mutation guards.

pub mod guards;

use std::path::Path;

/// The root of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this package is in tests/tidy")
}
