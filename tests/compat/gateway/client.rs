//! One interface to a gateway call over each of its transports.

use async_tungstenite::tungstenite::protocol::Role;
use async_tungstenite::tungstenite::{Error, Message, WebSocket};
use bytes::Bytes;
use h2::client::ResponseFuture;
use h2::{RecvStream, SendStream};

use crate::support::http::{Response, Socket, Streaming, take_line};
use crate::support::wait::block_on;
use crate::support::{Client, Server};

/// The headers of a valid WebSocket handshake, with the key from RFC 6455 §1.3.
pub const HANDSHAKE: [(&str, &str); 4] = [
    ("Connection", "Upgrade"),
    ("Upgrade", "websocket"),
    ("Sec-WebSocket-Version", "13"),
    ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Http1,
    /// etcd serves the gateway over HTTP/2 only with TLS.
    Http2,
    WebSocket,
}

impl Transport {
    pub const ALL: [Transport; 3] = [Transport::Http1, Transport::Http2, Transport::WebSocket];

    /// Starts a call. Dropping it closes its connection.
    pub fn open(self, server: &Server, path: &str, headers: &[(&str, &str)]) -> Box<dyn Call> {
        match self {
            Transport::Http1 => Box::new(Streaming::post(server, path, headers)),
            Transport::Http2 => {
                let client = server.client();
                let (request, response) = client.start_plain("POST", path, headers);
                Box::new(Http2Call {
                    _client: client,
                    request,
                    response,
                    started: None,
                    unread: Vec::new(),
                })
            }
            Transport::WebSocket => Box::new(WebSocketCall::open(server, path, headers)),
        }
    }

    /// Starts a call and sends its whole body.
    pub fn start(
        self,
        server: &Server,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Box<dyn Call> {
        let mut call = self.open(server, path, headers);
        if !body.is_empty() {
            call.send(body);
        }
        call.finish();
        call
    }

    /// Makes a call and reads the whole response.
    pub fn post(
        self,
        server: &Server,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Response {
        let mut call = self.start(server, path, headers, body);
        let body = std::iter::from_fn(|| call.line()).collect::<Vec<_>>().join("\n");
        Response { body, ..call.head() }
    }
}

/// A call in progress.
pub trait Call {
    /// Sends a part of the body.
    fn send(&mut self, text: &str);
    /// Ends the body, if the transport can.
    fn finish(&mut self);
    /// Waits for the status and the headers.
    fn head(&mut self) -> Response;
    /// Waits for the next line or WebSocket message. Returns `None` at the end.
    fn line(&mut self) -> Option<String>;
}

impl Call for Streaming {
    fn send(&mut self, text: &str) {
        Streaming::send(self, text);
    }

    fn finish(&mut self) {
        Streaming::finish(self);
    }

    fn head(&mut self) -> Response {
        Streaming::head(self)
    }

    fn line(&mut self) -> Option<String> {
        Streaming::line(self)
    }
}

struct Http2Call {
    _client: Client,
    request: SendStream<Bytes>,
    response: ResponseFuture,
    started: Option<(Response, RecvStream)>,
    unread: Vec<u8>,
}

// A server that has responded may reset the request's half of the stream, so sends may fail.
impl Call for Http2Call {
    fn send(&mut self, text: &str) {
        let _ = self.request.send_data(Bytes::copy_from_slice(text.as_bytes()), false);
    }

    fn finish(&mut self) {
        let _ = self.request.send_data(Bytes::new(), true);
    }

    fn head(&mut self) -> Response {
        let (head, _) = self.started.get_or_insert_with(|| {
            let (parts, body) =
                block_on("the response headers", &mut self.response).unwrap().into_parts();
            let headers = parts
                .headers
                .iter()
                .map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned()));
            (
                Response {
                    status: parts.status.as_u16(),
                    headers: headers.collect(),
                    body: String::new(),
                },
                body,
            )
        });
        head.clone()
    }

    fn line(&mut self) -> Option<String> {
        self.head();
        let (_, body) = self.started.as_mut().unwrap();
        let mut searched = 0;
        while !self.unread[searched..].contains(&b'\n')
            && let Some(data) = block_on("a line of the response", body.data())
        {
            let data = data.unwrap();
            let _ = body.flow_control().release_capacity(data.len());
            searched = self.unread.len();
            self.unread.extend_from_slice(&data);
        }
        take_line(&mut self.unread)
    }
}

pub struct WebSocketCall {
    head: Response,
    pub socket: WebSocket<Box<dyn Socket>>,
}

impl WebSocketCall {
    pub fn open(server: &Server, path: &str, headers: &[(&str, &str)]) -> WebSocketCall {
        let mut handshake = Streaming::start(server, "GET", path, &[&HANDSHAKE, headers].concat());
        let head = handshake.head();
        assert_eq!(head.status, 101, "{head:?}");
        let (socket, buffered) = handshake.into_socket();
        WebSocketCall {
            head,
            socket: WebSocket::from_partially_read(socket, buffered, Role::Client, None),
        }
    }
}

impl Call for WebSocketCall {
    fn send(&mut self, text: &str) {
        self.socket.send(Message::text(text)).unwrap();
    }

    fn finish(&mut self) {}

    /// etcd writes the handshake's response without its CORS headers, which browsers ignore there.
    fn head(&mut self) -> Response {
        self.head.headers.retain(|name, _| !name.starts_with("access-control-"));
        self.head.clone()
    }

    fn line(&mut self) -> Option<String> {
        match self.socket.read() {
            Ok(Message::Text(text)) => Some(text.as_str().to_owned()),
            // etcd closes the connection without a closing handshake.
            Ok(Message::Close(_)) | Err(Error::Protocol(_)) => None,
            other => panic!("expected a text message, got {other:?}"),
        }
    }
}
