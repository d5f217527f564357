//! Bramble accepts no certificate chain that etcd rejects, and accepts the ordinary ones.
//!
//! Both are compared with the table in `cases.rs`. A new row costs no further server start.

mod cases;
mod chain;
mod roles;

use self::cases::Case;
use self::chain::Issued;
use self::roles::{Role, Verifier};
use crate::support::wait::until;
use crate::support::{is_etcd, oracle, under_test};

fn issue(cases: &[Case]) -> Vec<Issued> {
    cases.iter().map(|case| case.chain.issue()).collect()
}

/// Fails with every case and role whose verdict differs from `expected`.
fn assert_verdicts(verifier: &Verifier<'_>, cases: &[Case], expected: fn(&Case, Role) -> bool) {
    let mut differences = Vec::new();
    for role in Role::ALL {
        for (case, is_accepted) in cases.iter().zip(verifier.verdicts(role)) {
            if is_accepted != expected(case, role) {
                differences.push(format!("{} as {role:?}: {}", case.name, if is_accepted { "accepted" } else { "rejected" }));
            }
        }
    }
    assert!(differences.is_empty(), "unexpected verdicts:\n{}", differences.join("\n"));
}

#[test]
fn etcd_gives_the_verdicts_of_the_table() {
    let cases = cases::all();
    let chains = issue(&cases);
    let etcd = Verifier::start(oracle("etcd"), oracle("etcdctl"), &chains);
    assert_verdicts(&etcd, &cases, |case, role| case.valid_as.contains(&role));
}

#[test]
fn bramble_gives_the_verdicts_of_the_table_and_logs_the_cause() {
    if is_etcd() {
        return;
    }
    let cases = cases::all();
    let chains = issue(&cases);
    let bramble = Verifier::start(under_test(), under_test(), &chains);
    assert_verdicts(&bramble, &cases, |case, role| case.valid_as.contains(&role) && !case.is_unsupported);
    for case in &cases {
        let Some(logged) = case.logged else { continue };
        let in_json = format!("certificate \"CN={} {logged}", case.name).replace('"', "\\\"");
        until(&format!("the log to contain {in_json}"), || bramble.member.log().contains(&in_json).then_some(()));
    }
}
