//! `etcdserverpb.Cluster`. Replies carry no revision, as in etcd.

use super::encode;
use super::grpc::Reply;
use super::services::Api;
use super::status::Status;
use crate::config::Url;
use crate::error::Error;
use crate::pb::etcdserverpb::{
    Member as MemberMessage, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};
use crate::raft::MemberId;
use crate::server::Member;

/// Peer URLs of one member. Each is compared with each of the others' while nothing else is applied.
const MAX_PEER_URLS: usize = 64;

/// `MemberList`.
pub async fn list(api: &Api, request: MemberListRequest) -> Result<Reply, Status> {
    if request.linearizable {
        api.server.read_index().await?;
    }
    let members = messages(&api.server.members());
    Ok(encode::message(&MemberListResponse { header: Some(api.server.header(0)), members }))
}

/// `MemberUpdate`. etcd takes any text for a URL here and its other members die of it later; it is refused like `MemberAdd`'s, but only
/// for a member that exists, so that clients hear of the missing member first, as from etcd.
pub async fn update(api: &Api, request: MemberUpdateRequest) -> Result<Reply, Status> {
    let id = MemberId(request.id);
    if let Err(error) = peer_urls(&request.peer_ur_ls) {
        let is_known = api.server.members().iter().any(|member| member.id == id);
        return Err(if is_known { error } else { Error::MemberNotFound }.into());
    }
    let members = messages(&api.server.member_update(id, request.peer_ur_ls).await?);
    Ok(encode::message(&MemberUpdateResponse { header: Some(api.server.header(0)), members }))
}

/// `MemberAdd`.
pub async fn add(api: &Api, request: MemberAddRequest) -> Result<Reply, Status> {
    let (member, members) = api.server.member_add(peer_urls(&request.peer_ur_ls)?, request.is_learner).await?;
    let (member, members) = (Some(MemberMessage::from(&member)), messages(&members));
    Ok(encode::message(&MemberAddResponse { header: Some(api.server.header(0)), member, members }))
}

/// `MemberRemove`.
pub async fn remove(api: &Api, request: MemberRemoveRequest) -> Result<Reply, Status> {
    let members = messages(&api.server.member_remove(MemberId(request.id)).await?);
    Ok(encode::message(&MemberRemoveResponse { header: Some(api.server.header(0)), members }))
}

/// `MemberPromote`.
pub async fn promote(api: &Api, request: MemberPromoteRequest) -> Result<Reply, Status> {
    let members = messages(&api.server.member_promote(MemberId(request.id)).await?);
    Ok(encode::message(&MemberPromoteResponse { header: Some(api.server.header(0)), members }))
}

fn messages(members: &[Member]) -> Vec<MemberMessage> {
    members.iter().map(MemberMessage::from).collect()
}

/// URLs as a member's own flags will have them, by which it finds itself among the others.
fn peer_urls(given: &[String]) -> Result<Vec<String>, Error> {
    if !(1..=MAX_PEER_URLS).contains(&given.len()) {
        return Err(Error::MemberBadUrls);
    }
    let urls: Result<Vec<String>, _> = given.iter().map(|url| Url::parse(url).map(|url| url.text)).collect();
    let mut urls = urls.or(Err(Error::MemberBadUrls))?;
    urls.sort_unstable();
    Ok(urls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_taken_all_or_not_at_all() {
        let taken = |urls: &[&str]| peer_urls(&urls.iter().map(|url| (*url).to_owned()).collect::<Vec<_>>());
        assert_eq!(taken(&["unix:///run/m1", " HTTP://a:1 "]).unwrap(), ["http://a:1", "unix:///run/m1"]);
        assert_eq!(taken(&[]), Err(Error::MemberBadUrls));
        assert_eq!(taken(&["http://a:1"; MAX_PEER_URLS + 1]), Err(Error::MemberBadUrls));
        for url in ["", "http://a", "http://${NODE}:2380", "http://[fe80::1%eth0]:2380"] {
            assert_eq!(taken(&[url]), Err(Error::MemberBadUrls), "{url}");
            assert_eq!(taken(&["http://a:1", url]), Err(Error::MemberBadUrls), "{url}");
        }
    }
}
