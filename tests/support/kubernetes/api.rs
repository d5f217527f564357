//! A REST client of the apiserver, for requests that are too frequent to start kubectl for each.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::support::http::{Response, connect, read_response};
use crate::support::server::Target;

/// A client that opens a connection for each request. An `Err` holds the whole response, or the I/O
/// error.
#[derive(Clone)]
pub struct Api(pub(super) Target);

impl Api {
    /// Whether the apiserver listens and passes its readiness checks.
    pub fn is_ready(&self) -> bool {
        TcpStream::connect(self.0.addr).is_ok()
            && self.exchange("GET", "/readyz", "text/plain", "").is_ok()
    }

    /// Reads an object or a list.
    pub fn get(&self, path: &str) -> Result<Value, String> {
        self.request("GET", path, "application/json", "")
    }

    /// Creates an object in the collection at `path`, and returns it.
    pub fn create(&self, path: &str, object: &Value) -> Result<Value, String> {
        self.request("POST", path, "application/json", &object.to_string())
    }

    /// Returns a function that creates objects in the collection at `path`, over one connection.
    #[allow(dead_code, reason = "used only by the benchmarks")]
    pub fn creator(&self, path: &str) -> impl FnMut(&str) -> Response {
        let mut socket = BufReader::new(connect(&self.0));
        move |object| {
            let headers = format!(
                "Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {}",
                object.len()
            );
            socket
                .get_mut()
                .write_all(format!("POST {path} HTTP/1.1\r\n{headers}\r\n\r\n{object}").as_bytes())
                .unwrap();
            read_response(&mut socket)
        }
    }

    /// Applies a JSON merge patch (RFC 7386), and returns the object.
    pub fn patch(&self, path: &str, patch: &Value) -> Result<Value, String> {
        self.request("PATCH", path, "application/merge-patch+json", &patch.to_string())
    }

    /// Deletes an object.
    #[allow(dead_code, reason = "used only by the benchmarks")]
    pub fn delete(&self, path: &str) -> Result<Value, String> {
        self.request("DELETE", path, "application/json", "")
    }

    fn request(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: &str,
    ) -> Result<Value, String> {
        serde_json::from_str(&self.exchange(method, path, content_type, body)?)
            .map_err(|error| error.to_string())
    }

    fn exchange(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: &str,
    ) -> Result<String, String> {
        // A response to HTTP/1.0 has no chunks, and ends with the connection.
        let head = format!(
            "{method} {path} HTTP/1.0\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let mut socket = connect(&self.0);
        socket.write_all((head + body).as_bytes()).map_err(|error| error.to_string())?;
        let mut response = String::new();
        socket.read_to_string(&mut response).map_err(|error| error.to_string())?;
        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.starts_with("HTTP/1.0 2") => Ok(body.to_owned()),
            _ => Err(response),
        }
    }
}
