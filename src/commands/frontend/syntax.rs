//! Rewrites a command line in etcdctl's syntax into the one form that argh parses.
//!
//! Every command accepts flags before, between and after its arguments, `--flag=value`, `-wjson`,
//! `--switch=false` and repeated flags. argh accepts none of these, and has other error texts than
//! etcdctl. A [`Parser`] therefore reads the words first, with the flags that argh declares.
//!
//! The flags that etcdctl has name their type in `arg_name`, in capitals:
//!
//! | `arg_name` | Field | Value |
//! |---|---|---|
//! | `BOOL` | `bool` | That of a switch, for one that is on by default or whose absence matters |
//! | `N` | `i64` | An integer in Go's syntax |
//! | `TIME` | `Duration` | A duration in Go's syntax |
//! | `TEXT` | `String` | Any. A `Vec` gets each value as it is |
//! | `LIST` | `Vec<String>` | Each value as it is, for [`split_lists`] |
//!
//! argh validates the value of any other flag. If such a flag may be repeated, commas separate its
//! values too.
//!
//! Keys, values and paths may hold any bytes, in arguments, variables and the input of `txn` and
//! `watch`. Passwords and the names of users, roles and members must be UTF-8.

use argh::{ArgsInfo, CommandInfoWithArgs, FlagInfo, FlagInfoKind, FromArgs, Optionality};
use bramble_core::config::value::Value;
use bramble_core::go::{parse_duration, quote};

use super::values::split_lists;

/// argh's declaration of a flag.
pub type Flag = &'static FlagInfo<'static>;

/// The flags of `command`, without the `--help` that argh adds.
pub fn flags(command: &CommandInfoWithArgs) -> impl Iterator<Item = Flag> + use<> {
    command.flags.iter().filter(|flag| flag.long != "--help")
}

/// The flags that help and completion show.
pub fn listed_flags(command: &CommandInfoWithArgs) -> impl Iterator<Item = Flag> + use<> {
    flags(command).filter(|flag| !flag.hidden)
}

/// The name of the value that must follow `flag`. A boolean flag needs none.
pub fn value_name(flag: Flag) -> Option<&'static str> {
    match flag.kind {
        FlagInfoKind::Switch | FlagInfoKind::Option { arg_name: "BOOL" } => None,
        FlagInfoKind::Option { arg_name } => Some(arg_name),
    }
}

/// The words of a command line that have been read so far.
#[derive(Clone, Default)]
pub struct Parser {
    allowed: Vec<Flag>,
    /// The long name of each given flag, with its value.
    given: Vec<(&'static str, String)>,
    /// The positional arguments. Like the values of flags, they are in the encoding of
    /// [`lossless`](bramble_core::config::lossless).
    pub args: Vec<String>,
    /// The number of positional arguments before `--`, if `--` is present.
    pub before_dashes: Option<usize>,
    /// Whether `-h` or `--help` is present.
    pub wants_help: bool,
}

impl Parser {
    /// Accepts `flags` too from here on.
    pub fn allow(&mut self, flags: impl IntoIterator<Item = Flag>) {
        self.allowed.extend(flags);
    }

    /// Parses `words`, which have no global flags, as the arguments of the command `T`.
    pub fn parse<T: ArgsInfo + FromArgs>(&mut self, words: &[String]) -> Result<T, String> {
        let command = T::get_args_info();
        self.allow(flags(&command));
        self.parse_rest(&mut words.iter().map(String::as_str))?;
        from_words(&self.normalised(std::slice::from_ref(&command)))
    }

    /// Parses all remaining words as flags and positional arguments.
    pub fn parse_rest<'w>(
        &mut self,
        words: &mut impl Iterator<Item = &'w str>,
    ) -> Result<(), String> {
        while let Some(word) = self.read_to_word(words)? {
            self.args.push(word.to_owned());
        }
        self.args.extend(words.map(str::to_owned));
        Ok(())
    }

    /// Parses flags up to the next positional word and returns it. Returns `None` at `--` or at the
    /// end of `words`.
    pub fn read_to_word<'w>(
        &mut self,
        words: &mut impl Iterator<Item = &'w str>,
    ) -> Result<Option<&'w str>, String> {
        while let Some(word) = words.next() {
            if word == "--" {
                self.before_dashes = Some(self.args.len());
                return Ok(None);
            } else if word.starts_with("--") {
                let (long, value) =
                    word.split_once('=').map_or((word, None), |(long, value)| (long, Some(value)));
                if long == "--help" {
                    self.wants_help = true;
                    continue;
                }
                let known = self.allowed.iter().find(|flag| flag.long == long).copied();
                let flag = known.ok_or_else(|| format!("unknown flag: {long}"))?;
                self.read_value(flag, value, words, || long.to_owned())?;
            } else if word.len() > 1 && word.starts_with('-') {
                self.read_short(word, words)?;
            } else {
                return Ok(Some(word));
            }
        }
        Ok(None)
    }

    /// Parses a group of short flags: `-i`, `-w json`, `-wjson` or `-w=json`.
    fn read_short<'w>(
        &mut self,
        word: &str,
        words: &mut impl Iterator<Item = &'w str>,
    ) -> Result<(), String> {
        let mut rest = &word[1..];
        while let Some(letter) = rest.chars().next() {
            rest = &rest[letter.len_utf8()..];
            let known = self.allowed.iter().find(|flag| flag.short == Some(letter)).copied();
            let Some(flag) = known else {
                if letter == 'h' {
                    self.wants_help = true;
                    continue;
                }
                return Err(format!("unknown shorthand flag: {letter:?} in {word}"));
            };
            let value = match rest.strip_prefix('=') {
                Some(value) => Some(value),
                None if value_name(flag).is_some() && !rest.is_empty() => Some(rest),
                None => None,
            };
            self.read_value(flag, value, words, || {
                format!("{} in {word}", quote(&letter.to_string()).replace('"', "'"))
            })?;
            if value.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Sets `flag` to its inline `value` or to the next word. `spelling` names the flag in errors.
    fn read_value<'w>(
        &mut self,
        flag: Flag,
        value: Option<&str>,
        words: &mut impl Iterator<Item = &'w str>,
        spelling: impl Fn() -> String,
    ) -> Result<(), String> {
        let value = match value {
            Some(value) => value,
            None if value_name(flag).is_none() => "true",
            None => {
                words.next().ok_or_else(|| format!("flag needs an argument: {}", spelling()))?
            }
        };
        self.set(flag, value).map_err(|why| {
            let short = flag.short.map(|short| format!("-{short}, ")).unwrap_or_default();
            format!(
                "invalid argument {} for {} flag: {why}",
                quote(value),
                quote(&format!("{short}{}", flag.long))
            )
        })
    }

    /// Records `value`. Go's spellings of a boolean or an integer become Rust's.
    fn set(&mut self, flag: Flag, value: &str) -> Result<(), String> {
        let parsing = |function: &str, why: &str| {
            let why = if why == "parse error" { "invalid syntax" } else { why };
            format!("strconv.{function}: parsing {}: {why}", quote(value))
        };
        let value = match value_name(flag) {
            None => bool::parse(value).map_err(|why| parsing("ParseBool", &why))?.to_string(),
            Some("N") => i64::parse(value).map_err(|why| parsing("ParseInt", &why))?.to_string(),
            Some("TIME") => parse_duration(value).map(|_| value.to_owned())?,
            Some(_) => value.to_owned(),
        };
        self.given.push((flag.long, value));
        Ok(())
    }

    /// Sets `flags` from environment variables: `PREFIX_WRITE_OUT` for `--write-out`. Empty
    /// variables are ignored. Setting both a flag and its variable is ambiguous, and an error.
    pub fn read_env(
        &mut self,
        prefix: &str,
        flags: impl Iterator<Item = Flag>,
        env: &[(String, String)],
    ) -> Result<(), String> {
        for flag in flags {
            let name = flag.long.trim_prefix("--").to_ascii_uppercase().replace('-', "_");
            let variable = format!("{prefix}_{name}");
            let Some((_, value)) =
                env.iter().find(|(name, value)| *name == variable && !value.is_empty())
            else {
                continue;
            };
            if !self.values(flag).is_empty() {
                return Err(format!(
                    "both {} and {variable} are set: unset one of them",
                    flag.long
                ));
            }
            self.set(flag, value)
                .map_err(|why| format!("invalid value {} for {variable}: {why}", quote(value)))?;
        }
        Ok(())
    }

    /// The values that `flag` has been given, in their order.
    pub fn values(&self, flag: Flag) -> Vec<String> {
        let given = self.given.iter().filter(|(long, _)| *long == flag.long);
        given.map(|(_, value)| value.clone()).collect()
    }

    /// The words from which argh parses `path[0]`, whose chosen subcommands follow it in `path`:
    /// `[--flag [VALUE]]... [SUBCOMMAND [--flag [VALUE]]...] -- [POSITIONAL]...`.
    pub fn normalised(&self, path: &[CommandInfoWithArgs]) -> Vec<String> {
        let mut words = Vec::new();
        for (depth, command) in path.iter().enumerate() {
            if depth > 0 {
                words.push(command.name.to_owned());
            }
            words.extend(self.normalised_flags(command));
        }
        words.push("--".to_owned());
        words.extend_from_slice(&self.args);
        words
    }

    /// The given flags of `command`, in argh's syntax. Unless a flag may be repeated, its last
    /// value wins.
    pub fn normalised_flags(&self, command: &CommandInfoWithArgs) -> Vec<String> {
        let mut words = Vec::new();
        for flag in flags(command) {
            let mut given = self.values(flag);
            let values = match flag.kind {
                FlagInfoKind::Switch => {
                    if given.last().is_some_and(|value| value == "true") {
                        words.push(flag.long.to_owned());
                    }
                    continue;
                }
                _ if flag.optionality != Optionality::Repeating => Vec::from_iter(given.pop()),
                FlagInfoKind::Option { arg_name: "TEXT" | "LIST" } => given,
                FlagInfoKind::Option { .. } => split_lists(&given),
            };
            words.extend(values.into_iter().flat_map(|value| [flag.long.to_owned(), value]));
        }
        words
    }
}

/// Has argh parse normalised words.
pub fn from_words<T: FromArgs>(words: &[String]) -> Result<T, String> {
    let words = Vec::from_iter(words.iter().map(String::as_str));
    // argh would use the command's name only in its own help.
    T::from_args(&[""], &words).map_err(|exit| exit.output)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::frontend::values::duration;

    /// A command with a flag of each type.
    #[derive(ArgsInfo, FromArgs)]
    struct Sample {
        #[argh(positional)]
        args: Vec<String>,
        /// text
        #[argh(option, short = 'w', arg_name = "TEXT", default = "\"simple\".into()")]
        write_out: String,
        /// a switch
        #[argh(switch, short = 'i')]
        interactive: bool,
        /// a switch that is on by default
        #[argh(option, arg_name = "BOOL", default = "true")]
        insecure: bool,
        /// an integer
        #[argh(option, arg_name = "N", default = "0")]
        limit: i64,
        /// a duration
        #[argh(option, arg_name = "TIME", from_str_fn(duration))]
        wait: Option<Duration>,
        /// repeated text
        #[argh(option, arg_name = "TEXT")]
        include: Vec<String>,
        /// a list of one of Bramble's own commands
        #[argh(option, arg_name = "name")]
        remove: Vec<String>,
    }

    fn read(words: &[&str]) -> Result<(Sample, Parser), String> {
        let mut parser = Parser::default();
        let sample = parser.parse(&Vec::from_iter(words.iter().map(|word| (*word).to_owned())))?;
        Ok((sample, parser))
    }

    #[test]
    fn flags_parse_in_any_position_and_form() {
        for words in [
            &["a", "-w", "json", "b", "-i"][..],
            &["-wjson", "-i", "a", "b"],
            &["a", "b", "-iw=json"],
            &["--write-out=table", "--write-out=json", "a", "--interactive", "b"],
        ] {
            let (sample, _) = read(words).unwrap();
            assert_eq!(
                (&*sample.write_out, sample.interactive, sample.args.len()),
                ("json", true, 2),
                "{words:?}"
            );
        }
        let (sample, parser) = read(&["a", "--limit", "-1", "--", "-w", "--"]).unwrap();
        assert_eq!((sample.limit, parser.before_dashes), (-1, Some(1)));
        assert_eq!(sample.args, ["a", "-w", "--"]);
        assert!(read(&["-h"]).unwrap().1.wants_help && read(&["--help"]).unwrap().1.wants_help);
    }

    #[test]
    fn values_have_the_syntax_of_go() {
        let (sample, _) = read(&["--limit=0x10", "--insecure=F", "-i=1", "--wait=1m30s"]).unwrap();
        assert_eq!((sample.limit, sample.insecure, sample.interactive), (16, false, true));
        assert_eq!(sample.wait, Some(Duration::from_secs(90)));
        let (sample, _) = read(&["--insecure", "false"]).unwrap();
        assert_eq!((sample.insecure, sample.args), (true, vec!["false".to_owned()]));
    }

    #[test]
    fn commas_separate_only_the_values_of_a_list() {
        let (sample, _) =
            read(&["--remove=x,y", "--remove", " z", "--include=a,b", "--include=c"]).unwrap();
        assert_eq!(sample.remove, ["x", "y", "z"]);
        assert_eq!(sample.include, ["a,b", "c"]);
    }

    #[test]
    fn errors_match_etcdctl() {
        let cases = [
            (&["--nope=1"][..], "unknown flag: --nope"),
            (&["-x"], "unknown shorthand flag: 'x' in -x"),
            (&["--limit"], "flag needs an argument: --limit"),
            (&["-w"], "flag needs an argument: 'w' in -w"),
            (
                &["--limit=x"],
                "invalid argument \"x\" for \"--limit\" flag: strconv.ParseInt: parsing \"x\": invalid syntax",
            ),
            (
                &["-i=x"],
                "invalid argument \"x\" for \"-i, --interactive\" flag: strconv.ParseBool: parsing \"x\": invalid syntax",
            ),
            (
                &["--wait=5"],
                "invalid argument \"5\" for \"--wait\" flag: time: missing unit in duration \"5\"",
            ),
        ];
        for (words, error) in cases {
            assert_eq!(read(words).err().as_deref(), Some(error));
        }
    }

    #[test]
    fn env_sets_flags_and_conflicts_with_them() {
        let env =
            [("X_WRITE_OUT".to_owned(), "json".to_owned()), ("X_LIMIT".to_owned(), String::new())];
        let command = Sample::get_args_info();
        let (_, mut parser) = read(&["a"]).unwrap();
        parser.read_env("X", flags(&command), &env).unwrap();
        assert_eq!(parser.normalised_flags(&command), ["--write-out", "json"]);
        let (_, mut parser) = read(&["-w", "json"]).unwrap();
        let error = parser.read_env("X", flags(&command), &env).unwrap_err();
        assert_eq!(error, "both --write-out and X_WRITE_OUT are set: unset one of them");
    }
}
