//! A stub server that sends the same prepared response to every request. The rate that the
//! generator reaches against it is the highest that it can measure.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::connection::LARGEST_FRAME;
use crate::support::wire::{
    DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, WINDOW_UPDATE, field, frame,
};

/// A single-threaded stub server. It stops when dropped.
pub struct StubServer {
    addr: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl StubServer {
    /// Starts a server that responds to every request with `message`.
    pub fn start(message: &[u8]) -> StubServer {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        listener.set_nonblocking(true).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let response = Response::of(message);
        let stop_flag = stop.clone();
        let thread = Some(std::thread::spawn(move || serve(&listener, &response, &stop_flag)));
        StubServer { addr, stop, thread }
    }

    /// The listening address.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
}

impl Drop for StubServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The encoded frames of a response, and the offsets of their stream ids.
struct Response {
    bytes: Vec<u8>,
    streams: Vec<usize>,
}

impl Response {
    fn of(message: &[u8]) -> Response {
        let headers = [&[0x88][..], &field(0, "content-type", b"application/grpc")].concat();
        let body = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        let mut response = Response { bytes: Vec::new(), streams: Vec::new() };
        response.add(&frame(HEADERS, END_HEADERS, 0, &headers));
        body.chunks(LARGEST_FRAME).for_each(|chunk| response.add(&frame(DATA, 0, 0, chunk)));
        response.add(&frame(HEADERS, END_HEADERS | END_STREAM, 0, &field(0, "grpc-status", b"0")));
        response
    }

    fn add(&mut self, frame: &[u8]) {
        self.streams.push(self.bytes.len() + 5);
        self.bytes.extend_from_slice(frame);
    }

    fn write(&self, stream: [u8; 4], out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        for at in &self.streams {
            out[start + at..][..4].copy_from_slice(&stream);
        }
    }
}

/// A connection and its unparsed input.
struct Peer {
    socket: TcpStream,
    input: Vec<u8>,
    has_preface: bool,
}

impl Peer {
    /// Responds to the requests that have arrived. Returns false if the connection has closed.
    fn serve(&mut self, response: &Response, out: &mut Vec<u8>) -> bool {
        let mut bytes = [0; 65_536];
        match self.socket.read(&mut bytes) {
            Ok(0) => return false,
            Ok(length) => self.input.extend_from_slice(&bytes[..length]),
            Err(error) => return error.kind() == ErrorKind::WouldBlock,
        }
        out.clear();
        let mut at = 0;
        if !self.has_preface && self.input.len() >= PREFACE.len() {
            at = PREFACE.len();
            self.has_preface = true;
            // A connection window large enough for any load.
            out.extend(frame(SETTINGS, 0, 0, &[]));
            out.extend(frame(WINDOW_UPDATE, 0, 0, &(0x7fff_ffff_u32 - 65_535).to_be_bytes()));
        }
        while let Some(header) = self.input[at..].first_chunk::<9>() {
            let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
            if self.input.len() < at + 9 + length {
                break;
            }
            if header[3] == DATA && header[4] & END_STREAM != 0 {
                response.write([header[5], header[6], header[7], header[8]], out);
            }
            at += 9 + length;
        }
        self.input.drain(..at);
        // The generator reads continuously, so a blocking write does not delay other connections
        // for long.
        let blocking = self.socket.set_nonblocking(false);
        blocking
            .and_then(|()| self.socket.write_all(out))
            .and_then(|()| self.socket.set_nonblocking(true))
            .is_ok()
    }
}

fn serve(listener: &TcpListener, response: &Response, stop: &AtomicBool) {
    let mut peers: Vec<Peer> = Vec::new();
    let mut out = Vec::new();
    let timeout = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };
    while !stop.load(Ordering::Relaxed) {
        let mut sources: Vec<PollFd> =
            peers.iter().map(|peer| PollFd::new(&peer.socket, PollFlags::IN)).collect();
        sources.push(PollFd::new(listener, PollFlags::IN));
        if poll(&mut sources, Some(&timeout)).is_err() {
            continue;
        }
        let ready: Vec<bool> = sources.iter().map(|source| !source.revents().is_empty()).collect();
        let mut number = 0;
        peers.retain_mut(|peer| {
            number += 1;
            !ready[number - 1] || peer.serve(response, &mut out)
        });
        while let Ok((socket, _)) = listener.accept() {
            socket.set_nodelay(true).and_then(|()| socket.set_nonblocking(true)).unwrap();
            peers.push(Peer { socket, input: Vec::new(), has_preface: false });
        }
    }
}
