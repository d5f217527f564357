//! Writes the steps of a plan, each guarded by the facts on which it was decided.
//!
//! Each object gets a transaction of its own. A client of the API server resumes a watch after the last resource version that it has
//! seen, and would miss further objects of that revision. The transactions are pipelined, so they share their syncs.

use std::collections::VecDeque;
use std::time::Duration;

use bramble_core::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use bramble_core::pb::etcdserverpb::request_op::Request;
use bramble_core::pb::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest, TxnResponse};

use super::super::names::{NAMESPACES, Name};
use super::admission::Need;
use super::cluster::Cluster;
use super::order::MAIN_STAGE;
use super::plan::{Step, UndoPlan};
use crate::client::{CallId, Connection, Failure, Method, block_on, timeout_after};
use crate::frontend::session::Session;
use crate::terminal::Exit;
use crate::terminal::progress::with_elapsed;

const MAX_CALLS_IN_FLIGHT: usize = 64;
const MAX_BYTES_IN_FLIGHT: u32 = 2 << 20;
/// The time in which controllers see a stage's objects, and create their first Pods.
const STAGE_PAUSE: Duration = Duration::from_secs(2);
/// The garbage collector looks for new resources every 30 seconds. Its informer for a deleted definition keeps running, and retries
/// with a backoff of up to 60 seconds.
const DISCOVERY_PAUSE: Duration = Duration::from_secs(70);
/// A card can take seconds for one sync.
const MIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes the plans of one undo.
#[derive(Default)]
pub struct Writer {
    /// The objects that have been created or taken back. One may be written again.
    pub written: Vec<Name>,
    has_awaited_discovery: bool,
}

impl Writer {
    /// Takes the deletions in progress back, unless an object has changed since the plan.
    pub fn rescue(&mut self, session: &mut Session, cluster: &Cluster<'_>, plan: &UndoPlan<'_>) -> Result<(), Exit> {
        write_stage(session, cluster, &plan.rescues, &mut self.written).map(drop)
    }

    /// Creates the absent objects, until a comparison fails. The rest of `plan` is then outdated.
    pub fn write(&mut self, session: &mut Session, cluster: &Cluster<'_>, plan: &UndoPlan<'_>) -> Result<(), Exit> {
        if !write_stage(session, cluster, &plan.allocations, &mut Vec::new())? {
            return Ok(());
        }
        for steps in plan.steps.chunk_by(|a, b| a.stage == b.stage) {
            let stage = steps[0].stage;
            if stage >= MAIN_STAGE && plan.awaits_discovery && !self.has_awaited_discovery {
                println_lossy!("Waiting {} seconds for Kubernetes to discover the definitions.", DISCOVERY_PAUSE.as_secs());
                std::thread::sleep(DISCOVERY_PAUSE);
                self.has_awaited_discovery = true;
            } else if stage > MAIN_STAGE {
                std::thread::sleep(STAGE_PAUSE);
            }
            if !with_elapsed("Writing", || write_stage(session, cluster, steps, &mut self.written))? {
                return Ok(());
            }
        }
        Ok(())
    }
}

fn write_stage(session: &mut Session, cluster: &Cluster<'_>, steps: &[Step<'_>], written: &mut Vec<Name>) -> Result<bool, Exit> {
    let timeout = session.timeout.max(MIN_TIMEOUT);
    let connection = session.client.connected().ok_or_else(|| Exit::error("the connection to the store is lost"))?;
    let mut unsent = steps.iter();
    let mut in_flight: VecDeque<(CallId, &Step<'_>)> = VecDeque::new();
    let mut bytes = 0;
    let mut is_valid = true;
    loop {
        while is_valid
            && in_flight.len() < MAX_CALLS_IN_FLIGHT
            && bytes < MAX_BYTES_IN_FLIGHT
            && let Some(step) = unsent.next()
        {
            let request = transaction(cluster, step);
            cluster.past.values.check()?;
            let call = connection.start_call(TxnRequest::PATH, Some(timeout), None);
            connection.send(call, &request, true)?;
            in_flight.push_back((call, step));
            bytes += step.candidate.put.value.bytes;
        }
        let Some((call, step)) = in_flight.pop_front() else { return Ok(is_valid) };
        bytes -= step.candidate.put.value.bytes;
        let outcome = block_on(timeout_after(Some(timeout), has_succeeded(connection, call)));
        match outcome.unwrap_or(Err(Failure::TimedOut { because: None })) {
            Ok(true) => written.push(step.name.clone()),
            Ok(false) => is_valid = false,
            Err(failure) => return Err(Exit::error(format!("cannot write {}: {failure}", step.name))),
        }
    }
}

async fn has_succeeded(connection: &mut Connection, call: CallId) -> Result<bool, Failure> {
    let mut has_succeeded = false;
    while let Some(response) = connection.next::<TxnResponse>(call).await? {
        has_succeeded = response.succeeded;
    }
    Ok(has_succeeded)
}

fn transaction(cluster: &Cluster<'_>, Step { name, candidate, .. }: &Step<'_>) -> TxnRequest {
    let versions = &cluster.past.versions;
    let key = |name: &Name| name.key(&cluster.past.view.prefix).into();
    let guard = |name: &Name, target: CompareTarget, result: CompareResult, value| Compare {
        key: key(name),
        target: target.into(),
        result: result.into(),
        target_union: Some(value),
        ..Compare::default()
    };
    // The revision of an absent key is 0.
    let is_unchanged = |name: &Name| {
        let revision = versions.current(name).map_or(0, |put| put.revision);
        guard(name, CompareTarget::Mod, CompareResult::Equal, TargetUnion::ModRevision(revision))
    };
    let mut compare = vec![is_unchanged(name)];
    compare.extend(candidate.addresses.iter().filter_map(|address| address.record()).map(|record| is_unchanged(&record)));
    // An existing object keeps its place. Its revision stands for the value, and so the UID, that the plan has checked.
    let needs = if cluster.exists(name) { &[][..] } else { &candidate.needs };
    for &(needed, need) in needs {
        compare.push(match (need, versions.current(needed)) {
            (Need::Companion, _) => continue,
            (Need::Foundation, Some(_)) => is_unchanged(needed),
            (Need::Owner, Some(put)) => {
                guard(needed, CompareTarget::Create, CompareResult::Equal, TargetUnion::CreateRevision(put.created))
            }
            // A second write could be the start of another deletion.
            _ if needed.resource == NAMESPACES => {
                guard(needed, CompareTarget::Version, CompareResult::Equal, TargetUnion::Version(1))
            }
            _ => guard(needed, CompareTarget::Version, CompareResult::Greater, TargetUnion::Version(0)),
        });
    }
    let value = candidate.edited.clone().unwrap_or_else(|| cluster.bytes(candidate.put));
    let put = PutRequest { key: key(name), value: value.into(), ..PutRequest::default() };
    TxnRequest { compare, success: vec![RequestOp { request: Some(Request::RequestPut(put)) }], failure: Vec::new() }
}
