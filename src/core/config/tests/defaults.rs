//! The defaults that the flag table shows are the ones that the server applies.

use super::*;
use crate::config::table::{FLAGS, Flag};
use crate::config::value::Form;

/// Flags that enable features, without which the features' other flags change no setting.
const FEATURES: [&str; 4] = [
    "--backup-dir=/backups",
    "--relaxed-prefixes=/events/",
    "--feature-gates=CompactHashCheck=true",
    "--log-outputs=/log",
];
const DISCOVERY: [&str; 2] = ["--discovery-endpoints=127.0.0.1:1", "--discovery-token=token"];

/// The flags that `flag` needs in order to take effect.
fn prerequisites(flag: &Flag) -> &'static [&'static str] {
    match flag.name {
        "log-outputs" | "compact-hash-check-enabled" => &[],
        "listen-client-urls" => &["--advertise-client-urls=http://localhost:2379"],
        name if name.starts_with("discovery-") => &DISCOVERY,
        _ => &FEATURES,
    }
}

/// The settings that result from `value`, or from leaving the flag out, as text. `None` if no
/// server would start.
fn settings(program: Program, flag: &Flag, value: Option<&str>) -> Option<String> {
    let mut args = strings(prerequisites(flag));
    args.extend(value.map(|value| format!("--{}={value}", flag.name)));
    let reader = Reader { program, default_host: || None, memory: || Some(512 << 20) };
    let Command::Serve(mut config) = reader.read(&args, &[]).ok()? else { return None };
    config.notices.clear();
    match flag.name {
        // Any value of these turns off fast failover, and changes the minimum lease TTL to etcd's
        // for that value.
        "heartbeat-interval" | "election-timeout" => {
            config.fast_failover = false;
            config.min_lease_ttl = Duration::ZERO;
        }
        // This field is zero without the flag.
        "corrupt-check-time" => config.corrupt_check_time = config.hash_check_interval(),
        _ => {}
    }
    Some(format!("{config:#?}"))
}

fn other_value(flag: &Flag) -> &'static str {
    match flag.form {
        _ if flag.name == "metrics" => "extensive",
        Form::Bool if flag.default == "true" => "false",
        Form::Bool => "true",
        Form::Number => "7",
        Form::Duration => "7h",
        Form::Text | Form::List => "other",
    }
}

#[test]
fn setting_a_flag_to_its_shown_default_changes_nothing() {
    for program in [Program::Bramble, Program::Etcd] {
        for flag in FLAGS.iter().filter(|flag| flag.no_effect.is_none() && !flag.default.is_empty())
        {
            let unset = settings(program, flag, None);
            assert!(unset.is_some(), "--{} needs other prerequisites", flag.name);
            let shown = flag.default_for(program).replace("${name}", "default");
            assert!(
                settings(program, flag, Some(&shown)) == unset,
                "{program:?}: --{} does not default to {shown}",
                flag.name
            );
            let other = settings(program, flag, Some(other_value(flag)));
            assert!(
                other != unset,
                "--{} changes no setting, so its default was not checked",
                flag.name
            );
        }
    }
}
