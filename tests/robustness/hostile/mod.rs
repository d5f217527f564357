//! Resource exhaustion tests. In each attack, one or many clients try to make a local test server
//! use more memory, stall or crash.
//!
//! During the attack, and while its connections stay open, the server's memory and thread count
//! must stay within a bound, and a bystander's puts, reads and watch events must be correct.
//! Afterwards the server must release the sockets and threads.
//!
//! Latencies are printed but never asserted. `make test-all` runs the short sizes.
//! `make soak SUITE=hostile` runs the full sizes on the release binary, with and without TLS.

mod bystander;
mod calls;
mod capped;
mod connections;
mod footprint;
mod frames;
mod gateway;
mod half_open;
mod headers;
mod http1;
mod responses;
mod stalled;
mod watches;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::requests::put;
use crate::support::server::Target;
use crate::support::wait::until_within;
use crate::support::{Security, Server};
use bystander::Bystander;
use footprint::{Footprint, size};

/// Bytes in a MiB.
const MIB: u64 = 1 << 20;
/// Memory limit for all open calls together, in bytes.
const CALL_BYTES: u64 = 160 * MIB;
/// Memory limit for all partly read requests, in bytes: the request budget, in buffers that may be
/// half empty.
const REQUEST_BYTES: u64 = 128 * MIB;
/// Memory limit for all buffered responses, in bytes.
const RESPONSE_BYTES: u64 = 128 * MIB;
/// Number of bystander rounds before an attack, while its connections stay open, and after it.
const ROUNDS: usize = 20;
/// Margin added to every memory limit for heap fragmentation, the bystander's connection and
/// resident checkpoint pages.
const SLACK: u64 = 16 * MIB;
/// Size limit of the blocking thread pool, which runs long reads, handshakes and `/metrics`.
const MAX_POOL_THREADS: usize = 500;

/// The server under attack and how to connect to it.
struct Victim<'a> {
    server: &'a Server,
    target: Target,
}

/// The scale of a test: short for `make test-all`, full for `make soak SUITE=hostile`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    Short,
    Full,
}

impl Size {
    /// Selects the value for this size.
    fn of<T>(self, short: T, full: T) -> T {
        match self {
            Size::Short => short,
            Size::Full => full,
        }
    }
}

/// Runs `attack` against `server` twice, so that a leak in the first run shows in the second. The
/// attack's return value stays alive until the bystander has completed further rounds. `bound` is
/// the permitted growth of the resident set, in bytes.
fn withstands<T>(server: &Server, name: &str, bound: u64, attack: impl Fn(&Victim<'_>) -> T) {
    member_withstands(server, 0, name, bound, attack);
}

/// Like [`withstands`], for a member with `peers` other members.
fn member_withstands<T>(
    server: &Server,
    peers: usize,
    name: &str,
    bound: u64,
    attack: impl Fn(&Victim<'_>) -> T,
) {
    let victim = Victim { server, target: server.target() };
    let mut bystander = Bystander::of(server);
    (0..ROUNDS).for_each(|_| bystander.round());
    println!("{name}");
    bystander.print_latencies("before");
    let before = Footprint::of(server);
    // Two members connect their request lanes, one in each direction, on first use.
    let max_sockets = before.sockets + 2 * peers;
    for time in ["first", "second"] {
        Footprint::reset_peak(server);
        let held = with_bystander(&mut bystander, || attack(&victim));
        bystander.print_latencies("during");
        let Footprint { resident, peak, sockets, threads } = Footprint::of(server);
        println!(
            "  {time} run: {} before, {} peak, {} held; {sockets} sockets, {threads} threads",
            size(before.resident),
            size(peak),
            size(resident),
        );
        let limit = before.resident + bound + SLACK;
        assert!(
            peak <= limit,
            "{name}: peak memory {} exceeds the limit of {}",
            size(peak),
            size(limit)
        );
        assert!(
            threads <= before.threads + MAX_POOL_THREADS,
            "{name}: {threads} threads, {} before",
            before.threads
        );
        // A new connection must be served too.
        server.client().call(&put("latecomer", time));
        drop(held);
        until_within(
            "sockets and threads to be released",
            Duration::from_secs(300),
            Duration::from_millis(20),
            || {
                let now = Footprint::of(server);
                (now.sockets <= max_sockets && now.threads <= before.threads + MAX_POOL_THREADS)
                    .then_some(())
            },
        );
    }
    (0..ROUNDS).for_each(|_| bystander.round());
    println!("  {} afterwards", size(Footprint::of(server).resident));
}

/// Runs the bystander concurrently with `work`, and for at least [`ROUNDS`] more rounds after it.
fn with_bystander<T>(bystander: &mut Bystander, work: impl FnOnce() -> T) -> T {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let stop = AtomicBool::new(false);
    let rounds = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let other = scope.spawn(|| bystander.until(&stop, &rounds));
        let on_end = Stop(&stop);
        let held = work();
        let enough = rounds.load(Ordering::Relaxed) + ROUNDS;
        until_within(
            "the bystander to make progress",
            Duration::from_secs(120),
            Duration::from_millis(5),
            || (rounds.load(Ordering::Relaxed) >= enough || other.is_finished()).then_some(()),
        );
        drop(on_end);
        other.join().expect("the bystander's checks pass");
        held
    })
}

/// Starts a server with default flags.
fn server(security: Security) -> Server {
    Server::builder().security(security).start()
}

/// Defines two tests per attack: a short one, and an ignored full one that runs with and without
/// TLS.
macro_rules! attacks {
    ($($name:ident)*) => {
        mod short {
            $(#[test]
            fn $name() {
                super::$name(&crate::robustness::hostile::server(crate::support::Security::Plain), crate::robustness::hostile::Size::Short);
            })*
        }
        mod full {
            $(#[test]
            #[ignore = "large: make soak SUITE=hostile"]
            fn $name() {
                for security in [crate::support::Security::Plain, crate::support::Security::Tls] {
                    println!("{security:?}");
                    super::$name(&crate::robustness::hostile::server(security), crate::robustness::hostile::Size::Full);
                }
            })*
        }
    };
}
use attacks;
