//! Builds the commands that an undo prints, with the flags that select its backups.

use bramble_core::backup::Destination;
use bramble_core::escape::shell_argument;

use super::super::View;
use super::super::names::{NAMESPACES, Name, PREFIX};
use super::admission::Refusal;
use super::mistakes::Mistake;
use crate::board::model::journal::Arguments;

/// The command that brings back `name` as it was at `revision`.
pub fn undo_command(name: &Name, revision: i64, view: &View) -> String {
    command(&format!("undo {} --since {revision}", shell_argument(&name.to_string())), view)
}

/// The command that continues the undo of `mistake`. It names no moment if that would bring back
/// earlier values than this undo does.
pub fn repeat_command(mistake: &Mistake, view: &View) -> String {
    if mistake.wants_last_values {
        command_without_moment(mistake, view)
    } else {
        command_with_moment(mistake, view)
    }
}

/// The journal's entry with the [`repeat_command`].
pub fn arguments(mistake: &Mistake, view: &View) -> Arguments {
    Arguments {
        line: repeat_command(mistake, view),
        is_private: !view.identity_files.is_empty()
            || view.backup.as_deref().is_some_and(Destination::is_url),
        since: (!mistake.wants_last_values).then_some(mistake.intact_at),
        ..Arguments::default()
    }
}

/// The reason for which the objects of `mistake` that may be outdated are left out.
pub fn lies_in_gap(mistake: &Mistake, view: &View) -> Refusal {
    format!(
        "the last changes may lie in a gap of the history. To accept the values from before the gap, run `{}`",
        command_with_moment(mistake, view)
    )
}

/// The command that searches for `mistake` again.
pub fn command_without_moment(mistake: &Mistake, view: &View) -> String {
    command(&format!("undo{}", subject(mistake)), view)
}

fn command_with_moment(mistake: &Mistake, view: &View) -> String {
    command(&format!("undo{} --since {}", subject(mistake), mistake.intact_at), view)
}

/// The arguments that name `mistake`, after a space. Empty if it spans several namespaces.
fn subject(mistake: &Mistake) -> String {
    match (&mistake.roots()[..], &Vec::from_iter(mistake.namespaces())[..]) {
        ([root], _) if root.resource != NAMESPACES => {
            format!(" {}", shell_argument(&root.to_string()))
        }
        (_, [namespace]) => namespace_flag(namespace),
        _ => String::new(),
    }
}

/// The command for the deletions after `revision` in `namespace`, or in all if that is empty.
pub fn since_command(namespace: &str, revision: i64, view: &View) -> String {
    command(&format!("undo{} --since {revision}", namespace_flag(namespace)), view)
}

fn namespace_flag(namespace: &str) -> String {
    if namespace.is_empty() { String::new() } else { format!(" -n {}", shell_argument(namespace)) }
}

/// A command line that reads the same backups as this one.
pub fn command(words: &str, view: &View) -> String {
    let mut command = format!("sudo bramble {words}");
    let flags = [
        ("backup", view.backup.as_ref()),
        ("member", view.selection.member.as_ref()),
        ("etcd-prefix", Some(&view.prefix).filter(|prefix| *prefix != PREFIX)),
    ];
    let history = view.selection.history.map(|number| number.to_string());
    let more = view
        .identity_files
        .iter()
        .map(|file| ("identity", Some(file)))
        .chain([("history", history.as_ref())]);
    for (flag, value) in flags.into_iter().chain(more) {
        if let Some(value) = value {
            command += &format!(" --{flag} {}", shell_argument(value));
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::syntax::Parser;
    use crate::registry::Undo;

    #[test]
    fn printed_command_parses_to_the_same_arguments() {
        let line = "sudo bramble undo -n shop --since 7 --backup '/mnt/a b' --member pi1 \
                    --etcd-prefix /k --identity a --identity b --history 2";
        let words = shlex::split(line).unwrap();
        let args: Undo = Parser::default().parse(&words[3..]).unwrap();
        assert_eq!(shlex::split(&since_command("shop", 7, &args.view())).unwrap(), words);
    }
}
