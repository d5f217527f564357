//! The models of what is installed on a board. They know no command.
//!
//! ```text
//! pki/          the cluster's CA, its keys and the roster
//! remote/       requests to members, and ssh
//! service/      the systemd service: its state, its settings and its restart
//! journal/      the commands that have not finished
//! k3s/          k3s's installation, and how it relates to the store
//! board.rs      both of those, as one command sees them
//! volumes/      the local volumes, and their copies in restic's repository
//! prerequisites.rs  what a card lacks before k3s can start
//! description/  what a new card needs beside the store
//! backups/      the settings of the backups
//! saved_states.rs  the stores and backups on the disks, and which of them is the furthest
//! lockout.rs    the directories to which the service has lost access
//! remaining.rs  the records of the steps that remain for the owner
//! ```

pub mod backups;
pub mod board;
pub mod description;
pub mod journal;
pub mod k3s;
pub mod lockout;
pub mod pki;
pub mod prerequisites;
pub mod remaining;
pub mod remote;
pub mod saved_states;
pub mod service;
pub mod volumes;
