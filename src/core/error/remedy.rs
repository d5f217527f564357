//! The steps that an operator takes after a fault, and their wording for each kind of installation.

use std::path::PathBuf;

/// How a member is run, which decides the commands that work there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Installation {
    /// The packaged service, after `cluster install`.
    ClusterService,
    /// The packaged service, alone or in a cluster that was configured by hand.
    Service,
    /// kubeadm's static pod.
    StaticPod,
    BareBinary,
    /// The message is from a command that was given only a directory.
    Unknown,
}

/// The operator's next step.
#[derive(Debug)]
pub(crate) enum Remedy {
    /// A sentence that holds for every installation.
    Text(String),
    /// Give up a corrupt store for a backup, or for the cluster's data.
    RestoreOrRejoin,
    /// Give up the store for the cluster's data.
    Rejoin,
    /// Let the next start repair the member.
    Restart,
    /// Bring back a disk that is probably just not mounted.
    MountDisk,
    /// Bring back the members that a repair needs.
    StartOthers,
    /// Rejoin the cluster if it runs, and otherwise continue alone.
    RejoinOrRecover,
    /// Give the member with this name a new disk.
    ReplaceDisk(String),
    /// Decide which of two clusters continues.
    ChooseCluster,
    /// The same, for a cluster of one that this marker file keeps from serving.
    LiftVerdict(PathBuf),
    /// Decide which of two histories of one cluster continues.
    ChooseHistory,
}

impl Remedy {
    /// One or more sentences, without the final full stop.
    pub fn describe(&self, installation: Installation) -> String {
        let restore = installation.restore();
        let rejoin = installation.rejoin();
        let recover = installation.recover();
        match self {
            Remedy::Text(text) => text.clone(),
            Remedy::RestoreOrRejoin => {
                format!("Restore a backup ({restore}), or in a cluster {rejoin}")
            }
            Remedy::Rejoin => format!("To continue with the cluster's data, {rejoin}"),
            Remedy::Restart => "Start the member again to repair it".into(),
            Remedy::MountDisk => format!(
                "Mount its disk, and start the member again. Only if that disk is lost, restore a backup ({restore}), or in a \
                 cluster {rejoin}"
            ),
            Remedy::StartOthers => format!(
                "Start the other members. If they are lost for good, go to the intact member with the newest data and {recover}; \
                 without one, restore a backup ({restore})"
            ),
            Remedy::RejoinOrRecover => {
                format!("If the other members are still running, {rejoin}; otherwise {recover}")
            }
            Remedy::ReplaceDisk(name) if installation == Installation::ClusterService => {
                format!("Install a new disk and run `bramble cluster replace {name} --ssh`")
            }
            Remedy::ReplaceDisk(_) => format!("Install a new disk, and {rejoin}"),
            Remedy::LiftVerdict(marker) => {
                let lift = match installation {
                    Installation::ClusterService | Installation::Service => recover.to_owned(),
                    Installation::StaticPod | Installation::BareBinary | Installation::Unknown => {
                        format!("delete {}", marker.display())
                    }
                };
                format!(
                    "To continue with the others' data, {rejoin}. To continue with this member's, stop the others, and {lift}"
                )
            }
            Remedy::ChooseHistory => format!(
                "If other members have started without their disk or from an old copy, give them their data back. Otherwise, to \
                 continue with their data, {rejoin}. To continue with this member's, stop the others, and {recover}"
            ),
            Remedy::ChooseCluster => format!(
                "To continue with their data, {rejoin}. To continue with this member's, stop the others and add them to it"
            ),
        }
    }
}

impl Installation {
    fn restore(self) -> &'static str {
        match self {
            Installation::ClusterService | Installation::Service => "`sudo bramble restore`",
            Installation::StaticPod => {
                "`etcdutl snapshot restore`, with etcd.yaml moved out of /etc/kubernetes/manifests"
            }
            Installation::BareBinary => "`bramble snapshot restore`",
            Installation::Unknown => {
                "`sudo bramble restore`, or `bramble snapshot restore` without the package"
            }
        }
    }

    fn rejoin(self) -> &'static str {
        match self {
            Installation::ClusterService => "run `sudo bramble cluster rejoin`",
            Installation::StaticPod => {
                "remove this member (`etcdctl member remove`), move its data directory aside, and run `kubeadm reset` and \
                 `kubeadm join --control-plane` on its node"
            }
            Installation::Service | Installation::BareBinary | Installation::Unknown => {
                "remove this member (`bramble member remove`), move its data directory aside and add it again (`bramble member add`)"
            }
        }
    }

    fn recover(self) -> &'static str {
        match self {
            Installation::ClusterService | Installation::Service => {
                "run `sudo bramble cluster recover`"
            }
            Installation::StaticPod => "add --force-new-cluster to its etcd.yaml for one start",
            Installation::BareBinary | Installation::Unknown => {
                "start it once with --force-new-cluster"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Remedy::*;
    use super::*;

    #[test]
    fn commands_work_in_their_installation() {
        for remedy in [
            RestoreOrRejoin,
            Rejoin,
            MountDisk,
            StartOthers,
            RejoinOrRecover,
            ReplaceDisk("a".into()),
            ChooseCluster,
            ChooseHistory,
            LiftVerdict("a".into()),
        ] {
            let has = |installation, text: &str| remedy.describe(installation).contains(text);
            assert!(has(Installation::ClusterService, "bramble cluster "), "{remedy:?}");
            assert!(
                !has(Installation::Service, "cluster rejoin")
                    && !has(Installation::Service, "cluster replace"),
                "{remedy:?}"
            );
            assert!(!has(Installation::StaticPod, "bramble "), "{remedy:?}");
            assert!(
                !has(Installation::BareBinary, "sudo")
                    && !has(Installation::BareBinary, "bramble cluster"),
                "{remedy:?}"
            );
        }
    }
}
