//! Checks against a model that every watcher receives its events exactly once, in order and in
//! whole transactions. `SEED=n` replays one run.

use super::*;
use crate::mvcc::watch::CatchUp;

/// The model of one watch: its parameters and the events it has received.
struct WatchModel {
    new: NewWatch,
    from: i64,
    /// The main and sub revision of each received event.
    received: Vec<(i64, u32)>,
    is_created: bool,
    /// Set once the watch is compacted or canceled.
    ended: Option<Ended>,
}

impl WatchModel {
    fn wants(&self, event: &Event) -> bool {
        let key = &self.new.key[..];
        let end = &self.new.range_end[..];
        let is_in_range = match end {
            [] => event.key == key,
            [0] => key <= &event.key[..],
            _ => key <= &event.key[..] && &event.key[..] < end,
        };
        let options = self.new.options;
        let is_filtered =
            if event.kind == EventKind::Put { options.no_put } else { options.no_delete };
        is_in_range && !is_filtered && event.revision.main >= self.from
    }

    fn expected_events(&self, all: &[Arc<Event>], upto: i64) -> Vec<(i64, u32)> {
        let due = all.iter().filter(|event| event.revision.main <= upto && self.wants(event));
        due.map(|event| (event.revision.main, event.revision.sub)).collect()
    }
}

#[derive(PartialEq)]
enum Ended {
    /// Canceled at this store revision.
    Canceled(i64),
    Compacted(i64),
}

/// A stream and the models of its watches.
struct Client {
    stream: WatchStream,
    reading: Option<CatchUp>,
    models: BTreeMap<i64, WatchModel>,
    /// Canceled watches, whose ids may have been reused.
    past: Vec<WatchModel>,
    next_id: i64,
}

impl Client {
    fn create(&mut self, rng: &mut Rng, current: i64) {
        let options = WatchOptions {
            no_put: rng.one_in(6),
            no_delete: rng.one_in(6),
            progress_notify: rng.one_in(2),
            ..WatchOptions::default()
        };
        let start_revision = match rng.below(4) {
            0 => 0,
            1 => current + rng.below(10) as i64,
            _ => 1 + rng.below(current as usize + 1) as i64,
        };
        self.next_id += 1;
        let new = NewWatch {
            key: rng.key().into(),
            range_end: rng.range_end().into(),
            start_revision,
            watch_id: self.next_id,
            options,
        };
        self.stream.create(&new);
        let from = if start_revision == 0 { current + 1 } else { start_revision };
        self.models.insert(
            self.next_id,
            WatchModel { new, from, received: Vec::new(), is_created: false, ended: None },
        );
    }

    fn receive(&mut self, all: &[Arc<Event>], published: i64) -> bool {
        let Some(delivery) = self.stream.pop() else { return false };
        match delivery {
            Delivery::Created { watch_id, .. } => {
                let model = self.models.get_mut(&watch_id).unwrap();
                assert!(!model.is_created && model.received.is_empty());
                model.is_created = true;
            }
            Delivery::Refused { refusal, .. } => {
                assert_eq!(refusal, Refusal::EmptyRange);
                let waiting = self.models.iter().find(|(_, p)| {
                    !p.is_created
                        && !p.new.range_end.is_empty()
                        && p.new.range_end[..] != [0]
                        && p.new.range_end <= p.new.key
                });
                let id = *waiting.expect("an empty range").0;
                self.models.remove(&id);
            }
            Delivery::Canceled { watch_id, .. } => {
                let model = self.models.remove(&watch_id).unwrap();
                assert!(model.ended.is_some());
                self.past.push(model);
            }
            Delivery::Compacted { watch_id, compact_revision } => {
                let model = self.models.get_mut(&watch_id).unwrap();
                assert!(model.is_created);
                if model.ended.is_none() {
                    model.ended = Some(Ended::Compacted(compact_revision));
                }
            }
            Delivery::Progress { watch_id, revision } => {
                assert!(revision <= published);
                let of = self
                    .models
                    .iter()
                    .filter(|(id, _)| watch_id.is_none_or(|watch_id| watch_id == **id));
                for (id, model) in of.filter(|(_, model)| model.is_created && model.ended.is_none())
                {
                    assert!(
                        revision >= model.new.start_revision,
                        "progress is below the start revision of watch {id}"
                    );
                    let due = model.expected_events(all, revision);
                    assert_eq!(model.received, due, "watch {id} got progress at {revision}");
                }
            }
            Delivery::Events(batch) => {
                let model = self.models.get_mut(&batch.watch_id).unwrap();
                assert!(model.is_created && !matches!(model.ended, Some(Ended::Compacted(_))));
                let last = batch.events.last().unwrap().revision.main;
                assert!(batch.revision >= last);
                assert!(
                    model
                        .received
                        .last()
                        .is_none_or(|(main, _)| *main < batch.events[0].revision.main)
                );
                model.received.extend(
                    batch.events.iter().map(|event| (event.revision.main, event.revision.sub)),
                );
                let expected = model.expected_events(all, last);
                assert_eq!(model.received, expected, "watch {} of {:?}", batch.watch_id, model.new);
            }
        }
        true
    }

    fn read(&mut self) -> bool {
        let Some(catch_up) = self.reading.take().or_else(|| self.stream.catch_up()) else {
            return false;
        };
        self.stream.finish_catch_up(catch_up.read()).unwrap();
        true
    }
}

fn run_model(seed: u64) {
    let mut rng = Rng::new(seed);
    let history = FakeHistory::new();
    history.set_page_rows(1 + rng.below(20));
    let hub = WatchHub::with_limits(history.clone(), 1, SMALL);
    let mut clients: Vec<Client> = Vec::new();
    // Events that are in history but not yet published.
    let mut unpublished: Vec<Arc<Event>> = Vec::new();
    for _ in 0..600 {
        match rng.below(20) {
            0 if clients.len() < 5 => {
                let stream = hub.open_stream();
                clients.push(Client {
                    stream,
                    reading: None,
                    models: BTreeMap::new(),
                    past: Vec::new(),
                    next_id: 0,
                });
            }
            1 if rng.one_in(10) && !clients.is_empty() => {
                drop(clients.swap_remove(rng.below(clients.len())))
            }
            2 if rng.one_in(3) => {
                let retained = (history.current() - history.compacted()) as usize;
                history.compact(history.compacted() + rng.below(retained + 1) as i64);
            }
            3..=8 => {
                let keys: Vec<String> =
                    (0..=rng.below(3)).map(|_| String::from_utf8(rng.key()).unwrap()).collect();
                let mut changes: Vec<Change<'_>> = Vec::new();
                for key in &keys {
                    if changes.iter().all(|(other, _)| other != key) {
                        changes.push(if rng.one_in(4) { del(key) } else { put(key) });
                    }
                }
                unpublished.extend(history.apply(&changes));
            }
            9..=11 => {
                hub.publish(&std::mem::take(&mut unpublished), history.current());
            }
            _ => {}
        }
        let all = history.all();
        if clients.is_empty() {
            continue;
        }
        let index = rng.below(clients.len());
        let client = &mut clients[index];
        match rng.below(10) {
            0..=2 => client.create(&mut rng, history.current()),
            3 => {
                let id = 1 + rng.below(client.next_id.max(1) as usize) as i64;
                client.stream.cancel(id);
                if let Some(model) = client.models.get_mut(&id)
                    && model.ended.is_none()
                {
                    model.ended = Some(Ended::Canceled(history.current()));
                }
            }
            4 => client.stream.request_progress(1),
            5 => client.stream.progress_tick(),
            6 if client.reading.is_none() => client.reading = client.stream.catch_up(),
            7 => drop(client.read()),
            _ => {
                for _ in 0..rng.below(4) {
                    client.receive(&all, history.current());
                }
            }
        }
    }
    hub.publish(&unpublished, history.current());
    let all = history.all();
    let current = history.current();
    for mut client in clients {
        while client.receive(&all, current) || client.read() {}
        for model in client.models.values() {
            match &model.ended {
                None => assert_eq!(
                    model.received,
                    model.expected_events(&all, current),
                    "{:?}",
                    model.new
                ),
                Some(Ended::Compacted(revision)) => {
                    let expected = model.expected_events(&all, current);
                    assert!(expected.starts_with(&model.received));
                    assert!(
                        model.from < *revision,
                        "{:?} could not be compacted at {revision}",
                        model.new
                    );
                    assert!(model.received.last().is_none_or(|received| received.0 < *revision));
                }
                Some(Ended::Canceled(_)) => panic!("a cancel got no response"),
            }
        }
        for model in &client.past {
            if let Some(Ended::Canceled(at)) = model.ended {
                let expected = model.expected_events(&all, current);
                assert!(expected.starts_with(&model.received));
                assert!(model.received.last().is_none_or(|received| received.0 <= at));
            }
        }
    }
    let counters = hub.counters();
    assert_eq!(
        (
            counters.streams(),
            counters.watchers(),
            counters.slow_watchers(),
            counters.pending_events()
        ),
        (0, 0, 0, 0)
    );
}

#[test]
fn watchers_match_model() {
    let seeds = std::env::var("SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .map_or(0..300, |seed: u64| seed..seed + 1);
    for seed in seeds {
        println!("SEED={seed}");
        run_model(seed);
    }
}
