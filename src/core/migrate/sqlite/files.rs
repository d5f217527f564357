//! Opens a database and its WAL file read-only, and detects other processes that use them.
//!
//! A copy may be gzipped, zipped or encrypted, one file per archive. For `state.db.gz`, the WAL is
//! `state.db-wal.gz`, or `state.db-wal` unless a `state.db` is there too. Both are unpacked to
//! temporary files on disk.

use std::fs::{self, File};
use std::io::{self, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::fs::{AtFlags, CWD, linkat};
use rustix::process::{Flock, FlockType, fcntl_getlk};

use crate::error::{Fault, IoContext as _};

/// The length and modification time of a file; `None` if it does not exist.
type Stamp = Option<(u64, Option<SystemTime>)>;

/// Opens a file, and removes any compression and encryption.
pub type Unpack<'a> = &'a dyn Fn(&Path) -> Result<File, Fault>;

/// The extensions that compression and encryption add to a file's name.
const LAYER_EXTENSIONS: [&str; 3] = ["gz", "zip", "age"];

/// An open file whose errors name its path.
pub(super) struct Input {
    file: File,
    pub path: PathBuf,
    pub length: u64,
}

impl Input {
    /// Returns `None` if there is no such file.
    fn open(path: PathBuf) -> Result<Option<Input>, Fault> {
        // Checked first, because opening a FIFO would block.
        let length = match fs::metadata(&path) {
            Ok(metadata) if metadata.is_file() => metadata.len(),
            Ok(_) => return Err(Fault::new(format!("{path:?} is not a regular file"))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Fault::io("open", &path, &error)),
        };
        let file = File::open(&path).at("open", &path)?;
        Ok(Some(Input { file, path, length }))
    }

    /// Wraps `file`, which holds the unpacked contents of `path`.
    fn unpacked(file: File, path: PathBuf) -> Result<Input, Fault> {
        let length = file.metadata().at("unpack", &path)?.len();
        Ok(Input { file, path, length })
    }

    /// Makes the contents available at `target`. An unnamed file is linked, if the file system can
    /// do that. A link to any other file would change the source.
    fn link(&self, target: &Path) -> io::Result<()> {
        let mut file = &self.file;
        let name = format!("/proc/self/fd/{}", file.as_raw_fd());
        if file.metadata()?.nlink() > 0
            || linkat(CWD, name, CWD, target, AtFlags::SYMLINK_FOLLOW).is_err()
        {
            let mut copy = File::options().write(true).create_new(true).mode(0o600).open(target)?;
            file.rewind()?;
            io::copy(&mut file, &mut copy)?;
        }
        Ok(())
    }

    /// Fills `buffer` from `offset`.
    pub fn read(&self, buffer: &mut [u8], offset: u64) -> Result<(), Fault> {
        self.file.read_exact_at(buffer, offset).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                super::corrupt(&format!("{:?} is truncated", self.path))
            }
            _ => Fault::io("read", &self.path, &error),
        })
    }
}

/// The files of one database. The `-shm` file is only an index of the WAL, and is not needed.
pub(super) struct Files {
    pub main: Input,
    pub wal: Option<Input>,
    stamps: [Stamp; 2],
}

impl Files {
    /// Fails if the database is in use or has a hot rollback journal.
    pub fn open(path: &Path) -> Result<Files, Fault> {
        // SQLite keeps the other files beside the target of a symbolic link.
        let path = path.canonicalize().at("resolve", path)?;
        let stamps = stamps(&path);
        let main = Input::open(path.clone())?.ok_or_else(|| Fault::new("the file was removed"))?;
        check_unlocked(&main)?;
        check_not_hot(Input::open(with_suffix(&path, "-journal"))?)?;
        Ok(Files { main, wal: Input::open(with_suffix(&path, "-wal"))?, stamps })
    }

    /// Like [`Files::open`], for a compressed or encrypted database at `path` whose contents are in
    /// `main`.
    pub fn open_packed(path: &Path, main: File, unpack: Unpack<'_>) -> Result<Files, Fault> {
        let open = |suffix| {
            let Some(path) = find_companion(path, suffix) else { return Ok(None) };
            // Refuses anything but a readable regular file.
            Input::open(path.clone())?;
            let file = unpack(&path)
                .map_err(|fault| Fault::new(format!("{path:?}: {}", fault.cause())))?;
            Input::unpacked(file, path).map(Some)
        };
        check_not_hot(open("-journal")?)?;
        Ok(Files {
            main: Input::unpacked(main, path.to_owned())?,
            wal: open("-wal")?,
            stamps: stamps(path),
        })
    }

    /// Gives the files the names in `dir` that SQLite expects. Returns that of the database.
    pub fn link_into(&self, dir: &Path) -> Result<PathBuf, Fault> {
        for (input, name) in [&self.main].into_iter().chain(&self.wal).zip(["db", "db-wal"]) {
            input.link(&dir.join(name)).at("unpack into", dir)?;
        }
        Ok(dir.join("db"))
    }

    /// Fails if another process has opened or changed the database. A reader cannot lock out a
    /// writer in WAL mode, so the caller checks this after its last read.
    pub fn check_unchanged(&self) -> Result<(), Fault> {
        check_unlocked(&self.main)?;
        if stamps(&self.main.path) != self.stamps {
            return Err(Fault::new(
                "it changed while it was read. Stop k3s or kine, and keep it from restarting",
            ));
        }
        Ok(())
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.to_owned();
    path.as_mut_os_string().push(suffix);
    path
}

/// Finds the file with `suffix` that belongs to a packed database. For `state.db.gz.age` and
/// `-wal`, that is `state.db-wal.gz.age`, `state.db-wal.gz` or `state.db-wal`.
fn find_companion(packed: &Path, suffix: &str) -> Option<PathBuf> {
    let mut plain = packed.to_owned();
    let mut extensions = String::new();
    while let Some(extension) =
        LAYER_EXTENSIONS.into_iter().find(|known| plain.extension() == Some(known.as_ref()))
    {
        extensions.insert_str(0, &format!(".{extension}"));
        plain.set_extension("");
    }
    loop {
        let companion = with_suffix(&plain, &format!("{suffix}{extensions}"));
        let owner = with_suffix(&plain, &extensions);
        // The WAL of another copy of the database, such as the live one, would corrupt this one.
        if companion.exists() && (owner == packed || !owner.exists()) {
            return Some(companion);
        }
        extensions.truncate(extensions.rfind('.')?);
    }
}

fn stamps(path: &Path) -> [Stamp; 2] {
    ["", "-wal"].map(|suffix| {
        fs::metadata(with_suffix(path, suffix)).ok().map(|file| (file.len(), file.modified().ok()))
    })
}

/// In WAL mode, every connection holds a POSIX read lock on the database for as long as it is open.
fn check_unlocked(main: &Input) -> Result<(), Fault> {
    match fcntl_getlk(&main.file, &Flock::from(FlockType::WriteLock)) {
        Ok(None) => Ok(()),
        Ok(Some(Flock { pid, .. })) => {
            // A process in another pid namespace has no pid here.
            let holder = pid.map_or("another process".to_owned(), |pid| {
                format!("process {}", pid.as_raw_nonzero())
            });
            Err(Fault::new(format!("it is in use by {holder}. Stop k3s or kine first")))
        }
        Err(error) => Err(Fault::io("check the locks of", &main.path, &error.into())),
    }
}

/// A rollback journal is hot unless it is empty or its header is zeroed. The database then holds
/// half a transaction.
fn check_not_hot(journal: Option<Input>) -> Result<(), Fault> {
    let Some(journal) = journal.filter(|journal| journal.length > 0) else { return Ok(()) };
    let mut first = [0];
    journal.read(&mut first, 0)?;
    if first == [0] {
        return Ok(());
    }
    Err(Fault::new(format!(
        "it has the hot rollback journal {:?}, so a transaction is unfinished. Start and stop k3s or kine once, which rolls \
         it back",
        journal.path
    )))
}
