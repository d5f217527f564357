//! Runs the decision over combinations of its facts. `tests/e2e/operation` takes the steps.
//!
//! The full product of the backups' and the server's facts has billions of cases. So each half
//! takes all its values beside a few of the other. The halves meet in the decision about the
//! volumes, and those few cover both sides of it.

use std::collections::BTreeSet;

use bramble_core::backup::{Attachment, Destination};
use bramble_core::server::bootstrap_key;
use serde_json::json;

use super::differences::FileSet;
use super::facts::{BackupState, CardFacts, ServerState};
use super::plan::{CardPlan, CardStep, Notice, decide};
use super::{Arrival, BackupPlace, EarlierBackups, Joiner};
use crate::board::model::description::Description;
use crate::board::model::k3s::facts::StoreFacts;
use crate::board::model::k3s::installation::Activity;
use crate::board::model::k3s::node::NodeRole;
use crate::board::model::k3s::token::Token;
use crate::board::model::k3s::{Datastore, Fit, K3sFacts, Role, StoreKind, Tokens};
use crate::board::model::remaining::Remaining;
use crate::board::model::service::encryption::{Encryption, KeyPolicy};
use crate::board::model::volumes::PASSWORD;
use crate::terminal::failure;

/// The digits of a number, each of which selects the value of one fact.
struct Digits(usize);

impl Digits {
    fn pick<T, const N: usize>(&mut self, values: [T; N]) -> T {
        let at = self.0 % N;
        self.0 /= N;
        values.into_iter().nth(at).unwrap()
    }

    fn flag(&mut self) -> bool {
        self.pick([false, true])
    }
}

/// Every value that `make` can return.
fn all<T>(make: fn(&mut Digits) -> T) -> Vec<T> {
    let values = (0..).map(Digits).map(|mut digits| (make(&mut digits), digits.0));
    values.take_while(|(_, overflow)| *overflow == 0).map(|(value, _)| value).collect()
}

fn arrivals() -> Vec<Arrival> {
    let restores = all(|d| Arrival::Restore { has_files: d.flag(), is_resumed: d.flag() });
    let joins = all(|d| {
        let former_role = d.pick([None, Some(NodeRole::Server), Some(NodeRole::Agent)]);
        let name = "pi".into();
        Arrival::Join(Joiner {
            name,
            former_role,
            is_replacement: d.flag(),
            accepts_loss: d.flag(),
        })
    });
    let others = vec![Arrival::Adopt, Arrival::Continue, Arrival::Convert, Arrival::Install];
    [restores, joins, others].concat()
}

fn backups(d: &mut Digits) -> BackupState {
    let usb = || Destination::Directory("/mnt/usb".into());
    let place = d.pick([
        BackupPlace::Ignored,
        BackupPlace::Chosen(None),
        BackupPlace::Chosen(Some(usb())),
        BackupPlace::Found { destination: usb(), is_encrypted: false },
        BackupPlace::Found { destination: usb(), is_encrypted: true },
        BackupPlace::Unusable(usb(), failure("full")),
        BackupPlace::Unmounted("/mnt/usb".into()),
        BackupPlace::Unknown,
    ]);
    let key = Encryption::of;
    let sources = || [key(""), Encryption::UnknownRecipients, key("a"), key("b")];
    let (is_default, is_elsewhere) = d.pick([(true, false), (false, true), (false, false)]);
    let (recorded, is_recorded_plain) = d.pick([
        (None, false),
        (Some(usb().to_string()), false),
        (Some(usb().to_string()), true),
        (Some("s3://other".to_owned()), true),
    ]);
    BackupState {
        earlier: EarlierBackups { place, members: Vec::new() },
        recorded,
        is_recorded_plain,
        is_default,
        is_elsewhere,
        own: d.pick([key(""), key("a")]),
        of_store: vec![d.pick(sources()), d.pick(sources())],
        opened: d.pick([None, Some(key("a")), Some(key("b")), Some(key("c"))]),
    }
}

fn server(d: &mut Digits) -> ServerState {
    let mut token = || Token::parse(d.pick(["", "right", "wrong"]).as_bytes());
    let mut tokens =
        Tokens { configured: token(), file: token(), carried: token(), has_cas: false };
    tokens.has_cas = tokens.file.is_some();
    let bootstrap_key = d.pick([None, Some(bootstrap_key(b"right"))]);
    let roles = [Activity::Running, Activity::Stopped].map(Role::Server);
    let role = d.pick([Role::Absent, Role::Agent, roles[0].clone(), roles[1].clone()]);
    let own = [Datastore::Sqlite("db".into()), Datastore::External("url".into())];
    let datastore = d.pick([Datastore::None, Datastore::Bramble, own[0].clone(), own[1].clone()]);
    let store =
        StoreFacts { kind: StoreKind::Data, bootstrap_key: bootstrap_key.clone(), api_servers: 0 };
    let k3s = K3sFacts {
        tokens: tokens.clone(),
        has_record: d.flag(),
        ..K3sFacts::sample(role, datastore, store)
    };
    let record = json!({"version": 1, "flags": [], "variables": {}, "server_dir": "/", "is_single": true,
        "tuning": {"tls": true, "low_wear": false, "variables": {}}});
    let record = d.flag().then(|| serde_json::from_value(record).unwrap());
    let files = vec![Attachment::new(PASSWORD.as_ref(), 0o600, Vec::new()).unwrap()];
    ServerState {
        bootstrap_key,
        k3s: Some(k3s),
        tokens,
        has_node_password: d.flag(),
        missing_inputs: d.pick([vec![], vec![String::new()]]),
        k3s_files: Ok(FileSet { has_settings: true, ..FileSet::default() }),
        can_fill_volumes: d.flag(),
        ..ServerState::of(Description { k3s: record, files, ..Description::default() })
    }
}

#[test]
fn plan_holds_for_all_backups_of_a_new_card() {
    let servers = all(server);
    let is_new_card = |server: &&ServerState| {
        let k3s = server.k3s.as_ref().unwrap();
        let is_empty = k3s.role == Role::Absent && matches!(k3s.datastore, Datastore::None);
        is_empty && server.description.k3s.is_some() && server.tokens.carried.is_some()
    };
    let new_cards = [false, true].map(|can_fill| {
        let mut cards = servers.iter().filter(is_new_card);
        cards.find(|server| server.can_fill_volumes == can_fill).unwrap().clone()
    });
    check_all_pairs(&all(backups), &new_cards);
}

#[test]
fn plan_holds_for_all_servers_with_and_without_a_destination() {
    let states = all(backups);
    let first = |is_wanted: fn(&BackupPlace) -> bool| {
        states.iter().find(|state| is_wanted(&state.earlier.place)).unwrap().clone()
    };
    let found = first(|place| matches!(place, BackupPlace::Found { is_encrypted: false, .. }));
    let unusable = first(|place| matches!(place, BackupPlace::Unusable(..)));
    check_all_pairs(&[found, unusable], &all(server));
}

/// Checks every property of the plan for each pair and each arrival.
fn check_all_pairs(states: &[BackupState], servers: &[ServerState]) {
    let arrivals = arrivals();
    // For each plan that awaits the volumes, whether it also fills them.
    let mut outcomes = BTreeSet::new();
    for backups in states {
        for server in servers {
            let mut facts = CardFacts {
                arrival: Arrival::default(),
                backups: backups.clone(),
                server: server.clone(),
            };
            for arrival in &arrivals {
                facts.arrival = arrival.clone();
                let plan = decide(&facts).unwrap();
                let case = (
                    arrival,
                    backups,
                    &server.k3s,
                    &server.missing_inputs,
                    server.can_fill_volumes,
                );
                assert!(returns_no_replaced_key(backups, &plan), "{case:?}");
                assert!(sends_no_plain_backup(&facts, &plan), "{case:?}");
                assert!(allows_plain_keys_only_as_chosen(backups, &plan), "{case:?}");
                assert!(!plan.obstacles.is_empty() || misses_nothing(&facts, &plan), "{case:?}");
                let fills = has(&plan, &|step| matches!(step, CardStep::FillVolumes));
                assert_eq!(fills, should_fill_volumes(&facts, &plan), "{case:?}");
                if has(&plan, &|step| matches!(step, CardStep::AwaitVolumes)) {
                    outcomes.insert(fills);
                }
            }
        }
    }
    assert_eq!(outcomes, BTreeSet::from([false, true]));
}

/// A restore or a join fills the awaited volumes if the card is ready for them, and if its backups
/// go to the destination that has their repository.
fn should_fill_volumes(
    CardFacts { arrival, backups, server }: &CardFacts,
    plan: &CardPlan,
) -> bool {
    let awaits_volumes = has(plan, &|step| matches!(step, CardStep::AwaitVolumes));
    let has_destination = has(plan, &|step| matches!(step, CardStep::ResumeBackups(..)))
        || matches!(backups.earlier.place, BackupPlace::Chosen(Some(_)));
    let is_restore_or_join = matches!(arrival, Arrival::Restore { .. } | Arrival::Join(_));
    awaits_volumes && is_restore_or_join && server.can_fill_volumes && has_destination
}

/// A key is the card's own, the one that the owner has shown, or the only one that the store has.
fn returns_no_replaced_key(facts: &BackupState, plan: &CardPlan) -> bool {
    let known = facts.of_store.iter().filter_map(|encryption| encryption.recipients().ok());
    let keys = BTreeSet::from_iter(known.filter(|key| !key.is_empty()));
    let is_chosen = facts.own != Encryption::Off && !facts.is_default;
    plan.steps.iter().all(|(_, step)| {
        let (CardStep::Encrypt(key) | CardStep::ResumeBackups(_, KeyPolicy::Encrypt(key))) = step
        else {
            return true;
        };
        let is_only = facts.own == Encryption::Off && keys == BTreeSet::from([key.as_str()]);
        let is_shown = facts.opened == Some(Encryption::of(key)) && !is_chosen;
        facts.own == Encryption::of(key) || is_only || is_shown
    })
}

/// A service that already sends plain backups away gets the recipients first, or the owner is asked.
fn sends_no_plain_backup(CardFacts { arrival, backups, .. }: &CardFacts, plan: &CardPlan) -> bool {
    let is_encrypted = backups.of_store.iter().any(|encryption| *encryption != Encryption::Off);
    let follows_encrypted = is_encrypted
        || backups.own != Encryption::Off
        || matches!(backups.earlier.place, BackupPlace::Found { is_encrypted: true, .. });
    let is_plain = |step: &CardStep| matches!(step, CardStep::ResumeBackups(_, policy) if policy.recipients().is_empty());
    let gets_store = !matches!(arrival, Arrival::Continue | Arrival::Convert);
    let is_exposed =
        gets_store && is_encrypted && backups.is_elsewhere && backups.own == Encryption::Off;
    let is_guarded = matches!(plan.steps.first(), Some((_, CardStep::Encrypt(_))))
        || plan.notices.contains(&Notice::Exposure);
    (!follows_encrypted || !has(plan, &is_plain)) && (!is_exposed || is_guarded)
}

/// `--no-encryption` returns with its own destination, and with no other.
fn allows_plain_keys_only_as_chosen(facts: &BackupState, plan: &CardPlan) -> bool {
    let is_chosen = facts.is_recorded_plain && facts.recorded.as_deref() == Some("/mnt/usb");
    plan.steps.iter().all(|(_, step)| match step {
        CardStep::AllowPlainKeys | CardStep::ResumeBackups(_, KeyPolicy::SendPlain) => is_chosen,
        CardStep::ResumeBackups(_, KeyPolicy::Unset) => !is_chosen,
        _ => true,
    })
}

/// Everything is in place, declined by the owner, or recorded as a step that remains.
fn misses_nothing(CardFacts { arrival, backups, server }: &CardFacts, plan: &CardPlan) -> bool {
    let records =
        |wanted| has(plan, &|step| matches!(step, CardStep::Record(step, _) if *step == wanted));
    let k3s = server.k3s.as_ref().unwrap();
    let has_files = has(plan, &|step| matches!(step, CardStep::PutBack(set) if set.has_settings));
    let carried = if has_files { server.tokens.carried.clone() } else { None };
    let has_token = !matches!(server.fit(&Tokens { carried, ..server.tokens.clone() }), Fit::Lost);
    let is_client =
        k3s.role != Role::Agent && matches!(k3s.datastore, Datastore::None | Datastore::Bramble);
    let is_replaced =
        matches!(arrival, Arrival::Restore { is_resumed: false, .. } | Arrival::Adopt);
    let needs_token = match arrival {
        Arrival::Restore { has_files: false, .. } => false,
        Arrival::Join(joiner) if joiner.accepts_loss || k3s.role != Role::Absent => false,
        Arrival::Join(joiner) => joiner.former_role == Some(NodeRole::Server),
        _ => is_replaced && is_client && server.description.k3s.is_some(),
    };
    let had_place =
        matches!(backups.earlier.place, BackupPlace::Found { .. } | BackupPlace::Unusable(..));
    let awaits_volumes = has(plan, &|step| matches!(step, CardStep::AwaitVolumes));
    let needs = [
        (needs_token, has_token),
        (
            has_files && !matches!(arrival, Arrival::Join(Joiner { former_role: None, .. })),
            awaits_volumes,
        ),
        (has(plan, &|step| matches!(step, CardStep::FillVolumes)), awaits_volumes && has_files),
        (
            is_replaced && k3s.runs_on_store() && has_token,
            has(plan, &|step| matches!(step, CardStep::RestartK3s)),
        ),
        (had_place && *arrival != Arrival::Convert, records(Remaining::Backups)),
    ];
    needs.iter().all(|(is_needed, is_met)| !is_needed || *is_met)
}

fn has(plan: &CardPlan, is_wanted: &dyn Fn(&CardStep) -> bool) -> bool {
    plan.steps.iter().any(|(_, step)| is_wanted(step))
}
