//! `compaction`, `defrag` and `alarm list|disarm`

use std::time::Instant;

use bramble_core::config::lossless;
use bramble_core::config::value::Form;
use bramble_core::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble_core::pb::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, DefragmentRequest,
};

use super::Exit;
use super::endpoint::{endpoints, took};
use crate::frontend::flags::{CommandLine, Flag, flag, integer, switch};
use crate::frontend::session::{Session, call_and_show};
use crate::terminal::progress::with_elapsed;

/// Flags of `compaction`.
pub const COMPACTION: &[Flag] =
    &[switch("physical", "wait until the old revisions are deleted from disk")];
/// Flags of `defrag`. `--data-dir` is that of etcdctl 3.4 and 3.5.
pub const DEFRAG: &[Flag] = &[
    super::endpoint::FLAGS[0],
    flag(
        "data-dir",
        Form::Text,
        "",
        "defragment this data directory of a stopped member, instead of the endpoints",
    ),
];

const LIST_ALARMS: AlarmRequest =
    AlarmRequest { action: AlarmAction::Get as i32, member_id: 0, alarm: AlarmType::None as i32 };

/// `compaction REVISION`
pub fn compaction(line: &CommandLine) -> Result<(), Exit> {
    let [revision] = &line.args[..] else {
        return Err(Exit::bad_args("compaction command needs 1 argument"));
    };
    let revision = integer(revision, 10, "ParseInt").map_err(Exit::error)?;
    let mut session = Session::open(line)?;
    let request = CompactionRequest { revision, physical: line.is_on("physical") };
    if request.physical {
        with_elapsed("Compacting", || session.call_long(&request))?;
    } else {
        session.call(&request)?;
    }
    session.out.line(format_args!("compacted revision {revision}"));
    session.out.flush()
}

/// `defrag`: defragments the endpoints one at a time, or a data directory.
pub fn defrag(line: &CommandLine) -> Result<(), Exit> {
    if line.is_given("data-dir") {
        return super::offline::defrag_directory(&lossless::path(line.text("data-dir")));
    }
    let mut session = Session::open(line)?;
    let mut has_failed = false;
    for endpoint in endpoints(line, &mut session)? {
        session.client = session.client_for(std::slice::from_ref(&endpoint));
        let start = Instant::now();
        let step = format!("Defragmenting {}", bramble_core::escape::text(&endpoint));
        match with_elapsed(&step, || session.call_long(&DefragmentRequest {})).map_err(Exit::from) {
            Ok(_) => session.out.line(format_args!(
                "Finished defragmenting etcd member[{endpoint}]. took {}",
                took(start)
            )),
            Err(exit) => {
                has_failed = true;
                eprintln_lossy!(
                    "Failed to defragment etcd member[{endpoint}]. took {}. ({})",
                    took(start),
                    exit.text
                );
            }
        }
        session.out.flush()?;
    }
    if has_failed { Err(Exit::error("")) } else { Ok(()) }
}

/// `alarm list`
pub fn alarm_list(line: &CommandLine) -> Result<(), Exit> {
    line.require_no_args("alarm list command accepts no arguments")?;
    call_and_show(line, &LIST_ALARMS)
}

/// `alarm disarm`
pub fn alarm_disarm(line: &CommandLine) -> Result<(), Exit> {
    line.require_no_args("alarm disarm command accepts no arguments")?;
    let mut session = Session::open(line)?;
    // Each alarm needs its own request. The responses are merged for printing.
    let mut disarmed = AlarmResponse::default();
    for raised in session.call(&LIST_ALARMS)?.alarms {
        let request = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: raised.member_id,
            alarm: raised.alarm,
        };
        disarmed.alarms.extend(session.call(&request)?.alarms);
    }
    session.show(&disarmed)
}
