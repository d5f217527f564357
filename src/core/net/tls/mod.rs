//! TLS for inbound and outbound connections, configured by the files of a [`Tls`].
//!
//! The files are checked before each handshake and reloaded if they have changed, so certificates,
//! keys, CAs and revocation lists can be rotated without a restart. If the new files are invalid or
//! do not match, the error is logged and the previous configuration, including its revocations,
//! stays in use. Rotation writes a certificate and its key one after the other, and clients must
//! not be rejected in between.

mod address;
mod auto;
mod clients;
mod connector;
mod expiry;
mod explain;
mod files;
pub mod key_list;
pub(crate) mod keys;
mod names;
pub mod pem;
mod policy;
mod revocable;
mod revocation;
mod secp521r1;
mod servers;
mod system_cas;
mod x509;

use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use futures_rustls::LazyConfigAcceptor;
use rustls::ServerConfig;
use smol::lock::Semaphore;

use self::revocable::{RevocationMonitor, remote_keys};
use super::stream::Stream;
use crate::config::Tls;
use crate::error::Fault;

pub(crate) use auto::with_auto_certificate;
pub use connector::TlsConnector;
pub(crate) use expiry::{Expiry, expiries, expiry_warnings, monitor_expiry};
pub(crate) use explain::explain_connect_error;
pub use explain::{Role, explain};
pub use files::client_config;
pub(crate) use policy::AccessPolicy;
pub(crate) use revocable::revoked_key_prefixes;

/// The ALPN token by which a client asks for the member that it has dialed, and is never relayed.
/// No server selects it.
pub const NO_RELAY_PROTOCOL: &[u8] = b"bramble-direct";

/// How many handshakes of one acceptor may sign at once. It leaves cores for established
/// connections when many clients reconnect.
const MAX_CONCURRENT_SIGNATURES: usize = 2;

/// Performs the server side of TLS handshakes.
pub struct TlsAcceptor {
    files: Arc<Reloadable<ServerConfig>>,
    revocations: Option<Arc<RevocationMonitor>>,
    /// Whether a client's certificate must match the address from which it connects.
    checks_address: bool,
    role: Role,
    /// Holds [`MAX_CONCURRENT_SIGNATURES`] permits.
    signers: Arc<Semaphore>,
}

/// A rustls configuration that is rebuilt when its files change.
struct Reloadable<C> {
    tls: Tls,
    /// The purpose of the files, as named in messages.
    purpose: &'static str,
    build: fn(&Tls) -> Result<Arc<C>, String>,
    /// The files' versions at the last load, whether or not it succeeded. A reload holds this lock,
    /// and may block on the disk.
    file_versions: Mutex<Vec<Option<FileVersion>>>,
    loaded: Mutex<Loaded<C>>,
}

/// The result of the last successful load.
struct Loaded<C> {
    config: Arc<C>,
    expiries: Vec<Expiry>,
    policy: Option<AccessPolicy>,
}

impl<C> Loaded<C> {
    fn new(config: Arc<C>, tls: &Tls) -> Loaded<C> {
        Loaded { config, expiries: expiry::read(tls), policy: policy::read(tls) }
    }
}

/// The metadata by which a change to a file is detected.
#[derive(PartialEq, Eq)]
struct FileVersion {
    device: u64,
    inode: u64,
    length: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

/// The application protocol that a client negotiated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// None was negotiated. The server detects it from the first bytes.
    Unsaid,
    /// HTTP/2, negotiated by ALPN.
    Http2,
    /// HTTP/1.1, negotiated by ALPN.
    Http1,
}

/// An accepted connection after its TLS handshake, if it needs one.
pub struct Negotiated {
    /// The decrypted stream.
    pub stream: Stream,
    /// Whether the connection uses TLS.
    pub tls: bool,
    /// The protocol negotiated by ALPN.
    pub protocol: Protocol,
    /// The client's verified common name, if `--client-cert-auth` makes it an identity.
    pub common_name: Option<String>,
}

impl TlsAcceptor {
    /// Loads the TLS files of a client listener. The fault names the file and the problem.
    pub fn new(tls: &Tls) -> Result<Arc<TlsAcceptor>, Fault> {
        TlsAcceptor::load(tls, Role::ClientListener, "client and metrics listeners")
    }

    /// Like [`TlsAcceptor::new`], for a peer listener. A peer's certificate must also match its
    /// source address, unless `--peer-skip-client-san-verification` is set.
    pub(crate) fn for_peers(tls: &Tls) -> Result<Arc<TlsAcceptor>, Fault> {
        TlsAcceptor::load(tls, Role::PeerListener, "peer listeners")
    }

    fn load(tls: &Tls, role: Role, purpose: &'static str) -> Result<Arc<TlsAcceptor>, Fault> {
        let files = Reloadable::new(tls, purpose, files::server_config)?;
        let checks_address = role == Role::PeerListener && !tls.skip_client_san_verification;
        let signers = Arc::new(Semaphore::new(MAX_CONCURRENT_SIGNATURES));
        Ok(Arc::new(TlsAcceptor {
            files,
            revocations: RevocationMonitor::of(tls)?,
            checks_address,
            role,
            signers,
        }))
    }

    /// Whether this acceptor was created by [`TlsAcceptor::for_peers`].
    pub(crate) fn is_for_peers(&self) -> bool {
        self.role == Role::PeerListener
    }

    /// The policy at the last load of the files. Never blocks.
    pub(crate) fn policy(&self) -> Option<AccessPolicy> {
        self.files.loaded().policy
    }

    /// Reloads the files if they have changed. Blocks.
    pub(crate) fn reload(&self) {
        self.files.current();
    }

    /// Explains an error of [`TlsAcceptor::accept`], naming this listener's flags and files.
    pub(crate) fn explain(&self, error: &io::Error) -> String {
        explain(error, self.role, Some(&self.files.tls))
    }

    /// Performs the handshake. `from` is the client's IP address, or `None` on a Unix socket.
    pub async fn accept(
        self: Arc<Self>,
        stream: Stream,
        from: Option<IpAddr>,
    ) -> io::Result<Negotiated> {
        let hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
        let files = self.files.clone();
        let permit = self.signers.acquire_arc().await;
        // Checking the files may block on a stalled disk, and the response to the hello includes a
        // signature, which is slow with a large RSA key. Neither may stall other connections.
        let handshake = smol::unblock(move || {
            let _permit = permit;
            hello.into_stream(files.current())
        });
        let stream = handshake.await.await?;
        let connection = stream.get_ref().1;
        let protocol = match connection.alpn_protocol() {
            Some(b"h2") => Protocol::Http2,
            Some(_) => Protocol::Http1,
            None => Protocol::Unsaid,
        };
        let certificate = connection.peer_certificates().and_then(|chain| chain.first());
        if let (true, Some(from), Some(certificate)) = (self.checks_address, from, certificate) {
            address::check(certificate, from).await.map_err(io::Error::other)?;
        }
        let common_name =
            certificate.filter(|_| self.files.tls.client_cert_auth).and_then(x509::common_name);
        let stream = match &self.revocations {
            Some(monitor) => {
                let keys = remote_keys(connection.peer_certificates());
                monitor.watch(stream, keys)?
            }
            None => Stream::new(stream),
        };
        Ok(Negotiated { stream, tls: true, protocol, common_name })
    }
}

impl<C: Send + Sync + 'static> Reloadable<C> {
    fn new(
        tls: &Tls,
        purpose: &'static str,
        build: fn(&Tls) -> Result<Arc<C>, String>,
    ) -> Result<Arc<Reloadable<C>>, Fault> {
        let file_versions = Mutex::new(file_versions(tls));
        let config = build(tls)
            .map_err(|why| Fault::new(format!("cannot set up TLS for {purpose}: {why}")))?;
        let loaded = Mutex::new(Loaded::new(config, tls));
        let files =
            Arc::new(Reloadable { tls: tls.clone(), purpose, build, file_versions, loaded });
        expiry::register(Arc::<Self>::downgrade(&files));
        Ok(files)
    }

    /// Reloads the files if they have changed, and returns the latest valid configuration. Blocks.
    fn current(&self) -> Arc<C> {
        let mut known = self.file_versions.lock().expect("a panic aborts the process");
        let file_versions = file_versions(&self.tls);
        if file_versions != *known {
            match (self.build)(&self.tls) {
                Ok(config) => {
                    log::info!("for" = self.purpose; "reloaded TLS files");
                    let loaded = Loaded::new(config, &self.tls);
                    *self.loaded() = loaded;
                    expiry::log_warnings();
                }
                Err(why) => {
                    log::error!("for" = self.purpose, error:% = why; "cannot reload TLS files; keeping the previous ones")
                }
            }
            *known = file_versions;
        }
        self.loaded().config.clone()
    }

    fn loaded(&self) -> MutexGuard<'_, Loaded<C>> {
        self.loaded.lock().expect("a panic aborts the process")
    }
}

impl<C: Send + Sync + 'static> expiry::CertificateFiles for Reloadable<C> {
    fn reload(&self) {
        self.current();
    }

    fn expiries(&self) -> Vec<Expiry> {
        self.loaded().expiries.clone()
    }
}

fn file_versions(tls: &Tls) -> Vec<Option<FileVersion>> {
    let client_files = [&tls.client_cert_file, &tls.client_key_file];
    let files = [&tls.cert_file, &tls.key_file, &tls.trusted_ca_file, &tls.crl_file]
        .into_iter()
        .chain(client_files);
    files.map(|file| file.as_deref().and_then(file_version)).collect()
}

fn file_version(path: &Path) -> Option<FileVersion> {
    let metadata = fs::metadata(path).ok()?;
    Some(FileVersion {
        device: metadata.dev(),
        inode: metadata.ino(),
        length: metadata.len(),
        modified: (metadata.mtime(), metadata.mtime_nsec()),
        changed: (metadata.ctime(), metadata.ctime_nsec()),
    })
}

#[cfg(test)]
pub(crate) mod tests;
