//! End-to-end tests of the binary: its API, commands, startup and clusters of processes.

mod api;
mod auth;
pub mod backup;
mod boards;
mod cli;
mod cluster;
mod commands;
mod concurrency;
mod discovery;
mod dns;
pub mod etcd_directory;
mod health;
mod migrate;
mod operation;
mod recovery;
mod seed;
mod serving;
