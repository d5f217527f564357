//! Notices about settings that are accepted but not applied. A setting whose loss weakens security
//! gets a warning that names the remedy.

use super::Notice;
use super::env::{self, Env};
use super::flags::Setting;
use super::table::{FLAGS, Flag, variable};
use super::value::Value as _;

/// The value of a flag. The last of a repeated flag wins.
fn value<'a>(settings: &'a [Setting], flag: &Flag) -> Option<&'a str> {
    settings
        .iter()
        .rfind(|setting| setting.flag.name == flag.name)
        .map(|setting| setting.value.as_str())
}

/// Adds one notice for each flag that is set but has no effect.
pub fn no_effect(settings: &[Setting], notices: &mut Vec<Notice>) {
    for flag in FLAGS {
        let Some(value) = value(settings, flag) else { continue };
        let notice = if flag.name == "memory-mlock" && bool::parse(value) == Ok(true) {
            Notice::warn(
                "memory is not locked, so keys and values may be written to swap: disable swap for this service",
            )
        } else if flag.name.contains("-cert-allowed-") && value.split(',').all(str::is_empty) {
            Notice::warn(
                "the list of allowed names is empty, so it restricts nothing: list the names, or remove the flag",
            )
        } else if flag.no_effect.is_some() {
            Notice::info("flag has no effect in Bramble")
        } else {
            continue;
        };
        let mut notice = notice.with("flag-name", flag.name);
        notice.fields.extend(flag.no_effect.map(|why| ("reason", why.to_owned())));
        notices.push(notice);
    }
}

/// Warns about each security flag that is set on the command line or in the environment, but not in
/// the configuration file, which replaces both.
pub fn replaced_by_file(
    command_line: &[Setting],
    env: &Env,
    file: &[Setting],
    notices: &mut Vec<Notice>,
) {
    for flag in FLAGS
        .iter()
        .filter(|flag| matches!(flag.group, "Security" | "Auth") && value(file, flag).is_none())
    {
        if value(command_line, flag).is_some() || env::get(env, &variable(flag.name)).is_some() {
            let text = "security setting is not in force, because --config-file replaces flags and variables: move it to the file";
            notices.push(Notice::warn(text).with("flag-name", flag.name));
        }
    }
}
