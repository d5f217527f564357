//! The transport over real loopback sockets.

use async_net::TcpListener;

use super::*;
use crate::config::Tls;
use crate::host::BootClock;
use crate::net::timers::SystemTimers;
use crate::net::tls::TlsAcceptor;
use crate::net::tls::tests::Files;

struct Member {
    links: Links,
    recorder: Arc<Recorder>,
    url: String,
}

/// A member that listens on a port of its own.
fn member(executor: &Arc<Executor<'static>>, id: u64, tls: Option<&Tls>) -> Member {
    let dial = Network::new(tls.unwrap_or(&Tls::default()), Default::default()).unwrap();
    let timers = Arc::new(SystemTimers::new(Arc::new(BootClock::new())));
    let context = TransportContext {
        executor: executor.clone(),
        timers,
        dial,
        frame_limit: 32 << 20,
        is_new: Arc::default(),
    };
    let recorder = Arc::new(Recorder::default());
    let links =
        Links::new(Identity { cluster: CLUSTER, member: MemberId(id) }, context, recorder.clone());
    let listener = smol::block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = format!("{scheme}://localhost:{}", listener.local_addr().unwrap().port());
    let acceptor = tls.map(|tls| TlsAcceptor::for_peers(tls).unwrap());
    let accept = {
        let links = links.clone();
        async move {
            loop {
                let (stream, addr) = listener.accept().await.unwrap();
                let stream = match &acceptor {
                    Some(acceptor) => {
                        acceptor
                            .clone()
                            .accept(Stream::new(stream), Some(addr.ip()))
                            .await
                            .unwrap()
                            .stream
                    }
                    None => Stream::new(stream),
                };
                links
                    .executor()
                    .spawn(links.serve_connection(stream, addr.to_string(), || ()))
                    .detach();
            }
        }
    };
    executor.spawn(accept).detach();
    Member { links, recorder, url }
}

fn transfer_large_payloads(tls: Option<&Tls>) {
    let executor = Arc::new(Executor::new());
    let members = [1, 2].map(|id| member(&executor, id, tls));
    let [one, two] = &members;
    let known = [(MemberId(1), vec![one.url.clone()]), (MemberId(2), vec![two.url.clone()])];
    members.iter().for_each(|member| member.links.set_members(&known, &[]));
    // Larger than any buffer on the path.
    let request = Bytes::from(vec![b'q'; 20 << 20]);
    let response =
        smol::block_on(executor.run(one.links.request(MemberId(2), request.clone()))).unwrap();
    assert!(response[2..] == request);
    let state: Vec<u8> = (0..5_000_000u32).map(|at| (at ^ (at >> 8)) as u8).collect();
    smol::block_on(
        executor.run(two.links.send_snapshot(snapshot(2, 1), Box::new(Cursor::new(state.clone())))),
    )
    .unwrap();
    assert!(*one.recorder.snapshots.lock().unwrap() == [state]);
}

#[test]
fn large_payloads_over_tcp() {
    transfer_large_payloads(None);
}

#[test]
fn large_payloads_over_tls() {
    let files = Files::new();
    // The certificate has server names only; 127.0.0.1 resolves to `localhost`.
    transfer_large_payloads(Some(&files.mutual()));
}
