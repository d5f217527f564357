//! Copies a connection's bytes to and from its target.
//!
//! Bytes leave one socket only once the other has taken them, so a connection has no buffer outside
//! the kernel.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};

use async_io::Async;
use futures_lite::future;
use rustix::net::sockopt;

const CHUNK_BYTES: usize = 32 << 10;
/// The kernel's buffer in each direction. It would grow to megabytes, which count towards a
/// container's memory limit.
const SOCKET_BUFFER_BYTES: usize = 128 << 10;

/// Copies until both sides have closed. Calls `on_response` whenever bytes have come from the
/// target.
pub(super) async fn copy(
    client: &TcpStream,
    target: &TcpStream,
    on_response: impl Fn(),
) -> io::Result<()> {
    target.set_nodelay(true)?;
    for socket in [client, target] {
        sockopt::set_socket_recv_buffer_size(socket, SOCKET_BUFFER_BYTES)?;
        sockopt::set_socket_send_buffer_size(socket, SOCKET_BUFFER_BYTES)?;
    }
    let client = Async::new(client)?;
    let target = Async::new(target)?;
    future::try_zip(forward(&client, &target, || {}), forward(&target, &client, on_response))
        .await
        .map(drop)
}

async fn forward(
    from: &Async<&TcpStream>,
    to: &Async<&TcpStream>,
    on_moved: impl Fn(),
) -> io::Result<()> {
    loop {
        match transfer(from.get_ref(), to.get_ref())? {
            Transfer::Moved => {
                on_moved();
                // The thread also carries Raft's messages.
                future::yield_now().await;
            }
            Transfer::NoInput => from.readable().await?,
            Transfer::NoSpace => to.writable().await?,
            Transfer::End => return to.get_ref().shutdown(Shutdown::Write),
        }
    }
}

enum Transfer {
    Moved,
    NoInput,
    NoSpace,
    End,
}

fn transfer(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<Transfer> {
    let mut buffer = [0; CHUNK_BYTES];
    let available = match from.peek(&mut buffer) {
        Ok(0) => return Ok(Transfer::End),
        Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Transfer::NoInput),
        peeked => peeked?,
    };
    let taken = match to.write(&buffer[..available]) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Transfer::NoSpace),
        written => written?,
    };
    from.read_exact(&mut buffer[..taken])?;
    Ok(Transfer::Moved)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        (TcpStream::connect(listener.local_addr().unwrap()).unwrap(), listener.accept().unwrap().0)
    }

    #[test]
    fn bytes_and_the_half_close_pass_in_both_directions() {
        let (mut client, accepted) = pair();
        let (dialed, mut server) = pair();
        let relay = thread::spawn(move || smol::block_on(copy(&accepted, &dialed, || {})));
        thread::spawn(move || {
            let mut request = Vec::new();
            server.read_to_end(&mut request).unwrap();
            server.write_all(&request).unwrap();
        });
        let sent: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_le_bytes).collect();
        client.write_all(&sent).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let mut received = Vec::new();
        client.read_to_end(&mut received).unwrap();
        assert!(received == sent);
        relay.join().unwrap().unwrap();
    }
}
