//! Runs Bramble's own commands, whose arguments and help are declared with argh.
//!
//! These commands accept the same syntax as the etcdctl-compatible ones, which argh does not:
//! global flags in any position, `--flag=value`, `-nvalue`, `--switch=false`, repeated flags and
//! abbreviated subcommands. [`normalise`] removes the global flags and rewrites the remaining
//! words into the form that argh parses.

use argh::{
    ArgsInfo, CommandInfoWithArgs, EarlyExit, FlagInfo, FlagInfoKind, FromArgs, Optionality,
};
use bramble_core::config::lossless;
use bramble_core::config::value::Form;
use bramble_core::escape;
use bramble_core::go::quote_bytes;

use super::flags::{CommandLine, Flag};
use super::help::{find_command, unknown_command};
use super::native_help::help;
use crate::terminal::Exit;

/// The parsed arguments of a command that argh declares.
pub trait Run: ArgsInfo + FromArgs {
    /// Runs the command. `globals` holds the global flags.
    fn run(self, globals: &CommandLine) -> Result<(), Exit>;
}

/// Parses normalised arguments and runs the command. The first parameter is the command's path.
type ParseAndRun = fn(&[&str], &[&str], &CommandLine) -> Result<Result<(), Exit>, EarlyExit>;

/// A type-erased [`Run`], for the command table.
pub struct Native {
    /// Returns the command's flags and subcommands.
    pub info: fn() -> CommandInfoWithArgs,
    parse_and_run: ParseAndRun,
}

impl Native {
    /// The command whose arguments are `T`.
    pub const fn of<T: Run>() -> Native {
        Native {
            info: T::get_args_info,
            parse_and_run: |path, args, globals| Ok(T::from_args(path, args)?.run(globals)),
        }
    }

    /// Runs the command `name`, or prints its help. `line` holds the global flags that preceded the
    /// name, and `words` are the words after it.
    pub fn run<'w>(
        &self,
        program: &str,
        name: &str,
        mut line: CommandLine,
        words: &mut impl Iterator<Item = &'w str>,
        apply_env: impl FnOnce(&mut CommandLine) -> Result<(), Exit>,
    ) -> Result<(), Exit> {
        let mut args = Vec::new();
        let info = (self.info)();
        let normalised =
            normalise(&format!("{program} {name}"), &info, &mut line, words, &mut args);
        let subcommand = args
            .first()
            .filter(|word| !word.starts_with('-'))
            .map_or(String::new(), |word| format!(" {word}"));
        let with_hint = |error: &str| {
            format!("{}\nRun `{program} {name}{subcommand} --help` for usage.", error.trim_end())
        };
        normalised.map_err(|error| Exit::error(with_hint(&error)))?;
        if line.wants_help {
            let named = info
                .commands
                .iter()
                .find(|sub| sub.name == args[0])
                .map_or(&info, |sub| &sub.command);
            println_lossy!("{}", help(program, &format!("{name}{subcommand}"), named));
            return Ok(());
        }
        apply_env(&mut line)?;
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        match (self.parse_and_run)(&[program, name], &args, &line) {
            // The message may quote stored text.
            Ok(result) => result
                .map_err(|exit| Exit { text: escape::bytes(&lossless::bytes(&exit.text)), ..exit }),
            // Like etcdctl, exit with 1 for a bad flag and with 128 for bad positional arguments.
            Err(EarlyExit { output, .. }) => {
                Err(match output.strip_prefix("Error parsing option") {
                    Some(detail) => Exit::error(with_hint(&format!("cannot parse option{detail}"))),
                    None => {
                        Exit::bad_args(with_hint(&output.replace("Error parsing", "cannot parse")))
                    }
                })
            }
        }
    }
}

/// Parses `words` into `line` and appends the command's own arguments to `args` in the form
/// `[SUBCOMMAND] [--flag [VALUE]]... -- [POSITIONAL]...`, or `[SUBCOMMAND]
/// --help`. `path` names the command in errors.
pub fn normalise<'w>(
    path: &str,
    mut command: &CommandInfoWithArgs,
    line: &mut CommandLine,
    words: &mut impl Iterator<Item = &'w str>,
    args: &mut Vec<String>,
) -> Result<(), String> {
    if let Some(first) = command.commands.first() {
        // Flags that all subcommands share may precede the subcommand's name.
        let is_shared = |flag: &Flag| {
            command.commands.iter().all(|sub| flags(&sub.command).any(|own| own.name == flag.name))
        };
        line.allow(&flags(&first.command).filter(is_shared).collect::<Vec<_>>());
        match line.read_to_word(words)?.filter(|word| *word != "help") {
            Some(word) => {
                let unknown = || {
                    unknown_command(
                        word,
                        path,
                        command.commands.iter().map(|subcommand| subcommand.name),
                    )
                };
                let subcommand = find_command(&command.commands, |sub| sub.name, word, &[])
                    .ok_or_else(unknown)?;
                args.push(subcommand.name.to_owned());
                command = &subcommand.command;
            }
            None => line.wants_help = true,
        }
    }
    line.allow(&flags(command).collect::<Vec<_>>());
    line.parse_rest(words)?;
    if line.wants_help {
        args.push("--help".to_owned());
        return Ok(());
    }
    for flag in flags(command).filter(|flag| line.is_given(flag.name)) {
        let name = format!("--{}", flag.name);
        match flag.form {
            Form::Bool => {
                if line.is_on(flag.name) {
                    args.push(name);
                }
            }
            Form::List => args
                .extend(line.list(flag.name).into_iter().flat_map(|value| [name.clone(), value])),
            _ => args.extend([name, line.text(flag.name).to_owned()]),
        }
    }
    // As with etcdctl's `member list`, a command that requires no argument ignores surplus ones. A
    // command that needs consent refuses them, because they may name another board than the one
    // that it would change.
    let needs_consent = flags(command).any(|flag| flag.name == "yes");
    if !needs_consent
        && command
            .positionals
            .iter()
            .all(|positional| positional.optionality == Optionality::Optional)
    {
        for surplus in line.args.iter().skip(command.positionals.len()) {
            eprintln_lossy!(
                "Warning: ignoring the surplus argument {}",
                quote_bytes(&lossless::bytes(surplus))
            );
        }
        line.args.truncate(command.positionals.len());
    }
    args.push("--".to_owned());
    args.append(&mut line.args);
    Ok(())
}

/// The flags that argh declares for `command`. Their values are left for argh to validate.
fn flags(command: &CommandInfoWithArgs) -> impl Iterator<Item = Flag> {
    command.flags.iter().filter(|info| info.long != "--help").map(to_flag)
}

/// Converts argh's declaration of a flag.
pub fn to_flag(info: &FlagInfo<'static>) -> Flag {
    let (form, default) = match info.kind {
        FlagInfoKind::Switch => (Form::Bool, "false"),
        FlagInfoKind::Option { .. } if info.optionality == Optionality::Repeating => {
            (Form::List, "")
        }
        FlagInfoKind::Option { .. } => (Form::Text, ""),
    };
    Flag {
        name: info.long.trim_start_matches('-'),
        short: info.short,
        form,
        default,
        about: info.description,
    }
}
