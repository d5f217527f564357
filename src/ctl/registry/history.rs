//! Replays events over a revision range or a time span, and sums them up per key.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future;
use smol::Timer;

use super::names::Name;
use crate::client::block_on;
use crate::ctl::Exit;
use crate::ctl::kv::prefix_end;
use crate::ctl::output::Output;
use crate::ctl::session::Session;
use crate::ctl::watch_stream::{WatchStream, reason};
use crate::pb::etcdserverpb::WatchCreateRequest;
use crate::pb::mvccpb::Event;
use crate::pb::mvccpb::event::EventType;

/// How often progress is requested while waiting for a revision.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// When [`follow`] stops.
#[derive(Clone, Copy, Debug)]
pub enum Until {
    /// After all events up to this revision.
    Revision(i64),
    /// After this much time.
    Time(Duration),
    Never,
}

/// Calls `each` for every event under `path`, starting at revision `from` (0: new events only). A
/// `from` of 1 means all retained history. Any other compacted revision is an error.
pub fn follow(
    session: &mut Session,
    path: &str,
    from: i64,
    prev_kv: bool,
    until: Until,
    mut each: impl FnMut(&mut Output, &Event) -> Result<(), Exit>,
) -> Result<(), Exit> {
    let create = WatchCreateRequest {
        key: path.to_owned().into(),
        range_end: prefix_end(path.as_bytes()).into(),
        start_revision: from,
        prev_kv,
        ..WatchCreateRequest::default()
    };
    let mut events = WatchStream::default();
    events.add(&mut session.client, create.clone())?;
    let start = Instant::now();
    loop {
        let pause = match until {
            Until::Revision(_) => PROGRESS_INTERVAL,
            Until::Time(time) => time.saturating_sub(start.elapsed()),
            Until::Never => Duration::MAX,
        };
        let next = async { events.next(&mut session.client).await.map(Some) };
        let timeout = async {
            Timer::after(pause).await;
            Ok(None)
        };
        let notification = block_on(future::or(next, timeout))?;
        let Some(notification) = notification else {
            if matches!(until, Until::Time(_)) {
                return Ok(());
            }
            events.request_progress(&mut session.client)?;
            continue;
        };
        if notification.response.canceled {
            let oldest = notification.response.compact_revision;
            if oldest > 0 && from == 1 {
                events.add(&mut session.client, WatchCreateRequest { start_revision: oldest, ..create.clone() })?;
                continue;
            }
            let hint = if oldest > 0 { format!("; the oldest available revision is {oldest}") } else { String::new() };
            return Err(Exit::error(format!("{}{hint}", reason(&notification.response))));
        }
        for event in &notification.response.events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if matches!(until, Until::Revision(last) if revision > last) {
                return Ok(());
            }
            each(&mut session.out, event)?;
        }
        if matches!(until, Until::Revision(last) if notification.is_progress() && notification.revision() >= last) {
            return Ok(());
        }
    }
}

/// The net change of each object.
#[derive(Default)]
pub struct Changes(BTreeMap<Name, Change>);

/// The net change of one object.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The number of puts and deletes.
    pub writes: u64,
    /// The total size of the written values.
    pub bytes: u64,
    /// The value before the first write, if values are kept.
    pub before: Option<Bytes>,
    /// The value after the last one, if values are kept.
    pub after: Option<Bytes>,
    existed: bool,
    exists: bool,
}

impl Changes {
    /// Accounts for one event. Values are kept only if `with_values` is set.
    pub fn add(&mut self, name: Name, event: &Event, with_values: bool) {
        let Some(kv) = &event.kv else { return };
        let is_put = event.r#type() == EventType::Put;
        let change = self.0.entry(name).or_insert_with(|| Change {
            before: event.prev_kv.as_ref().filter(|_| with_values).map(|kv| kv.value.clone()),
            // A delete implies that the key existed.
            existed: !is_put || kv.version > 1,
            ..Change::default()
        });
        change.writes += 1;
        change.bytes += kv.value.len() as u64;
        change.exists = is_put;
        change.after = (is_put && with_values).then(|| kv.value.clone());
    }

    /// Iterates in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&Name, &Change)> {
        self.0.iter()
    }
}

impl Change {
    /// The net effect. `passed` means that the object was created and deleted again.
    pub fn kind(&self) -> &'static str {
        match (self.existed, self.exists) {
            (false, true) => "created",
            (true, true) => "changed",
            (true, false) => "deleted",
            (false, false) => "passed",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::mvccpb::KeyValue;

    fn event(version: i64, value: &'static str) -> Event {
        let kind = if version == 0 { EventType::Delete } else { EventType::Put };
        Event { r#type: kind.into(), kv: Some(KeyValue { version, value: value.into(), ..Default::default() }), prev_kv: None }
    }

    #[test]
    fn events_sum_to_one_change() {
        let cases: [(&[i64], &str, u64); 5] = [
            (&[1, 2, 3], "created", 3),
            (&[7], "changed", 1),
            (&[4, 0], "deleted", 2),
            (&[1, 0], "passed", 2),
            (&[0, 1], "changed", 2),
        ];
        for (versions, kind, writes) in cases {
            let mut changes = Changes::default();
            let name = Name { resource: "pods".into(), namespace: String::new(), name: "a".into() };
            versions.iter().for_each(|version| changes.add(name.clone(), &event(*version, "ab"), true));
            let change = &changes.0[&name];
            assert_eq!((change.kind(), change.writes, change.bytes), (kind, writes, 2 * writes), "{versions:?}");
        }
    }
}
