//! The script language, with one directive per line:
//!
//! ```text
//! # a comment
//! flags --quota-backend-bytes=9   adds server flags
//! members 3                       uses a cluster; defines {M1}, {URL1}, {PEER1}, ...; M1 leads
//! $ put a "b c"                   runs etcdctl; quotes group words, {NAME} is a variable
//! grant 1234 60                   grants a lease with a chosen hexadecimal id (etcdctl cannot)
//! alarm NOSPACE                   raises an alarm (etcdctl cannot)
//! kill                            kills the servers with SIGKILL and restarts them
//! ```
//!
//! These directives modify the preceding `$` command:
//!
//! ```text
//! < text        adds a line to its stdin
//! again         retries until it succeeds (`member add` needs members connected for a while)
//! at 2          sends it to the second member
//! bind NAME     binds NAME to the lease id or member id that it prints
//! until text    kills it once its stdout contains the text
//! lines 12      kills it once its stdout has this many lines
//! patience 90   sets its timeout, in seconds
//! sorted        ignores the order of its output lines
//! ```
//!
//! `{BIG}` expands to 1.6 million bytes. `until` and `lines` must name the last line of output,
//! because any later line races with the kill. A script fails if etcdctl prints beyond that line.

use std::time::Duration;

use bramble::pb::etcdserverpb::AlarmType;

/// The default timeout of a command. It is generous because only a failing step reaches it.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(90);

/// A parsed script.
pub struct Script {
    /// Additional server flags.
    pub flags: Vec<String>,
    /// The number of members.
    pub members: usize,
    /// The steps, in order.
    pub steps: Vec<Step>,
}

/// One step of a script.
pub struct Step {
    /// The file name, line number and text of the directive.
    pub source: String,
    /// The parsed directive.
    pub action: Action,
}

/// The operation of a step.
pub enum Action {
    /// Run etcdctl.
    Etcdctl {
        args: Vec<String>,
        stdin: String,
        end: Option<End>,
        bind: Option<String>,
        sorted: bool,
        timeout: Duration,
        at: usize,
        again: bool,
    },
    /// Grant a lease.
    Grant { id: i64, ttl: i64 },
    /// Raise an alarm.
    Alarm(AlarmType),
    /// Kill the servers with SIGKILL and restart them.
    Kill,
}

/// Marks the end of the output of a command that does not exit by itself.
pub enum End {
    /// The last line of stdout contains this text.
    Text(String),
    /// Stdout has this many lines.
    Lines(usize),
}

impl End {
    /// Returns the part of `stdout` after this end, or `None` if the end has not been reached.
    pub fn beyond<'a>(&self, stdout: &'a str) -> Option<&'a str> {
        match self {
            End::Text(text) => {
                stdout.split_once(text).map(|(_, rest)| rest.split_once('\n').unwrap_or_default().1)
            }
            End::Lines(count) => stdout.splitn(count + 1, '\n').nth(*count),
        }
    }
}

impl Script {
    /// Parses a script.
    ///
    /// # Panics
    /// If a line is not a valid directive.
    pub fn parse(name: &str, text: &str) -> Script {
        let mut script = Script { flags: Vec::new(), members: 1, steps: Vec::new() };
        for (number, line) in text.lines().enumerate() {
            let location = format!("{name}.txt:{}: {line}", number + 1);
            let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
            let action = match word {
                "" | "#" => continue,
                "flags" => {
                    script.flags.extend(words(rest));
                    continue;
                }
                "members" => {
                    script.members =
                        rest.parse().unwrap_or_else(|_| panic!("{location}: expected a number"));
                    continue;
                }
                "<" | "again" | "at" | "bind" | "until" | "lines" | "sorted" | "patience" => {
                    amend(script.steps.last_mut(), word, rest).unwrap_or_else(|| {
                        panic!("{location}: invalid value, or no preceding command")
                    });
                    continue;
                }
                "$" => Action::Etcdctl {
                    args: words(rest),
                    stdin: String::new(),
                    end: None,
                    bind: None,
                    sorted: false,
                    timeout: DEFAULT_TIMEOUT,
                    at: 1,
                    again: false,
                },
                "grant" => {
                    let (id, ttl) = rest
                        .split_once(' ')
                        .unwrap_or_else(|| panic!("{location}: expected an id and a TTL"));
                    Action::Grant {
                        id: i64::from_str_radix(id, 16).unwrap(),
                        ttl: ttl.parse().unwrap(),
                    }
                }
                "alarm" => Action::Alarm(
                    AlarmType::from_str_name(rest)
                        .unwrap_or_else(|| panic!("{location}: unknown alarm type")),
                ),
                "kill" => Action::Kill,
                _ => panic!("{location}: unknown directive"),
            };
            script.steps.push(Step { source: location, action });
        }
        script
    }
}

fn amend(step: Option<&mut Step>, word: &str, rest: &str) -> Option<()> {
    let Action::Etcdctl { stdin, end, bind, sorted, timeout, at, again, .. } = &mut step?.action
    else {
        return None;
    };
    match word {
        "<" => {
            stdin.push_str(rest);
            stdin.push('\n');
        }
        "again" => *again = true,
        "at" => *at = rest.parse().ok()?,
        "bind" => *bind = Some(rest.to_owned()),
        "sorted" => *sorted = true,
        "patience" => *timeout = Duration::from_secs(rest.parse().ok()?),
        "until" => *end = Some(End::Text(rest.to_owned())),
        _ => *end = Some(End::Lines(rest.parse().ok()?)),
    }
    Some(())
}

/// Splits at spaces outside of quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quoted = None;
    for c in line.chars() {
        match (c, quoted) {
            (c, Some(quote)) if c == quote => quoted = None,
            ('"' | '\'', None) => {
                quoted = Some(c);
                word.get_or_insert_default();
            }
            (' ', None) => words.extend(word.take()),
            (c, _) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}
