//! The settings that [`Config`] has no field for. Its fields are public and released, so a new one
//! would break the programs that construct it.

use std::time::Duration;

use super::table::RawArgs;
use super::value::OnCorruption;
use super::{Config, MemberSource, Notice};
use crate::go::{Nanos, format_duration};

const DEFAULT_SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// A check reads the whole store on every member, so it is rare.
const DEFAULT_HASH_CHECK_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// The validated settings that accompany a [`Config`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtraConfig {
    /// `--on-corruption`
    pub on_corruption: OnCorruption,
    /// `--scrub-interval`. Zero disables the scrub.
    pub scrub_interval: Duration,
    /// `--corrupt-check-time`, with its default applied. Zero disables the check.
    pub hash_check_interval: Duration,
    /// `--auto-disarm-nospace`
    pub auto_disarm_nospace: bool,
    /// `--auto-defrag`
    pub auto_defrag: bool,
    /// `--restore-if-empty`
    pub restore_if_empty: bool,
    /// `--dial-initial-cluster`
    pub dial_initial_cluster: bool,
    /// The feature gate `SetMemberLocalAddr`, or else `--default-member-local-addr`.
    pub sets_member_local_addr: bool,
    /// The `--discovery-*` flags. If set, [`Config::initial_cluster`] is empty.
    pub member_source: Option<MemberSource>,
}

/// Refuses settings under which the flag could not work, while the store still exists.
fn restore_if_empty(raw: &RawArgs) -> Result<bool, String> {
    if raw.restore_if_empty != Some(true) {
        return Ok(false);
    }
    if [&raw.backup_dir, &raw.backup_url, &raw.backup_default_dir]
        .into_iter()
        .flatten()
        .all(String::is_empty)
    {
        return Err("--restore-if-empty needs --backup-dir or --backup-url".into());
    }
    if raw.backup_recipient.as_ref().is_some_and(|recipients| !recipients.0.is_empty()) {
        return Err("--restore-if-empty cannot be combined with --backup-recipient: the server has no secret key".into());
    }
    if MemberSource::from_flags(raw).is_some() {
        return Err("--restore-if-empty restores only a single member, and cannot be combined with discovery".into());
    }
    Ok(true)
}

impl ExtraConfig {
    /// The defaults, for a caller of the public API, which has only a `config`.
    pub fn of(config: &Config) -> ExtraConfig {
        let given = Some(config.corrupt_check_time).filter(|interval| !interval.is_zero());
        ExtraConfig {
            on_corruption: OnCorruption::Repair,
            auto_disarm_nospace: false,
            auto_defrag: false,
            restore_if_empty: false,
            dial_initial_cluster: false,
            sets_member_local_addr: false,
            member_source: None,
            scrub_interval: DEFAULT_SCRUB_INTERVAL,
            hash_check_interval: given.unwrap_or(DEFAULT_HASH_CHECK_INTERVAL),
        }
    }

    pub(super) fn from_flags(raw: &RawArgs) -> Result<ExtraConfig, String> {
        let scrub_interval = raw.scrub_interval.map(|interval| interval.0);
        if let Some(interval) =
            scrub_interval.filter(|time| time.0 != 0 && time.to_duration() < Duration::from_secs(1))
        {
            return Err(format!(
                "--scrub-interval must be 0 or at least 1s (set to {})",
                format_duration(interval)
            ));
        }
        let on_corruption = raw.on_corruption.unwrap_or(OnCorruption::Repair);
        let default_hash_check = match on_corruption {
            OnCorruption::Repair => DEFAULT_HASH_CHECK_INTERVAL,
            // A mismatch then raises the CORRUPT alarm, which stops all members, so the operator
            // has to ask for the check.
            OnCorruption::Stop => Duration::ZERO,
        };
        let local_addr_gate =
            raw.feature_gates.as_ref().and_then(|gates| gates.setting("SetMemberLocalAddr"));
        Ok(ExtraConfig {
            on_corruption,
            auto_disarm_nospace: raw.auto_disarm_nospace.unwrap_or(false),
            auto_defrag: raw.auto_defrag.unwrap_or(false),
            restore_if_empty: restore_if_empty(raw)?,
            scrub_interval: scrub_interval.map_or(DEFAULT_SCRUB_INTERVAL, Nanos::to_duration),
            dial_initial_cluster: raw.dial_initial_cluster.unwrap_or(false),
            sets_member_local_addr: local_addr_gate
                .or(raw.default_member_local_addr)
                .unwrap_or(false),
            member_source: MemberSource::from_flags(raw),
            hash_check_interval: raw
                .corrupt_check_time
                .map_or(default_hash_check, Nanos::to_duration),
        })
    }

    /// Warns in `config` if these settings are not the defaults, because the caller is about to
    /// drop them.
    pub fn discard(self, config: &mut Config) {
        if self != ExtraConfig::of(config) {
            let message = "this program ignores --on-corruption, --scrub-interval, --auto-disarm-nospace, --auto-defrag, \
                           --restore-if-empty, --dial-initial-cluster, --discovery-*, SetMemberLocalAddr and \
                           --corrupt-check-time=0: it must call cli::main";
            config.notices.push(Notice::warn(message));
        }
    }
}
