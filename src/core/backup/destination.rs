//! The place where scheduled backups are stored: a directory or a prefix in an S3 bucket.

use std::fmt;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::directory;
use super::input::WatchedReader;
use super::names::BackupFile;
use super::placement::Placement;
use super::s3::{Bucket, REQUEST_TIMEOUT, Upload};
use super::stream::STALL_TIMEOUT;
use crate::config::{Backups, BucketSettings, Env, lossless};
use crate::error::Fault;
use crate::host;
use crate::pending_file::PendingFile;

/// Where `bramble backup` puts its files in a directory that has others, such as a mount point.
pub const SUBDIRECTORY: &str = "bramble";

/// A flat set of named files. Every operation blocks. `Display` gives the path, or the URL without
/// its options.
#[derive(Clone, Debug)]
pub enum Destination {
    Directory(PathBuf),
    Bucket(Bucket),
}

impl Destination {
    /// Whether `text` starts with a scheme, such as `s3://`.
    pub fn is_url(text: &str) -> bool {
        text.split_once("://")
            .is_some_and(|(scheme, _)| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()))
    }

    /// Parses a path or a URL, without any I/O. `env` has the `AWS_*` variables.
    pub fn parse(text: &str, env: &Env) -> Result<Destination, Fault> {
        if !Destination::is_url(text) {
            return Ok(Destination::Directory(lossless::path(text)));
        }
        let settings = BucketSettings::parse(text, env)
            .map_err(|why| Fault::new(format!("invalid bucket URL: {why}")))?;
        Ok(Destination::Bucket(Bucket::new(settings)))
    }

    /// The destination of a server's backups.
    pub fn of(settings: &Backups) -> Destination {
        match &settings.bucket {
            Some(bucket) => Destination::Bucket(Bucket::new(bucket.clone())),
            None => Destination::Directory(settings.dir.clone()),
        }
    }

    /// Lists the scheduled backups of all members, by member and then oldest first.
    pub fn backups(&self) -> Result<Vec<BackupFile>, Fault> {
        let mut backups = match self {
            Destination::Directory(dir) => directory::list(dir, BackupFile::parse)?,
            Destination::Bucket(bucket) => bucket.list(BackupFile::parse)?,
        };
        backups.sort_unstable();
        Ok(backups)
    }

    /// The subdirectory called `name`.
    pub(super) fn join(&self, name: &str) -> Destination {
        match self {
            Destination::Directory(dir) => Destination::Directory(dir.join(name)),
            Destination::Bucket(bucket) => Destination::Bucket(bucket.join(name)),
        }
    }

    /// Returns what `select` makes of the name and size of each file. A missing directory is empty,
    /// as in a bucket, and so is another program's file in its place.
    pub(super) fn list_if_present<T>(
        &self,
        select: impl Fn(&str, u64) -> Option<T>,
    ) -> Result<Vec<T>, Fault> {
        match self {
            Destination::Directory(dir) => directory::list(dir, select).or_else(|fault| {
                match directory::access(dir, Path::metadata) {
                    Ok(entry) if entry.is_file() => Ok(Vec::new()),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                    _ => Err(fault),
                }
            }),
            Destination::Bucket(bucket) => bucket.list(select),
        }
    }

    /// How long one write to a new file may take.
    pub(super) fn stall_timeout(&self) -> Duration {
        match self {
            Destination::Directory(_) => STALL_TIMEOUT,
            Destination::Bucket(_) => REQUEST_TIMEOUT,
        }
    }

    /// Whether each operation is a request over the network.
    pub(super) fn is_remote(&self) -> bool {
        matches!(self, Destination::Bucket(_))
    }

    /// Whether `other` is the same directory, or the same prefix on the same server.
    pub fn is_same(&self, other: &Destination) -> bool {
        match (self, other) {
            (Destination::Directory(one), Destination::Directory(other)) => one == other,
            (Destination::Bucket(one), Destination::Bucket(other)) => one.is_same(other),
            _ => false,
        }
    }

    /// Whether this is a bucket, a share, a FUSE mount or a network disk, as opposed to a disk of this machine.
    pub fn leaves_board(&self) -> bool {
        match self {
            Destination::Directory(dir) => directory::access(dir, |dir| {
                Ok(host::is_remote(dir) || Placement::is_on_network_disk(dir))
            })
            .unwrap_or(true),
            Destination::Bucket(_) => true,
        }
    }

    /// Whether this is a FUSE mount without a block device, such as rclone's or mergerfs's. Its
    /// program decides where a synced file is, and may keep it on this board.
    pub fn is_unconfirmed(&self) -> bool {
        let Destination::Directory(dir) = self else { return false };
        directory::access(dir, |dir| Ok(host::is_fuse(dir) && host::is_remote(dir)))
            .unwrap_or(false)
    }

    /// The path or URL of the file called `name`, for messages.
    pub fn locate(&self, name: &str) -> String {
        self.local_path(name)
            .map_or_else(|| format!("{self}/{name}"), |path| path.display().to_string())
    }

    /// The path of the file called `name`, unless it has to be downloaded.
    pub fn local_path(&self, name: &str) -> Option<PathBuf> {
        match self {
            Destination::Directory(dir) => Some(dir.join(name)),
            Destination::Bucket(_) => None,
        }
    }

    /// Streams the file called `name`.
    pub fn open(&self, name: &str) -> Result<Box<dyn Read>, Fault> {
        Ok(match self {
            Destination::Directory(dir) => Box::new(directory::open(&dir.join(name))?),
            Destination::Bucket(bucket) => Box::new(bucket.open(name)?),
        })
    }

    /// If this is a URL that ends like the name of a snapshot file, returns the prefix that has the
    /// file, and its name.
    pub(crate) fn split_file(&self) -> Option<(Destination, String)> {
        let Destination::Bucket(bucket) = self else { return None };
        let (parent, name) = bucket.split_last()?;
        let is_file = [".db", ".gz", ".zip", ".age"].iter().any(|suffix| name.ends_with(suffix));
        is_file.then_some((Destination::Bucket(parent), name))
    }

    /// The environment variables that make a server use this destination. For a bucket, they
    /// include its secret keys.
    pub fn variables(&self) -> Result<Vec<(&'static str, String)>, Fault> {
        match self {
            Destination::Directory(_) => {
                Ok(vec![("ETCD_BACKUP_DIR", self.to_string()), ("ETCD_BACKUP_URL", String::new())])
            }
            Destination::Bucket(bucket) => bucket.variables(),
        }
    }

    /// Starts the file called `name`.
    pub(super) fn create(&self, name: &str) -> Result<NewFile, Fault> {
        Ok(match self {
            Destination::Directory(dir) => NewFile::Local(PendingFile::create(&dir.join(name))?),
            Destination::Bucket(bucket) => NewFile::Remote(Box::new(bucket.create(name)?)),
        })
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), Fault> {
        match self {
            Destination::Directory(dir) => directory::remove(&dir.join(name)),
            Destination::Bucket(bucket) => bucket.remove(name),
        }
    }

    /// Finishes `file`, which is called `name`, if `verify` accepts what is read back. Otherwise it
    /// leaves no file, except for an object that could not be read back: that is probably intact,
    /// and may be the only backup.
    pub(super) fn commit(
        &self,
        name: &str,
        file: NewFile,
        verify: &dyn Fn(&mut dyn Read) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        match file {
            NewFile::Local(file) => {
                verify(&mut file.read_back()?)?;
                file.commit()
            }
            NewFile::Remote(upload) => {
                // An object cannot be read before it is complete, nor renamed afterwards.
                upload.finish()?;
                let kept =
                    |fault| Fault::new(format!("{fault}. The upload is kept, but not verified"));
                let mut object = self.open(name).map_err(kept)?;
                let mut download = WatchedReader { reader: &mut object, failure: None };
                match verify(&mut download) {
                    Err(fault) if download.failure.is_some() => Err(kept(fault)),
                    verified => verified.inspect_err(|_| _ = self.remove(name)),
                }
            }
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Destination::Directory(dir) => dir.display().fmt(f),
            Destination::Bucket(bucket) => bucket.fmt(f),
        }
    }
}

/// A file that no listing shows before [`Destination::commit`]. Dropping it discards it.
pub enum NewFile {
    Local(PendingFile),
    Remote(Box<Upload>),
}

impl NewFile {
    /// The id of its multipart upload, once that has begun.
    pub fn upload_id(&self) -> Option<&str> {
        match self {
            NewFile::Local(_) => None,
            NewFile::Remote(upload) => upload.id(),
        }
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            NewFile::Local(file) => file.write(bytes),
            NewFile::Remote(upload) => upload.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_of_a_file_splits_and_keeps_its_options() {
        let env = [
            ("AWS_ACCESS_KEY_ID".to_owned(), "id".to_owned()),
            ("AWS_SECRET_ACCESS_KEY".to_owned(), "secret".to_owned()),
        ];
        let split = |text| Destination::parse(text, &env).unwrap().split_file();
        assert!(
            ["s3://b", "s3://b/pi1", "/mnt/a.db", "./odd://a.db"]
                .into_iter()
                .all(|text| split(text).is_none())
        );
        assert_eq!(
            split("s3://b/a.db").map(|(parent, name)| parent.locate(&name)).unwrap(),
            "s3://b/a.db"
        );
        let (parent, name) =
            split("s3://b/x/a.db.gz.age?endpoint=http://nas:1&ca-file=/ca").unwrap();
        assert_eq!(name, "a.db.gz.age");
        let variables: Vec<_> = parent
            .variables()
            .unwrap()
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let url = "ETCD_BACKUP_URL=s3://b/x?endpoint=http://nas:1&region=us-east-1&path-style=true";
        assert_eq!(
            variables,
            [url, "AWS_ACCESS_KEY_ID=id", "AWS_SECRET_ACCESS_KEY=secret", "AWS_CA_BUNDLE=/ca"]
        );
    }
}
