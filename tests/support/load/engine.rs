//! The generator's event loop: one thread polls all connections and passes responses to a driver.

use std::io;
use std::time::{Duration, Instant};

use rustix::event::{Timespec, epoll};

use super::connection::{Connection, ResponseHandler};

/// Decides which requests are sent, and when.
pub trait Driver: ResponseHandler {
    /// Sends the requests that are due.
    fn turn(&mut self, connections: &mut [Connection]) -> io::Result<Turn>;
}

/// The next step of a driver.
pub enum Turn {
    /// The driver has finished.
    Done,
    /// The driver waits for responses.
    Wait,
    /// The driver waits for responses, and has a request due after this time.
    WaitAtMost(Duration),
}

/// Runs a driver until it has finished.
///
/// # Errors
/// If a connection fails, or the driver does not finish within `timeout`.
pub fn drive(
    connections: &mut [Connection],
    driver: &mut impl Driver,
    timeout: Duration,
) -> io::Result<()> {
    let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    for (number, connection) in connections.iter().enumerate() {
        epoll::add(
            &epoll,
            connection.socket(),
            epoll::EventData::new_u64(number as u64),
            epoll::EventFlags::IN,
        )?;
    }
    let end = Instant::now() + timeout;
    let mut blocked = vec![false; connections.len()];
    let mut events = Vec::with_capacity(1024);
    loop {
        let wait = match driver.turn(connections)? {
            Turn::Done => return Ok(()),
            Turn::Wait => Duration::from_secs(1),
            Turn::WaitAtMost(time) => time.min(Duration::from_secs(1)),
        };
        for (number, connection) in
            connections.iter_mut().enumerate().filter(|(_, connection)| connection.has_output())
        {
            connection.flush()?;
            let is = connection.has_output();
            let was = &mut blocked[number];
            if is != *was {
                let flags = if is {
                    epoll::EventFlags::IN | epoll::EventFlags::OUT
                } else {
                    epoll::EventFlags::IN
                };
                epoll::modify(
                    &epoll,
                    connection.socket(),
                    epoll::EventData::new_u64(number as u64),
                    flags,
                )?;
                *was = is;
            }
        }
        events.clear();
        let wait = Timespec::try_from(wait).map_err(io::Error::other)?;
        match epoll::wait(&epoll, rustix::buffer::spare_capacity(&mut events), Some(&wait)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for event in &events {
            let number = event.data.u64() as usize;
            connections[number].receive(driver)?;
        }
        if Instant::now() > end {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("the load is not done after {timeout:?}"),
            ));
        }
    }
}
