//! The open streams of a connection, and the messages that flow control has blocked.

use std::collections::VecDeque;

/// An open stream.
pub struct Stream {
    /// The client that owns the stream.
    pub client: u32,
    /// The send window. It is negative if the server has reduced its initial window size.
    pub window: i64,
    /// Bytes received since our last WINDOW_UPDATE.
    pub consumed: u32,
    /// Number of complete messages received.
    pub messages: u32,
    /// The start of an incomplete message.
    pub partial: Vec<u8>,
}

/// A message that is blocked by flow control.
pub struct Blocked {
    pub stream: u32,
    pub bytes: Vec<u8>,
    /// Number of bytes already sent.
    pub sent: usize,
    /// Whether the message half-closes the stream.
    pub last: bool,
}

/// Streams by id. Ids only increase and calls complete roughly in order, so a queue gives O(1)
/// lookup.
pub struct Streams {
    queue: VecDeque<Option<Stream>>,
    /// The id of the stream at the front of the queue.
    first: u32,
    open: u32,
}

impl Default for Streams {
    fn default() -> Streams {
        Streams { queue: VecDeque::new(), first: 1, open: 0 }
    }
}

impl Streams {
    /// The number of open streams.
    pub fn open(&self) -> u32 {
        self.open
    }

    /// Opens a stream and returns its id.
    pub fn begin(&mut self, client: u32, window: i64) -> u32 {
        let number = self.first + 2 * self.queue.len() as u32;
        self.queue.push_back(Some(Stream {
            client,
            window,
            consumed: 0,
            messages: 0,
            partial: Vec::new(),
        }));
        self.open += 1;
        number
    }

    /// Looks up an open stream.
    pub fn get(&mut self, number: u32) -> Option<&mut Stream> {
        let index = number.checked_sub(self.first)? / 2;
        self.queue.get_mut(index as usize)?.as_mut()
    }

    /// Removes a stream.
    pub fn end(&mut self, number: u32) -> Option<Stream> {
        let index = number.checked_sub(self.first)? / 2;
        let ended = self.queue.get_mut(index as usize)?.take()?;
        self.open -= 1;
        while let Some(None) = self.queue.front() {
            self.queue.pop_front();
            self.first += 2;
        }
        Some(ended)
    }

    /// Applies `change` to every open stream.
    pub fn each(&mut self, mut change: impl FnMut(&mut Stream)) {
        self.queue.iter_mut().flatten().for_each(&mut change);
    }
}
