//! From a command line to a running command: finds the command, normalises its arguments, has argh
//! parse them, and turns the outcome into an exit code.

use std::io::{self, Write as _};
use std::time::Duration;

use argh::{ArgsInfo as _, CommandInfoWithArgs, Optionality};
use bramble_core::backup::DIRECTORY_TIMEOUT;
use bramble_core::config::lossless;
use bramble_core::escape;
use bramble_core::go::quote_bytes;

use super::cluster::use_installed_certificates;
use super::command::{Command, Parsed, Program, find_command, unknown_command};
use super::commands::{ETCDUTL, ROOT};
use super::overview;
use crate::frontend::flags::{CommandLine, GlobalFlags};
use crate::frontend::help::{description, full_name, usage};
use crate::frontend::syntax::{Flag, Parser, flags, from_words, listed_flags};
use crate::frontend::values::require_utf8;
use crate::terminal::{CommandError, failure, misuse, wrap_for};

/// The list of commands with which `bramble --help` begins.
pub fn brief_help() -> String {
    overview::brief(&ROOT.describe("bramble"))
}

/// Whether `args` name one of these commands, as opposed to being flags for the server.
pub fn is_command(args: &[String]) -> bool {
    first_word(args).is_some_and(|word| word == "help" || ROOT.find(word).is_some())
}

/// The word in the place of a command's name, unless a flag of the server precedes it.
pub fn first_word(args: &[String]) -> Option<&str> {
    initial_parser(&ROOT, args).read_to_word(&mut args.iter().map(String::as_str)).ok().flatten()
}

/// Runs the command in `args` and returns its exit code. `name` is the program name: it appears in
/// help, and `etcdutl` selects that tool's commands.
pub fn run(name: &'static str, args: &[String], env: &[(String, String)]) -> u8 {
    // A NAS may first have to spin its disks up.
    _ = DIRECTORY_TIMEOUT.set(Duration::from_secs(30));
    let call = match Call::read(name, args) {
        Ok(call) => call,
        Err(Rejection::Own(exit)) => return report(&exit),
        Err(Rejection::Etcdctl(text)) => {
            eprintln_lossy!("Error: {text}");
            return 1;
        }
    };
    let Some(command) = call.selected() else {
        println_lossy!("{}", call.help());
        return 0;
    };
    // etcdutl reads no environment variables.
    let env = if name == "etcdutl" { &[] } else { env };
    call.run(command, env).map_or_else(|exit| report(&exit), |()| 0)
}

/// A command line whose words have been read.
pub(super) struct Call {
    program: &'static Program,
    /// The top-level command, if one is named.
    command: Option<&'static Command>,
    /// The program, and then each named command.
    pub path: Vec<CommandInfoWithArgs>,
    pub parser: Parser,
    /// The positional arguments that the command ignores.
    pub surplus: Vec<String>,
}

/// The error for an unknown command, an unknown flag or a flag's malformed value.
#[derive(Debug, PartialEq)]
pub(super) enum Rejection {
    /// That of one of Bramble's own commands.
    Own(CommandError),
    /// etcdctl's text, which may contain the usage, and so is not wrapped.
    Etcdctl(String),
}

impl Call {
    /// Reads `args` for the program `name`.
    pub fn read(name: &'static str, args: &[String]) -> Result<Call, Rejection> {
        let program = if name == "etcdutl" { &ETCDUTL } else { &ROOT };
        let mut call = Call {
            program,
            command: None,
            path: vec![program.describe(name)],
            parser: initial_parser(program, args),
            surplus: Vec::new(),
        };
        let mut words = args.iter().map(String::as_str);
        while !call.current().commands.is_empty() {
            match call.parser.read_to_word(&mut words).map_err(|why| call.reject_flag(&why))? {
                Some("help") | None if call.is_own() => {
                    call.parser.wants_help = true;
                    break;
                }
                Some("help") => call.parser.wants_help = true,
                Some(word) => call.enter(word)?,
                None => {
                    call.parser.wants_help = true;
                    return Ok(call);
                }
            }
        }
        call.parser.parse_rest(&mut words).map_err(|why| call.reject_flag(&why))?;
        call.split_off_surplus();
        Ok(call)
    }

    /// The command to run. `None` if the command line asks for help, or names only a group.
    pub fn selected(&self) -> Option<&'static Command> {
        if self.parser.wants_help { None } else { self.command }
    }

    /// The words that argh parses.
    pub fn normalised(&self) -> Vec<String> {
        self.parser.normalised(&self.path[1..])
    }

    /// Has argh parse the arguments of `command`. Like etcdctl, it fails with 1 for a bad flag and
    /// with 128 for bad positional arguments.
    pub fn parse(&self, command: &Command) -> Result<Parsed, CommandError> {
        (command.parse)(&self.normalised()).map_err(|error| {
            match error.strip_prefix("Error parsing option") {
                Some(detail) => failure(self.with_hint(&format!("cannot parse option{detail}"))),
                None => misuse(self.with_hint(&error.replace("Error parsing", "cannot parse"))),
            }
        })
    }

    fn run(mut self, command: &Command, env: &[(String, String)]) -> Result<(), CommandError> {
        for surplus in &self.surplus {
            eprintln_lossy!(
                "Warning: ignoring the surplus argument {}",
                quote_bytes(&lossless::bytes(surplus))
            );
        }
        let line = CommandLine {
            program: self.path[0].name,
            flags: self.global_flags(env).map_err(failure)?,
            env: env.to_vec(),
            before_dashes: self.parser.before_dashes,
        };
        self.check_strings(command)?;
        match self.parse(command)?(&line) {
            // The message may quote stored text.
            Err(exit) if command.is_own => Err(CommandError::new(
                exit.code,
                escape::bytes(&lossless::bytes(&exit.to_string())),
            )),
            outcome => outcome,
        }
    }

    fn current(&self) -> &CommandInfoWithArgs {
        &self.path[self.path.len() - 1]
    }

    fn is_own(&self) -> bool {
        self.command.is_some_and(|command| command.is_own)
    }

    /// Descends to the subcommand that `word` names.
    fn enter(&mut self, word: &str) -> Result<(), Rejection> {
        let found = if self.command.is_none() {
            self.command = self.program.find(word);
            self.command.map(Command::describe)
        } else {
            find_command(&self.current().commands, |sub| sub.name, word)
                .map(|sub| sub.command.clone())
        };
        let is_etcd_tool = matches!(self.path[0].name, "etcdctl" | "etcdutl");
        match found {
            Some(found) => {
                self.parser.allow(flags(&found));
                if self.is_own() {
                    self.parser.allow(shared_flags(&found));
                }
                self.path.push(found);
            }
            // etcd's tools answer an unknown subcommand with help and exit code 0.
            None if is_etcd_tool && self.command.is_some() && !self.is_own() => {
                self.parser.wants_help = true;
            }
            None => return Err(self.reject_command(word)),
        }
        Ok(())
    }

    /// As with etcdctl's `member list`, a command that requires no argument ignores surplus ones. A
    /// command that needs consent refuses them, because they may name another board than the one
    /// that it would change.
    fn split_off_surplus(&mut self) {
        let positionals = self.current().positionals;
        let needs_consent = flags(self.current()).any(|flag| flag.long == "--yes");
        let are_optional =
            positionals.iter().all(|positional| positional.optionality == Optionality::Optional);
        if !needs_consent && are_optional && self.parser.args.len() > positionals.len() {
            self.surplus = self.parser.args.split_off(positionals.len());
        }
    }

    /// Parses the global flags. The `ETCDCTL_*` variables, and then the defaults of an installed
    /// board, supply those that are absent.
    fn global_flags(&mut self, env: &[(String, String)]) -> Result<GlobalFlags, String> {
        let declared = GlobalFlags::get_args_info();
        self.parser.read_env("ETCDCTL", listed_flags(&declared), env)?;
        let mut flags = from_words(&self.parser.normalised_flags(&declared))?;
        use_installed_certificates(&mut flags);
        Ok(flags)
    }

    /// Checks the arguments that the protocol sends as strings. Keys, values and paths may hold any
    /// bytes.
    fn check_strings(&self, command: &Command) -> Result<(), CommandError> {
        let names = match command.name {
            "user" | "member" => usize::MAX,
            "role" => 1,
            _ => return Ok(()),
        };
        for flag in flags(self.current()) {
            require_utf8(&self.parser.values(flag).pop().unwrap_or_default(), flag.long)?;
        }
        self.parser.args.iter().take(names).try_for_each(|arg| require_utf8(arg, "an argument"))
    }

    /// The help of the last command that is named.
    pub fn help(&self) -> String {
        match &self.path[..] {
            [root] if root.name == "bramble" => {
                format!("{}\n\n{}", self.program.about, overview::full(root))
            }
            [_] => format!("{}\n\n{}", self.program.about, usage(&self.path)),
            _ => format!("{}\n\n{}", description(self.current()), usage(&self.path)),
        }
    }

    fn reject_flag(&self, why: &str) -> Rejection {
        if self.is_own() {
            Rejection::Own(failure(self.with_hint(why)))
        } else {
            Rejection::Etcdctl(format!("{why}\n{}", usage(&self.path)))
        }
    }

    fn reject_command(&self, word: &str) -> Rejection {
        let group = full_name(&self.path);
        let error =
            unknown_command(word, &group, self.current().commands.iter().map(|sub| sub.name));
        if self.is_own() {
            Rejection::Own(failure(self.with_hint(&error)))
        } else {
            Rejection::Etcdctl(format!("{error}\nRun '{group} --help' for usage."))
        }
    }

    fn with_hint(&self, error: &str) -> String {
        format!("{}\nRun `{} --help` for usage.", error.trim_end(), full_name(&self.path))
    }
}

/// A parser that accepts the flags that may precede the command's name.
fn initial_parser(program: &Program, args: &[String]) -> Parser {
    let mut parser = Parser::default();
    // The hidden global flags are etcdutl's.
    let is_etcdutl = std::ptr::eq(program, &ETCDUTL);
    parser.allow(flags(&GlobalFlags::get_args_info()).filter(|flag| is_etcdutl || !flag.hidden));
    for (path, describe) in program.offline {
        let mut trial = parser.clone();
        trial.allow(flags(&describe()));
        let mut words = args.iter().map(String::as_str);
        if path.iter().all(|name| trial.read_to_word(&mut words) == Ok(Some(name))) {
            parser.allow(flags(&describe()));
        }
    }
    parser
}

/// The flags that all subcommands of `group` have. They may precede the subcommand's name.
fn shared_flags(group: &CommandInfoWithArgs) -> Vec<Flag> {
    let Some(first) = group.commands.first() else { return Vec::new() };
    let is_shared = |flag: &Flag| {
        group.commands.iter().all(|sub| flags(&sub.command).any(|own| own.long == flag.long))
    };
    flags(&first.command).filter(is_shared).collect()
}

/// Prints the error message, if there is one, and returns the exit code.
fn report(exit: &CommandError) -> u8 {
    let message = exit.to_string();
    if !message.is_empty() {
        let text = wrap_for(io::stderr(), &format!("Error: {message}\n"), 2);
        _ = io::stderr().write_all(&lossless::bytes(&text));
    }
    exit.code
}
