//! The CAs that are trusted when no CA file is configured, found as Go finds them on Linux.
//!
//! They are those of one bundle and those of every file in a list of directories. `SSL_CERT_FILE`
//! replaces only the bundle, and `SSL_CERT_DIR` only the directories.

use std::path::PathBuf;
use std::{env, fs};

use super::pem;
use super::x509::TrustStore;

/// Where distributions keep their bundle. The first readable one is used.
const BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// The default of `SSL_CERT_DIR`.
const DIRECTORIES: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

/// Loads the system's CAs. Unreadable files and unusable certificates are skipped.
pub fn load() -> TrustStore {
    let files = bundle()
        .into_iter()
        .chain(files_in_directories().into_iter().filter_map(|path| fs::read(path).ok()));
    let blocks = files
        .flat_map(|file| pem::blocks(&file))
        .filter(|block| block.label == "CERTIFICATE" && !block.has_headers);
    let mut trusted = TrustStore::default();
    for block in blocks {
        let _ = trusted.add(block.der.into());
    }
    trusted
}

fn bundle() -> Option<Vec<u8>> {
    let Some(path) = env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty()) else {
        return BUNDLES.iter().find_map(|path| fs::read(path).ok());
    };
    fs::read(&path).inspect_err(|error| log::warn!(path:% = path.display(), error:% = error; "cannot read SSL_CERT_FILE")).ok()
}

fn files_in_directories() -> Vec<PathBuf> {
    let list = env::var_os("SSL_CERT_DIR")
        .filter(|list| !list.is_empty())
        .unwrap_or_else(|| DIRECTORIES.into());
    let entries =
        env::split_paths(&list).filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    // `openssl rehash` adds a link to each file of the same directory.
    let is_alias = |path: &PathBuf| {
        fs::read_link(path)
            .is_ok_and(|target| !target.as_os_str().as_encoded_bytes().contains(&b'/'))
    };
    entries.map(|entry| entry.path()).filter(|path| !is_alias(path) && path.is_file()).collect()
}
