//! End-to-end tests of the binary: its API, commands, startup and clusters of processes.

mod api;
pub mod backup;
mod boards;
mod cli;
mod cluster;
mod commands;
mod seed;
mod serving;
