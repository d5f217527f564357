//! Copies a connection's bytes to and from its target.
//!
//! Bytes leave one socket only once the other has taken them, so a connection has no buffer outside the kernel.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_io::{Async, Timer};
use futures_lite::future;
use rustix::net::sockopt;

const CHUNK_BYTES: usize = 32 << 10;
/// The kernel's buffer in each direction. It would grow to megabytes, which count towards a container's memory limit.
const SOCKET_BUFFER_BYTES: usize = 128 << 10;
/// A connection that has been silent for this long probably has no request in flight.
const QUIET: Duration = Duration::from_millis(400);
const MIN_QUIET: Duration = Duration::from_millis(10);
/// The connections end at this many different times. Dozens of handshakes at once would pause an API server, whose busy
/// connections would then seem quiet.
const CLOSING_SLOTS: u32 = 31;

/// Copies until both sides have closed, or for at most the time that `released` resolves to.
pub(super) async fn copy(client: &TcpStream, target: &TcpStream, released: impl Future<Output = Duration>) -> io::Result<()> {
    target.set_nodelay(true)?;
    for socket in [client, target] {
        sockopt::set_socket_recv_buffer_size(socket, SOCKET_BUFFER_BYTES)?;
        sockopt::set_socket_send_buffer_size(socket, SOCKET_BUFFER_BYTES)?;
    }
    let slot = u32::from(client.peer_addr()?.port()) % CLOSING_SLOTS;
    let client = Async::new(client)?;
    let target = Async::new(target)?;
    let has_moved = AtomicBool::new(false);
    let both =
        async { future::try_zip(forward(&client, &target, &has_moved), forward(&target, &client, &has_moved)).await.map(drop) };
    let ended = async {
        let grace = released.await;
        let delay = grace / 2 * slot / CLOSING_SLOTS;
        Timer::after(delay).await;
        await_quiet(grace - delay, &has_moved).await;
        Ok(())
    };
    future::or(both, ended).await
}

/// Waits for a gap in the traffic, and accepts shorter ones as the time runs out. The bytes are encrypted, so the relay can
/// neither see the requests nor send a GOAWAY.
async fn await_quiet(mut left: Duration, has_moved: &AtomicBool) {
    while !left.is_zero() {
        let gap = (left / 8).clamp(MIN_QUIET, QUIET);
        has_moved.store(false, Ordering::Relaxed);
        Timer::after(gap).await;
        if !has_moved.load(Ordering::Relaxed) {
            return;
        }
        left = left.saturating_sub(gap);
    }
}

async fn forward(from: &Async<&TcpStream>, to: &Async<&TcpStream>, has_moved: &AtomicBool) -> io::Result<()> {
    loop {
        match transfer(from.get_ref(), to.get_ref())? {
            Transfer::Moved => {
                has_moved.store(true, Ordering::Relaxed);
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
        let relay = thread::spawn(move || smol::block_on(copy(&accepted, &dialed, future::pending())));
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

    #[test]
    fn released_connection_ends_although_it_is_never_quiet() {
        let (mut client, accepted) = pair();
        let (dialed, mut server) = pair();
        thread::spawn(move || io::copy(&mut io::repeat(1), &mut server));
        thread::spawn(move || io::copy(&mut client, &mut io::sink()));
        assert!(smol::block_on(copy(&accepted, &dialed, async { Duration::from_millis(50) })).is_ok());
    }
}
