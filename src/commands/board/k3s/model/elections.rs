//! The leader election settings of a sole server.
//!
//! k3s holds no election on SQLite, and four with any etcd endpoint. Each writes every two seconds, and k3s exits when it loses one,
//! which a pause of ten seconds causes. Three can be turned off. k3s's own can only be slowed down.

use super::config::{Origin, Settings, split_flag};
use crate::board::cluster::pki::kubernetes::ELECTING_COMPONENTS as COMPONENTS;

/// The end of a line that appends to the owner's arguments.
const OFF: &str = "+: [leader-elect=false] # while this is the only server";
/// The timings of k3s's own election. The holder is the host's name, so a restart does not wait for the lease to expire.
const TIMINGS: &str = include_str!("election.env");

/// The lines of the drop-in `own` that turn the elections off. A component for which the owner has chosen gets none.
pub fn lines_for_sole_server(settings: &Settings, own: &Origin) -> String {
    COMPONENTS.iter().filter(|name| choice(settings, name, Some(own)).is_none()).map(|name| format!("{name}{OFF}\n")).collect()
}

/// Whether `line` is one of those.
pub fn is_own_line(line: &str) -> bool {
    line.ends_with(OFF)
}

/// The directives that slow k3s's own election, unless the owner has set a timing. k3s would exit on a mix that is inconsistent.
pub fn directives_for_sole_server(settings: &Settings) -> String {
    let is_owners = |(name, value): &(String, String)| {
        name.starts_with("CATTLE_ELECTION_") && !TIMINGS.lines().any(|line| line == format!("{name}={value}"))
    };
    let has_own_timings = settings.environment.iter().any(is_owners);
    if has_own_timings { String::new() } else { TIMINGS.lines().map(|line| format!("Environment={line}\n")).collect() }
}

/// Whether the owner has turned an election off, outside the drop-in `own`.
pub fn are_off_by_hand(settings: &Settings, own: &Origin) -> bool {
    COMPONENTS.iter().any(|name| choice(settings, name, Some(own)) == Some(false))
}

/// The settings of the components that hold an election.
pub fn remaining(settings: &Settings) -> Vec<&'static str> {
    COMPONENTS.into_iter().filter(|name| choice(settings, name, None) != Some(false)).collect()
}

/// The last value of `leader-elect` among the arguments in the setting `name`.
fn choice(settings: &Settings, name: &str, ignored: Option<&Origin>) -> Option<bool> {
    settings.list(name, ignored).iter().rev().find_map(|argument| {
        let (flag, value) = split_flag(&argument.value);
        (flag == "leader-elect").then(|| !["false", "f", "0"].contains(&&*value.to_ascii_lowercase()))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn owners_arguments_and_choices_stay() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("k.d/bramble.yaml");
        let own = Origin::DropIn(file.clone());
        fs::create_dir(dir.path().join("k.d")).unwrap();
        fs::write(dir.path().join("k"), "kube-controller-manager-arg: v=2\nkube-scheduler-arg: [--leader-elect]").unwrap();
        let read = |environment: &[_]| Settings::of(&format!("/k3s server -c {}/k", dir.path().display()), environment).unwrap();
        let lines = lines_for_sole_server(&read(&[]), &own);
        fs::write(file, &lines).unwrap();

        let settings = read(&[]);
        let arguments: Vec<&str> = settings.list(COMPONENTS[0], None).iter().map(|argument| argument.value.as_str()).collect();
        assert_eq!(arguments, ["v=2", "leader-elect=false"]);
        assert_eq!(remaining(&settings), ["kube-scheduler-arg"]);
        assert_eq!(lines_for_sole_server(&settings, &own), lines);
        assert!(lines.lines().all(is_own_line) && !are_off_by_hand(&settings, &own));
        for (period, count) in [("30s", 3), ("4s", 0)] {
            let settings = read(&[("CATTLE_ELECTION_RETRY_PERIOD".into(), period.into())]);
            assert_eq!(directives_for_sole_server(&settings).lines().count(), count);
        }
    }
}
