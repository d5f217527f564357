//! Restores at random revisions, compared with a model, after random writes and faults.

use std::collections::BTreeSet;
use std::ops::Range;

use bramble::pb::etcdserverpb::{CompactionRequest, LeaseLeasesRequest, LeaseRevokeRequest};
use bramble::pb::mvccpb::KeyValue;

use super::*;
use crate::support::Client;
use crate::support::cluster::members::Cluster;
use crate::support::random::Random;

#[derive(Clone, Copy, Debug)]
enum Event {
    Kill,
    PowerCut,
    /// At the newest revision, which the log may lack.
    Compaction,
    FullBackup,
    LeaderChange,
}

#[derive(Default)]
struct Model {
    revision: i64,
    keys: BTreeMap<String, KeyValue>,
    leases: BTreeSet<i64>,
    /// The keys after each write.
    states: BTreeMap<i64, Vec<KeyValue>>,
    /// The backups are known to reach this revision.
    saved: i64,
    /// The revisions that may have been compacted before they were sent.
    unsent: Vec<Range<i64>>,
}

impl Model {
    fn write(&mut self, client: &Client, random: &mut Random) {
        let lease = random.below(4) as i64;
        let [name, other] = [0, 1].map(|half| format!("{}", 2 * random.below(4) + half));
        let before = self.keys.clone();
        match random.below(5) {
            _ if lease != 0 && self.leases.insert(lease) => _ = client.call(&grant(3600, lease)),
            0 if self.leases.remove(&lease) => {
                client.call(&LeaseRevokeRequest { id: lease });
                self.keys.retain(|_, kv| kv.lease != lease);
            }
            1 => {
                client.call(&delete_range(&name, &other));
                self.keys.retain(|key, _| !(&name..&other).contains(&key));
            }
            2 => {
                client.call(&then(vec![self.put(&other, lease).op(), delete(&name).op()]));
                self.keys.remove(&name);
            }
            _ => _ = client.call(&self.put(&name, lease)),
        }
        if self.keys != before {
            self.commit();
        }
    }

    fn put(&mut self, name: &str, lease: i64) -> bramble::pb::etcdserverpb::PutRequest {
        let revision = self.revision + 1;
        let new = KeyValue { key: bytes(name), create_revision: revision, ..KeyValue::default() };
        let kv = self.keys.entry(name.to_owned()).or_insert(new);
        *kv = KeyValue {
            value: bytes(revision.to_string()),
            mod_revision: revision,
            version: kv.version + 1,
            lease,
            ..kv.clone()
        };
        put_leased(name, &kv.value, lease)
    }

    fn commit(&mut self) {
        self.revision += 1;
        self.states.insert(self.revision, self.keys.values().cloned().collect());
    }

    /// Waits until the backups have every change.
    fn settle(&mut self, server: &Server) {
        server.client().call(&self.put("settled", 0));
        self.commit();
        wait_for_metric(server, "unsaved_revisions 0");
        self.saved = self.revision;
    }

    /// Restores, and compares the keys. Returns the revision, the leases, and whether there was a
    /// warning.
    fn check(&self, dir: &Path, flags: &[&str]) -> (i64, BTreeSet<i64>, bool) {
        let (server, messages) = restore(text(dir), &[flags, &["--member=m1"]].concat());
        println!("{flags:?}: {messages}");
        let all = server.client().call(&everything());
        assert_eq!(&all.kvs, self.states.range(..=all.revision()).next_back().unwrap().1);
        let leases = server
            .client()
            .call(&LeaseLeasesRequest {})
            .leases
            .iter()
            .map(|lease| lease.id)
            .collect();
        (all.revision(), leases, messages.contains("Warning"))
    }

    fn suffer(&mut self, cluster: &mut Cluster, event: Event) {
        println!("{event:?} at revision {}", self.revision);
        match event {
            Event::Kill | Event::PowerCut => {
                cluster.kill(0);
                if matches!(event, Event::PowerCut) {
                    change_boot_id(cluster.server(0).data_dir());
                }
                cluster.spawn(0);
                cluster.wait_ready();
                // A sole voter skips revisions after a power cut.
                self.revision = cluster.call_with_retry(0, &everything()).revision();
            }
            Event::Compaction => {
                _ = cluster
                    .server(0)
                    .client()
                    .call(&CompactionRequest { revision: self.revision, physical: true })
            }
            Event::FullBackup => _ = request(cluster.server(0)).unwrap(),
            Event::LeaderChange => {
                cluster.move_leader(cluster.follower());
                cluster.wait_ready();
            }
        }
        if matches!(event, Event::Compaction) {
            self.unsent.push(self.saved..self.revision);
        }
    }
}

fn restores_match_the_model(members: usize, events: &[Event]) {
    let mut random = Random::from_env();
    let dir = TempDir::new().unwrap();
    let flags =
        [&format!("--backup-dir={}", text(dir.path())), EVERY_SECOND, "--backup-retention=99"];
    let mut cluster = Cluster::of(under_test(), members, &flags);
    let mut model = Model { revision: 1, ..Model::default() };
    model.settle(cluster.server(0));
    let mut events = events.to_vec();
    while !events.is_empty() {
        let client = cluster.server(0).client();
        (0..20).for_each(|_| model.write(&client, &mut random));
        model.suffer(&mut cluster, events.swap_remove(random.below(events.len() as u64) as usize));
        model.settle(cluster.server(0));
    }
    model.settle(cluster.server(0));
    cluster.kill_all();
    assert_eq!(model.check(dir.path(), &[]), (model.revision, model.leases.clone(), false));
    for _ in 0..8 {
        let at =
            *model.states.keys().nth(random.below(model.states.len() as u64) as usize).unwrap();
        let (reached, _, is_warned) = model.check(dir.path(), &[&format!("--at={at}")]);
        let is_excused = reached < at
            && model.unsent.iter().any(|unsent| unsent.contains(&reached) && unsent.contains(&at));
        assert!(reached == at || is_warned && is_excused, "{reached} instead of {at}");
    }
    let own =
        Vec::from_iter(pieces(dir.path()).into_iter().filter(|path| text(path).contains("/m1-")));
    for is_removed in [false, true, false] {
        let piece = &own[random.below(own.len() as u64) as usize];
        let intact = fs::read(piece).unwrap();
        let at: i64 = text(piece).rsplit('-').nth(1).unwrap()["rev".len()..].parse().unwrap();
        let mut damaged = intact.clone();
        damaged[random.below(intact.len() as u64) as usize] ^= 1 << random.below(8);
        if is_removed { fs::remove_file(piece) } else { fs::write(piece, damaged) }.unwrap();
        let (reached, _, is_warned) = model.check(dir.path(), &[&format!("--at={at}")]);
        assert!(reached == at || reached < at && is_warned, "{reached} instead of {at}");
        fs::write(piece, intact).unwrap();
    }
}

#[test]
fn single_member() {
    use Event::*;
    restores_match_the_model(1, &[Kill, Kill, PowerCut, Compaction, Compaction, FullBackup]);
}

#[test]
fn three_members() {
    use Event::*;
    restores_match_the_model(3, &[Kill, PowerCut, LeaderChange, LeaderChange, Compaction]);
}
