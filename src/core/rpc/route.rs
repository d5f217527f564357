//! The result of routing a gRPC path.

/// Identifies a gRPC method. The application chooses the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MethodId(pub u16);

/// The method that a path names, and how the server runs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// One request and one response.
    Unary(MethodId),
    /// One request and any number of responses. Runs in its own task.
    ServerStream(MethodId),
    /// Any number of requests and responses, without an end of their own. Runs in its own task.
    BidiStream(MethodId),
    /// A bidirectional stream whose messages are as cheap as unary calls. Runs inside the
    /// connection's task.
    LightStream(MethodId),
    /// The service has no such method.
    UnknownMethod,
    /// There is no such service.
    UnknownService,
}
