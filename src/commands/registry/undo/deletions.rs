//! Finds each deletion, and the deletion that has caused it.
//!
//! A deletion begins with the write that sets `deletionTimestamp`, or with which Helm marks its
//! record as `uninstalling`. The value before that write returns. A deletion's *cause* is the
//! earliest one under way of its namespace, its CRD, its Helm release, its manager or an owner.
//! One that has been undone counts only until the next pause, and yields to a later mistake.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::super::fields::{items, text};
use super::super::lifecycle::{
    has_finished, helm_record, is_bookkeeping, is_namespace_default, is_reclaimed, is_released,
    is_terminating, is_uninstalling,
};
use super::super::names::{CLAIMS, DEFINITIONS, NAMESPACES, Name, VOLUMES};
use super::super::past::{Generation, Version, may_have_deletion};
use super::cluster::{Cluster, uid};
use super::gitops;
use super::workloads::{follows_deployment, is_rollout_history};

/// The resources that their controller creates again. What else an operator owns may hold state, so
/// it returns.
const RECREATED: [&str; 6] =
    ["pods", "replicasets", "controllerrevisions", "endpointslices", "endpoints", "resourceclaims"];
/// The labels of objects that a controller maintains without owning them.
const MAINTAINED_LABELS: [&str; 2] =
    ["kube-aggregator.kubernetes.io/automanaged", "svccontroller.k3s.cattle.io/svcname"];

/// The end of one object. It may still be in progress.
pub struct Deletion<'c> {
    pub name: &'c Name,
    /// The revision that created the object.
    pub created: i64,
    /// That revision, or the one at which an earlier deletion was taken back. With the name, it
    /// identifies this deletion.
    pub since: i64,
    /// The last known value before the deletion began.
    pub intact: Option<&'c Version>,
    /// The deletion had begun by this revision.
    pub begun_by: i64,
    /// `None` while it is in progress.
    pub ended_by: Option<i64>,
    /// It has ended because the object stopped terminating.
    pub was_taken_back: bool,
    /// The index of the deletion that has led to this one.
    pub cause: Option<usize>,
    /// Without a cause, this is a controller's everyday work.
    pub is_routine: bool,
    /// The object is Helm's newest record of a release, so the release has gone with it.
    pub ends_release: bool,
    /// The revision at which the same object was back, if it has been since.
    undone_by: Option<i64>,
    /// It is a claim or a Secret, and a newer one with other contents has its name.
    pub is_replaced: bool,
    pub uid: String,
    pub owner_uids: Vec<String>,
    /// The namespace and the name of the Helm release that the object belongs to.
    pub release: Option<(String, String)>,
    /// The ServiceAccount whose token the object is.
    account: Option<String>,
    /// See [`gitops::tags`].
    tags: Vec<String>,
    /// See [`gitops::managed_tags`].
    managed_tags: Vec<String>,
}

impl Deletion<'_> {
    /// The last revision at which the deletion is known not to have begun.
    pub fn intact_at(&self) -> i64 {
        self.intact.map_or(self.created, |put| put.until)
    }

    /// Whether the same object has been back since.
    pub fn was_undone(&self) -> bool {
        self.undone_by.is_some()
    }

    /// Whether the object is not as it was before.
    pub fn is_open(&self, cluster: &Cluster<'_>) -> bool {
        !self.was_undone()
            && (self.ended_by.is_none() || self.is_replaced || !cluster.exists(self.name))
    }

    /// Whether this object is the namespace, the definition, the manager or an owner of `part`.
    pub fn contains(&self, part: &Deletion<'_>) -> bool {
        part.links()
            .into_iter()
            .any(|link| link == Link::Owner(&self.uid) || Some(link) == self.as_container())
            || self.manages(part)
    }

    /// Whether this object is the manager of `part`.
    pub fn manages(&self, part: &Deletion<'_>) -> bool {
        self.managed_tags.iter().any(|tag| part.tags.contains(tag))
    }

    /// Whether it can take objects in any namespace along. The garbage collector deletes dependents
    /// also after their owner is gone.
    pub fn may_spread(&self) -> bool {
        let is_cluster_wide = self.name.namespace.is_empty()
            && ![NAMESPACES, VOLUMES].contains(&self.name.resource.as_str());
        is_cluster_wide || self.ends_release || !self.managed_tags.is_empty()
    }

    /// Whether every write up to the deletion is known.
    pub fn is_exact(&self) -> bool {
        self.intact_at() + 1 == self.begun_by
    }

    /// Whether the object is gone, and may have had a later value than its [`Deletion::intact`] one
    /// in a gap. In a gap after the deletion, it may have been created and deleted again.
    pub fn may_be_outdated(&self, cluster: &Cluster<'_>) -> bool {
        let is_gone_by = |revision| self.ended_by.is_some_and(|end| end <= revision);
        let may_have_successor = cluster.past.versions.gaps().any(|(_, next)| is_gone_by(next));
        let is_uncertain = !self.is_exact() || may_have_successor;
        self.intact.is_some() && is_uncertain && !cluster.exists(self.name)
    }
}

/// All known deletions, by name and then oldest first. It leaves out the objects that never return.
pub fn find<'c>(cluster: &'c Cluster<'_>) -> Vec<Deletion<'c>> {
    let versions = &cluster.past.versions;
    let mut deletions = Vec::new();
    let mut ignored_uids = BTreeSet::new();
    for (name, writes) in versions.objects() {
        if !may_have_deletion(versions, name, writes) || is_bookkeeping(name) {
            continue;
        }
        let mut later_identities = Vec::new();
        let first = deletions.len();
        let generations = Vec::from_iter(versions.generations(name));
        for (at, generation) in generations.iter().enumerate().rev() {
            let is_marked = |put: &Version| {
                put.value.may_be_terminating && is_terminating(&cluster.outline(name, put))
            };
            // Only an undo makes an object stop terminating.
            let episodes = Vec::from_iter(
                generation.puts.chunk_by(|put, next| !is_marked(put) || is_marked(next)),
            );
            for (number, puts) in episodes.iter().enumerate().rev() {
                let since = if number == 0 { puts[0].created } else { puts[0].revision };
                let taken_back_by = episodes.get(number + 1).map(|next| next[0].revision);
                let gone_by = if taken_back_by.is_some() { None } else { generation.gone_by };
                deletions.extend(deletion_of(
                    cluster,
                    Generation { name, puts, gone_by },
                    since,
                    taken_back_by,
                    &later_identities,
                    &mut ignored_uids,
                ));
            }
            if at > 0 {
                let first = &generation.puts[0];
                later_identities
                    .push((identity(&cluster.outline(name, first), first), first.created));
            }
        }
        deletions[first..].reverse();
        mark_replaced(cluster, &mut deletions[first..]);
    }
    drop_dependents(&mut deletions, &ignored_uids);
    link_causes(cluster, &mut deletions);
    deletions
}

/// Drops the finished deletions of what belongs only to ignored objects, such as a scanner's report
/// on a ReplicaSet. A claim stays, because the operator must learn of its files.
fn drop_dependents(deletions: &mut Vec<Deletion<'_>>, ignored_uids: &BTreeSet<String>) {
    let dropped = deletions.extract_if(.., |deletion| {
        let is_gone = deletion.ended_by.is_some() && !deletion.was_taken_back;
        let owners = &deletion.owner_uids;
        let is_orphan = !owners.is_empty() && owners.iter().all(|uid| ignored_uids.contains(uid));
        is_gone && is_orphan && deletion.name.resource != CLAIMS
    });
    let uids = BTreeSet::from_iter(dropped.map(|deletion| deletion.uid));
    if !uids.is_empty() {
        drop_dependents(deletions, &(ignored_uids | &uids));
    }
}

/// The deletion at `index`, its cause, the cause of that, and so on.
pub fn lineage(deletions: &[Deletion<'_>], index: usize) -> impl Iterator<Item = usize> {
    std::iter::successors(Some(index), |at| deletions[*at].cause)
}

/// The first deletion in that [`lineage`].
pub fn root_of(deletions: &[Deletion<'_>], index: usize) -> usize {
    lineage(deletions, index).last().unwrap_or(index)
}

/// The index of the last deletion of `name`.
pub fn last_of(deletions: &[Deletion<'_>], name: &Name) -> Option<usize> {
    deletions
        .partition_point(|deletion| deletion.name <= name)
        .checked_sub(1)
        .filter(|at| deletions[*at].name == name)
}

/// Whether Kubernetes creates the object again, or has no more use for it.
pub fn is_derived(cluster: &Cluster<'_>, name: &Name, object: &Value) -> bool {
    let metadata = &object["metadata"];
    let recreates = |owner: &Value| match text(&owner["kind"]) {
        // A StatefulSet that shrinks hands its claim to the Pod too.
        "Pod" if name.resource == CLAIMS => name.name.starts_with(text(&owner["name"])),
        "Pod" | "Node" => owner["apiVersion"] == "v1",
        "CronJob" => name.resource == "jobs",
        _ => owner["controller"] == true && RECREATED.contains(&name.resource.as_str()),
    };
    let has_selector = |service: Value| service["spec"]["selector"].is_object();
    match name.resource.as_str() {
        _ if is_bookkeeping(name) || items(&metadata["ownerReferences"]).iter().any(recreates) => {
            true
        }
        _ if MAINTAINED_LABELS.iter().any(|label| metadata["labels"][label].is_string()) => true,
        "endpoints" => cluster
            .last_known(&Name::new("services", &name.namespace, &name.name))
            .is_some_and(has_selector),
        VOLUMES => is_reclaimed(object),
        _ => is_namespace_default(name, object) && !has_token(cluster, name, object),
    }
}

/// A reference to the ServiceAccount whose token `object` is. Kubernetes deletes a token whose
/// account is gone or has another UID, as it does a dependent without its owner.
pub fn token_account(name: &Name, object: &Value) -> Option<Value> {
    let annotations = &object["metadata"]["annotations"];
    let account = annotations.get("kubernetes.io/service-account.name")?;
    let uid = annotations.get("kubernetes.io/service-account.uid")?;
    let is_token =
        name.resource == "secrets" && object["type"] == "kubernetes.io/service-account-token";
    is_token.then(|| json!({"kind": "ServiceAccount", "name": account, "uid": uid}))
}

/// Whether `object` is a ServiceAccount that a token needs.
fn has_token(cluster: &Cluster<'_>, name: &Name, object: &Value) -> bool {
    let is_own_token = |secret: &Name| {
        let account = cluster.last_known(secret).and_then(|token| token_account(secret, &token));
        account.is_some_and(|account| account["uid"] == uid(object))
    };
    let names = cluster.past.versions.names_from(Name::new("secrets", &name.namespace, ""));
    let mut secrets =
        names.take_while(|other| other.resource == "secrets" && other.namespace == name.namespace);
    name.resource == "serviceaccounts" && secrets.any(is_own_token)
}

/// Sets [`Deletion::is_replaced`] for the deletions of one name. Those after the present object's
/// were of its stand-ins.
fn mark_replaced(cluster: &Cluster<'_>, deletions: &mut [Deletion<'_>]) {
    let Some(name) = deletions.first().map(|deletion| deletion.name) else { return };
    let (CLAIMS | "secrets", Some(put)) =
        (name.resource.as_str(), cluster.past.versions.current(name))
    else {
        return;
    };
    let present = cluster.outline(name, put);
    let contents = if name.resource == CLAIMS { "/spec/volumeName" } else { "/data" };
    for deletion in deletions {
        let Some(intact) = deletion.intact else { continue };
        let old = cluster.outline(name, intact);
        if identity(&old, intact) == identity(&present, put) {
            return;
        }
        let is_equal =
            old.pointer(contents).is_some() && old.pointer(contents) == present.pointer(contents);
        deletion.is_replaced = !deletion.was_undone() && !is_equal && helm_record(name).is_none();
    }
}

fn deletion_of<'c>(
    cluster: &Cluster<'_>,
    generation: Generation<'c>,
    since: i64,
    taken_back_by: Option<i64>,
    later_identities: &[(String, i64)],
    ignored_uids: &mut BTreeSet<String>,
) -> Option<Deletion<'c>> {
    let Generation { name, puts, gone_by } = generation;
    // This spares decoding most of the store.
    if gone_by.is_none()
        && !generation.last().value.may_be_terminating
        && helm_record(name).is_none()
    {
        return None;
    }
    let ends_release = is_newest_record(cluster, name, generation.last().until);
    let mut count = puts.len();
    let mut object = cluster.outline(name, generation.last());
    let still_has_files = name.resource == VOLUMES && gone_by.is_none() && !is_released(&object);
    // A Deployment does not replace a terminating ReplicaSet.
    let is_recreated = || gone_by.is_some() && follows_deployment(cluster, name, generation.last());
    let has_needed_template = match name.resource.as_str() {
        "replicasets" => !is_recreated(),
        "controllerrevisions" => is_rollout_history(cluster, name, generation.last()),
        _ => false,
    };
    if is_derived(cluster, name, &object) && !still_has_files && !has_needed_template {
        ignored_uids.insert(uid(&object).to_owned());
        return None;
    }
    if object.is_null() && ends_release && seems_uninstalled(cluster, generation) {
        count -= 1;
    }
    while count > 0 && (is_terminating(&object) || is_uninstalling(name, &object)) {
        count -= 1;
        object = puts[..count].last().map_or(object, |put| cluster.outline(name, put));
    }
    // The value before an old rescue in another namespace may have no copy.
    if object.is_null() && taken_back_by.is_some() {
        object = cluster.outline(name, generation.last());
    }
    // A kubelet also marks a deleted Pod as finished.
    if name.resource == "pods" && has_finished(name, &object) {
        return None;
    }
    let intact = puts[..count].last();
    let returned = intact.and_then(|put| {
        later_identities.iter().rfind(|(later, _)| *later == identity(&object, put))
    });
    let ended_release = if ends_release { helm_record(name).map(|record| record.0) } else { None };
    Some(Deletion {
        name,
        created: puts[0].created,
        intact,
        begun_by: puts.get(count).map(|put| put.revision).or(gone_by)?,
        since,
        ended_by: gone_by.or(taken_back_by),
        was_taken_back: taken_back_by.is_some(),
        is_replaced: false,
        cause: None,
        is_routine: helm_record(name).map_or_else(|| is_routine(name, &object), |_| !ends_release),
        ends_release,
        undone_by: taken_back_by.or(returned.map(|(_, created)| *created)),
        uid: uid(&object).to_owned(),
        owner_uids: items(&object["metadata"]["ownerReferences"])
            .iter()
            .map(|owner| text(&owner["uid"]).to_owned())
            .collect(),
        release: release_of(name, &object),
        account: token_account(name, &object).map(|account| text(&account["name"]).to_owned()),
        tags: gitops::tags(&object, ended_release),
        managed_tags: gitops::managed_tags(name, &object),
    })
}

/// Tells an object that has returned from a new one with its name.
fn identity(object: &Value, put: &Version) -> String {
    if uid(object).is_empty() { put.value.checksum.to_string() } else { uid(object).to_owned() }
}

fn is_routine(name: &Name, object: &Value) -> bool {
    let metadata = &object["metadata"];
    match name.resource.as_str() {
        NAMESPACES | DEFINITIONS => false,
        // An owner creates most objects again, but it cannot replace a claim's files.
        CLAIMS => metadata["generateName"].is_string(),
        _ if !items(&metadata["ownerReferences"]).is_empty() => true,
        _ if metadata["generateName"].is_string()
            || metadata["annotations"]["helm.sh/hook"].is_string() =>
        {
            true
        }
        "jobs" => {
            object["spec"]["ttlSecondsAfterFinished"].is_number() && has_finished(name, object)
        }
        "pods" => runs_once(object),
        "secrets" => {
            name.name.starts_with("bootstrap-token-") || name.name.ends_with(".node-password.k3s")
        }
        _ => false,
    }
}

/// Whether a Pod is meant to end.
pub fn runs_once(pod: &Value) -> bool {
    matches!(text(&pod["spec"]["restartPolicy"]), "Never" | "OnFailure")
}

fn release_of(name: &Name, object: &Value) -> Option<(String, String)> {
    let annotation = |key: &str| object["metadata"]["annotations"][key].as_str().map(str::to_owned);
    match helm_record(name) {
        Some((release, _)) => Some((name.namespace.clone(), release.to_owned())),
        None => annotation("meta.helm.sh/release-namespace")
            .zip(annotation("meta.helm.sh/release-name")),
    }
}

/// All known records of the release that `record` belongs to, with their versions.
pub fn records_beside<'c>(cluster: &'c Cluster<'_>, record: &Name) -> Vec<(&'c Name, u32)> {
    let Some((release, _)) = helm_record(record) else { return Vec::new() };
    let stem = record.name.trim_end_matches(|c: char| c.is_ascii_digit());
    let names =
        cluster.past.versions.names_from(Name::new(&record.resource, &record.namespace, stem));
    let similar =
        names.take_while(|name| name.namespace == record.namespace && name.name.starts_with(stem));
    similar
        .filter_map(|name| {
            helm_record(name)
                .filter(|(other, _)| *other == release)
                .map(|(_, version)| (name, version))
        })
        .collect()
}

/// Helm prunes the older records of a release that goes on.
fn is_newest_record(cluster: &Cluster<'_>, name: &Name, revision: i64) -> bool {
    let Some((_, own)) = helm_record(name) else { return false };
    let outlives = |other: &Name| {
        // After a gap, the newer record is first seen at the revision that lacks this one.
        let next = cluster
            .past
            .versions
            .gaps()
            .find(|(last, _)| *last == revision)
            .map_or(revision, |(_, next)| next);
        [revision, next].iter().any(|revision| cluster.past.versions.at(other, *revision).is_some())
    };
    !records_beside(cluster, name).iter().any(|(other, version)| *version > own && outlives(other))
}

/// Whether the last write to a record that cannot be decrypted was probably that of
/// `helm uninstall`.
fn seems_uninstalled(cluster: &Cluster<'_>, record: Generation<'_>) -> bool {
    let last = record.last();
    let namespace = Name::cluster_wide(NAMESPACES, &record.name.namespace);
    let then = cluster.past.versions.at(&namespace, last.until);
    let went_with_namespace =
        then.is_some_and(|put| is_terminating(&cluster.outline(&namespace, put)));
    record.puts.len() > 1 && record.gone_by == Some(last.until + 1) && !went_with_namespace
}

/// How one deletion names another that may have caused it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Link<'d> {
    Namespace(&'d str),
    Definition(&'d str),
    Release(&'d (String, String)),
    /// Kubernetes deletes the Endpoints of this Service, also if they were written by hand.
    Service {
        namespace: &'d str,
        name: &'d str,
    },
    /// Kubernetes deletes the tokens of this ServiceAccount.
    Account {
        namespace: &'d str,
        name: &'d str,
    },
    Tag(&'d str),
    Owner(&'d str),
}

impl Deletion<'_> {
    /// The link by which the deletions of its contents name this one.
    fn as_container(&self) -> Option<Link<'_>> {
        let Name { resource, namespace, name } = self.name;
        match resource.as_str() {
            NAMESPACES => Some(Link::Namespace(name)),
            DEFINITIONS => Some(Link::Definition(name)),
            "services" => Some(Link::Service { namespace, name }),
            "serviceaccounts" => Some(Link::Account { namespace, name }),
            _ if self.ends_release => self.release.as_ref().map(Link::Release),
            _ => None,
        }
    }

    /// The links to its possible causes.
    fn links(&self) -> Vec<Link<'_>> {
        let Name { resource, namespace, name } = self.name;
        let mut links = vec![Link::Namespace(namespace), Link::Definition(resource)];
        if resource == "endpoints" {
            links.push(Link::Service { namespace, name });
        }
        links.extend(self.account.as_deref().map(|name| Link::Account { namespace, name }));
        links.extend(self.release.as_ref().map(Link::Release));
        links.extend(self.tags.iter().map(|tag| Link::Tag(tag)));
        links.extend(self.owner_uids.iter().map(|uid| Link::Owner(uid)));
        links
    }
}

/// Gives each deletion the earliest of those that were under way when it began.
fn link_causes(cluster: &Cluster<'_>, deletions: &mut [Deletion<'_>]) {
    let mut index: BTreeMap<Link<'_>, Vec<usize>> = BTreeMap::new();
    for (at, deletion) in deletions.iter().enumerate() {
        let tags = deletion.managed_tags.iter().map(|tag| Link::Tag(tag));
        for link in tags.chain(deletion.as_container()).chain([Link::Owner(&deletion.uid)]) {
            index.entry(link).or_default().push(at);
        }
    }
    let mut causes = Vec::new();
    for (at, effect) in deletions.iter().enumerate() {
        let explains = |link: &Link<'_>, cause: &Deletion<'_>| {
            // The garbage collector may take any time, but only while the owner is away.
            let end = if matches!(link, Link::Owner(_)) { cause.undone_by } else { cause.ended_by };
            let is_over =
                end.is_some_and(|end| cluster.past.clock.has_pause(end, effect.intact_at()));
            effect.created <= cause.begun_by && effect.begun_by > cause.intact_at() && !is_over
        };
        let mut candidates = Vec::new();
        for link in effect.links() {
            candidates.extend(
                index
                    .get(&link)
                    .into_iter()
                    .flatten()
                    .copied()
                    .filter(|cause| *cause != at && explains(&link, &deletions[*cause])),
            );
        }
        candidates.sort_by_key(|cause| deletions[*cause].begun_by);
        causes.push(candidates);
    }
    for (at, candidates) in causes.iter().enumerate() {
        set_cause(deletions, at, candidates.first().copied());
    }
    // A deletion that was undone explains a controller's late reaction, but not the effects of the
    // next mistake.
    for (at, candidates) in causes.iter().enumerate() {
        let is_outdated = |cause: usize| {
            deletions[cause].undone_by.is_some_and(|back| back <= deletions[at].intact_at())
        };
        if deletions[at].cause.is_some_and(is_outdated) {
            let is_next_mistake = |cause: &usize| {
                !is_outdated(*cause) && !deletions[root_of(deletions, *cause)].is_routine
            };
            set_cause(deletions, at, candidates.iter().copied().find(is_next_mistake));
        }
    }
}

/// Within a gap, each of two deletions can seem to precede the other, so a `cause` that would close
/// a cycle is ignored.
fn set_cause(deletions: &mut [Deletion<'_>], effect: usize, cause: Option<usize>) {
    if cause.is_some_and(|cause| lineage(deletions, cause).all(|ancestor| ancestor != effect)) {
        deletions[effect].cause = cause;
    }
}
