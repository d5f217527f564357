//! Peers that announce version 1 of the protocol.

use prost::Message as _;

use super::*;
use crate::outgoing::Outgoing;
use crate::pb::peerpb::HealthAnswer;
use crate::transport::connection::write_all;
use crate::transport::dial::{dial_and_handshake, read_frame};
use crate::transport::handshake::{HELLO, Hello, Lane, Refusal, WELCOME};
use crate::transport::outbox::kind;

/// Accepts every connection, and answers a request with `release`.
async fn serve_as(release: &str, mut stream: Stream) -> Option<()> {
    async fn send(stream: &mut Stream, kind: u8, body: Vec<u8>) -> Option<()> {
        let mut out = Outgoing::new();
        frame::put(&mut out, kind, &Bytes::from(body));
        write_all(stream, &mut out).await.ok()
    }
    stream.read_exact(&mut [0; PREFACE.len()]).await.ok()?;
    assert_eq!(read_frame(&mut stream, handshake::LIMIT).await.ok()?.kind, HELLO);
    send(&mut stream, WELCOME, Vec::new()).await?;
    loop {
        let frame = read_frame(&mut stream, handshake::LIMIT).await.ok()?;
        if frame.kind == kind::REQUEST {
            let answer = HealthAnswer { version: release.into(), ..HealthAnswer::default() };
            let number = &frame.body[..8];
            send(&mut stream, kind::RESPONSE, [number, &answer.encode_to_vec()].concat()).await?;
        }
    }
}

#[test]
fn only_the_last_release_shares_a_cluster_with_this_one() {
    // The first two releases answer with no fields.
    for (release, is_admitted) in [("0.9.0", true), ("0.8.0", false), ("", false)] {
        let world = World::default();
        let (one, _) = world.member(1, Recorder::default());
        one.set_members(&[(MemberId(2), vec!["manual".into()])], &[]);
        let from = Identity { cluster: CLUSTER, member: MemberId(2) };
        let hello = Hello { versions: (1, 1), ..Hello::new(Lane::Urgent, from, MemberId(1)) };
        let dial = world.context().dial;
        let inbound =
            world.executor.spawn(async move { dial_and_handshake(&dial, "url-1", &hello).await });
        // Each round serves the connections that the previous one has caused.
        for _ in 0..3 {
            world.settle();
            for stream in std::mem::take(&mut *world.network.dialled.lock().unwrap()) {
                world.executor.spawn(serve_as(release, stream)).detach();
            }
        }
        world.settle();

        assert_eq!(one.is_connected(MemberId(2)), is_admitted, "{release}");
        let refusal = world.run(inbound).unwrap().err();
        assert_eq!(refusal, (!is_admitted).then_some(Refusal::OtherVersion(2)), "{release}");
    }
}

#[test]
fn peer_that_cannot_be_dialed_is_admitted() {
    let world = World::default();
    let (one, _) = world.member(1, Recorder::default());
    one.set_members(&[known(2)], &[]);
    let from = Identity { cluster: CLUSTER, member: MemberId(2) };
    let hello = Hello { versions: (1, 1), ..Hello::new(Lane::Urgent, from, MemberId(1)) };
    assert!(world.run(dial_and_handshake(&world.context().dial, "url-1", &hello)).unwrap().is_ok());
}
