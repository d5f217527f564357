//! `watch`: prints events as they arrive, and optionally runs a command for each. In interactive
//! mode several watches share one stream.

use std::io::BufRead;
use std::process::{Command, ExitStatus};
use std::thread;

use argh::{ArgsInfo, FromArgs};
use bramble_core::config::lossless;
use bramble_core::go::{quote, quote_bytes};
use bramble_core::pb::etcdserverpb::WatchCreateRequest;
use futures_lite::future;
use smol::channel::{self, Receiver};

use super::tokenize::split;
use crate::client::block_on;
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::prefix::prefix_range;
use crate::frontend::session::Session;
use crate::frontend::syntax::Parser;
use crate::frontend::watch_stream::{Notification, WatchStream, reason};
use crate::terminal::{CommandError, failure, misuse};

/// The key to watch, instead of an argument.
const KEY_VARIABLE: &str = "ETCDCTL_WATCH_KEY";
/// The end of the range to watch.
const END_VARIABLE: &str = "ETCDCTL_WATCH_RANGE_END";

const NO_KEY: &str = "bad number of arguments";

/// The watches of one session, each with the command to run per event (empty for none).
struct Watches {
    session: Session,
    events: WatchStream,
    commands: Vec<Vec<String>>,
}

/// Print changes to keys as they happen, optionally running COMMAND for each
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "watch")]
pub struct WatchArgs {
    #[argh(positional, arg_name = "[KEY [END]] [-- COMMAND...]")]
    args: Vec<String>,
    /// watch all keys that start with KEY
    #[argh(switch)]
    prefix: bool,
    /// replay changes from this revision on; 0 means new changes only
    #[argh(option, arg_name = "N", default = "0")]
    rev: i64,
    /// also print the previous key and value
    #[argh(switch)]
    prev_kv: bool,
    /// periodically print the server's revision while there are no events
    #[argh(switch)]
    progress_notify: bool,
    /// read `watch KEY` and `progress` commands from stdin
    #[argh(switch, short = 'i')]
    interactive: bool,
}

impl Run for WatchArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let key = line.variable(KEY_VARIABLE);
        let end = line.variable(END_VARIABLE);
        if key.is_empty() && !end.is_empty() {
            let why = format!("{KEY_VARIABLE} is empty but got {END_VARIABLE}={}", quote(end));
            return Err(misuse(why));
        }
        if self.interactive {
            return interactive(line);
        }
        let request = watch_request(&self, line.before_dashes, line).map_err(misuse)?;
        let mut watches = Watches::open(line)?;
        watches.add(request)?;
        while !watches.events.is_empty() {
            let notification = block_on(watches.events.next(&mut watches.session.client))?;
            watches.show(&notification)?;
        }
        Err(CommandError::interrupted("watch is canceled by the server"))
    }
}

/// Builds the watch request and the per-event command from `watch`, which has `before_dashes`
/// positional arguments before `--`. `line` supplies the variables.
fn watch_request(
    watch: &WatchArgs,
    before_dashes: Option<usize>,
    line: &CommandLine,
) -> Result<(WatchCreateRequest, Vec<String>), String> {
    let before = before_dashes.unwrap_or(watch.args.len());
    let mut keys = watch.args[..before].to_vec();
    let command = watch.args[before..].to_vec();
    if before_dashes.is_some() && command.is_empty() {
        return Err("bad number of arguments (found separator --, but no commands)".into());
    }
    let from_env = [KEY_VARIABLE, END_VARIABLE].map(|name| line.variable(name).to_owned());
    if !from_env[0].is_empty() {
        if !keys.is_empty() {
            return Err("bad number of arguments (found conflicting environment key)".into());
        }
        keys = from_env.into_iter().filter(|key| !key.is_empty()).collect();
    }
    let (key, end) = match &keys[..] {
        [] => return Err(NO_KEY.into()),
        [_, _] if watch.prefix => {
            return Err("`range_end` and `--prefix` are mutually exclusive".into());
        }
        [key, end] => (lossless::bytes(key), lossless::bytes(end)),
        [key, ..] if watch.prefix => prefix_range(&lossless::bytes(key)),
        [key, ..] => (lossless::bytes(key), Vec::new()),
    };
    let create = WatchCreateRequest {
        // An empty key stands for the smallest possible key.
        key: if key.is_empty() { vec![0] } else { key }.into(),
        range_end: end.into(),
        start_revision: watch.rev,
        progress_notify: watch.progress_notify,
        prev_kv: watch.prev_kv,
        ..WatchCreateRequest::default()
    };
    Ok((create, command))
}

enum Next {
    /// A line of input, or `None` at the end of stdin.
    Typed(Option<String>),
    Notification(Notification),
}

fn interactive(line: &CommandLine) -> Result<(), CommandError> {
    let mut watches = Watches::open(line)?;
    let lines = stdin();
    loop {
        let typed = async { Ok(Next::Typed(lines.recv().await.ok())) };
        let notification = async {
            match watches.events.is_empty() {
                true => future::pending().await,
                false => {
                    watches.events.next(&mut watches.session.client).await.map(Next::Notification)
                }
            }
        };
        match block_on(future::or(typed, notification))? {
            Next::Notification(notification) => watches.show(&notification)?,
            Next::Typed(Some(text)) => watches.execute(&text, line)?,
            Next::Typed(None) => {
                return Err(CommandError::invalid_input("error reading watch request line: EOF"));
            }
        }
    }
}

/// Returns the lines of stdin. A thread reads them, because reading blocks.
fn stdin() -> Receiver<String> {
    let (sender, receiver) = channel::bounded(1);
    thread::spawn(move || {
        for line in std::io::stdin().lock().split(b'\n').map_while(Result::ok) {
            if sender.send_blocking(lossless::encode(line.trim_suffix(b"\r"))).is_err() {
                return;
            }
        }
    });
    receiver
}

impl Watches {
    fn open(line: &CommandLine) -> Result<Watches, CommandError> {
        Ok(Watches {
            session: Session::open(line)?,
            events: WatchStream::default(),
            commands: Vec::new(),
        })
    }

    fn add(
        &mut self,
        (create, command): (WatchCreateRequest, Vec<String>),
    ) -> Result<(), CommandError> {
        self.events.add(&mut self.session.client, create)?;
        self.commands.push(command);
        Ok(())
    }

    /// Prints a notification once for each watch that it applies to, and runs that watch's command.
    fn show(&mut self, notification: &Notification) -> Result<(), CommandError> {
        for watch in &notification.watches {
            if notification.response.canceled {
                eprintln_lossy!("watch was canceled ({})", reason(&notification.response));
            }
            if notification.is_progress() {
                self.session.out.line(format_args!("progress notify: {}", notification.revision()));
            }
            self.session.show(&notification.response)?;
            if !self.commands[*watch].is_empty() {
                run_for_each(&self.commands[*watch], notification)?;
            }
        }
        Ok(())
    }

    /// Executes one line of interactive input.
    fn execute(&mut self, text: &str, line: &CommandLine) -> Result<(), CommandError> {
        let words = split(text).map_err(CommandError::invalid_input)?;
        match words.first().map(String::as_str) {
            None => eprintln_lossy!("Invalid command: {text} (watch and progress supported)"),
            Some("progress") => self.events.request_progress(&mut self.session.client)?,
            Some("watch") if words.len() < 2 && line.variable(KEY_VARIABLE).is_empty() => {
                eprintln_lossy!("Invalid command {text} (command type or key is not provided)");
            }
            Some("watch") => {
                let mut parser = Parser::default();
                let watch = parser.parse(&words[1..]).map_err(misuse)?;
                self.add(watch_request(&watch, parser.before_dashes, line).map_err(misuse)?)?;
            }
            Some(_) => eprintln_lossy!("Invalid command {text} (only support watch)"),
        }
        Ok(())
    }
}

/// Formats a child's exit status as Go does.
pub fn ended(status: ExitStatus) -> String {
    status.to_string().replace("exit status: ", "exit status ")
}

fn run_for_each(command: &[String], notification: &Notification) -> Result<(), CommandError> {
    for event in &notification.response.events {
        let kv = event.kv.clone().unwrap_or_default();
        let status = Command::new(lossless::os_string(&command[0]))
            .args(command[1..].iter().map(|arg| lossless::os_string(arg)))
            .env("ETCD_WATCH_REVISION", notification.revision().to_string())
            .env("ETCD_WATCH_EVENT_TYPE", quote(event.r#type().as_str_name()))
            .env("ETCD_WATCH_KEY", quote_bytes(&kv.key))
            .env("ETCD_WATCH_VALUE", quote_bytes(&kv.value))
            .status();
        let error = match status {
            Ok(status) if status.success() => continue,
            Ok(status) => ended(status),
            Err(error) => error.to_string(),
        };
        let words: Vec<String> = command.iter().map(|word| quote(word)).collect();
        eprintln_lossy!("command [{}] error ({error})", words.join(" "));
        return Err(failure(""));
    }
    Ok(())
}
