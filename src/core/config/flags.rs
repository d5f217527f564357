//! Parses the command line with Go's flag syntax, and normalizes it for `argh`.
//!
//! Go accepts `-x v`, `--x v`, `-x=v` and `--x=v`; for booleans `--x` and `--x=false`. `--` ends
//! the flags, and the last of a repeated flag wins. `argh` accepts only `--x v`. Arguments
//! therefore become [`Setting`]s first, and `argh` turns those into [`RawArgs`].

use argh::FromArgs;

use super::table::{FLAGS, Flag, Lookup, RawArgs, lookup};
use super::value::Form;
use super::{Notice, lossless};
use crate::go::quote;

/// The lists that grow when their flag is repeated.
const CUMULATIVE: [&str; 2] = ["backup-recipient", "backup-include"];

/// A flag, and a value that `flag.check` accepts.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The flag's definition.
    pub flag: &'static Flag,
    /// The unparsed value.
    pub value: String,
}

/// A parsed command line.
#[derive(Debug)]
pub enum CommandLine {
    /// `-h` or `--help`, with no error before it.
    Help,
    /// Flags, possibly followed by a positional argument.
    Flags {
        /// In the order given.
        settings: Vec<Setting>,
        /// Warnings about deprecated and removed flags.
        notices: Vec<Notice>,
        /// The first argument that is not a flag. Go stops parsing there.
        positional: Option<String>,
    },
}

/// Parses the arguments after the program name. Errors have Go's texts.
pub fn read(args: &[String]) -> Result<CommandLine, String> {
    let mut settings = Vec::new();
    let mut notices = Vec::new();
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        let Some(body) = flag_body(arg)? else {
            let positional = if arg == "--" { rest.next() } else { Some(arg) };
            return Ok(CommandLine::Flags { settings, notices, positional: positional.cloned() });
        };
        let (name, inline) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (body, None),
        };
        let Some(found) = lookup(name) else {
            if name == "help" || name == "h" {
                return Ok(CommandLine::Help);
            }
            return Err(format!("flag provided but not defined: -{name}"));
        };
        let boolean = match found {
            Lookup::Flag(flag) | Lookup::Deprecated(flag) => flag.form == Form::Bool,
            Lookup::Removed { takes_value } => !takes_value,
        };
        let value = match inline {
            Some(value) => value,
            None if boolean => "true",
            None => rest.next().ok_or_else(|| format!("flag needs an argument: -{name}"))?,
        };
        if !lossless::is_utf8(value) && !found.takes_paths() {
            return Err(format!("argument is not UTF-8: --{name}={}", lossless::lossy(value)));
        }
        if let Some(setting) = setting(found, name, value, &mut notices).map_err(|why| {
            let kind = if boolean { "boolean value" } else { "value" };
            let flag = if boolean { "" } else { "flag " };
            format!("invalid {kind} {} for {flag}-{name}: {why}", quote(value))
        })? {
            settings.push(setting);
        }
    }
    Ok(CommandLine::Flags { settings, notices, positional: None })
}

/// Strips the dashes from `arg`, leaving `name` or `name=value`. `None` if it is not a flag.
fn flag_body(arg: &str) -> Result<Option<&str>, String> {
    if arg.len() < 2 || !arg.starts_with('-') || arg == "--" {
        return Ok(None);
    }
    let body = arg.strip_prefix("--").unwrap_or(&arg[1..]);
    if body.starts_with(['-', '=']) {
        return Err(format!("bad flag syntax: {arg}"));
    }
    Ok(Some(body))
}

/// Validates one value. Returns `None` for a removed flag, and adds a notice for a removed or
/// deprecated name.
pub fn setting(
    found: Lookup,
    name: &str,
    value: &str,
    notices: &mut Vec<Notice>,
) -> Result<Option<Setting>, String> {
    let flag = match found {
        Lookup::Removed { .. } => {
            notices.push(
                Notice::warn("flag is no longer supported - ignoring").with("flag-name", name),
            );
            return Ok(None);
        }
        Lookup::Deprecated(flag) => {
            notices.push(
                Notice::warn("flag has a new name")
                    .with("flag-name", name)
                    .with("new-name", flag.name),
            );
            flag
        }
        Lookup::Flag(flag) => flag,
    };
    (flag.check)(value)?;
    Ok(Some(Setting { flag, value: value.to_owned() }))
}

/// Collects the settings into typed values. The last of a repeated flag wins, unless it is
/// [`CUMULATIVE`].
pub fn raw_args(settings: &[Setting]) -> Result<RawArgs, String> {
    let mut args = Vec::with_capacity(2 * settings.len());
    let value = |flag: &Flag| {
        let given = settings
            .iter()
            .filter(|setting| setting.flag.name == flag.name)
            .map(|setting| setting.value.clone());
        given.reduce(|earlier, later| {
            if CUMULATIVE.contains(&flag.name) { format!("{earlier},{later}") } else { later }
        })
    };
    let long: Vec<(String, String)> =
        FLAGS.iter().filter_map(|flag| Some((format!("--{}", flag.name), value(flag)?))).collect();
    for (name, value) in &long {
        args.push(name.as_str());
        args.push(value);
    }
    RawArgs::from_args(&["etcd"], &args).map_err(|exit| exit.output.trim_end().to_owned())
}
