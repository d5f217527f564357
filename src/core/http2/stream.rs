//! The server's state for one stream (RFC 9113 §5).

use std::task::{Context, Waker};

use super::frame::Reason;

/// A handle to a stream of a [`super::Connection`]. Valid until its holders have released it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamId {
    /// The index in the connection's stream table.
    pub(super) slot: usize,
    /// The stream identifier.
    pub(super) number: u32,
}

pub struct Stream {
    pub number: u32,
    /// Request data that the handler has not read yet.
    pub body: Vec<u8>,
    /// The client has sent END_STREAM.
    pub is_remote_closed: bool,
    /// Bytes still expected according to `content-length`.
    pub content_remaining: Option<u64>,
    /// Bytes that the client may send.
    pub receive_window: i64,
    /// Bytes by which the client may exceed `receive_window`. It is zero unless the stream was
    /// opened before the client acknowledged a reduced window.
    pub window_slack: i64,
    /// Bytes consumed but not yet returned to the client in a WINDOW_UPDATE.
    pub consumed: u32,
    /// Bytes that the server may send.
    pub send_window: i64,
    /// The server has sent END_STREAM.
    pub is_local_closed: bool,
    /// The error code, if either side has reset the stream.
    pub reset: Option<Reason>,
    /// The task waiting for request data.
    pub reader: Option<Waker>,
    /// The task waiting for send window or for a reset.
    pub writer: Option<Waker>,
    /// Whether the stream is queued for the connection's send window.
    pub is_waiting: bool,
    /// A pause in the request is no stall: the response has begun, or the call is bidirectional.
    pub may_idle: bool,
    /// The writer's last request for send window failed.
    pub is_blocked: bool,
    /// The stream lacked send window at the last check for a stall.
    pub was_blocked: bool,
    /// The request was incomplete and not allowed to idle at that check.
    pub was_arriving: bool,
    /// Response bytes since that check.
    pub sent: u64,
    /// The number of holders that have not released the stream.
    pub holders: u8,
}

impl Stream {
    pub fn new(number: u32, receive_window: u32, send_window: i64) -> Stream {
        Stream {
            number,
            body: Vec::new(),
            is_remote_closed: false,
            content_remaining: None,
            receive_window: i64::from(receive_window),
            window_slack: 0,
            consumed: 0,
            send_window,
            is_local_closed: false,
            reset: None,
            reader: None,
            writer: None,
            is_waiting: false,
            may_idle: false,
            is_blocked: false,
            was_blocked: false,
            was_arriving: false,
            sent: 0,
            holders: 0,
        }
    }

    /// Whether the server can send nothing more on this stream.
    pub fn is_send_closed(&self) -> bool {
        self.reset.is_some() || self.is_local_closed
    }

    /// Whether the stream is closed in both directions.
    pub fn is_closed(&self) -> bool {
        self.reset.is_some() || (self.is_remote_closed && self.is_local_closed)
    }

    pub fn wake_reader(&mut self) {
        if let Some(waker) = self.reader.take() {
            waker.wake();
        }
    }

    pub fn wake_writer(&mut self) {
        if let Some(waker) = self.writer.take() {
            waker.wake();
        }
    }
}

/// Stores the waker of `cx`, unless the stored one wakes the same task.
pub fn register_waker(waker: &mut Option<Waker>, cx: &Context<'_>) {
    if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
        *waker = Some(cx.waker().clone());
    }
}
