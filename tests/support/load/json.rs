//! Drives the JSON gateway over HTTP/1.1 keep-alive connections, with one request in flight on each.
//! The requests are encoded before the clock starts, and responses are not parsed as JSON.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use rustix::event::{Timespec, epoll};

use super::{Histogram, LoadSpec, Outcome, TIMEOUT, Workload, thread_cpu};
use crate::support::grpc::gateway::Route;

/// The number of distinct requests, which a load repeats in order.
const DISTINCT: u64 = 10_000;

struct Connection {
    socket: TcpStream,
    input: Vec<u8>,
    sent_at: Instant,
}

/// Sends `spec.total` requests on `spec.connections` connections.
///
/// # Errors
/// If a connection fails or the load hangs. Failed requests are counted in the outcome.
pub fn run(to: SocketAddr, workload: &Workload, spec: LoadSpec) -> io::Result<Outcome> {
    let requests = encode(to, workload, spec.total.min(DISTINCT));
    let mut requests = requests.iter().cycle().take(spec.total as usize);
    let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let mut connections = (0..spec.connections).map(|_| Connection::open(to)).collect::<io::Result<Vec<_>>>()?;
    let start = Instant::now();
    let cpu_before = thread_cpu();
    for (number, connection) in connections.iter_mut().enumerate() {
        epoll::add(&epoll, &connection.socket, epoll::EventData::new_u64(number as u64), epoll::EventFlags::IN)?;
        connection.send(requests.next())?;
    }
    let mut latency = Histogram::default();
    let mut failed = BTreeMap::new();
    let mut ended = 0;
    let mut events = Vec::with_capacity(1024);
    let mut buffer = vec![0; 64 << 10];
    while ended < spec.total {
        wait(&epoll, &mut events)?;
        for event in &events {
            let connection = &mut connections[event.data.u64() as usize];
            match connection.receive(&mut buffer, workload.min_response_len())? {
                None => continue,
                Some(Ok(())) => latency.add(connection.sent_at.elapsed()),
                Some(Err(cause)) => *failed.entry(cause).or_default() += 1,
            }
            ended += 1;
            connection.send(requests.next())?;
        }
    }
    Ok(Outcome { latency, failed, late: 0, paced: Vec::new(), took: start.elapsed(), thread_cpu: thread_cpu() - cpu_before })
}

fn encode(to: SocketAddr, workload: &Workload, count: u64) -> Vec<String> {
    let route = Route::of(workload.path()).expect("the gateway serves the method");
    let mut writer = workload.writer();
    let request = |n| {
        let mut message = Vec::new();
        writer.write(n, None, &mut message);
        route.http_request(to, "", &message.into())
    };
    (0..count).map(request).collect()
}

fn wait(epoll: &impl std::os::fd::AsFd, events: &mut Vec<epoll::Event>) -> io::Result<()> {
    events.clear();
    let timeout = Timespec::try_from(TIMEOUT).map_err(io::Error::other)?;
    match epoll::wait(epoll, rustix::buffer::spare_capacity(events), Some(&timeout)) {
        Ok(0) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response within {TIMEOUT:?}"))),
        Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

impl Connection {
    /// The socket is blocking: a request fits its send buffer, and it is read only when readable.
    fn open(to: SocketAddr) -> io::Result<Connection> {
        let socket = TcpStream::connect(to)?;
        socket.set_nodelay(true)?;
        Ok(Connection { socket, input: Vec::new(), sent_at: Instant::now() })
    }

    fn send(&mut self, request: Option<&String>) -> io::Result<()> {
        self.input.clear();
        self.sent_at = Instant::now();
        request.map_or(Ok(()), |request| self.socket.write_all(request.as_bytes()))
    }

    /// Reads once. If that completes the response, returns whether it is a success with a body of at
    /// least `min_len` bytes.
    fn receive(&mut self, buffer: &mut [u8], min_len: usize) -> io::Result<Option<Result<(), String>>> {
        match self.socket.read(buffer)? {
            0 => return Err(io::Error::other("the server closed a keep-alive connection")),
            length => self.input.extend_from_slice(&buffer[..length]),
        }
        let Some((head, body)) = std::str::from_utf8(&self.input).ok().and_then(|text| text.split_once("\r\n\r\n")) else {
            return Ok(None);
        };
        let length = |line: &str| {
            let (name, value) = line.split_once(": ")?;
            name.eq_ignore_ascii_case("content-length").then(|| value.parse::<usize>().ok())?
        };
        let is_complete =
            head.lines().find_map(length).map_or_else(|| body.ends_with("0\r\n\r\n"), |length| body.len() >= length);
        Ok(is_complete.then(|| match head.lines().next() {
            Some("HTTP/1.1 200 OK") if body.len() >= min_len => Ok(()),
            Some("HTTP/1.1 200 OK") => Err("incomplete response".to_owned()),
            status => Err(status.unwrap_or_default().to_owned()),
        }))
    }
}
