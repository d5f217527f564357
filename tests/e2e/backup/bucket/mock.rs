//! A small S3 server on loopback, with one bucket, that can be told to fail. It checks no
//! signatures.
//!
//! It lists in the namespace of Google Cloud Storage, begins uploads like rclone, and requires
//! checksums as Object Lock does.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use md5::{Digest as _, Md5};

const XMLNS: &str = r#"xmlns="http://doc.s3.amazonaws.com/2006-03-01""#;
const PAGE_KEYS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    List,
    Get,
    Put,
    Delete,
    Begin,
    Part,
    Complete,
    Abort,
}

#[derive(Clone, Copy, Debug)]
pub enum Failure {
    /// An error with this status, code and extra header line. Like AWS's, it quotes the request.
    Refuse(u16, &'static str, &'static str),
    /// The status 200 with a body that was not asked for.
    Garbage,
    /// No response until the client leaves.
    Silence,
    Disconnect,
    /// A body that ends before its announced length.
    Truncate,
    /// A listing without an end, whose continuation token advances by this much.
    Endless(usize),
}

#[derive(Default)]
pub struct State {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// The parts of the open uploads so far, by key.
    uploads: BTreeMap<String, Vec<u8>>,
    /// Which operations fail, how, and how many more times.
    pub failures: Vec<(Operation, Failure, usize)>,
    /// The operation and target of each request so far.
    pub requests: Vec<(Operation, String)>,
    pub connections: usize,
    /// Delays each response. A new connection costs two more, as with TLS 1.3.
    pub round_trip: Duration,
    /// The keys per page of a listing, if not [`PAGE_KEYS`].
    pub page_keys: Option<usize>,
}

pub struct Mock {
    port: u16,
    state: Arc<Mutex<State>>,
}

impl Mock {
    pub fn start() -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock = Mock { port: listener.local_addr().unwrap().port(), state: Arc::default() };
        let state = Arc::downgrade(&mock.state);
        thread::spawn(move || {
            for (stream, state) in
                listener.incoming().map_while(|stream| stream.ok().zip(state.upgrade()))
            {
                state.lock().unwrap().connections += 1;
                let round_trip = state.lock().unwrap().round_trip;
                thread::spawn(move || {
                    _ = stream.set_nodelay(true);
                    thread::sleep(2 * round_trip);
                    while serve(&stream, &state, round_trip).unwrap_or(false) {}
                });
            }
        });
        mock
    }

    pub fn url(&self) -> String {
        format!("s3://bucket/pre/fix?endpoint=http://127.0.0.1:{}", self.port)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Makes these operations fail from now on, and no others.
    pub fn fail(&self, failures: &[(Operation, Failure)]) {
        self.state().failures = failures
            .iter()
            .map(|(operation, failure)| (*operation, *failure, usize::MAX))
            .collect();
    }

    pub fn open_uploads(&self) -> usize {
        self.state().uploads.len()
    }

    pub fn keys(&self) -> Vec<String> {
        self.state().objects.keys().cloned().collect()
    }
}

impl Drop for Mock {
    /// Wakes the listener's thread, so that it ends.
    fn drop(&mut self) {
        self.state = Arc::default();
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

/// Serves one request, and returns whether the connection stays open.
fn serve(mut stream: &TcpStream, state: &Mutex<State>, round_trip: Duration) -> io::Result<bool> {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> =
        (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let Some([method, target, _]) = head
        .first()
        .and_then(|line| <[&str; 3]>::try_from(line.split(' ').collect::<Vec<_>>()).ok())
    else {
        return Ok(false);
    };
    let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
    let operation = operation(method, target);
    let failure = state.lock().unwrap().receive(operation, target);
    let is_announced = header("expect: ").is_some();
    let mut body = Vec::new();
    if failure.is_none() || !is_announced {
        stream.write_all(if is_announced { b"HTTP/1.1 100 Continue\r\n\r\n" } else { b"" })?;
        (&mut reader)
            .take(header("content-length: ").map_or(0, |length| length.parse().unwrap()))
            .read_to_end(&mut body)?;
    }
    let (status, extra, body) = match failure {
        None if method == "PUT"
            && header("content-md5: ") != Some(&BASE64_STANDARD.encode(Md5::digest(&body))) =>
        {
            (400, "", error("InvalidRequest", target))
        }
        None => state.lock().unwrap().apply(operation, target, body),
        Some(Failure::Refuse(status, code, extra)) => (status, extra, error(code, target)),
        Some(Failure::Garbage) => (200, "", b"<html>It works</html>".to_vec()),
        Some(Failure::Endless(step)) => (200, "", endless_page(target, step).into()),
        Some(Failure::Silence) => return io::copy(&mut reader, &mut io::sink()).map(|_| false),
        Some(Failure::Truncate) => {
            return stream
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\n")
                .map(|()| false);
        }
        Some(Failure::Disconnect) => return Ok(false),
    };
    thread::sleep(round_trip);
    let close = if failure.is_some() { "connection: close\r\n" } else { "" };
    let head =
        format!("HTTP/1.1 {status} Status\r\n{close}content-length: {}\r\n{extra}\r\n", body.len());
    stream.write_all(&[head.into_bytes(), body].concat()).map(|()| failure.is_none())
}

fn operation(method: &str, target: &str) -> Operation {
    match (method, parameter(target, "uploadId").is_some()) {
        ("GET", _) if parameter(target, "list-type").is_some() => Operation::List,
        ("GET", _) => Operation::Get,
        ("PUT", false) => Operation::Put,
        ("PUT", true) => Operation::Part,
        ("POST", false) => Operation::Begin,
        ("POST", true) => Operation::Complete,
        ("DELETE", false) => Operation::Delete,
        ("DELETE", true) => Operation::Abort,
        _ => panic!("unexpected method {method}"),
    }
}

fn parameter<'a>(target: &'a str, name: &str) -> Option<&'a str> {
    target.split(['?', '&']).find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

fn endless_page(target: &str, step: usize) -> String {
    let next =
        parameter(target, "continuation-token").map_or(0, |token| token.parse().unwrap()) + step;
    let entry = format!(
        "<Contents><Key>pre/fix/{}-000001-20260601T000000Z-rev2.db.gz</Key></Contents>",
        "m".repeat(200)
    );
    format!(
        "<ListBucketResult>{}<NextContinuationToken>{next}</NextContinuationToken></ListBucketResult>",
        entry.repeat(1000)
    )
}

fn error(code: &str, target: &str) -> Vec<u8> {
    format!("<Error><Code>{code}</Code><Message>{}</Message></Error>", target.replace('&', "&amp;"))
        .into()
}

impl State {
    fn receive(&mut self, operation: Operation, target: &str) -> Option<Failure> {
        self.requests.push((operation, target.to_owned()));
        let (_, failure, count) = self
            .failures
            .iter_mut()
            .find(|(failing, _, count)| *failing == operation && *count > 0)?;
        *count -= 1;
        Some(*failure)
    }

    /// Returns the status, an extra header line and the body.
    fn apply(
        &mut self,
        operation: Operation,
        target: &str,
        body: Vec<u8>,
    ) -> (u16, &'static str, Vec<u8>) {
        let key = target.split('?').next().unwrap().strip_prefix("/bucket/").unwrap().to_owned();
        let mut response = Vec::new();
        match operation {
            Operation::List => {
                let prefix = parameter(target, "prefix").unwrap_or_default().replace("%2F", "/");
                response = self
                    .page(
                        &prefix,
                        parameter(target, "continuation-token").map_or(0, |n| n.parse().unwrap()),
                    )
                    .into()
            }
            Operation::Get if !self.objects.contains_key(&key) => {
                return (404, "", error("NoSuchKey", target));
            }
            Operation::Get => response = self.objects[&key].clone(),
            Operation::Put => _ = self.objects.insert(key, body),
            Operation::Delete => _ = self.objects.remove(&key),
            Operation::Begin => {
                self.uploads.insert(key, Vec::new());
                response =
                    "<InitiateMultipartUpload><UploadId>id</UploadId></InitiateMultipartUpload>"
                        .into();
            }
            _ if !self.uploads.contains_key(&key) => {
                return (404, "", error("NoSuchUpload", target));
            }
            Operation::Part => self.uploads.get_mut(&key).unwrap().extend(body),
            Operation::Complete => self.objects.extend(self.uploads.remove_entry(&key)),
            Operation::Abort => _ = self.uploads.remove(&key),
        }
        (200, "etag: \"tag\"\r\n", response)
    }

    fn page(&self, prefix: &str, start: usize) -> String {
        let listed = || {
            self.objects
                .iter()
                .filter(|(key, _)| key.strip_prefix(prefix).is_some_and(|name| !name.contains('/')))
        };
        let page_keys = self.page_keys.unwrap_or(PAGE_KEYS);
        let entry = |(key, bytes): (&String, &Vec<u8>)| {
            format!("<Contents><Key>{key}</Key><Size>{}</Size></Contents>", bytes.len())
        };
        let entries: String = listed().skip(start).take(page_keys).map(entry).collect();
        let next = start + page_keys;
        let more = format!(
            "<IsTruncated>{}</IsTruncated><NextContinuationToken>{next}</NextContinuationToken>",
            next < listed().count()
        );
        format!("<ListBucketResult {XMLNS}>{entries}{more}</ListBucketResult>")
    }
}
