//! Groups deletions into mistakes, and selects the one that the operator has named.
//!
//! A deletion without a cause is *routine* if the object has a generated name or, unless it is a
//! claim, an owner, or is a Helm hook, a pruned Helm record, an expired Job or the like. The others
//! are mistakes, and merge unless the dates show a pause between them. The store does not record
//! which client has deleted an object. So the list can include a controller's deletion, and an
//! object that counts as routine must be named.
//!
//! A Deployment creates only the ReplicaSet of its current template, and none while it is paused.
//! Any other ReplicaSet therefore returns. The current one is left to the Deployment,
//! because a returning dependent costs a restart of the controller manager.

use std::collections::BTreeSet;
use std::time::Duration;

use bramble_core::backup::At;

use super::super::lifecycle::helm_record;
use super::super::lookup::{ObjectArgs, defined_as};
use super::super::names::{self, DEFINITIONS, NAMESPACES, Name};
use super::super::past::{Exposure, Generation};
use super::cluster::Cluster;
use super::deletions::{Deletion, is_derived, lineage, root_of};
use super::files::FileStates;

/// Deletions within this time may have had one cause, such as a prune by a GitOps controller.
const SAME_MOMENT: Duration = Duration::from_secs(20);

/// The deletions caused by one command. It stays valid during a cascading deletion.
pub struct Mistake {
    pub title: String,
    /// The objects that the command has named, each with its [`Deletion::since`].
    roots: BTreeSet<(Name, i64)>,
    /// The last revision that is known to precede it.
    pub intact_at: i64,
    /// The first revision that is known to have a part of it.
    pub begun_by: i64,
    /// The revision at which this command began to undo it.
    pub undone_from: i64,
    /// The controllers that had seen it deleted nothing after this revision.
    pub controllers_stopped_by: i64,
    /// The operator has named no moment, which would decide between several values of an object. So
    /// the last of several with one name returns, and one that [may be
    /// outdated](Deletion::may_be_outdated) stays out.
    pub wants_last_values: bool,
    /// The released volumes whose files the operator has given up.
    pub abandoned_volumes: BTreeSet<Name>,
    /// The state of the files of each deleted volume that its claims had.
    pub files: FileStates,
}

impl Mistake {
    /// Returns `None` without any `roots`, which are indexes of `deletions`.
    fn of(deletions: &[Deletion<'_>], roots: &[usize]) -> Option<Mistake> {
        let all = || roots.iter().map(|root| &deletions[*root]);
        let subject = all().min_by_key(|root| (prominence(root), root.begun_by))?;
        let count = BTreeSet::from_iter(all().map(|root| root.name)).len();
        let others = if count > 1 { format!(" and {} more", count - 1) } else { String::new() };
        Some(Mistake {
            title: title(subject) + &others,
            roots: all().map(|root| (root.name.clone(), root.since)).collect(),
            intact_at: all().map(Deletion::intact_at).min()?,
            begun_by: all().map(|root| root.begun_by).min()?,
            undone_from: i64::MAX,
            controllers_stopped_by: i64::MAX,
            wants_last_values: false,
            abandoned_volumes: BTreeSet::new(),
            files: FileStates::new(),
        })
    }

    /// Several mistakes as one.
    pub fn union(deletions: &[Deletion<'_>], mistakes: &[&Mistake]) -> Option<Mistake> {
        let roots = BTreeSet::from_iter(
            mistakes.iter().flat_map(|mistake| mistake.root_indexes(deletions)),
        );
        Mistake::of(deletions, &Vec::from_iter(roots))
    }

    fn root_indexes<'a>(&'a self, deletions: &'a [Deletion<'_>]) -> impl Iterator<Item = usize> {
        self.roots.iter().flat_map(move |(name, since)| {
            let first = deletions.partition_point(|deletion| deletion.name < name);
            (first..deletions.len())
                .take_while(move |at| deletions[*at].name == name)
                .filter(move |at| deletions[*at].since == *since)
        })
    }

    /// One mistake for each root, if a gap hides whether they belong together, or whether they
    /// followed revision `after`.
    pub fn doubtful_parts(&self, deletions: &[Deletion<'_>], after: i64) -> Vec<Mistake> {
        let roots = || self.root_indexes(deletions).map(|at| &deletions[at]);
        let is_in_doubt = roots().any(|root| !root.is_exact() && root.intact_at() < after);
        let is_whole = |root: &Deletion<'_>| {
            root.name.resource == NAMESPACES
                && roots().all(|other| other.name.belongs_to(&root.name.name))
        };
        if self.roots.len() < 2 || !is_in_doubt || roots().any(is_whole) {
            return Vec::new();
        }
        self.root_indexes(deletions).filter_map(|at| Mistake::of(deletions, &[at])).collect()
    }

    /// The objects that the command has named, in order.
    pub fn roots(&self) -> Vec<&Name> {
        BTreeSet::from_iter(self.roots.iter().map(|(name, _)| name)).into_iter().collect()
    }

    /// The namespaces of those objects, and those among them.
    pub fn namespaces(&self) -> BTreeSet<&str> {
        self.roots
            .iter()
            .map(|(name, _)| namespace_of(name))
            .filter(|namespace| !namespace.is_empty())
            .collect()
    }

    /// The other deletions in `namespace` that began at about the same moment, and are neither
    /// routine nor undone.
    pub fn neighbours<'d, 'c>(
        &self,
        cluster: &Cluster<'_>,
        deletions: &'d [Deletion<'c>],
        namespace: &str,
    ) -> Vec<&'d Deletion<'c>> {
        let own =
            BTreeSet::from_iter(self.members(deletions).into_iter().map(|member| member.name));
        let last = self
            .root_indexes(deletions)
            .map(|at| deletions[at].begun_by)
            .max()
            .unwrap_or(self.begun_by);
        let is_near = |other: &Deletion<'_>| {
            let spans = [(other.begun_by, self.begun_by), (last, other.begun_by)];
            other.is_exact()
                && spans.iter().all(|(from, to)| {
                    cluster.past.clock.least_time_between(*from, *to) < SAME_MOMENT
                })
        };
        let deliberate = (0..deletions.len())
            .filter(|at| !deletions[root_of(deletions, *at)].is_routine)
            .map(|at| &deletions[at]);
        let others = deliberate
            .filter(|other| other.name.belongs_to(namespace) && !own.contains(other.name));
        others.filter(|other| other.is_open(cluster) && is_near(other)).collect()
    }

    /// The deletions of those objects, and the deletions that they have caused or would have
    /// caused.
    pub fn members<'d, 'c>(&self, deletions: &'d [Deletion<'c>]) -> Vec<&'d Deletion<'c>> {
        let mut roots = BTreeSet::from_iter(self.root_indexes(deletions));
        // A controller that has already seen a deletion finishes its pass, even after that deletion
        // is taken back.
        let is_just_back = |at: &usize| {
            deletions[*at].was_taken_back && deletions[*at].ended_by > Some(self.undone_from)
        };
        let is_own = |at: &usize| lineage(deletions, *at).any(|cause| roots.contains(&cause));
        let rescued = Vec::from_iter(
            (0..deletions.len())
                .filter(|at| is_just_back(at) && is_own(at))
                .map(|at| &deletions[at]),
        );
        // An object that has returned early has a new revision, but its old UID.
        let old = deletions.iter().filter(|deletion| deletion.created <= self.undone_from);
        let old_uids = BTreeSet::from_iter(old.map(|deletion| &deletion.uid));
        let is_late_part = |part: &Deletion<'_>| {
            part.begun_by > self.undone_from
                && part.begun_by <= self.controllers_stopped_by
                && old_uids.contains(&part.uid)
                && rescued.iter().any(|whole| whole.name == part.name || whole.contains(part))
        };
        roots.extend((0..deletions.len()).filter(|at| is_late_part(&deletions[*at])));
        let (mut members, mut others): (Vec<_>, Vec<_>) = (0..deletions.len())
            .partition(|at| lineage(deletions, *at).any(|cause| roots.contains(&cause)));
        // The operator may have named one part of a namespace, whose dependents went with that
        // namespace too.
        let origins = BTreeSet::from_iter(members.iter().map(|at| root_of(deletions, *at)));
        others.retain(|at| origins.contains(&root_of(deletions, *at)));
        let mut examined = 0;
        while let Some(whole) = members.get(examined).map(|at| &deletions[*at]) {
            let is_part = |part: &Deletion<'_>| {
                part.owner_uids.contains(&whole.uid)
                    || whole.manages(part)
                    || whole.ends_release && part.release == whole.release
            };
            members.extend(others.extract_if(.., |at| is_part(&deletions[*at])));
            examined += 1;
        }
        members.sort_unstable();
        members.into_iter().map(|at| &deletions[at]).collect()
    }
}

/// The existing objects that the `mistakes` may yet take along.
pub fn exposure(deletions: &[Deletion<'_>], mistakes: &[&Mistake]) -> Exposure {
    let members =
        Mistake::union(deletions, mistakes).map(|all| all.members(deletions)).unwrap_or_default();
    let mut namespaces =
        BTreeSet::from_iter(members.iter().map(|member| namespace_of(member.name)));
    if members.iter().any(|member| member.name.resource == NAMESPACES) {
        // A Namespace can own cluster-wide objects.
        namespaces.insert("");
    }
    Exposure {
        is_unlimited: members.iter().any(|member| member.may_spread()),
        namespaces: namespaces.into_iter().map(str::to_owned).collect(),
    }
}

/// The operator's arguments.
pub struct Query<'q> {
    pub object: Option<ObjectArgs>,
    /// Empty for any.
    pub namespace: &'q str,
    pub since: Option<At>,
}

impl Query<'_> {
    /// Whether it selects a mistake without a list.
    pub fn has_name(&self) -> bool {
        self.object.is_some() || !self.namespace.is_empty()
    }
}

/// The mistakes after revision `after` whose objects are not back, newest first, each with the
/// number of those.
pub fn list(
    cluster: &Cluster<'_>,
    deletions: &[Deletion<'_>],
    after: i64,
) -> Vec<(Mistake, usize)> {
    let mut absent = vec![0; deletions.len()];
    for (at, deletion) in deletions.iter().enumerate() {
        absent[root_of(deletions, at)] += usize::from(
            deletion.is_open(cluster) && (deletion.intact.is_some() || deletion.ended_by.is_none()),
        );
    }
    let counted = |roots: Vec<usize>| {
        Some((Mistake::of(deletions, &roots)?, roots.iter().map(|root| absent[*root]).sum()))
    };
    bursts(cluster, deletions)
        .into_iter()
        .rev()
        .filter_map(counted)
        .filter(|(mistake, count)| *count > 0 && mistake.begun_by > after)
        .collect()
}

/// The last mistake that matches, even if it is undone. With a moment: all that has been deleted
/// since, of what existed then.
pub fn select(
    cluster: &Cluster<'_>,
    deletions: &[Deletion<'_>],
    query: &Query<'_>,
) -> Option<Mistake> {
    let clock = &cluster.past.clock;
    let (after, created_by) =
        query.since.map_or((0, i64::MAX), |at| (clock.last_before(at), clock.highest_by(at)));
    let is_in_time = |at: &usize| {
        let deletion = &deletions[*at];
        let first = cluster.past.versions.generations(deletion.name).next();
        // A deletion that was stuck before the moment is not among everything since.
        let last_change = if query.has_name() {
            deletion.ended_by.unwrap_or(i64::MAX)
        } else {
            deletion.begun_by
        };
        last_change > after && first.is_some_and(|first| first.last().created <= created_by)
    };
    let mut bursts = bursts(cluster, deletions);
    for roots in &mut bursts {
        roots.retain(is_in_time);
    }
    let mut groups = match &query.object {
        Some(target) => {
            let mut named = named(cluster, deletions, target, query.namespace);
            named.retain(is_in_time);
            let with_companions = |at: usize| match bursts.iter().find(|roots| roots.contains(&at))
            {
                Some(roots) if deletions[at].name.resource == NAMESPACES => roots.clone(),
                _ => vec![at],
            };
            Vec::from_iter(named.into_iter().map(with_companions))
        }
        None if query.namespace.is_empty() => bursts,
        None => {
            let inside =
                (0..deletions.len()).filter(|at| deletions[*at].name.belongs_to(query.namespace));
            let concerned = BTreeSet::from_iter(inside.map(|at| root_of(deletions, at)));
            bursts.retain(|roots| roots.iter().any(|root| concerned.contains(root)));
            bursts
        }
    };
    let roots = if query.since.is_some() { groups.concat() } else { groups.pop()? };
    Mistake::of(deletions, &roots)
}

/// Deletions without a cause that one command seems to have made, as `kubectl delete -f` does.
struct Burst<'c> {
    roots: Vec<usize>,
    /// Empty while all of its objects are cluster-wide.
    namespace: &'c str,
}

/// The roots of each burst, oldest first.
fn bursts(cluster: &Cluster<'_>, deletions: &[Deletion<'_>]) -> Vec<Vec<usize>> {
    let is_root = |deletion: &Deletion<'_>| deletion.cause.is_none() && !deletion.is_routine;
    let roots = deletions.iter().enumerate().filter(|(_, deletion)| is_root(deletion));
    let mut bursts: Vec<Burst<'_>> = Vec::new();
    for (_, at) in BTreeSet::from_iter(roots.map(|(at, root)| (root.begun_by, at))) {
        let root = &deletions[at];
        let is_namespace = root.name.resource == NAMESPACES;
        let namespace = namespace_of(root.name);
        let continues = |burst: &Burst<'_>| {
            let previous = &deletions[burst.roots[burst.roots.len() - 1]];
            // A gap hides whether a cluster-wide object went at the same time.
            let may_go_together = (burst.namespace.is_empty() || namespace.is_empty())
                && root.is_exact()
                && previous.is_exact();
            // Helm marks the objects that belong to a release.
            let is_separate = root.ends_release || previous.ends_release && !is_namespace;
            let follows = || {
                root.created < previous.begun_by
                    && !cluster.past.clock.has_pause(previous.begun_by, root.begun_by)
            };
            (burst.namespace == namespace || may_go_together) && !is_separate && follows()
        };
        match bursts.iter_mut().rfind(|burst| continues(burst)) {
            Some(burst) => {
                burst.roots.push(at);
                burst.namespace = burst.namespace.max(namespace);
            }
            None => bursts.push(Burst { roots: vec![at], namespace }),
        }
    }
    bursts.into_iter().map(|burst| burst.roots).collect()
}

/// The object that the operator has named, if it was deleted but is of a kind that never returns.
pub fn ignored<'c>(cluster: &'c Cluster<'_>, query: &Query<'_>) -> Option<Generation<'c>> {
    let target = query.object.as_ref()?;
    let resource = names::built_in(&target.resource.to_lowercase())?;
    let (namespace, name) = split_name(target, query.namespace);
    let names = [namespace, ""].map(|scope| Name::new(resource, scope, name));
    let generations = names.iter().flat_map(|name| cluster.past.versions.generations(name));
    let last = generations.filter(|generation| generation.gone_by.is_some()).last()?;
    is_derived(cluster, last.name, &cluster.object(last.name, last.last())).then_some(last)
}

/// The namespace and the name of `target`. As with kubectl, the namespace defaults to `default`.
fn split_name<'t>(target: &'t ObjectArgs, namespace: &'t str) -> (&'t str, &'t str) {
    let default = if namespace.is_empty() { "default" } else { namespace };
    target.name.split_once('/').unwrap_or((default, &target.name))
}

/// The deletions of the object that `target` names, oldest first.
fn named(
    cluster: &Cluster<'_>,
    deletions: &[Deletion<'_>],
    target: &ObjectArgs,
    namespace: &str,
) -> Vec<usize> {
    let word = target.resource.to_lowercase();
    let (namespace, name) = split_name(target, namespace);
    let has_resource = |object: &Name| match names::built_in(&word) {
        Some(resource) => object.resource == resource,
        None => {
            let definition =
                object.definition().and_then(|definition| cluster.last_known(&definition));
            object.resource == names::plural(&word)
                || definition.is_some_and(|known| defined_as(&known["spec"], &word).is_some())
        }
    };
    let is_named = |deletion: &Deletion<'_>| match helm_record(deletion.name) {
        _ if !["", namespace].contains(&deletion.name.namespace.as_str()) => false,
        Some((release, _)) if word == "release" => release == name && deletion.ends_release,
        _ => deletion.name.name == name && has_resource(deletion.name),
    };
    let found = deletions.iter().enumerate().filter(|(_, deletion)| is_named(deletion));
    BTreeSet::from_iter(found.map(|(at, deletion)| (deletion.begun_by, at)))
        .into_iter()
        .map(|(_, at)| at)
        .collect()
}

/// The namespace that the object is, or is in.
fn namespace_of(name: &Name) -> &str {
    if name.resource == NAMESPACES { &name.name } else { &name.namespace }
}

/// The deletion with the lowest number gives a mistake its title.
fn prominence(deletion: &Deletion<'_>) -> u8 {
    match deletion.name.resource.as_str() {
        NAMESPACES => 0,
        _ if deletion.ends_release => 1,
        DEFINITIONS => 2,
        "deployments" | "statefulsets" | "daemonsets" => 3,
        _ => 4,
    }
}

fn title(deletion: &Deletion<'_>) -> String {
    let Name { resource, namespace, name } = deletion.name;
    match (resource.as_str(), helm_record(deletion.name)) {
        (NAMESPACES, _) => format!("namespace {name}"),
        (DEFINITIONS, _) => format!("CRD {name}"),
        (_, Some((release, _))) if deletion.ends_release => {
            format!("Helm release {namespace}/{release}")
        }
        _ => deletion.name.to_string(),
    }
}
