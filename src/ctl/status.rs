//! `status`: prints the status page of each endpoint.

use argh::{ArgsInfo, FromArgs};

use super::Exit;
use super::flags::CommandLine;
use super::native::Run;
use super::output::Format;
use super::session::Session;
use crate::client::{Failure, block_on, timeout_after};
use crate::escape;

/// Show a summary of a Bramble member's health, cluster and storage.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    help_triggers("-h", "--help"),
    example = "{command_name} --endpoints pi1:2379,pi2:2379\n{command_name} -w json",
    note = "Prints the /status page of each member in --endpoints.\nFor an etcd server, use `endpoint status` instead."
)]
pub struct Status {}

impl Run for Status {
    fn run(self, line: &CommandLine) -> Result<(), Exit> {
        status(line)
    }
}

fn status(line: &CommandLine) -> Result<(), Exit> {
    let mut session = Session::new(line)?;
    let accept = match session.format {
        Format::Simple => "text/plain",
        Format::Json => "application/json",
        format => return Err(Exit::bad_feature(format!("{} not supported as output format", format.name()))),
    };
    let mut failed = None;
    for (at, endpoint) in line.list("endpoints").iter().enumerate() {
        let mut client = session.client_for(std::slice::from_ref(endpoint));
        let request =
            async { client.connection(Some(std::time::Instant::now() + session.timeout)).await?.get("/status", accept).await };
        let timed_out = Err(Failure::TimedOut { because: None });
        let (code, body) = match block_on(timeout_after(Some(session.timeout), request)).unwrap_or(timed_out) {
            Ok(response) => response,
            Err(failure) => {
                eprintln_lossy!("{}", escape::text(&format!("cannot get the status of {endpoint}: {failure}")));
                failed = Some(Exit { text: String::new(), ..failure.into() });
                continue;
            }
        };
        if code != 200 {
            let why = format!("cannot get /status from {endpoint}: HTTP {code}. If it is an etcd server, use `endpoint status`");
            return Err(Exit::error(why));
        }
        if at > 0 && session.format == Format::Simple {
            session.out.line("");
        }
        // A member of an earlier release does not escape its page.
        let escape = if session.format == Format::Json { escape::json } else { escape::text };
        String::from_utf8_lossy(&body).lines().for_each(|line| session.out.line(escape(line)));
        session.out.flush()?;
    }
    failed.map_or(Ok(()), Err)
}
