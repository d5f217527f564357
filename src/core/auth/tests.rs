//! Tests of the auth state and of simple tokens.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use super::ranges::{RangeSet, Union};
use super::simple_tokens::MAX_TOKENS;
use super::*;
use crate::pb::authpb::permission::Type;
use crate::pb::authpb::{Permission, UserAddOptions};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::*;

fn add_user(name: &str) -> AuthChange {
    AuthChange::UserAdd(AuthUserAddRequest {
        name: name.into(),
        hashed_password: "aGFzaA==".into(),
        ..Default::default()
    })
}

fn add_role(name: &str) -> AuthChange {
    AuthChange::RoleAdd(AuthRoleAddRequest { name: name.into() })
}

fn grant_role(user: &str, role: &str) -> AuthChange {
    AuthChange::UserGrantRole(AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

fn grant(role: &str, access: Type, key: &'static str, range_end: &'static str) -> AuthChange {
    let perm =
        Some(Permission { perm_type: access.into(), key: key.into(), range_end: range_end.into() });
    AuthChange::RoleGrantPermission(AuthRoleGrantPermissionRequest { name: role.into(), perm })
}

const ENABLE: AuthChange = AuthChange::Enable(AuthEnableRequest {});
const DISABLE: AuthChange = AuthChange::Disable(AuthDisableRequest {});

/// Auth is enabled, and `ann` may read `[r, s)`, write `[w, x)` and do both with `[b, c)`.
fn state() -> AuthState {
    let mut state = AuthState::default();
    let grants = [(Type::Read, "r", "s"), (Type::Write, "w", "x"), (Type::Readwrite, "b", "c")];
    let users = [
        add_user("root"),
        grant_role("root", "root"),
        add_user("ann"),
        add_role("app"),
        grant_role("ann", "app"),
    ];
    for change in users
        .into_iter()
        .chain(grants.map(|(access, key, end)| grant("app", access, key, end)))
        .chain([ENABLE])
    {
        state.apply(&Caller::anonymous(), &change).unwrap();
    }
    state
}

/// Lease 1 has a key that `ann` may write, and lease 2 also one that she may not.
struct Leases;

impl LeaseKeys for Leases {
    fn first_key(&self, lease: i64, from: &[u8]) -> Option<Bytes> {
        ["w1", "zz"].into_iter().take(lease as usize).map(Bytes::from).find(|key| key[..] >= *from)
    }
}

/// One lease with sorted keys, which counts its searches.
struct CountingLease {
    keys: Vec<Bytes>,
    searches: Cell<usize>,
}

impl LeaseKeys for CountingLease {
    fn first_key(&self, _: i64, from: &[u8]) -> Option<Bytes> {
        self.searches.set(self.searches.get() + 1);
        self.keys.iter().find(|key| key[..] >= *from).cloned()
    }
}

#[test]
fn lease_check_costs_one_search_per_range_and_misses_no_key() {
    let state = state();
    let put = PutRequest { key: "w".into(), lease: 1, ..Default::default() };
    let txn = TxnRequest {
        success: vec![RequestOp { request: Some(Request::RequestPut(put.clone())) }; 100],
        ..Default::default()
    };
    let permitted = || {
        ["b", "w"]
            .into_iter()
            .flat_map(|prefix| (0..100).map(move |n| Bytes::from(format!("{prefix}{n:02}"))))
    };
    let lease = CountingLease { keys: permitted().collect(), searches: Cell::new(0) };
    assert_eq!(state.check_put(&state.caller("ann"), &put, &lease), Ok(()));
    assert_eq!(lease.searches.take(), 3);
    assert_eq!(state.check_txn(&state.caller("ann"), &txn, &lease), Ok(()));
    assert_eq!(lease.searches.take(), 3);
    for foreign in ["a", "c", "r", "x"] {
        let mut keys: Vec<Bytes> = permitted().chain([foreign.into()]).collect();
        keys.sort();
        let lease = CountingLease { keys, searches: Cell::new(0) };
        assert_eq!(
            state.check_txn(&state.caller("ann"), &txn, &lease),
            Err(AuthError::PermissionDenied),
            "{foreign}"
        );
    }
}

#[test]
fn range_set_agrees_with_checking_every_key() {
    // With `\0` keys between the letters, the universe tells a single key from a range.
    let universe: Vec<&[u8]> = vec![b"a", b"a\0", b"b", b"b\0", b"c", b"c\0"];
    let ends: [&[u8]; 5] = [b"", b"\0", b"a\0", b"b", b"c"];
    let contains = |(key, end): (&[u8], &[u8]), probe: &[u8]| match end {
        [] => probe == key,
        [0] => probe >= key,
        _ => key <= probe && probe < end,
    };
    let ranges: Vec<(&[u8], &[u8])> =
        [b"a", b"b", b"c"].iter().flat_map(|key| ends.map(|end| (&key[..], end))).collect();
    let valid: Vec<_> =
        ranges.into_iter().filter(|(key, end)| ranges::is_valid(key, end)).collect();
    for subset in 0_u32..1 << valid.len() {
        let granted: Vec<_> = valid
            .iter()
            .enumerate()
            .filter(|(n, _)| subset >> n & 1 == 1)
            .map(|(_, range)| *range)
            .collect();
        let owned: Vec<_> = granted
            .iter()
            .map(|(key, end)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(end)))
            .collect();
        let set_of = |first: usize, step: usize| {
            RangeSet::of(owned.iter().skip(first).step_by(step).map(|(key, end)| (key, end)))
        };
        let one_role = [set_of(0, 1)];
        let three_roles = [0, 1, 2].map(|first| set_of(first, 3));
        for &wanted in &valid {
            let mut keys = universe.iter().filter(|probe| contains(wanted, probe));
            let expected = keys.all(|probe| granted.iter().any(|range| contains(*range, probe)));
            for sets in [&one_role[..], &three_roles] {
                assert_eq!(
                    Union(sets.iter()).covers(wanted.0, wanted.1),
                    expected,
                    "{wanted:?} in {sets:?}"
                );
            }
        }
    }
}

#[test]
fn revision_counts_changes_as_in_etcd() {
    let mut state = AuthState::default();
    let mut revision_after = |change: AuthChange| {
        let _ = state.apply(&Caller::internal(), &change);
        state.revision()
    };
    let changes = [
        ENABLE,
        DISABLE,
        add_user("root"),
        add_user("root"),
        grant_role("root", "root"),
        grant_role("root", "root"),
    ];
    assert_eq!(changes.map(&mut revision_after), [1, 1, 2, 2, 3, 3]);
    assert_eq!([ENABLE, ENABLE, DISABLE, DISABLE].map(revision_after), [3, 3, 4, 4]);
}

#[test]
fn failed_changes_have_no_effect() {
    let root = Caller::internal();
    let ann = Caller::user("ann", u64::MAX);
    let revoke_root = AuthUserRevokeRoleRequest { name: "root".into(), role: "root".into() };
    let bad_hash = AuthUserChangePasswordRequest {
        name: "ann".into(),
        hashed_password: "*".into(),
        ..Default::default()
    };
    for (caller, change, error) in [
        (&ann, DISABLE, AuthError::PermissionDenied),
        (&Caller::anonymous(), add_role("x"), AuthError::UserEmpty),
        (&Caller::user("nobody", u64::MAX), add_role("x"), AuthError::UserNotFound),
        (
            &root,
            AuthChange::UserDelete(AuthUserDeleteRequest { name: "root".into() }),
            AuthError::InvalidManagement,
        ),
        (
            &root,
            AuthChange::RoleDelete(AuthRoleDeleteRequest { role: "root".into() }),
            AuthError::InvalidManagement,
        ),
        (&root, AuthChange::UserRevokeRole(revoke_root), AuthError::InvalidManagement),
        (&root, AuthChange::UserChangePassword(bad_hash), AuthError::NoPasswordUser),
        (&root, grant("app", Type::Read, "b", "a"), AuthError::InvalidManagement),
        (&root, grant("app", Type::Read, "", "\0"), AuthError::InvalidManagement),
        (&root, grant_role("ann", "missing"), AuthError::RoleNotFound),
    ] {
        let mut changed = state();
        assert_eq!(changed.apply(caller, &change), Err(error), "{change:?}");
        assert_eq!(changed, state());
    }
}

#[test]
fn changes_reach_the_users_of_a_role_and_outdate_callers() {
    let mut state = state();
    let before = state.caller("ann");
    let may_read = |state: &AuthState, key: &[u8]| {
        state.check_range(&state.caller("ann"), Access::Read, key, b"").is_ok()
    };
    state.apply(&Caller::internal(), &grant("app", Type::Write, "r", "s")).unwrap();
    assert!(!may_read(&state, b"r1") && may_read(&state, b"b1"));
    assert_eq!(state.check_range(&before, Access::Read, b"b1", b""), Err(AuthError::OldRevision));
    assert_eq!(state.check_range(&before.without_revision(), Access::Read, b"b1", b""), Ok(()));
    state
        .apply(
            &Caller::internal(),
            &AuthChange::RoleDelete(AuthRoleDeleteRequest { role: "app".into() }),
        )
        .unwrap();
    assert!(!may_read(&state, b"b1"));
    assert_eq!(state.roles_of(&before, "ann"), Ok(Vec::new()));
}

#[test]
fn transactions_are_checked_at_every_depth_and_in_both_branches() {
    let put = |key: &'static str, lease, prev_kv| {
        Request::RequestPut(PutRequest { key: key.into(), lease, prev_kv, ..Default::default() })
    };
    let delete = |key: &'static str, end: &'static str, prev_kv| {
        Request::RequestDeleteRange(DeleteRangeRequest {
            key: key.into(),
            range_end: end.into(),
            prev_kv,
        })
    };
    let compare = |key: &'static str, end: &'static str| {
        let compare =
            vec![Compare { key: key.into(), range_end: end.into(), ..Default::default() }];
        Request::RequestTxn(TxnRequest { compare, ..Default::default() })
    };
    let state = state();
    for (request, is_allowed) in [
        (put("w1", 1, false), true),
        (put("w1", 2, false), false),
        (put("w1", 0, true), false),
        (put("b1", 0, true), true),
        (put("r1", 0, false), false),
        (delete("w", "x", false), true),
        (delete("w", "x", true), false),
        (delete("w", "\0", false), false),
        (compare("r", "s"), true),
        (compare("r", "t"), false),
        (Request::RequestRange(RangeRequest { key: "w1".into(), ..Default::default() }), false),
    ] {
        let inner = TxnRequest {
            success: vec![RequestOp { request: Some(request) }],
            ..Default::default()
        };
        let outer = TxnRequest {
            failure: vec![RequestOp { request: Some(Request::RequestTxn(inner)) }],
            ..Default::default()
        };
        assert_eq!(
            state.check_txn(&state.caller("ann"), &outer, &Leases).is_ok(),
            is_allowed,
            "{outer:?}"
        );
        assert_eq!(state.check_txn(&state.caller("root"), &outer, &Leases), Ok(()));
        assert_eq!(
            state.check_txn(&Caller::anonymous(), &outer, &Leases),
            Err(AuthError::UserEmpty)
        );
    }
}

#[test]
fn stored_form_round_trips_and_is_validated() {
    let mut state = state();
    let options = Some(UserAddOptions { no_password: true });
    let passwordless = AuthChange::UserAdd(AuthUserAddRequest {
        name: "cert".into(),
        options,
        ..Default::default()
    });
    state.apply(&Caller::internal(), &passwordless).unwrap();
    assert_eq!(AuthState::from_stored(state.to_stored()).as_ref(), Ok(&state));
    assert_eq!(state.password_hash("cert"), Err(AuthError::NoPasswordUser));
    assert!(!AuthState::from_stored(StoredAuth::default()).unwrap().is_used());
    assert!(AuthState::from_stored(StoredAuth { users: Vec::new(), ..state.to_stored() }).is_err());
    assert!(
        AuthState::from_stored(StoredAuth { revision: u64::MAX, ..state.to_stored() }).is_err()
    );
}

#[test]
fn debug_output_has_no_secrets() {
    let add = AuthUserAddRequest {
        name: "ann".into(),
        password: "plain".into(),
        hashed_password: "hash".into(),
        options: None,
    };
    let text = format!("{:?} {:?}", AuthChange::UserAdd(add), state());
    assert!(text.contains("ann") && !text.contains("plain") && !text.contains("hash"), "{text}");
}

#[test]
fn passwords_have_at_most_72_bytes() {
    let longest = "x".repeat(72);
    let hash = password::hash(&longest, 4, [7; 16]).unwrap();
    assert!(hash.starts_with("$2a$04$") && password::verify(&longest, hash.as_bytes()));
    assert!(!password::verify(&longest[1..], hash.as_bytes()) && !password::verify("", b""));
    assert_eq!(password::hash(&"x".repeat(73), 4, [7; 16]), Err(AuthError::PasswordTooLong));
}

#[test]
fn login_fails_after_a_change_since_the_password_was_verified() {
    let mut state = state();
    let ann = state.caller("ann");
    let login = AuthChange::Login(TokenSecret::generate(|| 0).login("ann"));
    assert_eq!(state.apply(&ann, &login), Ok(()));
    state.apply(&Caller::internal(), &add_role("other")).unwrap();
    assert_eq!(state.apply(&ann, &login), Err(AuthError::OldRevision));
}

fn issue(tokens: &mut SimpleTokens, index: u64, user: &str, at_secs: u64) -> String {
    let secret = TokenSecret::generate(|| index);
    tokens.insert(index, &secret.login(user), Duration::from_secs(at_secs));
    tokens.token_of(&secret).unwrap()
}

fn is_valid(tokens: &SimpleTokens, token: &str, at_secs: u64) -> bool {
    SimpleToken::parse(token.as_bytes())
        .and_then(|token| tokens.user_of(&token, Duration::from_secs(at_secs)))
        .is_some()
}

#[test]
fn simple_token_expires_only_when_unused() {
    let mut tokens = SimpleTokens::new(Duration::from_secs(10));
    let token = issue(&mut tokens, 1, "ann", 0);
    assert_eq!(
        [10, 20, 31, 32].map(|at| is_valid(&tokens, &token, at)),
        [true, true, false, false]
    );
}

#[test]
fn forged_and_revoked_simple_tokens_are_invalid() {
    let mut tokens = SimpleTokens::new(Duration::MAX);
    let ann = issue(&mut tokens, 1, "ann", 0);
    let bob = issue(&mut tokens, 2, "bob", 0);
    // The first pass compares digests, and the second the remembered secret.
    for _ in 0..2 {
        for forged in ["", ".1", &ann[..17], &ann.replace(".1", ".2"), &ann.replacen('b', "c", 1)] {
            assert!(!is_valid(&tokens, forged, 0), "{forged}");
        }
        assert!(is_valid(&tokens, &ann, 0) && is_valid(&tokens, &bob, 0));
    }
    tokens.revoke_user("ann");
    assert!(!is_valid(&tokens, &ann, 0) && is_valid(&tokens, &bob, 0));
}

#[test]
fn snapshot_carries_valid_tokens_behind_the_stored_state() {
    let mut sender = SimpleTokens::new(Duration::from_secs(10));
    let expired = issue(&mut sender, 1, "ann", 0);
    let valid = issue(&mut sender, 2, "ann", 5);
    let row = [
        state().to_stored().encode_to_vec(),
        sender.to_snapshot(Duration::from_secs(12)).encode_to_vec(),
    ]
    .concat();
    assert_eq!(StoredAuth::decode(&row[..]).unwrap(), state().to_stored());
    let mut receiver = SimpleTokens::new(Duration::from_secs(10));
    receiver.add_snapshot(&SnapshotTokens::decode(&row[..]).unwrap(), Duration::from_secs(100));
    assert!(is_valid(&receiver, &valid, 110) && !is_valid(&receiver, &expired, 110));
    assert!(!is_valid(&receiver, &valid, 121));
}

#[test]
fn full_token_table_drops_the_least_recently_used() {
    let mut tokens = SimpleTokens::new(Duration::MAX);
    let issued: Vec<String> =
        (0..MAX_TOKENS as u64).map(|index| issue(&mut tokens, index, "ann", index)).collect();
    assert!(is_valid(&tokens, &issued[0], 500));
    issue(&mut tokens, 1000, "ann", 501);
    assert_eq!([0, 1, 2].map(|n| is_valid(&tokens, &issued[n], 502)), [true, false, true]);
}
