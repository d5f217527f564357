//! `compaction`, `defrag` and `alarm list|disarm`

use std::time::Instant;

use argh::{ArgsInfo, FromArgs};
use bramble_core::config::lossless;
use bramble_core::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble_core::pb::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, DefragmentRequest,
};

use super::endpoint::{endpoints, took};
use crate::frontend::command::{Run, group};
use crate::frontend::flags::CommandLine;
use crate::frontend::session::{Session, call_and_show};
use crate::frontend::values::{integer, require_no_args};
use crate::terminal::progress::with_elapsed;
use crate::terminal::{CommandError, failure, misuse};

const LIST_ALARMS: AlarmRequest =
    AlarmRequest { action: AlarmAction::Get as i32, member_id: 0, alarm: AlarmType::None as i32 };

/// Discard the key history before REVISION
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "compaction")]
pub struct CompactionArgs {
    #[argh(positional, arg_name = "REVISION")]
    args: Vec<String>,
    /// wait until the old revisions are deleted from disk
    #[argh(switch)]
    physical: bool,
}

impl Run for CompactionArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let [revision] = &self.args[..] else {
            return Err(misuse("compaction command needs 1 argument"));
        };
        let revision = integer(revision, 10, "ParseInt").map_err(failure)?;
        let mut session = Session::open(line)?;
        let request = CompactionRequest { revision, physical: self.physical };
        if request.physical {
            with_elapsed("Compacting", || session.call_long(&request))?;
        } else {
            session.call(&request)?;
        }
        session.out.line(format_args!("compacted revision {revision}"));
        session.out.flush()
    }
}

/// Return unused database space to the file system
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "defrag")]
pub struct DefragArgs {
    #[argh(positional, hidden_help)]
    _ignored: Vec<String>,
    /// use all members of the cluster, not only those in --endpoints
    #[argh(switch)]
    cluster: bool,
    // This flag is that of etcdctl 3.4 and 3.5.
    /// defragment this data directory of a stopped member, instead of the endpoints
    #[argh(option, arg_name = "TEXT")]
    data_dir: Option<String>,
}

impl Run for DefragArgs {
    /// Defragments the endpoints one at a time, or a data directory.
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        if let Some(dir) = &self.data_dir {
            return super::offline::defrag_directory(&lossless::path(dir));
        }
        let mut session = Session::open(line)?;
        let mut has_failed = false;
        for endpoint in endpoints(self.cluster, &mut session)? {
            session.client = session.client_for(std::slice::from_ref(&endpoint));
            let start = Instant::now();
            let step = format!("Defragmenting {}", bramble_core::escape::text(&endpoint));
            match with_elapsed(&step, || session.call_long(&DefragmentRequest {}))
                .map_err(CommandError::from)
            {
                Ok(_) => session.out.line(format_args!(
                    "Finished defragmenting etcd member[{endpoint}]. took {}",
                    took(start)
                )),
                Err(exit) => {
                    has_failed = true;
                    eprintln_lossy!(
                        "Failed to defragment etcd member[{endpoint}]. took {}. ({})",
                        took(start),
                        exit.to_string()
                    );
                }
            }
            session.out.flush()?;
        }
        if has_failed { Err(failure("")) } else { Ok(()) }
    }
}

group! {
    /// List and clear the alarms that block writes (NOSPACE, CORRUPT)
    #[argh(subcommand, name = "alarm")]
    struct AlarmArgs {
        List(AlarmListArgs),
        Disarm(AlarmDisarmArgs),
    }
}

/// List the active alarms
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "list")]
struct AlarmListArgs {
    #[argh(positional, hidden_help)]
    args: Vec<String>,
}

impl Run for AlarmListArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        require_no_args(&self.args, "alarm list command accepts no arguments")?;
        call_and_show(line, &LIST_ALARMS)
    }
}

/// Clear all alarms; fix their cause first
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "disarm")]
struct AlarmDisarmArgs {
    #[argh(positional, hidden_help)]
    args: Vec<String>,
}

impl Run for AlarmDisarmArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        require_no_args(&self.args, "alarm disarm command accepts no arguments")?;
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
}
