//! `member add|remove|update|list|promote` and `move-leader`

use bramble_core::config::url::Url;
use bramble_core::config::value::Form;
use bramble_core::go::quote;
use bramble_core::pb::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, MoveLeaderRequest, StatusRequest,
};
use prost::Message;

use super::{Exit, kv};
use crate::frontend::flags::{CommandLine, Flag, flag, integer, member_id, switch};
use crate::frontend::format::{LeaderTransfer, MembershipChange};
use crate::frontend::output::Format;
use crate::frontend::session::{Session, call_and_show};

/// Flags of `member add`.
pub const ADD: &[Flag] = &[
    flag(
        "peer-urls",
        Form::Text,
        "",
        "comma-separated URLs at which the other members reach the new one",
    ),
    switch("learner", "add it as a non-voting learner; use `member promote` once it has caught up"),
];
/// Flags of `member update`.
pub const UPDATE: &[Flag] = &[flag(
    "peer-urls",
    Form::Text,
    "",
    "comma-separated URLs at which the other members reach this one",
)];
/// Flags of `member list`.
pub const LIST: &[Flag] = &[flag("consistency", Form::Text, "l", kv::CONSISTENCY_HELP)];

/// Parses the member id, which must be the only argument.
fn id_argument(line: &CommandLine) -> Result<u64, Exit> {
    let [id] = &line.args[..] else { return Err(Exit::bad_args("member ID is not provided")) };
    member_id(id)
}

fn peer_urls(line: &CommandLine) -> Result<Vec<String>, Exit> {
    match line.text("peer-urls") {
        "" => Err(Exit::bad_args("member peer urls not provided")),
        urls => Ok(urls.split(',').map(str::to_owned).collect()),
    }
}

/// Validates the URLs on the client side, as etcd's Go client does.
fn validate_urls(urls: &[String]) -> Result<(), Exit> {
    urls.iter().try_for_each(|url| Url::parse(url).map(drop)).map_err(Exit::error)
}

/// `member add NAME --peer-urls=URLS`. Also prints the settings to start the new member with.
pub fn add(line: &CommandLine) -> Result<(), Exit> {
    let [name] = &line.args[..] else {
        let urls = line.args.iter().filter(|arg| arg.to_lowercase().starts_with("http"));
        let hints: String = urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
        return Err(Exit::bad_args(if line.args.is_empty() {
            "member name not provided".into()
        } else {
            format!("too many arguments{hints}")
        }));
    };
    let is_learner = line.is_on("learner");
    let request = MemberAddRequest { peer_ur_ls: peer_urls(line)?, is_learner };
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
        session.out.line(format_args!(
            "ETCD_INITIAL_ADVERTISE_PEER_URLS={}",
            quote(line.text("peer-urls"))
        ));
        session.out.line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    }
    session.out.flush()
}

/// `member remove ID`
pub fn remove(line: &CommandLine) -> Result<(), Exit> {
    let id = id_argument(line)?;
    let mut session = Session::open(line)?;
    let response = session.call(&MemberRemoveRequest { id })?;
    session.show(&MembershipChange::new("removed from", id, response.header, response.members))
}

/// `member update ID --peer-urls=URLS`
pub fn update(line: &CommandLine) -> Result<(), Exit> {
    let request = MemberUpdateRequest { id: id_argument(line)?, peer_ur_ls: peer_urls(line)? };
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

/// `member promote ID`
pub fn promote(line: &CommandLine) -> Result<(), Exit> {
    let id = id_argument(line)?;
    let mut session = Session::open(line)?;
    let response = session.call(&MemberPromoteRequest { id })?;
    session.show(&MembershipChange::new("promoted in", id, response.header, response.members))
}

/// `member list`
pub fn list(line: &CommandLine) -> Result<(), Exit> {
    let request = MemberListRequest { linearizable: !kv::is_serializable(line)? };
    call_and_show(line, &request)
}

/// `move-leader ID`. Only the leader can transfer leadership, so it must be among the endpoints.
pub fn move_leader(line: &CommandLine) -> Result<(), Exit> {
    let [target] = &line.args[..] else {
        return Err(Exit::bad_args("move-leader command needs 1 argument"));
    };
    let target_id = integer(target, 16, "ParseUint").map_err(Exit::bad_args)?;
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
    Err(Exit::bad_args(format!("no leader endpoint given at [{}]", endpoints.join(" "))))
}
