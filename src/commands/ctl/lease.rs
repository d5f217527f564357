//! `lease grant|revoke|timetolive|list|keep-alive`

use std::time::{Duration, Instant};

use argh::{ArgsInfo, FromArgs};
use bramble_core::grpc::Code;
use bramble_core::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};
use futures_lite::future;
use smol::Timer;

use crate::client::{Client, Connection, Failure, Method, Renewals, block_on, timeout_after};
use crate::frontend::command::{Run, group};
use crate::frontend::flags::CommandLine;
use crate::frontend::format::{self, Revoked, TimeToLive};
use crate::frontend::output::Format;
use crate::frontend::session::Session;
use crate::frontend::values::{integer, lease_id};
use crate::terminal::{CommandError, misuse};

group! {
    /// Manage leases, which delete their keys unless they are renewed in time
    #[argh(subcommand, name = "lease")]
    struct LeaseArgs {
        Grant(GrantArgs),
        Revoke(RevokeArgs),
        TimeToLive(TimeToLiveArgs),
        List(ListArgs),
        KeepAlive(KeepAliveArgs),
    }
}

/// Create a lease with a TTL of SECONDS and print its id
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "grant")]
struct GrantArgs {
    #[argh(positional, arg_name = "SECONDS")]
    args: Vec<String>,
}

impl Run for GrantArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [ttl] = &self.args[..] else {
            return Err(misuse("lease grant command needs TTL argument"));
        };
        let ttl = integer(ttl, 10, "ParseInt").map_err(|why| misuse(format!("bad TTL ({why})")))?;
        let mut session = Session::open(line)?;
        let response = session.call(&LeaseGrantRequest { ttl, id: 0 });
        let response = response.map_err(|exit| {
            CommandError::new(exit.code, format!("failed to grant lease ({exit})"))
        })?;
        session.show(&response)
    }
}

/// Revoke a lease and delete its keys
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "revoke")]
struct RevokeArgs {
    #[argh(positional, arg_name = "ID")]
    args: Vec<String>,
}

impl Run for RevokeArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [id] = &self.args[..] else {
            return Err(misuse("lease revoke command needs 1 argument"));
        };
        let id = lease_id(id, " arg")?;
        let mut session = Session::open(line)?;
        let response = session.call(&LeaseRevokeRequest { id });
        let response = response.map_err(|exit| {
            CommandError::new(exit.code, format!("failed to revoke lease ({exit})"))
        })?;
        session.show(&Revoked(id, response))
    }
}

/// etcdctl uses the exit code of a connection error for every failure of these commands.
fn as_connection_error(exit: CommandError) -> CommandError {
    CommandError::bad_connection(exit.to_string())
}

/// Show the time until a lease expires
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "timetolive")]
struct TimeToLiveArgs {
    #[argh(positional, arg_name = "ID")]
    args: Vec<String>,
    /// also list the keys attached to the lease
    #[argh(switch)]
    keys: bool,
}

impl Run for TimeToLiveArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [id] = &self.args[..] else {
            return Err(misuse("lease timetolive command needs lease ID as argument"));
        };
        let id = lease_id(id, " arg")?;
        let keys = self.keys;
        let mut session = Session::open(line)?;
        let response = session
            .call_without_timeout(&LeaseTimeToLiveRequest { id, keys })
            .map_err(as_connection_error)?;
        session.show(&TimeToLive(response, keys))
    }
}

/// List the ids of all leases
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "list")]
struct ListArgs {
    #[argh(positional, hidden_help)]
    _ignored: Vec<String>,
}

impl Run for ListArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let mut session = Session::open(line)?;
        let response =
            session.call_without_timeout(&LeaseLeasesRequest {}).map_err(as_connection_error)?;
        session.show(&response)
    }
}

/// Keep renewing a lease until interrupted
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "keep-alive")]
struct KeepAliveArgs {
    #[argh(positional, arg_name = "ID")]
    args: Vec<String>,
    /// renew the lease once and exit
    #[argh(switch)]
    once: bool,
}

impl Run for KeepAliveArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [id] = &self.args[..] else {
            return Err(misuse("lease keep-alive command needs lease ID as argument"));
        };
        let id = lease_id(id, " arg")?;
        let mut session = Session::open(line)?;
        if self.once {
            let response = block_on(renew(&mut session.client, id, None))
                .map_err(|failure| as_connection_error(failure.into()))?;
            if response.ttl <= 0 {
                return Err(CommandError::bad_connection("etcdserver: requested lease not found"));
            }
            return session.show(&response);
        }
        let mut keep_alive = KeepAlive { id, ttl: Duration::ZERO, expiry: None };
        while let Some(response) = block_on(keep_alive.renew_when_due(&mut session.client))
            .map_err(|failure| as_connection_error(failure.into()))?
        {
            session.show(&response)?;
        }
        if session.out.format == Format::Simple {
            session.out.line(format_args!("lease {} expired or revoked.", format::lease_id(id)));
        }
        session.out.flush()
    }
}

/// Renews a lease after every third of its TTL.
pub struct KeepAlive {
    id: i64,
    /// The most recently granted TTL; zero before the first renewal.
    ttl: Duration,
    /// When that TTL runs out.
    expiry: Option<Instant>,
}

impl KeepAlive {
    /// Starts tracking a lease that was just granted.
    pub fn granted(lease: &LeaseGrantResponse) -> KeepAlive {
        let ttl = Duration::from_secs(lease.ttl.unsigned_abs());
        KeepAlive { id: lease.id, ttl, expiry: Some(Instant::now() + ttl) }
    }

    /// Waits until the next renewal is due and renews the lease. Returns `None` if the lease has
    /// expired or was revoked.
    pub async fn renew_when_due(
        &mut self,
        client: &mut Client,
    ) -> Result<Option<LeaseKeepAliveResponse>, Failure> {
        sleep(client, self.ttl / 3).await;
        let started = Instant::now();
        let remaining = self.expiry.map(|expiry| expiry.saturating_duration_since(started));
        // Leave time to try other members before the lease expires.
        let attempt_timeout =
            Some(self.ttl / 6).filter(|attempt_timeout| !attempt_timeout.is_zero());
        let Some(response) =
            timeout_after(remaining, renew(client, self.id, attempt_timeout)).await.transpose()?
        else {
            return Ok(None);
        };
        self.ttl = Duration::from_secs(response.ttl.max(0).unsigned_abs());
        self.expiry = Some(started + self.ttl);
        Ok(Some(response).filter(|response| response.ttl > 0))
    }
}

/// Renews a lease. Reconnects and retries if the connection fails, the member has no leader, or no
/// response arrives within `attempt_timeout`. The timeout is needed because a connection to a
/// machine that lost power reports no error for a long time.
async fn renew(
    client: &mut Client,
    id: i64,
    attempt_timeout: Option<Duration>,
) -> Result<LeaseKeepAliveResponse, Failure> {
    let mut renewals = Renewals::default();
    loop {
        let connection = client.connection(None).await?;
        let result = timeout_after(attempt_timeout, renew_on(connection, id)).await;
        match result
            .unwrap_or_else(|| Err(Failure::Lost("the keep-alive request timed out".into())))
        {
            Err(Failure::Lost(why) | Failure::Status { code: Code::Unavailable, message: why }) => {
                client.disconnect(why)
            }
            Err(Failure::Status { message, .. }) if client.renew_token(&message, &mut renewals) => {
            }
            outcome => return outcome,
        }
    }
}

async fn renew_on(connection: &mut Connection, id: i64) -> Result<LeaseKeepAliveResponse, Failure> {
    let call = connection.start_call(LeaseKeepAliveRequest::PATH, None, None);
    connection.send(call, &LeaseKeepAliveRequest { id }, false)?;
    let response = connection.next(call).await?;
    connection.cancel(call);
    response.ok_or_else(|| Failure::Lost("the server closed the keep-alive stream".into()))
}

/// Sleeps for `time` while driving the connection, so that the server's PINGs are acknowledged.
async fn sleep(client: &mut Client, time: Duration) {
    let listen = async {
        if let Ok(connection) = client.connection(Some(Instant::now())).await {
            while connection.drive().await.is_ok() {}
        }
        future::pending().await
    };
    future::or(Timer::after(time), listen).await;
}
