//! Closes established connections when the remote side's key is revoked.
//!
//! One thread per revocation list checks the file. It does so independently of the other TLS files,
//! so that a certificate that fails to reload cannot hold back a revocation.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::thread;
use std::time::Duration;

use futures_lite::{AsyncRead, AsyncWrite};
use futures_util::task::AtomicWaker;
use rustls::CertificateError;
use rustls::pki_types::CertificateDer;

use super::key_list::{Fingerprint, KeyList};
use super::revocation::Revocations;
use super::{Reloadable, files};
use crate::config::Tls;
use crate::error::Fault;
use crate::net::stream::{Io, Stream};

/// How long a revoked key's connections may stay open.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The monitors of this process. Listeners and dialers with the same file share one.
static MONITORS: Mutex<Vec<Weak<RevocationMonitor>>> = Mutex::new(Vec::new());

/// Applies one revocation list to established connections.
pub struct RevocationMonitor {
    file: Arc<Reloadable<Revocations>>,
    /// One lock covers both fields, so a new connection is either checked against a list or closed
    /// when it is applied.
    state: Mutex<State>,
}

struct State {
    applied: Arc<Revocations>,
    connections: Vec<Weak<Connection>>,
}

/// The part of a connection that its monitor shares.
#[derive(Default)]
struct Connection {
    /// The keys of the remote side's certificate chain.
    keys: Vec<Fingerprint>,
    is_revoked: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

/// A stream whose operations fail once the remote side's key is revoked.
struct Revocable<S> {
    io: S,
    connection: Arc<Connection>,
}

/// The keys of the chain that the remote side has presented.
pub fn remote_keys(chain: Option<&[CertificateDer<'_>]>) -> Vec<Fingerprint> {
    chain
        .unwrap_or_default()
        .iter()
        .filter_map(|certificate| Fingerprint::of_certificate(certificate))
        .collect()
}

/// The [`Fingerprint::prefix`] of each key that this process refuses because of the list at `path`,
/// in ascending order.
pub fn revoked_key_prefixes(path: &Path) -> Vec<u32> {
    let monitors = MONITORS.lock().expect("a panic aborts the process");
    let monitor = monitors
        .iter()
        .filter_map(Weak::upgrade)
        .find(|known| known.file.tls.crl_file.as_deref() == Some(path));
    let applied = monitor
        .map(|monitor| monitor.state.lock().expect("a panic aborts the process").applied.clone());
    applied.iter().flat_map(|list| list.keys.0.keys()).map(Fingerprint::prefix).collect()
}

impl RevocationMonitor {
    /// The monitor of the revocation list of `tls`, if it has one.
    pub fn of(tls: &Tls) -> Result<Option<Arc<RevocationMonitor>>, Fault> {
        let (Some(path), Some(_)) = (&tls.crl_file, &tls.trusted_ca_file) else { return Ok(None) };
        let mut monitors = MONITORS.lock().expect("a panic aborts the process");
        monitors.retain(|monitor| monitor.strong_count() > 0);
        if let Some(shared) = monitors
            .iter()
            .filter_map(Weak::upgrade)
            .find(|known| known.file.tls.crl_file == tls.crl_file)
        {
            return Ok(Some(shared));
        }
        let monitor = RevocationMonitor::start(path)?;
        monitors.push(Arc::downgrade(&monitor));
        Ok(Some(monitor))
    }

    fn start(path: &Path) -> Result<Arc<RevocationMonitor>, Fault> {
        let tls = Tls { crl_file: Some(path.to_owned()), ..Tls::default() };
        let file = Reloadable::new(&tls, "established connections", |tls| {
            files::revocations(tls).map(Arc::new)
        })?;
        let state = Mutex::new(State { applied: file.current(), connections: Vec::new() });
        let monitor = Arc::new(RevocationMonitor { file, state });
        let weak = Arc::downgrade(&monitor);
        let check_periodically = move || {
            while weak.upgrade().inspect(|monitor| monitor.check()).is_some() {
                thread::sleep(CHECK_INTERVAL);
            }
        };
        let spawned = thread::Builder::new().name("revocations".into()).spawn(check_periodically);
        spawned.map_err(|error| {
            Fault::new(format!("cannot start the thread that checks {}: {error}", path.display()))
        })?;
        Ok(monitor)
    }

    /// Makes `io` fail once one of `keys` is revoked. Fails if one already is.
    pub fn watch(&self, io: impl Io, keys: Vec<Fingerprint>) -> io::Result<Stream> {
        let connection = Arc::new(Connection { keys, ..Connection::default() });
        let mut state = self.state.lock().expect("a panic aborts the process");
        if connection.revoked_owner(&state.applied.keys).is_some() {
            return Err(revoked_error());
        }
        state.connections.push(Arc::downgrade(&connection));
        Ok(Stream::new(Revocable { io, connection }))
    }

    /// Reloads the list if it has changed, and closes the connections that it revokes. Blocks.
    fn check(&self) {
        let current = self.file.current();
        let mut state = self.state.lock().expect("a panic aborts the process");
        state.connections.retain(|connection| connection.strong_count() > 0);
        if Arc::ptr_eq(&current, &state.applied) {
            return;
        }
        state.applied = current.clone();
        let connections: Vec<_> = state.connections.iter().filter_map(Weak::upgrade).collect();
        drop(state);
        for connection in connections {
            if let Some(owner) = connection.revoked_owner(&current.keys) {
                connection.revoke();
                log::warn!(owner:% = owner.escape_debug(); "closing a connection whose key is revoked");
            }
        }
    }
}

impl Connection {
    /// The owner of this connection's key, if `revoked` lists it.
    fn revoked_owner<'a>(&self, revoked: &'a KeyList) -> Option<&'a String> {
        self.keys.iter().find_map(|key| revoked.0.get(key))
    }

    fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Release);
        self.reader.wake();
        self.writer.wake();
    }

    /// Runs `operation` unless the key is revoked. `waker` is the one for the operation's
    /// direction.
    fn poll<T>(
        &self,
        waker: &AtomicWaker,
        cx: &mut Context<'_>,
        operation: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        // Register first, so that a revocation after the load wakes the task.
        waker.register(cx.waker());
        if self.is_revoked.load(Ordering::Acquire) {
            Poll::Ready(Err(revoked_error()))
        } else {
            operation(cx)
        }
    }
}

/// The error that a handshake with a revoked key has.
fn revoked_error() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, rustls::Error::from(CertificateError::Revoked))
}

impl<S: Io> AsyncRead for Revocable<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let Revocable { io, connection } = self.get_mut();
        connection.poll(&connection.reader, cx, |cx| Pin::new(io).poll_read(cx, buffer))
    }
}

impl<S: Io> AsyncWrite for Revocable<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Revocable { io, connection } = self.get_mut();
        connection.poll(&connection.writer, cx, |cx| Pin::new(io).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Revocable { io, connection } = self.get_mut();
        connection.poll(&connection.writer, cx, |cx| Pin::new(io).poll_write_vectored(cx, slices))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Revocable { io, connection } = self.get_mut();
        connection.poll(&connection.writer, cx, |cx| Pin::new(io).poll_flush(cx))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Revocable { io, connection } = self.get_mut();
        connection.poll(&connection.writer, cx, |cx| Pin::new(io).poll_close(cx))
    }
}
