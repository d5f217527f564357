//! Runs a real server in this process, with its data on tmpfs, manual timers and in-memory
//! connections.

use std::cell::RefCell;
use std::future::poll_fn;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use bramble_core::api::http::HttpEndpoints;
use bramble_core::api::methods::Rpc;
use bramble_core::api::v3::{Api, Limits};
use bramble_core::config::{self, Command, Config, Program};
use bramble_core::grpc::Status;
use bramble_core::host::Host;
use bramble_core::memory::Budget;
use bramble_core::net::BoxFuture;
use bramble_core::net::timers::Timers;
use bramble_core::net::tls::Protocol;
use bramble_core::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble_core::pb::etcdserverpb::{
    AlarmRequest, HashKvRequest, HashKvResponse, PutRequest, RangeRequest, RangeResponse,
};
use bramble_core::rpc::conn::{ConnectionServer, ListenerServices, ProcessBudgets, Settings};
use bramble_core::rpc::service::{Call, MethodId, Peer, PeerAddr, Route, Services, UnaryResponse};
use bramble_core::rpc::stream::{RequestStream, ResponseSender};
use bramble_core::server::Server;
use bramble_core::wal::NoObserver;
use bytes::Bytes;
use futures_lite::{StreamExt, future};
use prost::Message;
use smol::Executor;
use tempfile::TempDir;

use super::pipe::{ClientEnd, pipe};

/// Number of inputs per server before it is replaced: enough to find state-dependent bugs, and few
/// enough to keep the store small.
const INPUTS_PER_SERVER: usize = 5000;
/// Maximum wait for pending responses before the next step. Later responses are read in later
/// steps.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(20);

thread_local! {
    static HARNESS: RefCell<Option<Harness>> = const { RefCell::new(None) };
}

/// Runs `work` on this thread's server, then checks that the server is still healthy.
pub fn with(work: impl FnOnce(&Harness)) {
    HARNESS.with_borrow_mut(|kept| {
        if kept.as_ref().is_some_and(|harness| harness.inputs.get() >= INPUTS_PER_SERVER) {
            kept.take().expect("checked above").stop();
        }
        let harness = kept.get_or_insert_with(Harness::start);
        harness.inputs.set(harness.inputs.get() + 1);
        work(harness);
        harness.check_healthy(harness.inputs.get());
    });
}

/// Timers that advance only on request.
#[derive(Clone, Default)]
struct ManualTimers(Arc<Mutex<TimerState>>);

#[derive(Default)]
struct TimerState {
    now: Duration,
    sleepers: Vec<(Duration, Waker)>,
}

impl ManualTimers {
    fn advance(&self, time: Duration) {
        let mut state = self.0.lock().expect("the lock is not poisoned");
        state.now += time;
        let now = state.now;
        let due: Vec<_> = state.sleepers.extract_if(.., |(at, _)| *at <= now).collect();
        drop(state);
        due.into_iter().for_each(|(_, waker)| waker.wake());
    }

    /// Drops all registered wakers. Call it only when no task is alive.
    fn forget(&self) {
        self.0.lock().expect("the lock is not poisoned").sleepers.clear();
    }
}

impl Timers for ManualTimers {
    fn now(&self) -> Duration {
        self.0.lock().expect("the lock is not poisoned").now
    }

    fn sleep(&self, time: Duration) -> BoxFuture<()> {
        let state = self.0.clone();
        let at = self.now().saturating_add(time);
        Box::pin(poll_fn(move |cx| {
            let mut state = state.lock().expect("the lock is not poisoned");
            if state.now >= at {
                return Poll::Ready(());
            }
            state.sleepers.push((at, cx.waker().clone()));
            Poll::Pending
        }))
    }
}

/// Wraps the services to count the unary calls in flight.
struct Counted {
    api: Arc<Api>,
    in_flight: Arc<AtomicUsize>,
}

struct InFlight(Arc<AtomicUsize>);

impl InFlight {
    fn new(count: &Arc<AtomicUsize>) -> InFlight {
        count.fetch_add(1, Ordering::SeqCst);
        InFlight(count.clone())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Services for Counted {
    fn find(&self, service: &str, method: &str) -> Route {
        self.api.find(service, method)
    }

    fn unary(
        self: Arc<Self>,
        method: MethodId,
        call: Call,
        message: Bytes,
    ) -> BoxFuture<Result<UnaryResponse, Status>> {
        let in_flight = InFlight::new(&self.in_flight);
        Box::pin(async move {
            let response = self.api.clone().unary(method, call, message).await;
            drop(in_flight);
            response
        })
    }

    fn stream(
        self: Arc<Self>,
        method: MethodId,
        call: Call,
        requests: RequestStream,
        replies: ResponseSender,
    ) -> BoxFuture<Result<(), Status>> {
        self.api.clone().stream(method, call, requests, replies)
    }
}

/// An in-process server.
pub struct Harness {
    inputs: std::cell::Cell<usize>,
    executor: Arc<Executor<'static>>,
    timers: ManualTimers,
    connection_server: Arc<ConnectionServer>,
    api: Arc<Api>,
    in_flight: Arc<AtomicUsize>,
    listener_services: ListenerServices,
    server: Server,
    _dir: TempDir,
}

impl Harness {
    fn start() -> Harness {
        let dir = super::memory_dir();
        let config = config_for(dir.path());
        let host = Host::real();
        let server =
            Server::start(&config, host.clone(), Arc::new(NoObserver)).expect("a fresh directory");
        let executor = Arc::new(Executor::new());
        let timers = ManualTimers::default();
        let shared: Arc<dyn Timers> = Arc::new(timers.clone());
        let connection_server = ConnectionServer::new(
            Settings::of(&config),
            ProcessBudgets::for_limit(config.memory_limit),
            vec![executor.clone()],
            shared.clone(),
        );
        let api = Api::new(server.handle(), Limits::of(&config), shared.clone(), &host);
        let in_flight = Arc::<AtomicUsize>::default();
        let listener_services = ListenerServices {
            services: Some(Arc::new(Counted { api: api.clone(), in_flight: in_flight.clone() })),
            endpoints: Some(HttpEndpoints::clients(&config, server.handle(), shared, api.clone())),
            besides: None,
        };
        Harness {
            inputs: 0.into(),
            executor,
            timers,
            connection_server,
            api,
            in_flight,
            listener_services,
            server,
            _dir: dir,
        }
    }

    fn stop(self) {
        self.server.begin_stop();
        self.server.stop();
        self.server.wait().expect("client input never causes a fault");
    }

    /// Calls a unary method directly, as the connection server would.
    pub fn call_unary(&self, method: Rpc, message: Bytes) -> Result<Bytes, Status> {
        let call = Call {
            head: Arc::default(),
            peer: Arc::new(peer()),
            deadline: None,
            replies: Budget::new(usize::MAX),
            lists: Budget::new(usize::MAX),
        };
        future::block_on(async {
            match self.api.clone().unary(method.id(), call, message).await? {
                UnaryResponse::Whole(message) => Ok(message),
                UnaryResponse::Pieces { total, pieces, .. } => {
                    let whole: Bytes = pieces.collect::<Vec<Bytes>>().await.concat().into();
                    assert_eq!(
                        whole.len(),
                        total as usize,
                        "the chunks add up to the announced length"
                    );
                    Ok(whole)
                }
            }
        })
    }

    /// Revision and hash of the store.
    pub fn state(&self) -> HashKvResponse {
        let hash = self
            .call_unary(Rpc::HashKv, HashKvRequest::default().encode_to_vec().into())
            .expect("HashKV succeeds");
        HashKvResponse::decode(hash).expect("the response decodes")
    }

    /// The current revision, read without an RPC.
    pub fn revision(&self) -> i64 {
        self.server.handle().revision()
    }

    /// Clears the alarms that an input raised. An active alarm makes most requests fail in the same
    /// way.
    fn disarm(&self) {
        for alarm in self.server.handle().alarms() {
            let member_id = alarm.member_id;
            let alarm = alarm.alarm;
            let request = AlarmRequest { action: AlarmAction::Deactivate as i32, member_id, alarm };
            self.call_unary(Rpc::Alarm, request.encode_to_vec().into())
                .expect("an alarm is disarmed");
        }
    }

    /// Asserts that the server still serves reads and, after every 16th input, writes.
    fn check_healthy(&self, number: usize) {
        let get = RangeRequest { key: "well".into(), ..RangeRequest::default() };
        if number.is_multiple_of(16) {
            let value = number.to_string();
            let put = PutRequest {
                key: "well".into(),
                value: value.clone().into(),
                ..PutRequest::default()
            };
            // The input's last requests may still be in flight and raise another alarm.
            let is_accepted = (0..16).any(|_| {
                self.disarm();
                self.call_unary(Rpc::Put, put.encode_to_vec().into()).is_ok()
            });
            assert!(is_accepted, "a put succeeds");
            let range =
                self.call_unary(Rpc::Range, get.encode_to_vec().into()).expect("Range succeeds");
            let range = RangeResponse::decode(range).expect("the response decodes");
            assert_eq!(range.kvs[0].value, value, "the value is stored");
        } else {
            self.call_unary(Rpc::Range, get.encode_to_vec().into()).expect("Range succeeds");
        }
    }

    /// Opens an in-memory client connection.
    pub fn connect(&self) -> Connection<'_> {
        let (client, server_end) = pipe();
        let connection_server = self.connection_server.clone();
        let listener_services = self.listener_services.clone();
        let task = self.executor.spawn(async move {
            connection_server.serve(server_end, Protocol::Unsaid, peer(), listener_services).await
        });
        Connection {
            harness: self,
            client: Some(client),
            task: Some(task),
            reads: true,
            received: Vec::new(),
        }
    }
}

fn peer() -> Peer {
    Peer { addr: PeerAddr::Local, tls: false, common_name: None }
}

/// The default configuration without fsync and with a minimum lease TTL of one day. No lease
/// expires during an input, so the state is unchanged after a rejected request.
pub fn config_for(dir: &Path) -> Config {
    let args =
        [format!("--data-dir={}", dir.join("data").display()), "--unsafe-no-fsync".to_owned()];
    let Ok(Command::Serve(mut config)) = config::read(Program::Bramble, &args, &[]) else {
        panic!("the flags are valid")
    };
    config.min_lease_ttl = Duration::from_secs(24 * 3600);
    *config
}

/// A client's connection.
pub struct Connection<'a> {
    harness: &'a Harness,
    client: Option<ClientEnd>,
    task: Option<smol::Task<()>>,
    /// Whether the client reads the server's output. Clearing it causes backpressure.
    pub reads: bool,
    /// All bytes read so far.
    received: Vec<u8>,
}

impl Connection<'_> {
    /// Sends `bytes` and runs the server's tasks.
    pub fn send(&mut self, mut bytes: &[u8]) {
        let mut stuck = 0;
        while !bytes.is_empty() && stuck < 3 {
            let count = self.client.as_ref().map_or(0, |client| client.write(bytes));
            bytes = &bytes[count..];
            stuck = if count == 0 { stuck + 1 } else { 0 };
            self.run();
        }
    }

    /// Advances the timers by `time` and runs the server's tasks.
    pub fn advance(&mut self, time: Duration) {
        self.harness.timers.advance(time);
        self.run();
    }

    /// Waits briefly for the unary calls in flight to complete.
    pub fn settle(&mut self) {
        let started = Instant::now();
        self.run();
        while self.harness.in_flight.load(Ordering::SeqCst) > 0
            && started.elapsed() < SETTLE_TIMEOUT
        {
            thread::yield_now();
            self.run();
        }
    }

    /// Waits briefly for the first output, for calls that [`Connection::settle`] does not count.
    pub fn await_output(&mut self) {
        let started = Instant::now();
        self.run();
        while self.reads && self.received.is_empty() && started.elapsed() < SETTLE_TIMEOUT {
            thread::yield_now();
            self.run();
        }
    }

    /// Closes the connection from the client's side, asserts that all its tasks finish, and returns
    /// the bytes received.
    pub fn close(mut self) -> Vec<u8> {
        self.settle();
        if let Some(client) = &self.client {
            client.finish();
        }
        self.run();
        self.client = None;
        let task = self.task.take().expect("the connection is closed only once");
        let started = Instant::now();
        while !self.harness.executor.is_empty() {
            if !self.harness.executor.try_tick() {
                // Any remaining task must be waiting for a timeout, since every long wait has one.
                self.harness.timers.advance(Duration::from_secs(60));
                thread::yield_now();
                assert!(
                    started.elapsed() < Duration::from_secs(20),
                    "a task outlives its connection"
                );
            }
        }
        assert!(task.is_finished());
        self.harness.timers.forget();
        std::mem::take(&mut self.received)
    }

    /// Runs all tasks until none can make progress.
    fn run(&mut self) {
        loop {
            while self.harness.executor.try_tick() {}
            let Some(client) = self.client.as_ref().filter(|_| self.reads) else { return };
            let read = client.read();
            if read.is_empty() {
                return;
            }
            self.received.extend_from_slice(&read);
        }
    }
}
