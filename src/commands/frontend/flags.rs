//! The global flags, which every command accepts.

use std::time::Duration;

use argh::{ArgsInfo, FromArgs};

use super::values::{duration, split_lists};

const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
const DEFAULT_COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// The context that a command gets beside its own arguments, such as the global flags.
pub struct CommandLine {
    /// The name under which the program runs.
    pub program: &'static str,
    pub flags: GlobalFlags,
    /// The environment variables. etcdutl has none.
    pub env: Vec<(String, String)>,
    /// The number of positional arguments before `--`, if `--` is present.
    pub before_dashes: Option<usize>,
}

impl CommandLine {
    /// The value of an environment variable, which is empty if it is not set.
    pub fn variable(&self, name: &str) -> &str {
        self.env.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
    }
}

/// The global flags. Each one that `options` lists also has an `ETCDCTL_*` variable.
#[derive(ArgsInfo, FromArgs)]
pub struct GlobalFlags {
    /// members to connect to, comma-separated: HOST:PORT, :PORT, or an http, https, unix or unixs
    /// URL (default: 127.0.0.1:2379)
    #[argh(option, arg_name = "LIST")]
    pub endpoints: Vec<String>,
    /// output format: simple, fields, json, table or protobuf (default: simple)
    #[argh(option, short = 'w', arg_name = "TEXT", default = r#""simple".into()"#)]
    pub write_out: String,
    /// print keys, values and ids in hexadecimal
    #[argh(switch)]
    pub hex: bool,
    /// time limit for a request; long ones, such as defrag, have none unless this is set (default:
    /// 5s)
    #[argh(option, arg_name = "TIME", from_str_fn(duration))]
    pub command_timeout: Option<Duration>,
    /// time limit for connecting to one endpoint before trying the next (default: 2s)
    #[argh(option, arg_name = "TIME", default = "Duration::from_secs(2)", from_str_fn(duration))]
    pub dial_timeout: Duration,
    /// ping the server after this much idle time; values below 10s count as 10s (default: 2s)
    #[argh(option, arg_name = "TIME", default = "Duration::from_secs(2)", from_str_fn(duration))]
    pub keepalive_time: Duration,
    /// drop the connection if a ping gets no response within this time (default: 6s)
    #[argh(option, arg_name = "TIME", default = "Duration::from_secs(6)", from_str_fn(duration))]
    pub keepalive_timeout: Duration,
    /// largest request to send, in bytes; 0 means 2 MiB
    #[argh(option, arg_name = "N", default = "0")]
    pub max_request_bytes: i64,
    /// largest response to accept, in bytes; 0 means 2 GiB
    #[argh(option, arg_name = "N", default = "0")]
    pub max_recv_bytes: i64,
    /// PEM file with the CA certificates that verify the server
    #[argh(option, arg_name = "TEXT")]
    pub cacert: Option<String>,
    /// PEM file with the client certificate; requires --key
    #[argh(option, arg_name = "TEXT")]
    pub cert: Option<String>,
    /// PEM file with the private key of --cert
    #[argh(option, arg_name = "TEXT")]
    pub key: Option<String>,
    /// set to false to use TLS for endpoints without a scheme, even with no PEM files (default:
    /// true)
    #[argh(option, arg_name = "BOOL")]
    pub insecure_transport: Option<bool>,
    /// accept any server certificate; use only for testing
    #[argh(option, arg_name = "BOOL")]
    pub insecure_skip_tls_verify: Option<bool>,
    /// log in as NAME:PASSWORD, or as NAME with a password prompt
    #[argh(option, arg_name = "TEXT")]
    pub user: Option<String>,
    /// password for --user, which is then taken as the name only
    #[argh(option, arg_name = "TEXT", default = "String::new()")]
    pub password: String,
    /// authenticate with this token instead of --user
    #[argh(option, arg_name = "TEXT", default = "String::new()")]
    pub auth_jwt_token: String,
    /// ignored; accepted for compatibility with etcdctl
    #[argh(switch)]
    _debug: bool,
    /// set to false to use only the https endpoints of --discovery-srv (default: true)
    #[argh(option, arg_name = "BOOL", default = "true")]
    pub insecure_discovery: bool,
    /// domain whose DNS SRV records list the endpoints
    #[argh(option, short = 'd', arg_name = "TEXT")]
    pub discovery_srv: Option<String>,
    /// suffix of the SRV records' names
    #[argh(option, arg_name = "TEXT", default = "String::new()")]
    pub discovery_srv_name: String,
    /// only for etcdutl: how long defrag and hashkv wait for a running member to stop; 0 means
    /// forever
    #[argh(
        option,
        hidden_help,
        arg_name = "TIME",
        default = "Duration::from_secs(10)",
        from_str_fn(duration)
    )]
    pub timeout: Duration,
}

impl GlobalFlags {
    /// The items of `--endpoints`, or its default.
    pub fn endpoint_list(&self) -> Vec<String> {
        if self.endpoints.is_empty() {
            vec![DEFAULT_ENDPOINT.to_owned()]
        } else {
            split_lists(&self.endpoints)
        }
    }

    /// The value of `--command-timeout`, or its default.
    pub fn request_timeout(&self) -> Duration {
        self.command_timeout.unwrap_or(DEFAULT_COMMAND_TIMEOUT)
    }

    /// The value of `--discovery-srv`, unless it is empty.
    pub fn discovery_domain(&self) -> Option<&str> {
        self.discovery_srv.as_deref().filter(|domain| !domain.is_empty())
    }

    /// Whether `--insecure-skip-tls-verify` is on.
    pub fn skips_verification(&self) -> bool {
        self.insecure_skip_tls_verify == Some(true)
    }
}
