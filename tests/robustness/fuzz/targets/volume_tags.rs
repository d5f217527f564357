//! Fuzzes the reader of the volumes' tags. Input: the output of `restic snapshots --json`.

use std::path::{Component, Path};

use bramble_commands::ctl::volume_copies::{SavedCopy, parse};
use serde_json::json;

pub fn run(data: &[u8]) {
    for copy in parse(&String::from_utf8_lossy(data), "pi") {
        // A restore writes to these paths as root.
        let paths = [copy.path.as_path(), Path::new(&copy.volume.name)];
        for path in paths.into_iter().chain(copy.sparse_files.iter().map(Path::new)) {
            assert!(path.components().all(|part| part != Component::ParentDir), "{copy:?}");
        }
        assert!(copy.sparse_files.iter().all(|path| Path::new(path).is_relative()), "{copy:?}");
        assert!(copy.id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{copy:?}");
        if copy.run.sequence > 0 {
            check_round_trip(&copy);
        }
    }
}

/// restic splits a tag at commas, and trims its white space.
fn check_round_trip(copy: &SavedCopy) {
    let labels = copy.labels();
    let values = |flag| labels.iter().filter_map(move |label| label.strip_prefix(flag));
    let tags = Vec::from_iter(values("--tag=").flat_map(|tag| tag.split(',')).map(str::trim));
    let listing = json!([{
        "id": copy.id,
        "time": "2027-01-05T03:10:00Z",
        "hostname": values("--host=").next(),
        "paths": [copy.path],
        "tags": tags,
    }]);
    let read = parse(&listing.to_string(), "pi").remove(0);
    assert_eq!(
        SavedCopy { time: copy.time, date: copy.date, quality: copy.quality, ..read },
        *copy
    );
}
