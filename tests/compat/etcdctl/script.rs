//! The scripts' language, line by line:
//!
//! ```text
//! # a comment                     nothing
//! flags --quota-backend-bytes=9   the servers start with this
//! members 3                       each is a cluster of three: {M1}, {URL1}, {PEER1}: the first one's id and URLs; it leads
//! $ put a "b c"                   runs etcdctl; quotes hold words together, {NAME} is a bound id
//! < text                          a line of its stdin
//! again                           tried again until it succeeds: members are added only where all have been connected for a while
//! at 2                            it asks the second member
//! bind NAME                       binds the id of a lease or a new member that it printed
//! until text                      it does not end by itself: ended once its stdout holds the text
//! lines 12                        likewise, once its stdout has so many lines
//! patience 90                     it may take so many seconds
//! sorted                          its lines may come in any order
//! grant 1234 60                   grants a lease of this hexadecimal id without etcdctl, which cannot choose ids
//! alarm NOSPACE                   raises an alarm, which etcdctl cannot
//! kill                            kill -9 and start again
//! ```
//!
//! `{BIG}` stands for 1.6 million bytes. `until` and `lines` have to name the very last line: a later one races with the kill, and is
//! missing once in a long while. A script is refused where etcdctl is seen to print on.

use std::time::Duration;

use bramble::pb::etcdserverpb::AlarmType;

/// How long a command may take to print what is expected of it; generous, because a step that comes to it fails anyway.
const PATIENCE: Duration = Duration::from_secs(90);

/// A parsed script.
pub struct Script {
    /// More flags for the server.
    pub flags: Vec<String>,
    /// How many servers there are.
    pub members: usize,
    /// What to do, in order.
    pub steps: Vec<Step>,
}

/// One step.
pub struct Step {
    /// Its line, numbered.
    pub source: String,
    /// What to do.
    pub action: Action,
}

/// What to do.
pub enum Action {
    /// Run etcdctl.
    Etcdctl {
        args: Vec<String>,
        stdin: String,
        end: Option<End>,
        bind: Option<String>,
        sorted: bool,
        patience: Duration,
        at: usize,
        again: bool,
    },
    /// Grant a lease.
    Grant { id: i64, ttl: i64 },
    /// Raise an alarm.
    Alarm(AlarmType),
    /// SIGKILL and start.
    Kill,
}

/// When a command that does not end by itself has printed everything.
pub enum End {
    /// When this is on stdout, in the last line.
    Text(String),
    /// When stdout has so many lines.
    Lines(usize),
}

impl End {
    /// What `stdout` holds beyond this end; none: it has not come so far.
    pub fn beyond<'a>(&self, stdout: &'a str) -> Option<&'a str> {
        match self {
            End::Text(text) => stdout.split_once(text).map(|(_, rest)| rest.split_once('\n').unwrap_or_default().1),
            End::Lines(count) => stdout.splitn(count + 1, '\n').nth(*count),
        }
    }
}

impl Script {
    /// Parses a script.
    ///
    /// # Panics
    /// If a line is none of the language.
    pub fn parse(name: &str, text: &str) -> Script {
        let mut script = Script { flags: Vec::new(), members: 1, steps: Vec::new() };
        for (number, line) in text.lines().enumerate() {
            let place = format!("{name}.txt:{}: {line}", number + 1);
            let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
            let action = match word {
                "" | "#" => continue,
                "flags" => {
                    script.flags.extend(words(rest));
                    continue;
                }
                "members" => {
                    script.members = rest.parse().unwrap_or_else(|_| panic!("{place}: a number"));
                    continue;
                }
                "<" | "again" | "at" | "bind" | "until" | "lines" | "sorted" | "patience" => {
                    amend(script.steps.last_mut(), word, rest).unwrap_or_else(|| panic!("{place}: belongs to no command"));
                    continue;
                }
                "$" => Action::Etcdctl {
                    args: words(rest),
                    stdin: String::new(),
                    end: None,
                    bind: None,
                    sorted: false,
                    patience: PATIENCE,
                    at: 1,
                    again: false,
                },
                "grant" => {
                    let (id, ttl) = rest.split_once(' ').unwrap_or_else(|| panic!("{place}: an id and a TTL"));
                    Action::Grant { id: i64::from_str_radix(id, 16).unwrap(), ttl: ttl.parse().unwrap() }
                }
                "alarm" => Action::Alarm(AlarmType::from_str_name(rest).unwrap_or_else(|| panic!("{place}: no alarm"))),
                "kill" => Action::Kill,
                _ => panic!("{place}: unknown word"),
            };
            script.steps.push(Step { source: place, action });
        }
        script
    }
}

fn amend(step: Option<&mut Step>, word: &str, rest: &str) -> Option<()> {
    let Action::Etcdctl { stdin, end, bind, sorted, patience, at, again, .. } = &mut step?.action else { return None };
    match word {
        "<" => {
            stdin.push_str(rest);
            stdin.push('\n');
        }
        "again" => *again = true,
        "at" => *at = rest.parse().ok()?,
        "bind" => *bind = Some(rest.to_owned()),
        "sorted" => *sorted = true,
        "patience" => *patience = Duration::from_secs(rest.parse().ok()?),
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
