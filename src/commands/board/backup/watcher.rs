//! Watches the paths of `bramble-files.path`, which systemd does not do while
//! `bramble-files.service` runs.

use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

const PATH_UNIT: &str = include_str!("../../../../systemd/bramble-files.path");

/// The paths that the unit watches.
pub fn unit_paths() -> impl Iterator<Item = &'static Path> {
    PATH_UNIT.lines().filter_map(|line| line.strip_prefix("PathChanged=")).map(Path::new)
}

/// Collects the same events as `PathChanged=`.
pub struct Watcher(OwnedFd);

impl Watcher {
    /// Watches each path, or else its nearest existing ancestor. Returns `None` if inotify is
    /// unavailable.
    pub fn start<'a>(paths: impl IntoIterator<Item = &'a Path>) -> Option<Watcher> {
        let events = WatchFlags::ALL_EVENTS
            - WatchFlags::OPEN
            - WatchFlags::ACCESS
            - WatchFlags::CLOSE_NOWRITE
            - WatchFlags::MODIFY;
        let queue = inotify::init(CreateFlags::CLOEXEC).ok()?;
        for path in paths {
            path.ancestors().find(|path| inotify::add_watch(&queue, *path, events).is_ok());
        }
        Some(Watcher(queue))
    }

    /// Whether anything has changed since the start.
    pub fn has_events(&self) -> bool {
        rustix::io::ioctl_fionread(&self.0).is_ok_and(|bytes| bytes > 0)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::{self, Write};

    use super::*;

    fn notices<T>(watched: &str, action: impl FnOnce(&Path) -> io::Result<T>) -> bool {
        let dir = tempfile::tempdir().unwrap();
        for name in ["file", "other"] {
            // Unlike `fs::write`, this opens no descriptor that another test's child process could
            // inherit and close later.
            rustix::fs::mknodat(
                rustix::fs::CWD,
                dir.path().join(name),
                rustix::fs::FileType::RegularFile,
                0o600.into(),
                0,
            )
            .unwrap();
        }
        let watcher = Watcher::start([dir.path().join(watched).as_path()]).unwrap();
        let _still_open = action(dir.path()).unwrap();
        watcher.has_events()
    }

    #[test]
    fn notices_replacement_removal_and_creation() {
        for watched in ["", "file"] {
            assert!(notices(watched, |dir| fs::rename(dir.join("other"), dir.join("file"))));
            assert!(notices(watched, |dir| fs::remove_file(dir.join("file"))));
        }
        assert!(notices("missing/file", |dir| fs::create_dir(dir.join("missing"))));
    }

    #[test]
    fn ignores_reads_other_files_and_an_open_log() {
        assert!(!notices("", |dir| fs::read(dir.join("file"))));
        assert!(!notices("file", |dir| fs::remove_file(dir.join("other"))));
        assert!(!notices("", |dir| {
            let mut log = File::options().append(true).open(dir.join("file"))?;
            log.write_all(b"line").map(|()| log)
        }));
    }
}
