//! Random input never causes a panic. Set `SEED` to replay a run.

use super::*;
use crate::config::table::FLAGS;
use crate::host::sim::SimRandom;

fn pick<'a>(random: &SimRandom, from: &[&'a str]) -> &'a str {
    from[random.index(from.len())]
}

fn seed() -> u64 {
    let seed = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or_else(|| {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
        since.as_nanos() as u64
    });
    println!("replay with SEED={seed}");
    seed
}

const FRAGMENTS: [&str; 40] = [
    "",
    "-",
    "--",
    "=",
    ":",
    ",",
    " ",
    "\n",
    "\t",
    "\"",
    "'",
    "\\",
    "é",
    "\u{0}",
    "\u{7f}",
    "0",
    "-1",
    "1h",
    "5s",
    "99999999999999999999",
    "0x",
    "true",
    "false",
    "http://",
    "https://",
    "unix://",
    "127.0.0.1:1",
    "[::1]:2",
    "[",
    "]",
    "{",
    "}",
    "localhost:65536",
    "/",
    "#",
    "&a",
    "*a",
    "|",
    "!!binary",
    "a=http://b:1",
];

#[test]
fn random_flags_and_variables_never_panic() {
    let random = SimRandom::new(seed());
    for _ in 0..20_000 {
        let word = |random: &SimRandom| {
            (0..random.index(4)).map(|_| pick(random, &FRAGMENTS)).collect::<String>()
        };
        let flag = |random: &SimRandom| FLAGS[random.index(FLAGS.len())].name;
        let mut args = Vec::new();
        for _ in 0..random.index(5) {
            match random.index(4) {
                0 => args.push(word(&random)),
                1 => args.push(format!("--{}", flag(&random))),
                _ => args.push(format!("-{}={}", flag(&random), word(&random))),
            }
        }
        let args: Vec<&str> =
            args.iter().map(String::as_str).filter(|arg| !arg.contains("config-file")).collect();
        let key = table::variable(flag(&random));
        let value = word(&random);
        let env = [(key.as_str(), value.as_str())]
            .map(|(k, v)| if k == "ETCD_CONFIG_FILE" { ("ETCD_X", v) } else { (k, v) });
        if let Err(refusal) = read_as(Program::Etcd, &args, &env) {
            let (ConfigErrorKind::Usage(text)
            | ConfigErrorKind::Flags(text)
            | ConfigErrorKind::Conflict(text)) = refusal.cause;
            assert!(!text.is_empty(), "{args:?} {env:?}");
        }
    }
}

#[test]
fn random_files_never_panic() {
    let random = SimRandom::new(seed());
    for _ in 0..10_000 {
        let mut text = String::new();
        for _ in 0..random.index(12) {
            match random.index(5) {
                0 => text.push_str(FLAGS[random.index(FLAGS.len())].name),
                1 => text.push_str(pick(
                    &random,
                    &[
                        "client-transport-security:\n  ",
                        "socket-options:",
                        "discovery-config:\n client:\n  ",
                    ],
                )),
                2 => text.push_str(pick(&random, &["\n", ": ", "\n  ", "\n- "])),
                _ => text.push_str(pick(&random, &FRAGMENTS)),
            }
        }
        let mut notices = Vec::new();
        if let Ok(settings) = file::parse("FILE", &text, &mut notices) {
            assert!(flags::raw_args(&settings).is_ok(), "{text}");
        }
    }
}
