//! Tests the services against a real single-member server, called as the transport calls them.

use bytes::Bytes;
use futures_lite::future;
use tempfile::TempDir;

use super::*;
use crate::api::context::check_metadata;
use crate::api::methods::Rpc;
use crate::api::metrics;
use crate::config::{self, Command, Program};
use crate::http2::{Field, RequestHeaders};
use crate::memory::Budget;
use crate::metrics::text::Text;
use crate::net::timers::SystemTimers;
use crate::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::response_op::Response;
use crate::pb::etcdserverpb::*;
use crate::pb::health::{HealthCheckRequest, HealthCheckResponse};
use crate::raft::MemberId;
use crate::rpc::service::{Call, Peer, PeerAddr, Route, Services, UnaryResponse};
use crate::server::Server;
use crate::wal::NoObserver;

mod in_memory;
mod streams;

/// A server in a temporary directory, and its services.
pub(super) struct Fixture {
    pub api: Arc<Api>,
    server: Option<Server>,
    _dir: TempDir,
}

impl Fixture {
    pub fn new() -> Fixture {
        Fixture::with_timers(Arc::new(SystemTimers::new(Host::real().clock)))
    }

    pub fn with_timers(timers: Arc<dyn Timers>) -> Fixture {
        let dir = TempDir::new().unwrap();
        let data = dir.path().join("data");
        let args = [
            format!("--data-dir={}", data.display()),
            "--unsafe-no-fsync".to_owned(),
            "--max-txn-ops=8".to_owned(),
        ];
        let Ok(Command::Serve(config)) = config::read(Program::Bramble, &args, &[]) else {
            panic!("these flags are sound")
        };
        let host = Host::real();
        let server = Server::start(&config, host.clone(), Arc::new(NoObserver)).unwrap();
        let limits = Limits::of(&config);
        Fixture {
            api: Api::new(server.handle(), limits, timers, &host),
            server: Some(server),
            _dir: dir,
        }
    }

    /// Calls a unary method.
    pub fn request_unary<M: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<M, Status> {
        self.request_with(path, request.encode_to_vec().into(), RequestHeaders::default())
    }

    fn request_with<M: Message + Default>(
        &self,
        path: &str,
        message: Bytes,
        head: RequestHeaders,
    ) -> Result<M, Status> {
        let response_bytes = self.response_bytes(path, message, head)?;
        Ok(M::decode(response_bytes).expect("the reply is of the method's type"))
    }

    fn response_bytes(
        &self,
        path: &str,
        message: Bytes,
        head: RequestHeaders,
    ) -> Result<Bytes, Status> {
        let (service, method) = path.split_once('/').unwrap();
        let Route::Unary(id) = self.api.find(&format!("etcdserverpb.{service}"), method) else {
            panic!("{path} is not unary")
        };
        smol::block_on(async {
            match self.api.clone().unary(id, call(head), message).await? {
                UnaryResponse::Whole(message) => Ok(message),
                UnaryResponse::Pieces { total, pieces, .. } => {
                    let pieces: Vec<Bytes> = futures_util::StreamExt::collect(pieces).await;
                    assert_eq!(
                        pieces.iter().map(Bytes::len).sum::<usize>(),
                        total as usize,
                        "the chunks add up to the total"
                    );
                    assert!(pieces.len() > 1, "a response of one chunk is sent whole");
                    Ok(pieces.concat().into())
                }
            }
        })
    }

    pub fn put(&self, key: &str, value: impl Into<Bytes>) -> PutResponse {
        self.request_unary(
            "KV/Put",
            &PutRequest {
                key: key.to_owned().into(),
                value: value.into(),
                ..PutRequest::default()
            },
        )
        .unwrap()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if let Some(server) = self.server.take() {
            server.stop();
            server.wait().unwrap();
        }
    }
}

fn head(name: &'static str, value: &'static [u8]) -> RequestHeaders {
    let field =
        Field { name: Bytes::from_static(name.as_bytes()), value: Bytes::from_static(value) };
    RequestHeaders { fields: vec![field], ..RequestHeaders::default() }
}

fn call(head: RequestHeaders) -> Call {
    Call {
        head: Arc::new(head),
        peer: Arc::new(Peer { addr: PeerAddr::Local, tls: false, common_name: None }),
        deadline: None,
        replies: Budget::new(usize::MAX),
        lists: Budget::new(usize::MAX),
    }
}

fn rejected<M: std::fmt::Debug>(result: Result<M, Status>) -> (Code, String) {
    let status = result.expect_err("the request is rejected");
    (status.code, status.message.into_owned())
}

fn all() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() }
}

#[test]
fn metadata_is_checked() {
    let metadata = |name: &'static str, value: &'static [u8]| head(name, value);
    let leader = Some(MemberId(1));
    assert_eq!(check_metadata(&RequestHeaders::default(), CallType::Unary, None), Ok(()));
    assert_eq!(
        check_metadata(&metadata("client-api-version", b"3.7"), CallType::Unary, None),
        Ok(())
    );
    assert_eq!(
        check_metadata(&metadata("client-api-version", b"3.\xff"), CallType::Unary, leader),
        Err(Error::InvalidClientApiVersion)
    );
    assert_eq!(
        check_metadata(&metadata("hasleader", b"true"), CallType::Unary, None),
        Err(Error::NoLeader)
    );
    assert_eq!(check_metadata(&metadata("hasleader", b"true"), CallType::Unary, leader), Ok(()));
    assert_eq!(check_metadata(&metadata("hasleader", b"false"), CallType::Unary, None), Ok(()));
}

#[test]
fn decoding_precedes_metadata_checks() {
    let fixture = Fixture::new();
    let bad_version = head("client-api-version", b"\xff");
    let cut = Bytes::from_static(b"\x0a\x05a");
    let (code, text) =
        rejected(fixture.request_with::<RangeResponse>("KV/Range", cut, bad_version.clone()));
    assert_eq!(code, Code::Internal);
    assert!(text.starts_with("grpc: error unmarshalling request: "), "{text}");
    let (code, text) =
        rejected(fixture.request_with::<RangeResponse>("KV/Range", Bytes::new(), bad_version));
    assert_eq!((code, &*text), (Code::InvalidArgument, "etcdserver: invalid client api version"));
}

#[test]
fn range_bytes_match_prost() {
    let fixture = Fixture::new();
    for key in ["a", "b", "c"] {
        fixture.put(key, format!("value of {key}"));
    }
    for request in [
        all(),
        RangeRequest { limit: 2, ..all() },
        RangeRequest { limit: 2, keys_only: true, serializable: true, ..all() },
        RangeRequest { count_only: true, ..all() },
        RangeRequest {
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Value.into(),
            ..all()
        },
        RangeRequest { key: "nothing".into(), ..RangeRequest::default() },
    ] {
        let response_bytes = fixture
            .response_bytes("KV/Range", request.encode_to_vec().into(), RequestHeaders::default())
            .unwrap();
        let decoded = RangeResponse::decode(response_bytes.clone()).unwrap();
        assert_eq!(decoded.encode_to_vec(), response_bytes, "{request:?}");
        let header = decoded.header.unwrap();
        assert_eq!(header.revision, 4, "the store's revision");
        assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0);
    }
}

#[test]
fn large_range_is_chunked() {
    let fixture = Fixture::new();
    for number in 0..100 {
        fixture.put(&format!("key-{number:02}"), vec![b'v'; 30_000 + number]);
    }
    let response_bytes = fixture
        .response_bytes("KV/Range", all().encode_to_vec().into(), RequestHeaders::default())
        .unwrap();
    assert!(response_bytes.len() > 3_000_000, "larger than one chunk");
    let decoded = RangeResponse::decode(response_bytes.clone()).unwrap();
    assert_eq!((decoded.kvs.len(), decoded.count, decoded.more), (100, 100, false));
    assert!(decoded.kvs.iter().enumerate().all(|(number, kv)| kv.value.len() == 30_000 + number));
    assert_eq!(decoded.encode_to_vec(), response_bytes);
    let limited = fixture
        .response_bytes(
            "KV/Range",
            RangeRequest { limit: 99, ..all() }.encode_to_vec().into(),
            RequestHeaders::default(),
        )
        .unwrap();
    let decoded = RangeResponse::decode(limited).unwrap();
    assert_eq!((decoded.kvs.len(), decoded.count, decoded.more), (99, 100, true));
}

#[test]
fn nested_headers_hold_only_the_revision() {
    let fixture = Fixture::new();
    let header = fixture.put("a", "1").header.unwrap();
    assert_eq!(header.revision, 2);
    let inner = TxnRequest::default();
    let success = [
        Request::RequestRange(all()),
        Request::RequestPut(PutRequest { key: "b".into(), ..PutRequest::default() }),
        Request::RequestDeleteRange(DeleteRangeRequest {
            key: "a".into(),
            ..DeleteRangeRequest::default()
        }),
        Request::RequestTxn(inner),
    ];
    let request = TxnRequest {
        success: success.map(|request| RequestOp { request: Some(request) }).into(),
        ..TxnRequest::default()
    };
    let response: TxnResponse = fixture.request_unary("KV/Txn", &request).unwrap();
    assert_eq!(response.header, Some(ResponseHeader { revision: 3, ..header }));
    let alone = |revision| Some(ResponseHeader { revision, ..ResponseHeader::default() });
    let headers: Vec<_> = response
        .responses
        .into_iter()
        .map(|op| match op.response.unwrap() {
            Response::ResponseRange(response) => response.header,
            Response::ResponsePut(response) => response.header,
            Response::ResponseDeleteRange(response) => response.header,
            Response::ResponseTxn(response) => response.header,
        })
        .collect();
    assert_eq!(headers, [alone(2), alone(3), alone(3), alone(0)]);
}

#[test]
fn read_only_txn_has_full_headers() {
    let fixture = Fixture::new();
    let header = fixture.put("a", "1").header.unwrap();
    for serializable in [false, true] {
        let range = RangeRequest { serializable, ..all() };
        let success = vec![RequestOp { request: Some(Request::RequestRange(range)) }];
        let response: TxnResponse = fixture
            .request_unary("KV/Txn", &TxnRequest { success, ..TxnRequest::default() })
            .unwrap();
        assert_eq!((response.succeeded, response.header), (true, Some(header)));
        let Some(Response::ResponseRange(range)) = &response.responses[0].response else {
            panic!("{response:?}")
        };
        assert_eq!((range.kvs.len(), range.header.unwrap().revision), (1, 2));
    }
    let empty: TxnResponse = fixture.request_unary("KV/Txn", &TxnRequest::default()).unwrap();
    assert_eq!((empty.succeeded, empty.responses.len(), empty.header), (true, 0, Some(header)));
    let mut text = Text::new();
    metrics::families(&mut text);
    let series =
        "\netcd_server_request_duration_seconds_count{success=\"true\",type=\"ReadonlyTxn\"} ";
    assert!(
        text.finish().contains(series),
        "read-only transactions have their own type, as in etcd"
    );
}

#[test]
fn invalid_requests_are_not_proposed() {
    let fixture = Fixture::new();
    let before = fixture.put("a", "1").header.unwrap().revision;
    for (path, message, text) in [
        ("KV/Put", PutRequest::default().encode_to_vec(), "etcdserver: key is not provided"),
        ("KV/Range", RangeRequest::default().encode_to_vec(), "etcdserver: key is not provided"),
        (
            "KV/DeleteRange",
            DeleteRangeRequest::default().encode_to_vec(),
            "etcdserver: key is not provided",
        ),
        (
            "KV/Txn",
            TxnRequest { success: vec![RequestOp::default(); 9], ..TxnRequest::default() }
                .encode_to_vec(),
            "etcdserver: too many operations in txn request",
        ),
        ("KV/Txn", [0x12, 0].repeat(1 << 20), "etcdserver: too many operations in txn request"),
    ] {
        let result = fixture.response_bytes(path, message.into(), RequestHeaders::default());
        assert_eq!(rejected(result), (Code::InvalidArgument, text.to_owned()), "{path}");
    }
    assert_eq!(fixture.put("a", "2").header.unwrap().revision, before + 1);
}

#[test]
fn compact_returns_the_current_revision() {
    let fixture = Fixture::new();
    fixture.put("a", "1");
    fixture.put("a", "2");
    let compacted: CompactionResponse = fixture
        .request_unary("KV/Compact", &CompactionRequest { revision: 2, physical: true })
        .unwrap();
    assert_eq!(compacted.header.unwrap().revision, 3);
    let again = fixture.request_unary::<CompactionResponse>(
        "KV/Compact",
        &CompactionRequest { revision: 2, physical: false },
    );
    assert_eq!(
        rejected(again),
        (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted".to_owned())
    );
    let future = fixture.request_unary::<CompactionResponse>(
        "KV/Compact",
        &CompactionRequest { revision: 9, physical: false },
    );
    assert_eq!(
        rejected(future),
        (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision".to_owned())
    );
}

#[test]
fn lease_lifecycle() {
    let fixture = Fixture::new();
    let granted: LeaseGrantResponse =
        fixture.request_unary("Lease/LeaseGrant", &LeaseGrantRequest { ttl: 100, id: -7 }).unwrap();
    assert_eq!((granted.id, granted.ttl, &*granted.error), (-7, 100, ""));
    let chosen: LeaseGrantResponse =
        fixture.request_unary("Lease/LeaseGrant", &LeaseGrantRequest { ttl: 200, id: 0 }).unwrap();
    assert!(chosen.id > 0);
    let leased = PutRequest { key: "k".into(), lease: -7, ..PutRequest::default() };
    let _: PutResponse = fixture.request_unary("KV/Put", &leased).unwrap();
    let times: LeaseTimeToLiveResponse = fixture
        .request_unary("Lease/LeaseTimeToLive", &LeaseTimeToLiveRequest { id: -7, keys: true })
        .unwrap();
    assert_eq!((times.id, times.granted_ttl, times.keys), (-7, 100, vec![Bytes::from("k")]));
    assert!((1..=100).contains(&times.ttl));
    let leases: LeaseLeasesResponse =
        fixture.request_unary("Lease/LeaseLeases", &LeaseLeasesRequest {}).unwrap();
    assert_eq!(leases.leases, [LeaseStatus { id: -7 }, LeaseStatus { id: chosen.id }]);
    let revoked: LeaseRevokeResponse =
        fixture.request_unary("Lease/LeaseRevoke", &LeaseRevokeRequest { id: -7 }).unwrap();
    assert_eq!(revoked.header.unwrap().revision, 3, "its key is deleted");

    let times: LeaseTimeToLiveResponse = fixture
        .request_unary("Lease/LeaseTimeToLive", &LeaseTimeToLiveRequest { id: -7, keys: true })
        .unwrap();
    assert_eq!((times.ttl, times.granted_ttl, times.keys.len()), (-1, 0, 0));
    assert_eq!(times.header.unwrap().revision, 3);
    let again = fixture
        .request_unary::<LeaseRevokeResponse>("Lease/LeaseRevoke", &LeaseRevokeRequest { id: -7 });
    assert_eq!(
        rejected(again),
        (Code::NotFound, "etcdserver: requested lease not found".to_owned())
    );
}

#[test]
fn cluster_responses_have_no_revision() {
    let fixture = Fixture::new();
    fixture.put("a", "1");
    let list: MemberListResponse = fixture
        .request_unary("Cluster/MemberList", &MemberListRequest { linearizable: true })
        .unwrap();
    let header = list.header.unwrap();
    assert_eq!((header.revision, list.members.len()), (0, 1));
    let this = &list.members[0];
    assert_eq!(this.id, header.member_id);
    assert!(!this.name.is_empty() && !this.client_ur_ls.is_empty() && !this.is_learner);

    let urls = vec!["http://127.0.0.1:12380".to_owned()];
    let update = MemberUpdateRequest { id: this.id, peer_ur_ls: urls.clone() };
    let updated: MemberUpdateResponse =
        fixture.request_unary("Cluster/MemberUpdate", &update).unwrap();
    assert_eq!((updated.header.unwrap().revision, &updated.members[0].peer_ur_ls), (0, &urls));
}

#[test]
fn membership_changes_and_errors() {
    let fixture = Fixture::new();
    let this = fixture.api.server.header(0).member_id;
    let bad = || vec!["nowhere".to_owned()];
    let bad_urls = (Code::InvalidArgument, "etcdserver: given member URLs are invalid".to_owned());
    let not_found = (Code::NotFound, "etcdserver: member not found".to_owned());
    let update = |id, peer_ur_ls| {
        rejected(fixture.request_unary::<MemberUpdateResponse>(
            "Cluster/MemberUpdate",
            &MemberUpdateRequest { id, peer_ur_ls },
        ))
    };
    assert_eq!(update(this, bad()), bad_urls);
    assert_eq!(update(5, bad()), not_found);
    let add = |peer_ur_ls| MemberAddRequest { peer_ur_ls, is_learner: true };
    assert_eq!(
        rejected(fixture.request_unary::<MemberAddResponse>("Cluster/MemberAdd", &add(bad()))),
        bad_urls
    );
    let added: MemberAddResponse =
        fixture.request_unary("Cluster/MemberAdd", &add(vec!["http://a:1".to_owned()])).unwrap();
    let learner = added.member.unwrap();
    assert_eq!(
        (added.header.unwrap().revision, added.members.len(), learner.is_learner),
        (0, 2, true)
    );
    assert!(learner.name.is_empty() && learner.client_ur_ls.is_empty(), "it has not started");
    let remove = |id| {
        fixture.request_unary::<MemberRemoveResponse>(
            "Cluster/MemberRemove",
            &MemberRemoveRequest { id },
        )
    };
    let promote = |id| {
        rejected(fixture.request_unary::<MemberPromoteResponse>(
            "Cluster/MemberPromote",
            &MemberPromoteRequest { id },
        ))
    };
    assert_eq!(promote(5), not_found);
    assert_eq!(
        promote(this),
        (Code::FailedPrecondition, "etcdserver: can only promote a learner member".to_owned())
    );
    let lags = "etcdserver: can only promote a learner member which is in sync with leader";
    assert_eq!(promote(learner.id), (Code::FailedPrecondition, lags.to_owned()));
    assert_eq!(rejected(remove(5)), not_found);
    assert_eq!(remove(learner.id).unwrap().members.len(), 1);
    let too_few = "etcdserver: re-configuration failed due to not enough started members";
    assert_eq!(rejected(remove(this)), (Code::Unknown, too_few.to_owned()));
}

#[test]
fn status_reports_versions_sizes_and_leader() {
    let fixture = Fixture::new();
    let revision = fixture.put("a", "1").header.unwrap().revision;
    let status: StatusResponse =
        fixture.request_unary("Maintenance/Status", &StatusRequest {}).unwrap();
    let header = status.header.unwrap();
    assert_eq!((&*status.version, &*status.storage_version), ("3.7.3", "3.7.0"));
    assert_eq!((status.leader, header.revision), (header.member_id, revision));
    assert_eq!((status.raft_term, status.db_size_quota), (header.raft_term, 2 << 30));
    assert!(status.raft_index >= 2 && status.raft_applied_index >= 2);
    assert!(status.db_size > 0 && status.db_size_in_use <= status.db_size);
    assert_eq!((status.errors, status.is_learner), (vec![], false));
    assert_eq!(status.downgrade_info, Some(DowngradeInfo::default()));
}

#[test]
fn alarms_are_raised_listed_and_cleared() {
    let fixture = Fixture::new();
    let alarm = |action, alarm| AlarmRequest { action, member_id: 77, alarm };
    let request_unary = |request: AlarmRequest| {
        fixture.request_unary::<AlarmResponse>("Maintenance/Alarm", &request).map(
            |response_bytes| {
                assert_eq!(response_bytes.header.unwrap().revision, 1);
                response_bytes.alarms
            },
        )
    };
    let raised = vec![AlarmMember { member_id: 77, alarm: AlarmType::Nospace.into() }];
    assert_eq!(request_unary(alarm(1, 1)), Ok(raised.clone()));
    assert_eq!(request_unary(alarm(0, 0)), Ok(raised.clone()));
    let status: StatusResponse =
        fixture.request_unary("Maintenance/Status", &StatusRequest {}).unwrap();
    assert_eq!(status.errors, ["memberID:77 alarm:NOSPACE"]);
    let put = fixture.request_unary::<PutResponse>(
        "KV/Put",
        &PutRequest { key: "a".into(), ..PutRequest::default() },
    );
    assert_eq!(
        rejected(put),
        (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded".to_owned())
    );
    assert_eq!(request_unary(alarm(2, 1)), Ok(raised));
    assert_eq!(request_unary(alarm(0, 0)), Ok(vec![]));
}

#[test]
fn unknown_alarm_type_cannot_be_raised() {
    let fixture = Fixture::new();
    let request_unary = |action, alarm| {
        let request = AlarmRequest { action, member_id: 0, alarm };
        fixture
            .request_unary::<AlarmResponse>("Maintenance/Alarm", &request)
            .map(|response_bytes| response_bytes.alarms)
    };
    let unknown = (Code::InvalidArgument, "etcdserver: unknown alarm action or type".to_owned());
    assert_eq!(request_unary(0, 9), Ok(vec![]));
    assert_eq!(request_unary(2, 9), Ok(vec![]));
    assert_eq!(rejected(request_unary(1, 9)), unknown);
    assert_eq!(rejected(request_unary(3, 1)), unknown);
}

#[test]
fn hashes_report_their_revisions() {
    let fixture = Fixture::new();
    fixture.put("a", "1");
    let hashed: HashKvResponse =
        fixture.request_unary("Maintenance/HashKV", &HashKvRequest { revision: 0 }).unwrap();
    assert_eq!(
        (hashed.hash_revision, hashed.compact_revision, hashed.header.unwrap().revision),
        (2, -1, 2)
    );
    let whole: HashResponse = fixture.request_unary("Maintenance/Hash", &HashRequest {}).unwrap();
    assert_eq!((whole.hash, whole.header.unwrap().revision), (hashed.hash, 2));
    fixture.put("a", "2");
    let earlier: HashKvResponse =
        fixture.request_unary("Maintenance/HashKV", &HashKvRequest { revision: 2 }).unwrap();
    assert_eq!(
        (earlier.hash, earlier.hash_revision, earlier.header.unwrap().revision),
        (hashed.hash, 2, 3)
    );
    let future = fixture
        .request_unary::<HashKvResponse>("Maintenance/HashKV", &HashKvRequest { revision: 4 });
    assert_eq!(rejected(future).1, "etcdserver: mvcc: required revision is a future revision");
}

#[test]
fn defragment_and_move_leader_have_no_header() {
    let fixture = Fixture::new();
    fixture.put("a", "1");
    assert_eq!(
        fixture.request_unary("Maintenance/Defragment", &DefragmentRequest {}),
        Ok(DefragmentResponse { header: None })
    );
    let target_id = fixture.api.server.header(0).member_id;
    assert_eq!(
        fixture.request_unary("Maintenance/MoveLeader", &MoveLeaderRequest { target_id }),
        Ok(MoveLeaderResponse { header: None })
    );
    let unknown = fixture.request_unary::<MoveLeaderResponse>(
        "Maintenance/MoveLeader",
        &MoveLeaderRequest { target_id: 1 },
    );
    assert_eq!(
        rejected(unknown),
        (Code::FailedPrecondition, "etcdserver: bad leader transferee".to_owned())
    );
}

#[test]
fn downgrade_validates_but_cannot_be_enabled() {
    let fixture = Fixture::new();
    let request_unary = |action, version: &str| {
        let request = DowngradeRequest { action, version: version.to_owned() };
        fixture
            .request_unary::<DowngradeResponse>("Maintenance/Downgrade", &request)
            .map(|response_bytes| response_bytes.version)
    };
    let invalid =
        (Code::InvalidArgument, "etcdserver: invalid downgrade target version".to_owned());
    assert_eq!(request_unary(0, "3.6").as_deref(), Ok("3.7"));
    assert_eq!(request_unary(0, "3.6.0").as_deref(), Ok("3.7"));
    for version in ["3.5", "3.7", "3.8", "2.6"] {
        assert_eq!(rejected(request_unary(0, version)), invalid, "{version}");
    }
    let wrong =
        (Code::InvalidArgument, "etcdserver: wrong downgrade target version format".to_owned());
    assert_eq!(rejected(request_unary(0, "next")), wrong);
    assert_eq!(rejected(request_unary(1, "next")), wrong);
    assert_eq!(rejected(request_unary(1, "3.6")).0, Code::Unimplemented);
    assert_eq!(request_unary(2, "").as_deref(), Ok("3.7"));
    assert_eq!(
        rejected(request_unary(3, "")),
        (Code::Unknown, "etcdserver: unknown method".to_owned())
    );
}

#[test]
fn health_knows_only_the_empty_service() {
    let fixture = Fixture::new();
    let request_unary = |service: &str| {
        let message = HealthCheckRequest { service: service.to_owned() }.encode_to_vec().into();
        let result = smol::block_on(fixture.api.clone().unary(
            Rpc::HealthCheck.id(),
            call(RequestHeaders::default()),
            message,
        ));
        result.map(|response_bytes| match response_bytes {
            UnaryResponse::Whole(message) => HealthCheckResponse::decode(message).unwrap().status,
            UnaryResponse::Pieces { .. } => panic!("a status is short"),
        })
    };
    assert_eq!(request_unary(""), Ok(1));
    assert_eq!(
        rejected(request_unary("etcdserverpb.KV")),
        (Code::NotFound, "unknown service".to_owned())
    );
}

/// A smaller reservation would let a thousand chunks start where a hundred fit.
#[test]
fn chunk_reservation_covers_the_longest_row() {
    let fixture = Fixture::new();
    for (key, bytes) in [("a", 100_000), ("b", 900_000), ("c", 1)] {
        fixture.put(key, vec![0; bytes]);
    }
    let pending = fixture.api.clone().unary(
        Rpc::Range.id(),
        call(RequestHeaders::default()),
        all().encode_to_vec().into(),
    );
    let Ok(UnaryResponse::Pieces { reserve, .. }) = smol::block_on(pending) else {
        panic!("it is long")
    };
    assert!((900_000..901_000).contains(&reserve), "{reserve}");
}
