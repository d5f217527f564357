//! A raw HTTP/2 connection, for sending frames that no library would send and for withholding
//! responses that a library would send.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with, sockopt};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use crate::support::server::Target;
use crate::support::wait::DEADLINE;

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Frame types of RFC 9113 §6.
pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const PRIORITY: u8 = 2;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;
/// Flags.
pub const END_STREAM: u8 = 1;
pub const END_HEADERS: u8 = 4;

/// A write that blocks for this long counts as backpressure from the server.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// The largest flow-control window (RFC 9113 §6.9.1).
pub const MAX_WINDOW: u32 = 0x7fff_ffff;

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// The server accepted all bytes.
    All,
    /// The server has stopped reading.
    Blocked,
    /// The server closed the connection.
    Closed,
}

/// An HTTP/2 frame.
#[derive(Debug)]
pub struct Frame {
    pub kind: u8,
    pub stream: u32,
    pub payload: Vec<u8>,
}

enum Io {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

/// A raw connection, with or without TLS.
pub struct Wire {
    io: Io,
    /// The id of the next stream.
    pub next: u32,
}

/// Connects from a loopback address selected by `n`. Each address has its own ephemeral ports.
pub fn dial(to: SocketAddr, n: usize) -> io::Result<TcpStream> {
    dial_from(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2 + (n % 16) as u8)), to)
}

/// Connects from the given source address.
pub fn dial_from(from: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    // CLOEXEC, so that a server started by another test does not inherit the socket and keep it
    // open.
    let fd: OwnedFd =
        socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    bind(&fd, &SocketAddr::new(from, 0))?;
    connect(&fd, &to)?;
    let stream = TcpStream::from(fd);
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
    Ok(stream)
}

/// Makes a connection close with RST instead of FIN.
pub fn reset_on_close(stream: &TcpStream) {
    sockopt::set_socket_linger(stream, Some(Duration::ZERO)).unwrap();
}

impl Wire {
    /// Connects, and completes the TLS handshake if the target uses TLS.
    pub fn open(target: &Target, n: usize) -> io::Result<Wire> {
        Wire::over(target, dial(target.addr, n)?)
    }

    /// Like [`Wire::open`], on an established TCP connection.
    pub fn over(target: &Target, stream: TcpStream) -> io::Result<Wire> {
        let io = match &target.tls {
            None => Io::Plain(stream),
            Some(config) => {
                let name = ServerName::try_from("127.0.0.1").unwrap();
                let session = ClientConnection::new(config.clone(), name).unwrap();
                let mut tls = StreamOwned::new(session, stream);
                while tls.conn.is_handshaking() {
                    tls.conn.complete_io(&mut tls.sock)?;
                }
                Io::Tls(Box::new(tls))
            }
        };
        Ok(Wire { io, next: 1 })
    }

    /// Connects and sends the preface with maximum windows, so that only the server's own limits
    /// restrict its responses.
    pub fn with_preface(target: &Target) -> Wire {
        let mut wire = Wire::open(target, 0).expect("the server accepts a connection");
        assert_eq!(wire.send(&preface(MAX_WINDOW)), Sent::All);
        wire
    }

    /// Writes raw bytes.
    pub fn send(&mut self, bytes: &[u8]) -> Sent {
        let result = match &mut self.io {
            Io::Plain(stream) => stream.write_all(bytes),
            Io::Tls(stream) => stream.write_all(bytes).and_then(|()| stream.flush()),
        };
        match result {
            Ok(()) => Sent::All,
            Err(error)
                if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) =>
            {
                Sent::Blocked
            }
            Err(_) => Sent::Closed,
        }
    }

    /// Writes raw bytes that the server must accept, however slowly.
    pub fn send_patiently(&mut self, bytes: &[u8]) {
        self.socket().set_write_timeout(Some(DEADLINE)).unwrap();
        assert_eq!(self.send(bytes), Sent::All);
        self.socket().set_write_timeout(Some(WRITE_TIMEOUT)).unwrap();
    }

    fn socket(&self) -> &TcpStream {
        match &self.io {
            Io::Plain(stream) => stream,
            Io::Tls(tls) => &tls.sock,
        }
    }

    /// Shuts down the TCP write half, without a TLS close_notify. Reading remains possible.
    pub fn close_half(&self) {
        // The server may already have closed the connection.
        let _ = self.socket().shutdown(Shutdown::Write);
    }

    /// Sends `bytes` at least `times` times. Stops early if the server does not accept them.
    pub fn flood(&mut self, bytes: &[u8], times: usize) -> Sent {
        let batch = (64 * 1024 / bytes.len()).clamp(1, times.max(1));
        let many = bytes.repeat(batch);
        for _ in 0..times.div_ceil(batch) {
            match self.send(&many) {
                Sent::All => {}
                other => return other,
            }
        }
        Sent::All
    }

    /// Sends the bytes that `make` appends in each of `turns` calls. Stops early if the server does
    /// not accept them.
    pub fn flood_with(
        &mut self,
        turns: usize,
        mut make: impl FnMut(&mut Wire, &mut Vec<u8>),
    ) -> Sent {
        let mut bytes = Vec::new();
        for turn in 0..turns {
            make(self, &mut bytes);
            if bytes.len() < 64 * 1024 && turn + 1 < turns {
                continue;
            }
            match self.send(&bytes) {
                Sent::All => bytes.clear(),
                other => return other,
            }
        }
        Sent::All
    }

    /// Allocates a stream id.
    pub fn stream(&mut self) -> u32 {
        self.next += 2;
        self.next - 2
    }

    /// Reads the next frame.
    pub fn frame(&mut self) -> io::Result<Frame> {
        let mut header = [0; 9];
        self.read_exact(&mut header)?;
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        let mut payload = vec![0; length];
        self.read_exact(&mut payload)?;
        let stream = u32::from_be_bytes([header[5], header[6], header[7], header[8]]) & MAX_WINDOW;
        Ok(Frame { kind: header[3], stream, payload })
    }

    /// Reads until a frame of this type arrives. `None` if the connection closes first.
    pub fn frame_of(&mut self, kind: u8) -> Option<Frame> {
        loop {
            match self.frame() {
                Ok(frame) if frame.kind == kind => return Some(frame),
                Ok(_) => {}
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
                    ) =>
                {
                    panic!("no frame of kind {kind} in {DEADLINE:?}")
                }
                Err(_) => return None,
            }
        }
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        match &mut self.io {
            Io::Plain(stream) => stream.read_exact(bytes),
            Io::Tls(stream) => stream.read_exact(bytes),
        }
    }
}

/// The preface, SETTINGS with a stream window of `window`, and a maximum connection window.
pub fn preface(window: u32) -> Vec<u8> {
    let mut bytes = PREFACE.to_vec();
    let mut settings = vec![0, 4];
    settings.extend(window.to_be_bytes());
    bytes.extend(frame(SETTINGS, 0, 0, &settings));
    bytes.extend(frame(WINDOW_UPDATE, 0, 0, &(MAX_WINDOW - 65_535).to_be_bytes()));
    bytes
}

/// Encodes a frame.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend(payload);
    bytes
}

/// Encodes an integer with a prefix of `bits` bits (RFC 7541 §5.1).
pub fn integer(first: u8, bits: u32, number: usize) -> Vec<u8> {
    let max = (1 << bits) - 1;
    if number < max {
        return vec![first | number as u8];
    }
    let mut bytes = vec![first | max as u8];
    let mut rest = number - max;
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    bytes
}

/// Encodes a literal header field (RFC 7541 §6.2). `first` is 0x40 to add it to the dynamic table,
/// or 0.
pub fn field(first: u8, name: &str, value: &[u8]) -> Vec<u8> {
    let mut bytes = vec![first];
    bytes.extend(integer(0, 7, name.len()));
    bytes.extend(name.as_bytes());
    bytes.extend(integer(0, 7, value.len()));
    bytes.extend(value);
    bytes
}

const FIELDS: usize = 4;

/// The header block of a gRPC call. It adds its fields to the dynamic table, for [`indexed_call`].
pub fn call(path: &str) -> Vec<u8> {
    // POST and http are in the static table.
    let mut block = vec![0x83, 0x86];
    for (name, value) in [
        (":authority", "server"),
        (":path", path),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ] {
        block.extend(field(0x40, name, value.as_bytes()));
    }
    block
}

/// The header block of the preceding [`call`], as indices into the dynamic table.
pub fn indexed_call() -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    block.extend((0..FIELDS).map(|n| 0x80 | (62 + FIELDS - 1 - n) as u8));
    block
}

/// Encodes a protobuf varint.
pub fn varint(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}
