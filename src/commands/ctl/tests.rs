//! The command lines of Bramble's own commands, on their way from etcdctl's syntax to argh's.

use argh::ArgsInfo as _;

use crate::frontend::flags::CommandLine;
use crate::frontend::native::normalise;
use crate::frontend::session;
use crate::registry::Registry;

/// Normalises the words after `registry`. Returns argh's arguments and the value of `-w`.
fn registry(words: &str) -> Result<(String, String), String> {
    let mut line = CommandLine::new(session::FLAGS);
    let mut args = Vec::new();
    normalise(
        "registry",
        &Registry::get_args_info(),
        &mut line,
        &mut words.split_whitespace(),
        &mut args,
    )?;
    Ok((args.join(" "), line.text("write-out").to_owned()))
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
            Ok(("ls --namespace a -- pods".into(), "json".into())),
            "{words}"
        );
    }
    assert_eq!(registry("diff --values=true -- -1").unwrap().0, "diff --values -- -1");
    assert_eq!(registry("get pod help").unwrap().0, "get -- pod help");
}

#[test]
fn help_replaces_the_arguments() {
    for (words, expected) in [
        ("", "--help"),
        ("help", "--help"),
        ("-h top", "top --help"),
        ("top --help -n a", "top --help"),
    ] {
        assert_eq!(registry(words).unwrap().0, expected, "{words}");
    }
}

#[test]
fn flags_of_other_subcommands_are_rejected() {
    assert_eq!(registry("ls --values"), Err("unknown flag: --values".into()));
    assert_eq!(registry("--limit 1 top"), Err("unknown flag: --limit".into()));
}
