//! Auth across restarts, snapshots and backups, with each kind of credential.
