//! `etcdserverpb.Cluster`. Response headers carry no revision, as in etcd.

use super::{Api, encode};
use crate::api::context::RequestContext;
use crate::config::Url;
use crate::error::Error;
use crate::grpc::Status;
use crate::pb::etcdserverpb::{
    Member as MemberMessage, MemberAddRequest, MemberAddResponse, MemberListRequest,
    MemberListResponse, MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest,
    MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};
use crate::raft::MemberId;
use crate::rpc::service::UnaryResponse;
use crate::server::{Change, Member};

/// Most peer URLs of one member. Applying a change compares each with every other member's, which
/// blocks the event loop.
const MAX_PEER_URLS: usize = 64;

/// `MemberList`.
pub async fn list(
    api: &Api,
    _ctx: &RequestContext<'_>,
    request: MemberListRequest,
) -> Result<UnaryResponse, Status> {
    if request.linearizable {
        api.server.read_index().await?;
    }
    let members = messages(&api.server.members());
    Ok(encode::message(&MemberListResponse { header: Some(api.server.header(0)), members }))
}

/// `MemberUpdate`. etcd accepts any string as a URL here, and its other members crash on it later.
/// This rejects bad URLs as `MemberAdd` does, but reports an unknown member first, as etcd would.
pub async fn update(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: MemberUpdateRequest,
) -> Result<UnaryResponse, Status> {
    let id = MemberId(request.id);
    if let Err(error) = peer_urls(&request.peer_ur_ls) {
        let is_known = api.server.members().iter().any(|member| member.id == id);
        return Err(if is_known { error } else { Error::MemberNotFound }.into());
    }
    let members = messages(
        &api.server.member_update_as(&api.identify(ctx).await?, id, request.peer_ur_ls).await?,
    );
    Ok(encode::message(&MemberUpdateResponse { header: Some(api.server.header(0)), members }))
}

/// `MemberAdd`.
pub async fn add(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: MemberAddRequest,
) -> Result<UnaryResponse, Status> {
    let caller = api.identify(ctx).await?;
    let (member, members) = api
        .server
        .member_add_as(&caller, peer_urls(&request.peer_ur_ls)?, request.is_learner)
        .await?;
    let member = Some(MemberMessage::from(&member));
    let members = messages(&members);
    Ok(encode::message(&MemberAddResponse { header: Some(api.server.header(0)), member, members }))
}

/// `MemberRemove`.
pub async fn remove(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: MemberRemoveRequest,
) -> Result<UnaryResponse, Status> {
    let members = messages(
        &api.server
            .change_members_as(&api.identify(ctx).await?, Change::Remove(MemberId(request.id)))
            .await?,
    );
    Ok(encode::message(&MemberRemoveResponse { header: Some(api.server.header(0)), members }))
}

/// `MemberPromote`.
pub async fn promote(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: MemberPromoteRequest,
) -> Result<UnaryResponse, Status> {
    let members = messages(
        &api.server
            .change_members_as(&api.identify(ctx).await?, Change::Promote(MemberId(request.id)))
            .await?,
    );
    Ok(encode::message(&MemberPromoteResponse { header: Some(api.server.header(0)), members }))
}

fn messages(members: &[Member]) -> Vec<MemberMessage> {
    members.iter().map(MemberMessage::from).collect()
}

/// Validates, normalises and sorts URLs the way a member does with its own flags, because a joining
/// member finds itself in the member list by them.
fn peer_urls(given: &[String]) -> Result<Vec<String>, Error> {
    if !(1..=MAX_PEER_URLS).contains(&given.len()) {
        return Err(Error::MemberBadUrls);
    }
    let urls: Result<Vec<String>, _> =
        given.iter().map(|url| Url::parse(url).map(|url| url.text)).collect();
    let mut urls = urls.or(Err(Error::MemberBadUrls))?;
    urls.sort_unstable();
    Ok(urls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bad_peer_url_rejects_all() {
        let parsed = |urls: &[&str]| {
            peer_urls(&urls.iter().map(|url| (*url).to_owned()).collect::<Vec<_>>())
        };
        assert_eq!(
            parsed(&["unix:///run/m1", " HTTP://a:1 "]).unwrap(),
            ["http://a:1", "unix:///run/m1"]
        );
        assert_eq!(parsed(&[]), Err(Error::MemberBadUrls));
        assert_eq!(parsed(&["http://a:1"; MAX_PEER_URLS + 1]), Err(Error::MemberBadUrls));
        for url in ["", "http://a", "http://${NODE}:2380", "http://[fe80::1%eth0]:2380"] {
            assert_eq!(parsed(&[url]), Err(Error::MemberBadUrls), "{url}");
            assert_eq!(parsed(&["http://a:1", url]), Err(Error::MemberBadUrls), "{url}");
        }
    }
}
