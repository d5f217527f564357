//! The leader election settings of k3s.
//!
//! k3s holds no election on SQLite, and four with any etcd endpoint. Each writes every two seconds,
//! and k3s exits when it loses one, which a pause of ten seconds causes. On a sole server, three
//! can be turned off. k3s's own can only be slowed down.

use super::config::{Origin, Settings, split_flag};
use crate::board::model::pki::kubernetes::{
    DEADLINES_COMMENT, ELECTING_COMPONENTS as COMPONENTS, RETRY_PERIOD, TIMING_FLAGS,
};

/// The end of a line that appends to the owner's arguments.
const OFF: &str = "+: [leader-elect=false] # while this is the only server";
/// The timings of k3s's own election. The holder is the host's name, so a restart does not wait for
/// the lease to expire.
const TIMINGS: &str = include_str!("election.env");
/// The same in a cluster. k3s's default lease of 45 s and deadline of 30 s are long enough.
const CLUSTER_TIMING: &str = "CATTLE_ELECTION_RETRY_PERIOD=5s";

/// The elections whose timings the owner has chosen. They get none of Bramble's, because k3s exits
/// on an inconsistent mix.
#[derive(Clone)]
pub struct OwnersTimings {
    components: Vec<&'static str>,
    has_variables: bool,
}

impl OwnersTimings {
    /// `additions` are the owner's lines in the drop-in `own`, where a setting can stand only once.
    pub fn of(settings: &Settings, own: &Origin, additions: &str) -> OwnersTimings {
        let is_chosen = |name: &&str| {
            let has_timing = settings
                .list(name, Some(own))
                .iter()
                .any(|argument| TIMING_FLAGS.contains(&split_flag(&argument.value).0));
            has_timing || additions.lines().any(|line| line.starts_with(name))
        };
        OwnersTimings {
            components: COMPONENTS.into_iter().filter(is_chosen).collect(),
            has_variables: has_owners_variables(settings),
        }
    }

    /// The `generated` settings of a cluster's server, without the timings of these elections.
    pub fn lines(&self, generated: &str) -> String {
        let is_overruled = |line: &str| {
            line.ends_with(DEADLINES_COMMENT)
                && self.components.iter().any(|name| line.starts_with(name))
        };
        generated.split_inclusive('\n').filter(|line| !is_overruled(line.trim_end())).collect()
    }

    /// The directive that gives k3s's own elections the retry period of the `generated` settings,
    /// if those have one.
    pub fn directive(&self, generated: &str) -> Option<String> {
        (generated.contains(RETRY_PERIOD) && !self.has_variables)
            .then(|| format!("Environment={CLUSTER_TIMING}\n"))
    }
}

fn has_owners_variables(settings: &Settings) -> bool {
    settings.environment.iter().any(|(name, value)| {
        name.starts_with("CATTLE_ELECTION_")
            && !TIMINGS
                .lines()
                .chain([CLUSTER_TIMING])
                .any(|line| line == format!("{name}={value}"))
    })
}

/// The lines of the drop-in `own` that turn the elections off. A component for which the owner has
/// chosen gets none.
pub fn lines_for_sole_server(settings: &Settings, own: &Origin) -> String {
    COMPONENTS
        .iter()
        .filter(|name| choice(settings, name, Some(own)).is_none())
        .map(|name| format!("{name}{OFF}\n"))
        .collect()
}

/// Whether `line` is one of those.
pub fn is_own_line(line: &str) -> bool {
    line.ends_with(OFF)
}

/// The directives that slow k3s's own election, unless the owner has set a timing.
pub fn directives_for_sole_server(settings: &Settings) -> String {
    if has_owners_variables(settings) {
        String::new()
    } else {
        TIMINGS.lines().map(|line| format!("Environment={line}\n")).collect()
    }
}

/// Whether the owner has turned an election off, outside the drop-in `own`.
pub fn are_off_by_hand(settings: &Settings, own: &Origin) -> bool {
    COMPONENTS.iter().any(|name| choice(settings, name, Some(own)) == Some(false))
}

/// The warning if a file after the drop-in `own` replaces the arguments for an election, instead of
/// appending to them.
pub fn discarded(settings: &Settings, own: &Origin) -> Option<String> {
    COMPONENTS.iter().find_map(|name| {
        let arguments = settings.list(name, None);
        let has_own_choice = arguments
            .iter()
            .any(|argument| split_flag(&argument.value).0.starts_with("leader-elect"));
        match settings.last_replacement(name) {
            Some(origin @ Origin::DropIn(path)) if origin > own && !has_own_choice => {
                Some(format!(
                    "k3s drops Bramble's election settings at {}, so a slow card can restart k3s: write `{name}+` there.",
                    path.display()
                ))
            }
            _ => None,
        }
    })
}

/// The settings of the components that hold an election.
pub fn remaining(settings: &Settings) -> Vec<&'static str> {
    COMPONENTS.into_iter().filter(|name| choice(settings, name, None) != Some(false)).collect()
}

/// The last value of `leader-elect` among the arguments in the setting `name`.
fn choice(settings: &Settings, name: &str, ignored: Option<&Origin>) -> Option<bool> {
    settings.list(name, ignored).iter().rev().find_map(|argument| {
        let (flag, value) = split_flag(&argument.value);
        (flag == "leader-elect")
            .then(|| !["false", "f", "0"].contains(&&*value.to_ascii_lowercase()))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn owners_timings_win_in_a_cluster() {
        let generated =
            COMPONENTS.map(|name| format!("{name}+: [{RETRY_PERIOD}=5s]{DEADLINES_COMMENT}\n"));
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("k");
        fs::write(&file, "kube-controller-manager-arg: v=2\nkube-scheduler-arg: [--leader-elect-lease-duration=20s]").unwrap();
        for (period, has_directive) in [("5s", true), ("30s", true), ("4s", false)] {
            let environment = [("CATTLE_ELECTION_RETRY_PERIOD".into(), period.into())];
            let settings =
                Settings::of(&format!("/k3s server -c {}", file.display()), &environment).unwrap();
            let owners = OwnersTimings::of(
                &settings,
                &Origin::DropIn("own".into()),
                "kube-cloud-controller-manager-arg+: v=2\n",
            );
            assert_eq!(owners.lines(&generated.concat()), generated[0]);
            assert_eq!(owners.directive(&generated.concat()).is_some(), has_directive, "{period}");
            assert_eq!(
                owners.directive("datastore-endpoint: x\n"),
                None,
                "the folder of an earlier release"
            );
        }
    }

    #[test]
    fn owners_arguments_and_choices_stay() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("k.d/bramble.yaml");
        let own = Origin::DropIn(file.clone());
        fs::create_dir(dir.path().join("k.d")).unwrap();
        fs::write(
            dir.path().join("k"),
            "kube-controller-manager-arg: v=2\nkube-scheduler-arg: [--leader-elect]",
        )
        .unwrap();
        let read = |environment: &[_]| {
            Settings::of(&format!("/k3s server -c {}/k", dir.path().display()), environment)
                .unwrap()
        };
        let lines = lines_for_sole_server(&read(&[]), &own);
        fs::write(file, &lines).unwrap();

        let settings = read(&[]);
        let arguments: Vec<&str> = settings
            .list(COMPONENTS[0], None)
            .iter()
            .map(|argument| argument.value.as_str())
            .collect();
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
