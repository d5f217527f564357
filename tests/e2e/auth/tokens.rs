//! Simple tokens, JWTs and client certificates.

use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose;

use super::*;
use crate::support::wait::{DEADLINE, until_within};
use crate::support::{Security, fixtures, oracle};

fn jwt_flag(method: &str, key: &str) -> String {
    let path = fixtures::path("jwt").join(key);
    format!(
        "--auth-token=jwt,sign-method={method},priv-key={0}.key,pub-key={0}.pub",
        path.display()
    )
}

/// Each server must accept the other's token.
fn exchange_jwts_with_etcd(methods: &[(&str, &str)]) {
    for (method, key_name) in methods {
        let fast = |builder: Builder| {
            builder.flag("--heartbeat-interval=20").flag("--election-timeout=100")
        };
        let servers = [builder(), builder().binary(oracle("etcd"))]
            .map(|b| fast(b).flag(jwt_flag(method, key_name)).start());
        let roots = servers.each_ref().map(|server| enable_auth(&server.client()));
        for (root, other) in roots.iter().zip(roots.iter().rev()) {
            assert!(root.with_token(other.token()).try_call(&put("k", "v")).is_ok(), "{method}");
        }
    }
}

#[test]
fn jwts_are_interchangeable_with_etcd() {
    exchange_jwts_with_etcd(&[
        ("HS256", "rsa"),
        ("RS256", "rsa"),
        ("ES256", "p256"),
        ("ES512", "p521"),
        ("EdDSA", "ed25519"),
    ]);
}

#[test]
fn jwts_of_the_less_common_methods_are_interchangeable_with_etcd() {
    exchange_jwts_with_etcd(
        &["HS384", "HS512", "RS384", "RS512", "PS256", "PS384", "PS512"]
            .map(|method| (method, "rsa")),
    );
    exchange_jwts_with_etcd(&[("ES384", "p384")]);
}

#[test]
fn jwt_survives_a_restart_but_not_an_auth_change() {
    let mut server = builder().flag(jwt_flag("ES256", "p256")).start();
    let token = set_up(&server).token().map(str::to_owned);
    server.kill();
    server.restart();
    let root = server.client().with_token(token.as_deref());
    root.call(&key("secret"));
    root.call(&role_add("another"));
    for stale in [root.fail(&key("secret")), root.fail(&put("secret", "new"))] {
        assert_eq!(stale.message, "etcdserver: revision of auth store is old");
    }
    assert_protected(&server);
}

#[test]
fn unusable_jwt_key_prevents_startup() {
    let mut server = builder().flag(jwt_flag("RS256", "p256")).prepare();
    server.spawn();
    until("the server to exit", || server.has_exited().then_some(()));
    assert!(
        server.log().contains("priv-key is not an unencrypted PEM file with an RSA key"),
        "{}",
        server.log()
    );
}

#[test]
fn unused_simple_token_expires() {
    let server = builder().flag("--auth-token-ttl=1").start();
    let root = set_up(&server);
    // Each use restarts the TTL, so the attempts must be further apart than that.
    let status = until_within("the token to expire", DEADLINE, Duration::from_millis(1300), || {
        root.try_call(&key("k")).err()
    });
    assert_eq!(status.code, Code::Unauthenticated);
}

#[test]
fn password_change_and_deletion_revoke_simple_tokens() {
    let server = builder().start();
    let root = set_up(&server);
    let old = server.client().login("app", "app");
    root.call(&AuthUserChangePasswordRequest {
        name: "app".into(),
        password: "new".into(),
        ..Default::default()
    });
    assert_eq!(old.fail(&key("app/k")).code, Code::Unauthenticated);
    let new = old.login("app", "new");
    new.call(&key("app/k"));
    root.call(&AuthUserDeleteRequest { name: "app".into() });
    root.call(&user_add("app", "new"));
    assert_eq!(new.fail(&key("app/k")).code, Code::Unauthenticated);
}

#[test]
fn common_name_is_no_user_without_client_cert_auth() {
    let server = builder().security(Security::Mutual).flag("--client-cert-auth=false").start();
    set_up(&server);
    // The client's certificate is named root.
    assert_protected(&server);
    assert_eq!(server.client().fail(&user_add("intruder", "password")).message, USER_EMPTY);
}

#[test]
fn common_name_identifies_a_caller_without_a_token() {
    let server = builder().security(Security::Mutual).start();
    let root = set_up(&server);
    let client_named = |name: &str| {
        server.certs().unwrap().issue("client", name, None, &[ExtendedKeyUsagePurpose::ClientAuth]);
        server.client()
    };
    let app = client_named("app");
    app.call(&put("app/k", "new"));
    assert_eq!(app.fail(&key("secret")).code, Code::PermissionDenied);
    app.with_token(root.token()).call(&key("secret"));
    assert_eq!(
        client_named("root").with_token(Some("invalid")).fail(&key("secret")).code,
        Code::Unauthenticated
    );
    assert_eq!(client_named("stranger").fail(&key("app/k")).code, Code::PermissionDenied);
}
