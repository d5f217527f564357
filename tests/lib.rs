//! Empty. A package needs a library to be its own dev-dependency, which Cargo.toml uses to turn on
//! the feature `testing`.
