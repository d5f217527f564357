//! `member add|remove|update|list|promote` and `move-leader`

use argh::{ArgsInfo, FromArgs};
use bramble_core::config::url::Url;
use bramble_core::go::quote;
use bramble_core::pb::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, MoveLeaderRequest, StatusRequest,
};
use prost::Message;

use super::kv;
use crate::frontend::command::{Run, group};
use crate::frontend::flags::CommandLine;
use crate::frontend::format::{LeaderTransfer, MembershipChange};
use crate::frontend::output::Format;
use crate::frontend::session::{Session, call_and_show};
use crate::frontend::values::{integer, member_id};
use crate::terminal::{CommandError, failure, misuse};

/// Parses the member id, which must be the only argument.
fn id_argument(args: &[String]) -> Result<u64, CommandError> {
    let [id] = args else { return Err(misuse("member ID is not provided")) };
    member_id(id)
}

fn peer_urls(urls: &str) -> Result<Vec<String>, CommandError> {
    match urls {
        "" => Err(misuse("member peer urls not provided")),
        urls => Ok(urls.split(',').map(str::to_owned).collect()),
    }
}

/// Validates the URLs on the client side, as etcd's Go client does.
fn validate_urls(urls: &[String]) -> Result<(), CommandError> {
    urls.iter().try_for_each(|url| Url::parse(url).map(drop)).map_err(failure)
}

group! {
    /// List, add, update and remove cluster members
    #[argh(subcommand, name = "member")]
    struct MemberArgs {
        Add(AddArgs),
        Remove(RemoveArgs),
        Update(UpdateArgs),
        List(ListArgs),
        Promote(PromoteArgs),
    }
}

/// Add a member and print the settings to start it with
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "add")]
struct AddArgs {
    #[argh(positional, arg_name = "NAME")]
    args: Vec<String>,
    /// comma-separated URLs at which the other members reach the new one
    #[argh(option, arg_name = "TEXT", default = "String::new()")]
    peer_urls: String,
    /// add it as a non-voting learner; use `member promote` once it has caught up
    #[argh(switch)]
    learner: bool,
}

impl Run for AddArgs {
    /// Also prints the settings to start the new member with.
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [name] = &self.args[..] else {
            let urls = self.args.iter().filter(|arg| arg.to_lowercase().starts_with("http"));
            let hints: String =
                urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
            return Err(misuse(if self.args.is_empty() {
                "member name not provided".into()
            } else {
                format!("too many arguments{hints}")
            }));
        };
        let is_learner = self.learner;
        let request = MemberAddRequest { peer_ur_ls: peer_urls(&self.peer_urls)?, is_learner };
        let mut session = Session::open(line)?;
        validate_urls(&request.peer_ur_ls)?;
        let response = session.call(&request)?;
        let message = response.encode_to_vec();
        let id = response.member.as_ref().map_or(0, |member| member.id);
        let action = if is_learner { "added as learner to" } else { "added to" };
        let changed = MembershipChange {
            action,
            id,
            header: response.header,
            added: response.member,
            members: response.members,
            message,
        };
        session.show(&changed)?;
        if session.out.format == Format::Simple {
            let name_of = |member: &bramble_core::pb::etcdserverpb::Member| {
                if member.id == id { name.clone() } else { member.name.clone() }
            };
            let pairs = changed.members.iter().flat_map(|member| {
                member.peer_ur_ls.iter().map(move |url| format!("{}={url}", name_of(member)))
            });
            let cluster = pairs.collect::<Vec<_>>().join(",");
            session.out.line("");
            session.out.line(format_args!("ETCD_NAME={}", quote(name)));
            session.out.line(format_args!("ETCD_INITIAL_CLUSTER={}", quote(&cluster)));
            session
                .out
                .line(format_args!("ETCD_INITIAL_ADVERTISE_PEER_URLS={}", quote(&self.peer_urls)));
            session.out.line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
        }
        session.out.flush()
    }
}

/// Remove a member from the cluster permanently
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "remove")]
struct RemoveArgs {
    #[argh(positional, arg_name = "ID")]
    args: Vec<String>,
}

impl Run for RemoveArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let id = id_argument(&self.args)?;
        let mut session = Session::open(line)?;
        let response = session.call(&MemberRemoveRequest { id })?;
        session.show(&MembershipChange::new("removed from", id, response.header, response.members))
    }
}

/// Change a member's peer URLs
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "update")]
struct UpdateArgs {
    #[argh(positional, arg_name = "ID")]
    args: Vec<String>,
    /// comma-separated URLs at which the other members reach this one
    #[argh(option, arg_name = "TEXT", default = "String::new()")]
    peer_urls: String,
}

impl Run for UpdateArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let request = MemberUpdateRequest {
            id: id_argument(&self.args)?,
            peer_ur_ls: peer_urls(&self.peer_urls)?,
        };
        let mut session = Session::open(line)?;
        validate_urls(&request.peer_ur_ls)?;
        let response = session.call(&request)?;
        session.show(&MembershipChange::new(
            "updated in",
            request.id,
            response.header,
            response.members,
        ))
    }
}

/// Promote a learner to a voting member
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "promote")]
struct PromoteArgs {
    #[argh(positional, arg_name = "ID")]
    args: Vec<String>,
}

impl Run for PromoteArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let id = id_argument(&self.args)?;
        let mut session = Session::open(line)?;
        let response = session.call(&MemberPromoteRequest { id })?;
        session.show(&MembershipChange::new("promoted in", id, response.header, response.members))
    }
}

/// List the members with their ids and URLs
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "list")]
struct ListArgs {
    #[argh(positional, hidden_help)]
    _ignored: Vec<String>,
    /// l for a linearizable read; s for a serializable read, which needs no quorum but may be stale
    /// (default: l)
    #[argh(option, arg_name = "TEXT", default = r#""l".into()"#)]
    consistency: String,
}

impl Run for ListArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let request = MemberListRequest { linearizable: !kv::is_serializable(&self.consistency)? };
        call_and_show(line, &request)
    }
}

/// Transfer leadership to member ID; --endpoints must include the leader
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "move-leader")]
pub struct MoveLeaderArgs {
    #[argh(positional, arg_name = "ID")]
    args: Vec<String>,
}

impl Run for MoveLeaderArgs {
    /// Only the leader can transfer leadership, so it must be among the endpoints.
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [target] = &self.args[..] else {
            return Err(misuse("move-leader command needs 1 argument"));
        };
        let target_id = integer(target, 16, "ParseUint").map_err(misuse)?;
        let mut session = Session::open(line)?;
        let endpoints = session.endpoints();
        for endpoint in &endpoints {
            session.client = session.client_for(std::slice::from_ref(endpoint));
            let status = session.call(&StatusRequest {})?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                let response = session.call(&MoveLeaderRequest { target_id })?;
                return session.show(&LeaderTransfer(status.leader, target_id, response));
            }
        }
        Err(misuse(format!("no leader endpoint given at [{}]", endpoints.join(" "))))
    }
}
