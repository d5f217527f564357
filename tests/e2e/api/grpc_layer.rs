//! gRPC protocol behaviour that is common to all methods.

use bramble::pb::etcdserverpb::{PutRequest, RangeResponse, WatchRequest, WatchResponse};
use bramble::pb::health::health_check_response::ServingStatus;
use bramble::pb::health::{HealthCheckRequest, HealthCheckResponse};
use bytes::Bytes;
use prost::Message;

use crate::support::grpc::{Client, Stream, frame};
use crate::support::requests::{Revision, Unary, Watch, delete, everything, key, put, watch};
use crate::support::{Code, Security, Server, Status};

const RANGE: &str = "/etcdserverpb.KV/Range";

fn range_of_everything() -> Bytes {
    frame(false, &everything().encode_to_vec())
}

#[test]
fn plain_tls_and_mutual_tls_are_served() {
    for security in [Security::Plain, Security::Tls, Security::Mutual] {
        let server = Server::builder().security(security).start();
        let client = server.client();
        assert_eq!(client.call(&put("a", "1")).revision(), 2);
        assert_eq!(client.call(&key("a")).kvs[0].value, "1");
    }
}

#[test]
fn unknown_methods_and_services_are_unimplemented() {
    let server = Server::start();
    let client = server.client();
    for (path, text) in [
        ("/etcdserverpb.KV/Nonsense", "unknown method Nonsense for service etcdserverpb.KV"),
        ("/etcdserverpb.Watch/watch", "unknown method watch for service etcdserverpb.Watch"),
        ("/foo.Bar/Baz", "unknown service foo.Bar"),
        ("/etcdserverpb.Nonsense/Range", "unknown service etcdserverpb.Nonsense"),
    ] {
        let response = client.raw(path, &[], range_of_everything()).unwrap();
        assert_eq!(response.status, Status::new(Code::Unimplemented, text), "{path}");
        assert_eq!(response.http_status, 200);
    }
}

#[test]
fn response_has_headers_message_and_trailers() {
    let server = Server::start();
    let response = server.client().raw(RANGE, &[], range_of_everything()).unwrap();
    assert_eq!(response.http_status, 200);
    assert_eq!(response.headers["content-type"], "application/grpc");
    assert_eq!(response.messages.len(), 1);
    assert_eq!(response.trailers["grpc-status"], "0");
    assert_eq!(RangeResponse::decode(response.messages[0].clone()).unwrap().revision(), 1);
}

#[test]
fn error_is_http_200_with_grpc_status() {
    let server = Server::start();
    let response = server.client().raw(RANGE, &[], frame(false, &key("").encode_to_vec())).unwrap();
    assert_eq!((response.http_status, response.messages.len()), (200, 0));
    assert_eq!(response.headers["content-type"], "application/grpc");
    assert_eq!(
        response.status,
        Status::new(Code::InvalidArgument, "etcdserver: key is not provided")
    );
}

#[test]
fn status_messages_are_percent_encoded() {
    let server = Server::start();
    let path = "/etcdserverpb.KV/100%25%C3%A9";
    let response = server.client().raw(path, &[], range_of_everything()).unwrap();
    assert_eq!(response.status.code, Code::Unimplemented);
    let fields = if response.trailers.contains_key("grpc-message") {
        &response.trailers
    } else {
        &response.headers
    };
    let raw = fields["grpc-message"].to_str().expect("plain ASCII");
    assert!(raw.contains("%25"), "a percent sign is encoded: {raw}");
}

#[test]
fn grpc_content_types_are_accepted() {
    let server = Server::start();
    let client = server.client();
    for kind in ["application/grpc", "application/grpc+proto"] {
        let response = client.raw(RANGE, &[("content-type", kind)], range_of_everything()).unwrap();
        assert_eq!(response.status.code, Code::Ok, "{kind}");
    }
}

#[test]
fn undecodable_message_is_internal_error() {
    let server = Server::start();
    let client = server.client();
    let response = client.raw(RANGE, &[], frame(false, &[0xff, 0xff, 0xff])).unwrap();
    assert_eq!(response.status.code, Code::Internal, "{:?}", response.status);
    client.call(&everything());
}

#[test]
fn oversized_message_gets_grpc_go_error() {
    let server = Server::start();
    let client = server.client();
    let request = put("k", vec![b'x'; 3 << 20]);
    let length = request.encoded_len();
    let expected = format!("grpc: received message larger than max ({length} vs. 2097152)");
    assert_eq!(client.fail(&request), Status::new(Code::ResourceExhausted, expected));
    client.call(&everything());
}

#[test]
fn compressed_requests_are_decoded_and_validated() {
    let server = Server::start();
    let client = server.client();
    let gzip = |message: &[u8]| {
        use std::io::Write;
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(message).unwrap();
        encoder.finish().unwrap()
    };
    let message = put("k", vec![b'x'; 100_000]).encode_to_vec();
    let response = client
        .raw(PutRequest::PATH, &[("grpc-encoding", "gzip")], frame(true, &gzip(&message)))
        .unwrap();
    assert_eq!(response.status.code, Code::Ok, "{:?}", response.status);
    assert_eq!(client.call(&key("k")).kvs[0].value.len(), 100_000);
    let bomb = put("k", vec![b'x'; 64 << 20]).encode_to_vec();
    let response = client
        .raw(PutRequest::PATH, &[("grpc-encoding", "gzip")], frame(true, &gzip(&bomb)))
        .unwrap();
    assert_eq!(
        response.status.code,
        Code::ResourceExhausted,
        "the limit applies after decompression: {:?}",
        response.status
    );
    let response = client
        .raw(PutRequest::PATH, &[("grpc-encoding", "snappy")], frame(true, &message))
        .unwrap();
    assert_eq!(
        response.status.code,
        Code::Unimplemented,
        "an unknown encoding: {:?}",
        response.status
    );
    let response = client.raw(PutRequest::PATH, &[], frame(true, &gzip(&message))).unwrap();
    assert_eq!(
        response.status.code,
        Code::Internal,
        "compressed without grpc-encoding: {:?}",
        response.status
    );
}

#[test]
fn deadline_ends_call() {
    let server = Server::start();
    let client = server.client();
    let mut stream: Stream<WatchRequest, WatchResponse> =
        client.open("/etcdserverpb.Watch/Watch", &[("grpc-timeout", "100m")]);
    assert_eq!(stream.end().code, Code::DeadlineExceeded);
    let expired = client.raw(RANGE, &[("grpc-timeout", "1n")], range_of_everything()).unwrap();
    assert_eq!(expired.status.code, Code::DeadlineExceeded, "{:?}", expired.status);
    let ample = client.raw(RANGE, &[("grpc-timeout", "1H")], range_of_everything()).unwrap();
    assert_eq!(ample.status.code, Code::Ok);
}

#[test]
fn malformed_deadline_is_rejected() {
    let server = Server::start();
    let response =
        server.client().raw(RANGE, &[("grpc-timeout", "nonsense")], range_of_everything()).unwrap();
    assert_eq!(response.status.code, Code::Internal, "{:?}", response.status);
}

#[test]
fn etcd_client_metadata_is_accepted() {
    let server = Server::start();
    let client = server.client();
    for fields in [
        &[("hasleader", "true")][..],
        &[("client-api-version", "3.7.3")],
        &[("token", "none"), ("authorization", "none")],
        &[("x-binary-bin", "AAEC"), ("user-agent", "grpc-go/1.80.0")],
    ] {
        assert_eq!(
            client.raw(RANGE, fields, range_of_everything()).unwrap().status.code,
            Code::Ok,
            "{fields:?}"
        );
    }
}

#[test]
fn thousand_streams_share_a_connection() {
    let server = Server::start();
    let client = server.client();
    let mut watches: Vec<Watch> = (0..1_000).map(|_| Watch::open(&client)).collect();
    for stream in &mut watches {
        stream.create(watch("k"));
    }
    client.call(&put("k", ""));
    for stream in &mut watches {
        assert_eq!(stream.events().events.len(), 1);
    }
}

#[test]
fn connection_survives_cancelled_calls() {
    let server = Server::start();
    let client = server.client();
    for _ in 0..3_000 {
        client.start_and_reset(RANGE);
    }
    client.call(&everything());
}

#[test]
fn second_unary_message_is_not_executed() {
    let server = Server::start();
    let client = server.client();
    let mut body = frame(false, &put("a", "1").encode_to_vec()).to_vec();
    body.extend_from_slice(&frame(false, &put("b", "1").encode_to_vec()));
    let response = client.raw(PutRequest::PATH, &[], body.into()).unwrap();
    assert_ne!(response.status.code, Code::Unavailable, "{:?}", response.status);
    assert_eq!(client.call(&key("b")).count, 0);
}

#[test]
fn call_without_message_is_rejected() {
    let server = Server::start();
    let client = server.client();
    let response = client.raw(RANGE, &[], Bytes::new()).unwrap();
    assert_ne!(response.status.code, Code::Ok);
    assert!(response.messages.is_empty());
    client.call(&everything());
}

#[test]
fn responses_may_exceed_request_limit() {
    let server = Server::start();
    let client = server.client();
    for i in 0..10 {
        client.call(&put(format!("k{i}"), vec![b'x'; 1_000_000]));
    }
    let response = client.call(&everything());
    assert_eq!(response.kvs.iter().map(|kv| kv.value.len()).sum::<usize>(), 10_000_000);
}

#[test]
fn grpc_health_service_is_served() {
    let server = Server::start();
    let client = server.client();
    let check = |service: &str| -> Result<HealthCheckResponse, Status> {
        client.call_at(
            "/grpc.health.v1.Health/Check",
            &HealthCheckRequest { service: service.into() },
        )
    };
    assert_eq!(check("").unwrap().status, ServingStatus::Serving as i32);
    assert_eq!(check("nonsense").unwrap_err(), Status::new(Code::NotFound, "unknown service"));
    let mut stream: Stream<HealthCheckRequest, HealthCheckResponse> =
        client.open("/grpc.health.v1.Health/Watch", &[]);
    stream.send(&HealthCheckRequest { service: String::new() });
    stream.close_send();
    assert_eq!(stream.recv().status, ServingStatus::Serving as i32);
}

#[test]
fn writes_are_visible_to_other_clients() {
    let server = Server::start();
    let writer = server.client();
    let reader = server.client();
    for i in 0..100 {
        writer.call(&put("a", i.to_string()));
        assert_eq!(reader.call(&key("a")).kvs[0].value, i.to_string());
    }
    writer.call(&delete("a"));
    assert_eq!(reader.call(&key("a")).count, 0);
}

#[test]
fn mutual_tls_rejects_client_without_certificate() {
    let server = Server::builder().security(Security::Mutual).start();
    let mut target = server.target();
    target.tls = Some(server.certs().unwrap().client_config(false, &["h2"]));
    let refused = match Client::connect(&target) {
        Err(_) => true,
        Ok(client) => client.try_call(&everything()).is_err(),
    };
    assert!(refused);
    server.client().call(&everything());
}
