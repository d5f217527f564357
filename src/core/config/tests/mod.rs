//! Tests of the whole configuration path, with a fixed host address and memory size.

mod cluster;
mod defaults;
mod errors;
mod files;
mod installers;
mod logs;
mod random;
mod reference;
mod spellings;
mod values;
mod variables;

use super::*;

fn strings(args: &[&str]) -> Vec<String> {
    args.iter().map(|arg| (*arg).to_owned()).collect()
}

fn read_as(
    program: Program,
    args: &[&str],
    env: &[(&str, &str)],
) -> Result<Command, Box<ConfigError>> {
    let env: Vec<(String, String)> =
        env.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    let reader = Reader {
        program,
        default_host: || Some([192, 168, 7, 9].into()),
        memory: || Some(512 << 20),
    };
    reader.read(&strings(args), &env)
}

fn config_of(args: &[&str]) -> Config {
    match read_as(Program::Bramble, args, &[]) {
        Ok(Command::Serve(config)) => *config,
        other => panic!("{args:?}: {other:?}"),
    }
}

fn cause_of(args: &[&str], env: &[(&str, &str)]) -> ConfigErrorKind {
    match read_as(Program::Etcd, args, env) {
        Err(refusal) => refusal.cause,
        other => panic!("{args:?}: {other:?}"),
    }
}

fn yaml(text: &str) -> Result<Config, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yaml");
    std::fs::write(&path, text).unwrap();
    let path = path.to_str().unwrap();
    match read_as(Program::Etcd, &["--config-file", path], &[]) {
        Ok(Command::Serve(config)) => Ok(*config),
        Err(refusal) => match refusal.cause {
            ConfigErrorKind::Flags(text) => Err(text.replace(path, "FILE")),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

fn yaml_config(text: &str) -> Config {
    yaml(text).unwrap_or_else(|why| panic!("{why}"))
}

fn notice_fields(config: &Config, message: &str) -> Vec<String> {
    let about = |notice: &&Notice| notice.message == message;
    config
        .notices
        .iter()
        .filter(about)
        .flat_map(|notice| notice.fields.iter().map(|(_, value)| value.clone()))
        .collect()
}

fn no_resolver(host: &str) -> Result<Vec<String>, String> {
    Err(format!("failed to resolve {host}"))
}
