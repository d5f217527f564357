//! A local client with outdated settings.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use super::{expect_healthy, find};
use crate::support::wait::{DEADLINE, until_within};
use crate::support::{Security, Server};

#[test]
fn client_without_tls_is_reported_while_it_retries() {
    let server = Server::builder().security(Security::Mutual).start();
    let attempt = || {
        TcpStream::connect(server.addr())
            .unwrap()
            .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            .unwrap();
        find(&server, "client-rejected")
    };
    assert_eq!(attempt(), None);
    let finding = until_within("the finding", DEADLINE, Duration::from_secs(1), attempt);
    assert!(
        finding["message"].as_str().unwrap().contains("it must connect to an https URL"),
        "{finding}"
    );
    expect_healthy(&server);
}
