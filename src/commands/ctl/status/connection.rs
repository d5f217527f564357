//! Gives the commands on a status page the flags with which that page was fetched. The server
//! cannot know them.

use bramble_core::config::is_board_certificate;
use bramble_core::escape::shell_argument;
use bramble_core::finding::{COMMAND_LABEL, Finding};

use crate::frontend::flags::CommandLine;

/// The commands in findings that connect to the member. The others act on a board.
const CLIENT_COMMANDS: [&str; 7] =
    ["alarm", "compaction", "defrag", "endpoint", "member", "registry", "snapshot"];

/// The flags, each after a space.
pub struct ConnectionFlags(String);

impl ConnectionFlags {
    pub fn new(line: &CommandLine, endpoint: &str) -> ConnectionFlags {
        // The printed command inherits an ETCDCTL_ variable, and would refuse the same setting as a
        // flag.
        let is_variable = |name: &str| {
            std::env::var_os(format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_"))).is_some()
        };
        // The printed command finds the board's own certificate without any flag.
        let given = &line.flags;
        if given.endpoints.is_empty() && given.key.as_deref().is_some_and(is_board_certificate) {
            return ConnectionFlags(String::new());
        }
        // The command asks for the password.
        let user = given.user.as_deref().and_then(|user| user.split(':').next());
        let values = [
            ("endpoints", (!given.endpoints.is_empty()).then(|| endpoint.to_owned())),
            ("cacert", given.cacert.clone()),
            ("cert", given.cert.clone()),
            ("key", given.key.clone()),
            ("insecure-transport", given.insecure_transport.map(|is_on| is_on.to_string())),
            (
                "insecure-skip-tls-verify",
                given.insecure_skip_tls_verify.map(|is_on| is_on.to_string()),
            ),
            ("user", user.map(str::to_owned)),
        ];
        let flags = values
            .into_iter()
            .filter(|(name, _)| !is_variable(name))
            .filter_map(|(name, value)| Some(format!(" --{name}={}", shell_argument(&value?))));
        ConnectionFlags(flags.collect())
    }

    /// Completes a finding's command.
    pub fn add_to(&self, finding: &Finding) -> Finding {
        finding.clone().run(
            finding.command.as_ref().map(|command| format!("{command}{}", self.needed_by(command))),
        )
    }

    /// Completes one line of a page that the member has rendered.
    pub fn add_to_line(&self, line: &str) -> String {
        format!(
            "{line}{}",
            self.needed_by(line.trim_start().strip_prefix(COMMAND_LABEL).unwrap_or_default())
        )
    }

    fn needed_by(&self, command: &str) -> &str {
        let name = command
            .trim_start_matches("sudo ")
            .strip_prefix("bramble ")
            .and_then(|rest| rest.split(' ').next());
        if name.is_some_and(|name| CLIENT_COMMANDS.contains(&name)) { &self.0 } else { "" }
    }
}
