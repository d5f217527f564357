//! Decides from the store's last state whether an undo has succeeded.
//!
//! Undo reads only the store. It counts the Pods that are neither terminating nor finished by their
//! controller's UID, and writes what had to wait: webhooks, Pods whose predecessors were ending,
//! and claims whose volumes were being deleted.
//!
//! A StatefulSet that starts its Pods in order needs only one Pod to count as restored. Undo warns
//! of other deletions in the namespace within about 20 s of the mistake. With `-n NAMESPACE --yes`
//! and neither a name nor `--since`, those make it exit with 1 too.

use std::collections::BTreeSet;

use bramble_core::escape::shell_argument;
use bramble_core::plural::counted;

use super::super::lifecycle::has_finished;
use super::super::names::{CLAIMS, Name, enumerate};
use super::admission::{has_deletion_begun, volume_of};
use super::cluster::Cluster;
use super::command_lines;
use super::controllers::ControllerRestart;
use super::mistakes::Mistake;
use super::plan::UndoPlan;
use super::report;
use crate::board::model::volumes::RESTORE;
use crate::terminal::{Result, failure, print_lines};

/// The record of one run.
#[derive(Default)]
pub struct UndoOutcome {
    /// The objects of the plan to which the operator has agreed.
    pub agreed: BTreeSet<Name>,
    /// The objects that have been created or taken back.
    pub written: BTreeSet<Name>,
    /// The bitmaps and the volumes that have been changed for them.
    pub prepared: BTreeSet<Name>,
    /// The claims that return without their files.
    pub emptied: BTreeSet<Name>,
    /// The garbage collector has not been seen to examine the objects.
    pub awaits_collector: bool,
}

impl UndoOutcome {
    /// Prints the result, and fails unless it is complete. `plan` has what remains to be done.
    pub fn report(
        &self,
        cluster: &Cluster<'_>,
        mistake: &Mistake,
        plan: &UndoPlan<'_>,
        restart: ControllerRestart,
    ) -> Result<()> {
        println_lossy!("Brought back {}.", report::objects(self.written.len()));
        if !plan.workloads.is_empty() && plan.without_pods.is_empty() {
            println_lossy!(
                "Kubernetes has created the Pods of {}.",
                counted(plan.workloads.len(), "workload")
            );
        }
        print_lines("", report::omissions(cluster, plan));
        let repeat = command_lines::repeat_command(mistake, cluster.past.view);
        let lost = Vec::from_iter(self.written.iter().filter(|name| is_lost(cluster, plan, name)));
        let skipped = self
            .agreed
            .difference(&self.written)
            // Each plan decides anew whether a Deployment recreates its ReplicaSet.
            .filter(|name| name.resource != "replicasets")
            .filter(|name| !cluster.is_live(name) || plan.replaced.contains(name));
        let mut missing = plan.missing();
        missing.extend(skipped.chain(plan.rescues.iter().chain(&plan.steps).map(|step| step.name)));
        missing.extend(plan.stand_ins.iter().map(|step| step.name));
        missing.retain(|name| !lost.contains(name));

        let mut problems = Vec::new();
        if !missing.is_empty() {
            problems.push(enumerate(&Vec::from_iter(missing)));
        }
        if !lost.is_empty() {
            problems.push(format!(
                "Kubernetes or another client has again deleted {}",
                enumerate(&lost)
            ));
        }
        if !plan.without_pods.is_empty() {
            problems.push(format!("Pods are missing for {}", enumerate(&plan.without_pods)));
        }
        let remedy = match (restart, plan.without_pods.first()) {
            (ControllerRestart::AlreadyStopped, Some(_)) => {
                "Start Kubernetes with its controller manager".to_owned()
            }
            (ControllerRestart::Unavailable, lacking) if lacking.is_some() || !lost.is_empty() => {
                "Restart kube-controller-manager, or k3s on every server".to_owned()
            }
            (_, Some(workload)) => {
                format!(
                    "Find the cause with `kubectl -n {} get pods,events`",
                    shell_argument(&workload.namespace)
                )
            }
            _ if problems.is_empty() && self.awaits_collector => {
                problems.push(
                    "the garbage collector has not examined the objects, so it may yet delete some"
                        .to_owned(),
                );
                "Make sure that the controller manager runs".to_owned()
            }
            _ => "Take any steps above".to_owned(),
        };
        if !problems.is_empty() {
            return Err(failure(format!("not everything is back: {}", problems.join("; ")))
                .remedy(format!("{remedy}, and then run: {repeat}")));
        }
        self.check_files(cluster)
    }

    fn check_files(&self, cluster: &Cluster<'_>) -> Result<()> {
        if !self.emptied.is_empty() {
            let cause =
                format!("the files of {} are missing", enumerate(&Vec::from_iter(&self.emptied)));
            return Err(failure(cause).remedy(
                "This board has no copy. Fill the new volumes, which `kubectl get pv` lists, from your own backup",
            ));
        }
        let claims = self.written.iter().filter(|name| name.resource == CLAIMS);
        let mut retained =
            Vec::from_iter(claims.filter_map(|claim| volume_of(&cluster.current(claim)?)));
        retained
            .retain(|volume| self.prepared.contains(volume) || has_deletion_begun(cluster, volume));
        if !retained.is_empty() {
            let cause = format!(
                "a provisioner may have begun to delete the files of {}",
                enumerate(&Vec::from_iter(&retained))
            );
            return Err(failure(cause).remedy(format!(
                "Check them. `{RESTORE} NAMESPACE/CLAIM` puts any saved ones beside them"
            )));
        }
        Ok(())
    }
}

/// Whether a written object has been deleted again. A finished Job may simply have expired.
fn is_lost(cluster: &Cluster<'_>, plan: &UndoPlan<'_>, name: &Name) -> bool {
    let is_gone = !cluster.is_live(name) || plan.recreated.contains(name);
    is_gone && !cluster.last_known(name).is_some_and(|object| has_finished(name, &object))
}
