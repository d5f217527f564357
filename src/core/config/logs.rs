//! The logging flags: format, level, outputs and rotation.

use log::LevelFilter;
use serde_json::Value as Json;

use super::table::RawArgs;
use super::value::Set;
use super::{Log, Notice, Program, lossless};
use crate::go::quote;

const MIB: u64 = 1 << 20;

/// `--log-rotation-config-json`: when the log file is rotated, and which backups of it are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogRotation {
    /// `maxsize`, in bytes: the size limit of the log file.
    pub max_bytes: u64,
    /// `maxage`: backups older than this many days are deleted. Zero means no limit.
    pub max_age_days: u64,
    /// `maxbackups`: the number of backups to keep. Zero means no limit.
    pub max_backups: u64,
    /// `localtime`: name backups by the local time instead of UTC.
    pub local_time: bool,
    /// `compress`: compress backups with gzip.
    pub compress: bool,
}

impl Default for LogRotation {
    fn default() -> LogRotation {
        LogRotation {
            max_bytes: 100 * MIB,
            max_age_days: 0,
            max_backups: 0,
            local_time: false,
            compress: false,
        }
    }
}

impl LogRotation {
    /// The rotation settings, or `None` without `--enable-log-rotation`.
    ///
    /// Invalid JSON stops etcd. Here it selects the defaults, which delete nothing, because earlier
    /// releases start with any value.
    pub(super) fn from_flags(raw: &RawArgs, notices: &mut Vec<Notice>) -> Option<LogRotation> {
        let json = raw.log_rotation_config_json.as_deref();
        if raw.enable_log_rotation != Some(true) {
            if json.is_some() {
                notices.push(Notice::info(
                    "--log-rotation-config-json has no effect without --enable-log-rotation",
                ));
            }
            return None;
        }
        let rotation = LogRotation::parse(json.unwrap_or("{}"), notices).unwrap_or_else(|why| {
            notices.push(
                Notice::warn("ignoring --log-rotation-config-json: using the default settings")
                    .with("error", &why),
            );
            LogRotation::default()
        });
        if rotation.max_age_days == 0 && rotation.max_backups == 0 {
            notices.push(Notice::warn(
                "rotated log files are never deleted: set maxbackups or maxage in --log-rotation-config-json",
            ));
        }
        Some(rotation)
    }

    /// Parses the settings as Go's JSON decoder does: keys match in any case, and null is skipped.
    fn parse(text: &str, notices: &mut Vec<Notice>) -> Result<LogRotation, String> {
        let json: Json = serde_json::from_str(text)
            .map_err(|why| format!("improperly formatted log rotation config: {why}"))?;
        let settings =
            json.as_object().ok_or("invalid log rotation config: expected a JSON object")?;
        let mut rotation = LogRotation::default();
        for (key, value) in settings.iter().filter(|(_, value)| !value.is_null()) {
            let invalid = |expected: &str| {
                format!("invalid log rotation config: {key} must be {expected}, not {value}")
            };
            // A negative limit means no limit.
            let limit = || {
                value.as_i64().map(|n| n.max(0).unsigned_abs()).ok_or_else(|| invalid("an integer"))
            };
            let switch = || value.as_bool().ok_or_else(|| invalid("true or false"));
            match key.to_ascii_lowercase().as_str() {
                "maxsize" => match value.as_u64().ok_or_else(|| invalid("a positive integer"))? {
                    0 => {}
                    size => rotation.max_bytes = size.saturating_mul(MIB),
                },
                "maxage" => rotation.max_age_days = limit()?,
                "maxbackups" => rotation.max_backups = limit()?,
                "localtime" => rotation.local_time = switch()?,
                "compress" => rotation.compress = switch()?,
                _ => notices.push(
                    Notice::warn("ignoring an unknown key of --log-rotation-config-json")
                        .with("key", key),
                ),
            }
        }
        Ok(rotation)
    }
}

/// Validates the logging flags. They come first, so that other errors are logged as configured.
pub(super) fn log(
    raw: &RawArgs,
    program: Program,
    notices: &mut Vec<Notice>,
) -> Result<Log, String> {
    match raw.logger.as_deref() {
        None | Some("zap") => {}
        Some("capnslog") => return Err("--logger=capnslog is removed in v3.5".into()),
        Some(other) => return Err(format!("unknown logger option {}", quote(other))),
    }
    let outputs = match &raw.log_outputs {
        None => vec!["default".to_owned()],
        Some(Set(outputs)) if outputs.is_empty() => vec!["default".to_owned()],
        Some(Set(outputs)) => outputs.clone(),
    };
    if outputs.len() > 1 && outputs.iter().any(|o| o == "default") {
        return Err("multi logoutput for \"default\" is not supported yet".into());
    }
    let files =
        outputs.iter().filter(|o| !matches!(o.as_str(), "default" | "stderr" | "stdout")).count();
    if raw.enable_log_rotation == Some(true) && (files > 1 || (outputs.len() == 1 && files == 0)) {
        return Err(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined"
                .into(),
        );
    }
    let json = match raw.log_format.as_deref() {
        Some("console") => false,
        Some("json") => true,
        None | Some("") => program == Program::Etcd || raw.logger.is_some(),
        Some(other) => {
            return Err(format!("unknown log format: {other}, supported values json, console"));
        }
    };
    let level = raw.log_level.as_deref().unwrap_or_default();
    let level = match level.to_ascii_lowercase().as_str() {
        "debug" => LevelFilter::Debug,
        "info" | "" => LevelFilter::Info,
        "warn" | "warning" => LevelFilter::Warn,
        // The `log` crate has no level above error.
        "error" | "dpanic" | "panic" | "fatal" => LevelFilter::Error,
        _ => return Err(format!("unrecognized level: {}", quote(level))),
    };
    Ok(Log {
        json,
        level,
        outputs: outputs.into_iter().map(|output| resolve_output(output, notices)).collect(),
    })
}

fn resolve_output(output: String, notices: &mut Vec<Notice>) -> String {
    match output.as_str() {
        "default" => "stderr".into(),
        "systemd/journal" => {
            notices.push(
                Notice::info("logging to stderr, which systemd forwards to the journal")
                    .with("log-output", &output),
            );
            "stderr".into()
        }
        _ => match output.strip_prefix("file://").map(|url| url.trim_prefix("localhost")) {
            Some(path) if path.starts_with('/') => {
                lossless::encode(lossless::url_path(path).as_os_str().as_encoded_bytes())
            }
            _ => output,
        },
    }
}
