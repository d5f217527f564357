//! Parses command lines with etcdctl's syntax and error texts into a [`CommandLine`].
//!
//! Command flags and global flags may appear before, between and after the arguments. The parser is
//! hand-written because argh supports neither `--flag=value` nor `-wjson`, nor etcdctl's errors.
//!
//! Keys, values and paths may hold any bytes, in arguments, variables and the input of `txn` and
//! `watch`. Passwords and the names of users, roles and members must be UTF-8.

use std::io::Read;
use std::time::Duration;

use bramble_core::config::lossless;
use bramble_core::config::value::{Form, Value};
use bramble_core::go::{parse_duration, quote};

use crate::terminal::Exit;

/// The declaration of a flag.
#[derive(Clone, Copy)]
pub struct Flag {
    /// The long name, without dashes.
    pub name: &'static str,
    /// The one-letter name, if any.
    pub short: Option<char>,
    /// The type of the value.
    pub form: Form,
    /// The value used when the flag is absent.
    pub default: &'static str,
    /// The help text.
    pub about: &'static str,
}

/// Declares a flag without a short name.
pub const fn flag(
    name: &'static str,
    form: Form,
    default: &'static str,
    about: &'static str,
) -> Flag {
    Flag { name, short: None, form, default, about }
}

/// Declares a boolean flag that defaults to false.
pub const fn switch(name: &'static str, about: &'static str) -> Flag {
    flag(name, Form::Bool, "false", about)
}

/// A parsed command line. The getters panic if asked for an undeclared flag.
#[derive(Clone, Default)]
pub struct CommandLine {
    flags: Vec<Flag>,
    given: Vec<(&'static str, String)>,
    /// The name under which the program runs.
    pub program: String,
    /// The positional arguments. Like the values of flags, they are in the encoding of
    /// [`lossless`].
    pub args: Vec<String>,
    /// The number of positional arguments before `--`, if `--` is present.
    pub before_dashes: Option<usize>,
    /// Whether `-h` or `--help` is present.
    pub wants_help: bool,
}

impl CommandLine {
    /// Creates an empty command line that accepts `flags`.
    pub fn new(flags: &[Flag]) -> CommandLine {
        CommandLine { flags: flags.to_vec(), ..CommandLine::default() }
    }

    /// Accepts `flags` too from here on.
    pub fn allow(&mut self, flags: &[Flag]) {
        self.flags.extend(flags);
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
            } else if let Some(long) = word.strip_prefix("--") {
                let (name, value) =
                    long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
                if name == "help" {
                    self.wants_help = true;
                    continue;
                }
                let flag = *self
                    .flags
                    .iter()
                    .find(|flag| flag.name == name)
                    .ok_or_else(|| format!("unknown flag: --{name}"))?;
                self.read_value(flag, value, words, || format!("--{name}"))?;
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
            let known = self.flags.iter().find(|flag| flag.short == Some(letter)).copied();
            let Some(flag) = known else {
                if letter == 'h' {
                    self.wants_help = true;
                    continue;
                }
                return Err(format!("unknown shorthand flag: {letter:?} in {word}"));
            };
            let value = match rest.strip_prefix('=') {
                Some(value) => Some(value),
                None if flag.form != Form::Bool && !rest.is_empty() => Some(rest),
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
            None if flag.form == Form::Bool => "true",
            None => {
                words.next().ok_or_else(|| format!("flag needs an argument: {}", spelling()))?
            }
        };
        self.set(flag, value).map_err(|why| {
            let short = flag.short.map(|short| format!("-{short}, ")).unwrap_or_default();
            format!(
                "invalid argument {} for {} flag: {why}",
                quote(value),
                quote(&format!("{short}--{}", flag.name))
            )
        })
    }

    fn set(&mut self, flag: Flag, value: &str) -> Result<(), String> {
        let parsing = |function: &str, why: &str| {
            let why = if why == "parse error" { "invalid syntax" } else { why };
            format!("strconv.{function}: parsing {}: {why}", quote(value))
        };
        match flag.form {
            Form::Bool => bool::parse(value).map(drop).map_err(|why| parsing("ParseBool", &why))?,
            Form::Number => i64::parse(value).map(drop).map_err(|why| parsing("ParseInt", &why))?,
            Form::Duration => parse_duration(value).map(drop)?,
            Form::Text | Form::List => {}
        }
        self.given.push((flag.name, value.to_owned()));
        Ok(())
    }

    /// Sets a text flag as if it had been given.
    pub fn set_text(&mut self, name: &'static str, value: String) {
        self.given.push((name, value));
    }

    /// Sets `flags` from environment variables: `PREFIX_WRITE_OUT` for `--write-out`. Empty
    /// variables are ignored. Setting both a flag and its variable is ambiguous, and an error.
    pub fn read_env(
        &mut self,
        prefix: &str,
        flags: &'static [Flag],
        env: &[(String, String)],
    ) -> Result<(), String> {
        for flag in flags {
            let variable = format!("{prefix}_{}", flag.name.to_ascii_uppercase().replace('-', "_"));
            let Some((_, value)) =
                env.iter().find(|(name, value)| *name == variable && !value.is_empty())
            else {
                continue;
            };
            if self.is_given(flag.name) {
                return Err(format!(
                    "both --{} and {variable} are set: unset one of them",
                    flag.name
                ));
            }
            self.set(*flag, value)
                .map_err(|why| format!("invalid value {} for {variable}: {why}", quote(value)))?;
        }
        Ok(())
    }

    /// Whether the flag was set, on the command line or by its environment variable.
    pub fn is_given(&self, name: &str) -> bool {
        self.given.iter().any(|(given, _)| *given == name)
    }

    /// The last value given for the flag, or its default.
    pub fn text(&self, name: &str) -> &str {
        let given =
            self.given.iter().rfind(|(given, _)| *given == name).map(|(_, value)| value.as_str());
        given.unwrap_or_else(|| {
            self.flags.iter().find(|flag| flag.name == name).expect("the flag is declared").default
        })
    }

    /// The bytes of a flag that holds a key.
    pub fn bytes(&self, name: &str) -> Vec<u8> {
        lossless::bytes(self.text(name))
    }

    /// Fails with `error` if there are positional arguments.
    pub fn require_no_args(&self, error: &str) -> Result<(), Exit> {
        if self.args.is_empty() { Ok(()) } else { Err(Exit::bad_args(error)) }
    }

    /// The argument of the subcommand `command` of `user` or `role`, which is a name of that
    /// `kind`.
    pub fn name_argument(&self, kind: &str, command: &str) -> Result<&str, Exit> {
        let [name] = &self.args[..] else {
            return Err(Exit::bad_args(format!(
                "{kind} {command} command requires {kind} name as its argument"
            )));
        };
        Ok(name)
    }

    /// Checks that the flags `names` and the first `count` positional arguments are UTF-8.
    pub fn require_utf8(&self, names: &[Flag], count: usize) -> Result<(), Exit> {
        names
            .iter()
            .try_for_each(|flag| require_utf8(self.text(flag.name), &format!("--{}", flag.name)))?;
        self.args.iter().take(count).try_for_each(|arg| require_utf8(arg, "an argument"))
    }

    /// All values of a list flag, which may be repeated or comma-separated.
    pub fn list(&self, name: &str) -> Vec<String> {
        let values =
            if self.is_given(name) { self.texts(name) } else { vec![self.text(name).to_owned()] };
        values
            .iter()
            .flat_map(|value| split_list(value))
            .map(|part| part.trim().trim_matches('"').to_owned())
            .filter(|part| !part.is_empty())
            .collect()
    }

    /// All values of a text flag that may be repeated. Unlike those of a list, they may contain
    /// commas.
    pub fn texts(&self, name: &str) -> Vec<String> {
        self.given
            .iter()
            .filter(|(given, _)| *given == name)
            .map(|(_, value)| value.clone())
            .collect()
    }

    /// The value of a boolean flag.
    pub fn is_on(&self, name: &str) -> bool {
        bool::parse(self.text(name)).expect("validated when parsed")
    }

    /// The value of an integer flag.
    pub fn number(&self, name: &str) -> i64 {
        i64::parse(self.text(name)).expect("validated when parsed")
    }

    /// The value of a duration flag.
    pub fn duration(&self, name: &str) -> Duration {
        parse_duration(self.text(name)).expect("validated when parsed").to_duration()
    }

    /// The positional argument at `index`, or else all of stdin. `None` if stdin is empty too.
    pub fn arg_or_stdin(&self, index: usize) -> Option<Vec<u8>> {
        if let Some(arg) = self.args.get(index) {
            return Some(lossless::bytes(arg));
        }
        let mut bytes = Vec::new();
        std::io::stdin().read_to_end(&mut bytes).ok().filter(|count| *count > 0).map(|_| bytes)
    }
}

/// Splits a list at the commas outside double quotes, because etcdctl reads lists as CSV.
fn split_list(list: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    list.split(move |c| {
        is_quoted ^= c == '"';
        c == ',' && !is_quoted
    })
}

/// Rejects an argument that is not UTF-8, for a name or password that the protocol sends as a
/// string.
pub fn require_utf8(text: &str, what: &str) -> Result<(), Exit> {
    if lossless::is_utf8(text) {
        Ok(())
    } else {
        Err(Exit::error(format!("{what} contains invalid UTF-8")))
    }
}

/// Parses an integer like Go's `strconv.ParseInt` or `ParseUint` (named by `function`), with the
/// same error texts.
pub fn integer<T: TryFrom<i128>>(text: &str, base: u32, function: &str) -> Result<T, String> {
    let digits = text.strip_prefix(['+', '-']).filter(|_| function == "ParseInt").unwrap_or(text);
    let fail = |why: &str| format!("strconv.{function}: parsing {}: {why}", quote(text));
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(base)) {
        return Err(fail("invalid syntax"));
    }
    let magnitude = i128::from_str_radix(digits, base).map_err(|_| fail("value out of range"))?;
    let number = if text.starts_with('-') { -magnitude } else { magnitude };
    T::try_from(number).map_err(|_| fail("value out of range"))
}

/// Parses a hexadecimal lease id. `suffix` completes etcdctl's error text, which varies by command.
pub fn lease_id(text: &str, suffix: &str) -> Result<i64, Exit> {
    integer(text, 16, "ParseInt")
        .map_err(|why| Exit::bad_args(format!("bad lease ID{suffix} ({why}), expecting ID in Hex")))
}

/// Parses a hexadecimal member id.
pub fn member_id(text: &str) -> Result<u64, Exit> {
    integer(text, 16, "ParseUint")
        .map_err(|why| Exit::bad_args(format!("bad member ID arg ({why}), expecting ID in Hex")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAGS: &[Flag] = &[
        Flag { short: Some('w'), ..flag("write-out", Form::Text, "simple", "") },
        Flag { short: Some('i'), ..switch("interactive", "") },
        flag("limit", Form::Number, "0", ""),
        flag("wait", Form::Duration, "5s", ""),
        flag("endpoints", Form::List, "a:1", ""),
    ];

    fn read(words: &[&str]) -> Result<CommandLine, String> {
        let mut line = CommandLine::new(FLAGS);
        line.parse_rest(&mut words.iter().copied())?;
        Ok(line)
    }

    #[test]
    fn lease_ids_round_trip() {
        for id in [1, i64::MAX, -1, i64::MIN] {
            assert_eq!(lease_id(&crate::frontend::format::lease_id(id), "").ok(), Some(id));
        }
        assert_eq!(crate::frontend::format::lease_id(-1), "-000000000000001");
    }

    #[test]
    fn flags_parse_in_any_position_and_form() {
        for words in [
            &["a", "-w", "json", "b", "-i"][..],
            &["-wjson", "-i", "a", "b"],
            &["a", "b", "-iw=json"],
            &["--write-out=json", "a", "--interactive", "b"],
        ] {
            let line = read(words).unwrap();
            assert_eq!(
                (line.text("write-out"), line.is_on("interactive"), line.args.len()),
                ("json", true, 2),
                "{words:?}"
            );
        }
        let line = read(&["a", "--limit", "-1", "--", "-w", "--"]).unwrap();
        assert_eq!((line.number("limit"), line.before_dashes, line.args.len()), (-1, Some(1), 3));
        let line = read(&["--endpoints=x,y", "--endpoints", " z"]).unwrap();
        assert_eq!(line.list("endpoints"), ["x", "y", "z"]);
        assert_eq!(read(&[]).unwrap().list("endpoints"), ["a:1"]);
        assert!(read(&["-h"]).unwrap().wants_help && read(&["--help"]).unwrap().wants_help);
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
        let mut line = read(&["a"]).unwrap();
        line.read_env("X", FLAGS, &env).unwrap();
        assert_eq!((line.text("write-out"), line.number("limit")), ("json", 0));
        let error = read(&["-w", "json"]).unwrap().read_env("X", FLAGS, &env).unwrap_err();
        assert_eq!(error, "both --write-out and X_WRITE_OUT are set: unset one of them");
    }

    #[test]
    fn integers_parse_like_go() {
        assert_eq!(integer::<i64>("-7f", 16, "ParseInt"), Ok(-127));
        assert_eq!(integer::<u64>("ffffffffffffffff", 16, "ParseUint"), Ok(u64::MAX));
        assert_eq!(
            integer::<i64>("1.5", 10, "ParseInt"),
            Err("strconv.ParseInt: parsing \"1.5\": invalid syntax".into())
        );
        assert_eq!(
            integer::<u64>("-1", 16, "ParseUint"),
            Err("strconv.ParseUint: parsing \"-1\": invalid syntax".into())
        );
        let beyond =
            Err("strconv.ParseInt: parsing \"99999999999999999999\": value out of range".into());
        assert_eq!(integer::<i64>("99999999999999999999", 10, "ParseInt"), beyond);
    }
}
