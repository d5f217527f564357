//! Finds the files without which Kubernetes cannot use a backup.
//!
//! Only root can read them, so systemd passes them to the service as credentials, which it copies at each start.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::error::Fault;
use crate::host::crc32c::crc32c;
use crate::terminal::Exit;

/// The token with which k3s encrypts its CAs in the store.
pub const K3S_TOKEN: &str = "/var/lib/rancher/k3s/server/token";
/// kubeadm's CAs, certificates and service account key.
pub const KUBEADM_PKI: &str = "/etc/kubernetes/pki";
/// With a number, the extension of a file that a restore has replaced. Such files are not carried.
pub const KEPT_EXTENSION: &str = "before-restore-";

/// The start of the names of the credentials.
const CREDENTIAL_PREFIX: &str = "backup-file-";
/// The directory in which the running service has its credentials.
const CREDENTIALS_DIR: &str = "/run/credentials/bramble.service";
/// The most bytes in all files. systemd does not start a service with more than 1 MiB of credentials.
const MAX_BYTES: u64 = 256 << 10;
/// The most files. kubeadm writes 22.
const MAX_FILES: usize = 64;
/// The directory levels that are searched: the PKI directory, and `etcd` within it.
const MAX_DEPTH: u8 = 2;

/// The paths of the files to carry, sorted. They need no quoting in a unit file or a list.
pub struct Carried(Vec<String>);

impl Carried {
    /// Finds the files that this board has.
    pub fn find() -> Result<Carried, Exit> {
        let mut files = Vec::new();
        [K3S_TOKEN, KUBEADM_PKI].into_iter().try_for_each(|path| collect(Path::new(path), MAX_DEPTH, &mut files))?;
        files.sort();
        if files.len() > MAX_FILES || files.iter().map(|(_, bytes)| bytes).sum::<u64>() > MAX_BYTES {
            return Err(Exit::error(format!(
                "{KUBEADM_PKI} has more than the {MAX_FILES} files or {} KiB that a backup carries: move other files out of it",
                MAX_BYTES >> 10
            )));
        }
        Ok(Carried(files.into_iter().map(|(path, _)| path).collect()))
    }

    /// Each file's path, and the name of its credential.
    pub fn credentials(&self) -> impl Iterator<Item = (&str, String)> {
        self.0.iter().map(|path| (path.as_str(), format!("{CREDENTIAL_PREFIX}{:08x}", crc32c(path.as_bytes()))))
    }

    /// Whether the running service has the present contents of all files.
    pub fn is_loaded(&self) -> bool {
        self.credentials().all(|(path, name)| fs::read(path).ok() == fs::read(Path::new(CREDENTIALS_DIR).join(name)).ok())
    }

    /// Prints what backups carry.
    pub fn report(&self) {
        let places = [K3S_TOKEN, KUBEADM_PKI].into_iter().filter(|place| self.0.iter().any(|path| path.starts_with(place)));
        match places.collect::<Vec<_>>().join(" and ").as_str() {
            "" => println_lossy!("No k3s token or kubeadm PKI was found. After installing Kubernetes, run: sudo bramble backup"),
            places => println_lossy!("They carry {places}. After a change there, run: sudo bramble backup"),
        }
    }
}

/// The entries of `ETCD_BACKUP_INCLUDE` that the operator has added.
pub fn other_includes(list: Option<&str>) -> Vec<String> {
    let is_other = |entry: &&str| !entry.contains(&format!("={CREDENTIAL_PREFIX}"));
    list.into_iter().flat_map(|list| list.split(',')).filter(is_other).map(str::to_owned).collect()
}

/// Appends the paths and sizes of the files at `path`, and up to `depth` levels below it.
fn collect(path: &Path, depth: u8, files: &mut Vec<(String, u64)>) -> Result<(), Fault> {
    let failed = |error| Fault::io("read", path, &error);
    let metadata = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        metadata => metadata.map_err(failed)?,
    };
    if metadata.is_dir() && depth > 0 {
        return fs::read_dir(path)
            .map_err(failed)?
            .try_for_each(|entry| collect(&entry.map_err(failed)?.path(), depth - 1, files));
    }
    let text = path.to_string_lossy();
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-+@".contains(&byte));
    if !metadata.is_file() || !is_plain {
        println_escaped!("Warning: backups cannot carry {text}, because of its name, depth or type.");
    } else if !text.contains(&format!(".{KEPT_EXTENSION}")) {
        files.push((text.into_owned(), metadata.len()));
    }
    Ok(())
}
