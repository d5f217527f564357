//! etcd and Bramble give the same verdict on every certificate chain of a table.
//!
//! The table is in `cases/`. A new row costs no further server start. The default suite presents
//! some rows in only some roles, and the soak tests present every row in every role.

mod cases;
mod chain;
mod der;
mod keys;
mod roles;

use std::path::PathBuf;

use self::cases::Case;
use self::chain::Issued;
use self::roles::{Role, Verifier};
use crate::support::wait::until;
use crate::support::{is_etcd, oracle, under_test};

fn issue(cases: &[Case]) -> Vec<Issued> {
    cases.iter().map(|case| case.chain().issue()).collect()
}

/// The table with the oracle's verdicts.
fn oracle_cases() -> Vec<Case> {
    let mut cases = cases::all();
    for case in &mut cases {
        case.valid_as = case.oracle_valid_as.unwrap_or(case.valid_as);
    }
    cases
}

/// Presents each case in its `roles`, and fails with every verdict that differs from the table.
fn assert_verdicts(
    cases: Vec<Case>,
    server: PathBuf,
    client: PathBuf,
    roles: fn(&Case) -> &[Role],
) -> Verifier {
    let cases: Vec<_> = cases.into_iter().filter(|case| !roles(case).is_empty()).collect();
    let chains = issue(&cases);
    let verifier = Verifier::start(server, client, &chains);
    let mut differences = Vec::new();
    for role in Role::ALL {
        let (cases, chains): (Vec<_>, Vec<_>) =
            cases.iter().zip(&chains).filter(|(case, _)| roles(case).contains(&role)).unzip();
        for (case, is_accepted) in cases.iter().zip(verifier.verdicts(role, &chains)) {
            if is_accepted != case.valid_as.contains(&role) {
                differences.push(format!(
                    "{} as {role:?}: {}",
                    case.name,
                    if is_accepted { "accepted" } else { "rejected" }
                ));
            }
        }
    }
    assert!(differences.is_empty(), "unexpected verdicts:\n{}", differences.join("\n"));
    verifier
}

/// Makes `server` and `client` use each chain that is marked as loaded as their own.
fn assert_loaded(server: PathBuf, client: PathBuf) {
    let mut cases: Vec<_> = cases::all().into_iter().filter(|case| case.is_loaded).collect();
    // Chains for clients come first, while the member still has its original certificate.
    cases.sort_by_key(|case| case.valid_as.contains(&Role::Server));
    let chains = issue(&cases);
    let verifier = Verifier::start(server, client, &chains);
    for (case, chain) in cases.iter().zip(&chains) {
        verifier.assert_loads(&case.name, chain, case.valid_as.contains(&Role::Server));
    }
}

#[test]
fn etcd_gives_the_verdicts_of_the_table() {
    assert_verdicts(oracle_cases(), oracle("etcd"), oracle("etcdctl"), |case| case.quick_roles);
}

#[test]
fn bramble_gives_the_verdicts_of_the_table_and_logs_the_cause() {
    if is_etcd() {
        return;
    }
    let bramble =
        assert_verdicts(cases::all(), under_test(), under_test(), |case| case.quick_roles);
    for case in cases::all() {
        let Some(logged) = case.logged else { continue };
        let in_json = format!("certificate \"CN={} {logged}", case.name).replace('"', "\\\"");
        until(&format!("the log to contain {in_json}"), || {
            bramble.member.log().contains(&in_json).then_some(())
        });
    }
}

#[test]
fn a_member_serves_etcdctl_with_each_type_of_certificate() {
    assert_loaded(under_test(), oracle("etcdctl"));
}

#[test]
fn the_client_reaches_etcd_with_each_type_of_certificate() {
    if !is_etcd() {
        assert_loaded(oracle("etcd"), under_test());
    }
}

#[test]
#[ignore = "soak test: make soak SUITE=tls"]
fn soak_etcd_gives_every_verdict_in_every_role() {
    assert_verdicts(oracle_cases(), oracle("etcd"), oracle("etcdctl"), |_| &Role::ALL);
}

#[test]
#[ignore = "soak test: make soak SUITE=tls"]
fn soak_bramble_gives_every_verdict_in_every_role() {
    if !is_etcd() {
        assert_verdicts(cases::all(), under_test(), under_test(), |_| &Role::ALL);
    }
}
