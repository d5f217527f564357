//! A forced member does no harm to a majority that runs the last release.

use super::{RELEASE_0_2, released};
use crate::e2e::cluster::second_cluster::check_forced_member;

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn forced_member_yields_to_a_majority_of_f171c9a() {
    check_forced_member(released(RELEASE_0_2));
}
