//! The arguments of `disk`.

use argh::{ArgsInfo, FromArgs};
use bramble_core::host::MountOption;

use super::plan::Keep;

/// Move this board's store to another disk, or adopt the store that is there. Run it as root.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    example = "sudo {command_name} /mnt/ssd\nsudo {command_name} /var/lib/bramble",
    note = "No store is overwritten or deleted. After an interruption, run the same command again."
)]
pub struct DiskArgs {
    /// where the disk is mounted, or /var/lib/bramble to return to the card; without it, show where
    /// the store is
    #[argh(positional, arg_name = "[dir]")]
    pub dir: Vec<String>,
    /// the store to use if both have data: disk or present; the other is moved aside
    #[argh(option, arg_name = "store")]
    pub keep: Option<Keep>,
    /// show the plan, but change nothing
    #[argh(switch)]
    pub dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    pub yes: bool,
    /// for the package's units: give the WAL's file system this mount option, if it helps on this
    /// kernel
    #[argh(option, arg_name = "option", hidden_help, from_str_fn(parse_mount_option))]
    pub remount: Option<MountOption>,
}

fn parse_mount_option(text: &str) -> Result<MountOption, String> {
    let options = [MountOption::Lazytime, MountOption::LongCommit];
    options
        .into_iter()
        .find(|option| option.to_string() == text)
        .ok_or(format!("expected {} or {}", options[0], options[1]))
}
