//! etcd's data directory: WAL records, entries, `.snap` files and the v2 store, behind valid
//! checksums. A conversion either leaves the database alone, or keeps it and yields a member that
//! starts.

use std::fs;

use bramble_core::config::{self, Command, Program};
use bramble_core::host::Host;
use bramble_core::migrate::prepare_data_dir;
use bramble_core::server::Tuning;
use bramble_core::server::stepped::{Discovery, Stepped};

use super::etcd_files::{
    ADD_LEARNER, ADD_VOTER, EtcdFiles, MEMBER, REMOVE, UPDATE, member_json, nested, number,
    v2_store,
};
use super::input::Input;

/// The field numbers of etcd's requests.
const FIELDS: [u32; 22] = [
    2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203,
    1300, 1301,
];

pub fn run(bytes: &[u8]) {
    let files = build(&mut Input::new(bytes));
    let dir = super::memory_dir();
    files.write(dir.path());
    // With --force-new-cluster the conversion dials no peer URL. The member below has no network.
    let args = [format!("--data-dir={}", dir.path().display()), "--force-new-cluster".to_owned()];
    let Ok(Command::Serve(mut config)) = config::read(Program::Bramble, &args, &[]) else {
        panic!("the flags are valid")
    };
    let is_converted = prepare_data_dir(&config).is_ok();
    let original =
        dir.path().join(if is_converted { "member/snap/db.etcd" } else { "member/snap/db" });
    assert!(fs::read(original).unwrap() == files.database());
    if is_converted {
        config.force_new_cluster = false;
        Stepped::start(&config, &Host::real(), Tuning::default(), Discovery::EMPTY)
            .expect("a converted member starts");
    }
}

fn url(member: u64) -> String {
    format!("http://127.0.0.1:{member}")
}

/// The input is the version and the applied index, and then a sequence of steps that continue the
/// log of a new member.
fn build(input: &mut Input<'_>) -> EtcdFiles {
    let mut files = EtcdFiles::new(input.pick(&[4, 5, 6, 7]));
    files.applied(input.byte().into());
    files.row(2, "key");
    files.put("members", format!("{MEMBER:x}"), member_json(&url(MEMBER), false));
    files.conf_change(1, 1, ADD_VOTER, MEMBER, &member_json(&url(MEMBER), false));
    files.hard_state(2, 1);
    let mut term = 2;
    let mut index = 1;
    while !input.is_empty() {
        let step = input.byte() % 14;
        index += u64::from(step < 4);
        match step {
            0 => files.entry(term, index, input.chunk()),
            1 => {
                let header = [
                    number(1, index),
                    nested(2, input.pick(&["", "root", "user"])),
                    number(3, input.byte().into()),
                ];
                files.entry(
                    term,
                    index,
                    &[nested(input.pick(&FIELDS), input.chunk()), nested(100, header.concat())]
                        .concat(),
                );
            }
            2 => {
                let kind = input.pick(&[ADD_VOTER, REMOVE, UPDATE, ADD_LEARNER]);
                let member = input.pick(&[1, 2, 3, 4]);
                files.conf_change(
                    term,
                    index,
                    kind,
                    member,
                    &member_json(&url(input.pick(&[1, 2, 3, 4])), kind == ADD_LEARNER),
                );
            }
            3 => files.conf_change(
                term,
                index,
                input.byte().into(),
                input.byte().into(),
                &String::from_utf8_lossy(input.chunk()),
            ),
            4 => (term, index) = (input.byte().into(), input.byte().into()),
            5 => files.hard_state(term, index.saturating_sub(input.byte().into())),
            6 => files.snapshot_with_store(
                term,
                index,
                v2_store(&url(MEMBER), &String::from_utf8_lossy(input.chunk())).as_bytes(),
            ),
            7 => files.snapshot_with_store(input.byte().into(), input.byte().into(), input.chunk()),
            8 => files.record((input.byte() % 7).into(), input.chunk()),
            9 => files.next_wal_file(),
            10 => files.last_wal_file().extend(input.chunk()),
            11 => {
                let file = files.last_wal_file();
                let at = usize::from(input.u16()) % file.len();
                file[at..].iter_mut().zip(input.chunk()).for_each(|(byte, new)| *byte = *new);
            }
            12 => {
                let (bucket, key) = input.pick(&[
                    ("members", "2"),
                    ("members_removed", "3"),
                    ("cluster", "clusterVersion"),
                ]);
                files.put(bucket, key, input.chunk());
            }
            _ => {
                let mut received = files.clone();
                received.applied(index);
                files.snap.insert(format!("{index:016x}.snap.db"), received.database());
            }
        }
    }
    files
}
