//! The `migrate` command.
