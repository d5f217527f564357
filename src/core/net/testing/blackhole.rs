//! A test double that the server's and the commands' unit tests share.

use std::net::{SocketAddr, TcpListener, TcpStream};

/// An address that drops connection attempts: its backlog is full and never accepted from.
pub struct Blackhole {
    pub addr: SocketAddr,
    _full: (TcpListener, TcpStream),
}

impl Blackhole {
    pub fn new() -> Blackhole {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        rustix::net::listen(&listener, 0).unwrap();
        let addr = listener.local_addr().unwrap();
        Blackhole { addr, _full: (listener, TcpStream::connect(addr).unwrap()) }
    }
}
