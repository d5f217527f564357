//! Fuzzes an HTTP/1.1 connection: paths, queries, headers and bodies. The server's output must
//! start with a status line or an HTTP/2 frame.
//!
//! Input: a sequence of client actions, mostly chunks of bytes to send.

use std::time::Duration;

use super::harness;
use super::input::Input;

pub fn run(data: &[u8]) {
    harness::with(|harness| {
        let mut input = Input::new(data);
        let mut connection = harness.connect();
        while !input.is_empty() {
            match input.byte() {
                0 => connection.settle(),
                1 => connection.advance(Duration::from_secs(u64::from(input.byte()))),
                2 => connection.reads = !connection.reads,
                3 => {
                    let method = input.pick(&["GET", "HEAD", "POST", "OPTIONS", "PUT"]);
                    let path = input.chunk();
                    let headers = input.chunk();
                    connection.send(
                        &[
                            method.as_bytes(),
                            b" /",
                            path,
                            b" HTTP/1.1\r\nhost: h\r\n",
                            headers,
                            b"\r\n\r\n",
                        ]
                        .concat(),
                    );
                }
                4 => connection.send(input.rest()),
                _ => connection.send(input.chunk()),
            }
        }
        let responses = connection.close();
        assert!(
            responses.is_empty()
                || responses.starts_with(b"HTTP/1.")
                || responses.starts_with(&[0, 0]),
            "{responses:?}"
        );
    });
}
