//! Takes over the work that k3s does only for its own etcd: the Nodes' finalizers, and the
//! snapshots.

use std::process::Command;

use bramble_core::backup::Destination;

use crate::board::machine::access::check_can_enter;
use crate::board::machine::program;
use crate::board::model::backups::installed_destination;
use crate::board::model::board::Board;
use crate::board::model::k3s::snapshots::RETENTION;
use crate::board::model::k3s::{Settings, Snapshots};
use crate::board::model::service::encryption::Encryption;
use crate::board::new_card::{Arrival, BackupPlace, Card, EarlierBackups, Incoming};
use crate::board::operation::Operation;
use crate::board::steps::backups::new_key;
use crate::board::steps::restart::{Restart, restart_service};
use crate::terminal::{Plan, Result};

/// Nothing handles it without the embedded etcd, so `kubectl delete node` would hang.
const FINALIZER: &str = "wrangler.cattle.io/managed-etcd-controller";

/// Runs once k3s is up on Bramble. `encryption` has the key that the owner has already saved for
/// the backups, if any.
pub fn assume(board: &Board, encryption: Encryption, operation: &Operation) -> Result<()> {
    if let Err(why) = remove_finalizers(&board.k3s()?.settings) {
        println_escaped!(
            "Warning: cannot remove etcd's finalizers: {why}. See \"After an embedded etcd\" in the manual's k3s.md."
        );
    }
    take_over_snapshots(board, encryption, operation)
}

/// The plan's sentence about backups that the `card` sends to `place`.
pub fn announce(card: &Card, place: &Destination) -> String {
    if card.undecided_destination().is_some() {
        format!(
            "They go to {place}, with k3s's keys only once you have saved a key to encrypt them."
        )
    } else {
        format!("They go to {place}.")
    }
}

/// The bucket or share of k3s's snapshots, if the backups would go there without the owner's choice
/// about their encryption, and it may get a new key.
pub fn undecided_place(board: &Board) -> Result<Option<String>> {
    let Some(destination) = Snapshots::of(&board.k3s()?.settings).destination else {
        return Ok(None);
    };
    let card = plan_card(board, destination, Encryption::Off)?;
    let place =
        card.undecided_destination().filter(|place| new_key::check_may_offer(place).is_ok());
    Ok(place.map(ToString::to_string))
}

/// Offers the owner a key for the backups in `place`. It needs a terminal.
pub fn offer_key(place: &str) -> Result<Encryption> {
    let recipient = new_key::offer(place, "send only the store there, as k3s did")?;
    Ok(recipient.map_or(Encryption::Off, |key| Encryption::To(key.to_string())))
}

/// The plan that sends the backups to the `destination` of k3s's snapshots.
pub fn plan_card(board: &Board, destination: Destination, encryption: Encryption) -> Result<Card> {
    let service = board.service()?;
    let access =
        if let Destination::Directory(dir) = &destination { check_can_enter(dir) } else { Ok(()) };
    let place = match access {
        Ok(()) => BackupPlace::Found { destination, is_encrypted: false },
        Err(why) => BackupPlace::Unusable(destination, why),
    };
    let backups = EarlierBackups::at(place, service, vec![service.config.name.clone()]);
    Card::plan(
        board,
        Incoming {
            arrival: Arrival::Convert,
            backups,
            peer_encryption: encryption,
            ..Incoming::default()
        },
    )
}

/// Sends the backups to the place of k3s's snapshots, unless the owner has chosen one. After a
/// failure, the status warns. Without `encryption`, an owner at a terminal is offered a key for a
/// bucket or a share.
pub fn take_over_snapshots(
    board: &Board,
    encryption: Encryption,
    operation: &Operation,
) -> Result<()> {
    let Snapshots { destination, bucket_retention, .. } = Snapshots::of(&board.k3s()?.settings);
    let place = destination.as_ref().map(ToString::to_string);
    let board = &board.reinspect();
    let mut service = board.service()?.clone();
    if let Some(destination) = destination {
        let mut card = plan_card(board, destination.clone(), encryption)?;
        if let Some(undecided) = card.undecided_destination()
            && new_key::may_offer(undecided)
            && operation.consent.can_ask()
            && !operation.consent.dry_run
        {
            card = plan_card(board, destination, offer_key(&undecided.to_string())?)?;
        }
        let mut plan = Plan::default();
        card.describe(&mut plan);
        let Some(agreement) = operation.agree(&plan)? else { return Ok(()) };
        card.run_all(board, agreement)?;
        service.reread()?;
    }
    let is_taken_over = matches!(installed_destination(&service), Some(own @ Destination::Bucket(_)) if Some(own.to_string()) == place);
    if is_taken_over
        && let Some(count) =
            bucket_retention.filter(|count| service.variable(RETENTION) != Some(count))
    {
        service.tuning.variables.insert(RETENTION.into(), count);
        service.tuning.write()?;
        restart_service(&service, Restart::IfSpare)?;
    }
    Ok(())
}

fn remove_finalizers(settings: &Settings) -> Result<(), String> {
    let kubectl = |args: &[&str]| {
        let mut command = Command::new("timeout");
        // The owner's variable may name another cluster.
        command.args(["60", settings.program()?, "kubectl"]).args(args).env_remove("KUBECONFIG");
        command.envs(settings.get("write-kubeconfig").map(|file| ("KUBECONFIG", &file.value)));
        program::output(&mut command).map_err(|error| {
            format!("kubectl has failed: {}", error.cause.lines().last().unwrap_or_default())
        })
    };
    let nodes = kubectl(&[
        "get",
        "nodes",
        "-o",
        r#"jsonpath={range .items[*]}{.metadata.name} {.metadata.finalizers}{"\n"}{end}"#,
    ])?;
    let patch =
        format!(r#"{{"metadata":{{"$deleteFromPrimitiveList/finalizers":["{FINALIZER}"]}}}}"#);
    for (node, _) in nodes
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(_, finalizers)| finalizers.contains(FINALIZER))
    {
        kubectl(&["patch", &format!("node/{node}"), "-p", &patch])?;
        println_escaped!("Removed etcd's finalizer from the Node {node}.");
    }
    Ok(())
}
