//! Command lines, on their way from etcdctl's syntax to argh's.

mod advice;
mod literals;
mod reference;
mod tokens;

use argh::ArgsInfo as _;

use super::dispatch::{Call, Rejection};
use crate::frontend::flags::GlobalFlags;
use crate::terminal::failure;

fn read(line: &str) -> Result<Call, Rejection> {
    Call::read("bramble", &Vec::from_iter(line.split_whitespace().map(str::to_owned)))
}

/// Normalises the words after `registry`. Returns argh's arguments and the global flags.
fn registry(words: &str) -> (String, String) {
    let call = read(&format!("registry {words}")).unwrap();
    let globals = call.parser.normalised_flags(&GlobalFlags::get_args_info());
    (call.normalised().join(" "), globals.join(" "))
}

#[test]
fn flag_forms_are_normalised() {
    for words in [
        "ls pods --namespace a -w json",
        "-n a -wjson ls pods",
        "l --namespace=a pods --write-out=json",
        "ls -na -w=json -- pods",
        "-n b ls -n=a --show-secrets --show-secrets=false pods surplus -w json",
    ] {
        assert_eq!(
            registry(words),
            ("ls --namespace a -- pods".into(), "--write-out json".into()),
            "{words}"
        );
    }
    assert_eq!(registry("diff --values=true -- -1").0, "diff --values -- -1");
    assert_eq!(registry("get pod help").0, "get -- pod help");
}

#[test]
fn flags_of_a_group_precede_its_subcommand() {
    for line in ["endpoint --cluster hashkv --rev 2", "end hash --rev=2 --cluster"] {
        assert_eq!(read(line).unwrap().normalised().join(" "), "--cluster hashkv --rev 2 --");
    }
}

#[test]
fn help_replaces_the_command() {
    for (words, name) in [
        ("", "registry COMMAND"),
        ("help", "registry COMMAND"),
        ("-h top", "registry top"),
        ("top --help -n a", "registry top"),
    ] {
        let call = read(&format!("registry {words}")).unwrap();
        assert!(call.selected().is_none(), "{words}");
        assert!(call.help().contains(&format!("Usage:\n  bramble {name} ")), "{words}");
    }
}

#[test]
fn flags_of_other_subcommands_are_rejected() {
    for (line, error) in [
        (
            "registry ls --values",
            "unknown flag: --values\nRun `bramble registry ls --help` for usage.",
        ),
        (
            "registry --limit 1 top",
            "unknown flag: --limit\nRun `bramble registry --help` for usage.",
        ),
    ] {
        assert_eq!(read(line).err(), Some(Rejection::Own(failure(error))));
    }
}
