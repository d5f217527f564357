//! Runs a command-line program and captures its output and exit code.

use std::fs::File;
use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::wait::DEADLINE;

/// The output and the exit code of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    /// The exit code, or `None` if a signal killed the command.
    pub code: Option<i32>,
    /// Raw bytes, because `-w protobuf` prints binary data.
    pub stdout: Vec<u8>,
    /// Decoded as UTF-8, lossily.
    pub stderr: String,
}

impl Output {
    /// Asserts exit code 0 and returns stdout.
    #[track_caller]
    pub fn success(&self) -> String {
        assert_eq!(self.code, Some(0), "{}{}", self.text(), self.stderr);
        self.text()
    }

    /// Asserts the exit code, and that stderr contains `cause`.
    #[track_caller]
    pub fn failure(&self, code: i32, cause: &str) {
        assert!(
            self.code == Some(code) && self.stderr.contains(cause),
            "{cause:?}, but {:?}: {}",
            self.code,
            self.stderr
        );
    }

    /// stdout as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }
}

/// A running command. It is killed when dropped.
pub struct Running {
    child: Child,
    out: tempfile::TempDir,
    line: String,
}

impl Running {
    /// Starts the command and writes `stdin` to it. The pipe stays open until the command is
    /// awaited or dropped.
    pub fn start(mut command: Command, stdin: &str) -> Running {
        let out = tempfile::tempdir().unwrap();
        let file = |name: &str| File::create(out.path().join(name)).unwrap();
        command.stdin(Stdio::piped()).stdout(file("stdout")).stderr(file("stderr"));
        let line = line(&command);
        let mut child =
            command.spawn().unwrap_or_else(|error| panic!("cannot start {line}: {error}"));
        // A command that does not read its input may already have exited.
        let _ = child.stdin.as_mut().unwrap().write_all(stdin.as_bytes());
        Running { child, out, line }
    }

    /// Writes more text to the command's stdin.
    pub fn write(&mut self, text: &str) {
        self.child.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
    }

    /// The output so far.
    pub fn output_so_far(&self) -> Output {
        let read = |name: &str| std::fs::read(self.out.path().join(name)).unwrap_or_default();
        Output {
            code: None,
            stdout: read("stdout"),
            stderr: String::from_utf8_lossy(&read("stderr")).into_owned(),
        }
    }

    /// Waits until stdout satisfies `condition`. Returns false on timeout, or if the command exits
    /// first.
    pub fn wait_for(&mut self, timeout: Duration, condition: impl Fn(&str) -> bool) -> bool {
        let start = Instant::now();
        loop {
            let exited = self.child.try_wait().unwrap().is_some();
            if condition(&self.output_so_far().text()) {
                return true;
            }
            if exited || start.elapsed() > timeout {
                return false;
            }
            std::thread::sleep(Duration::from_millis(3));
        }
    }

    /// Closes stdin and waits for the command to exit. Panics if it does not.
    #[track_caller]
    pub fn finish(self) -> Output {
        let line = self.line.clone();
        let (output, exited) = self.finish_within(DEADLINE);
        assert!(exited, "{line} did not exit");
        output
    }

    /// Closes stdin and waits for the command to exit. The flag is false if it had to be killed
    /// after `timeout`.
    pub fn finish_within(mut self, timeout: Duration) -> (Output, bool) {
        drop(self.child.stdin.take());
        let start = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return (Output { code: status.code(), ..self.output_so_far() }, true);
            }
            if start.elapsed() > timeout {
                return (self.kill(), false);
            }
            std::thread::sleep(Duration::from_millis(3));
        }
    }

    /// Sends SIGTERM and waits for the command to exit. Panics if it does not.
    #[track_caller]
    pub fn terminate(self) -> Output {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        self.finish()
    }

    /// Kills the command and returns its output.
    pub fn kill(mut self) -> Output {
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.output_so_far()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn line(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// Runs `program` to completion, with only `PATH` in its environment.
pub fn run(program: &std::path::Path, args: &[&str]) -> Output {
    let mut command = Command::new(program);
    command.args(args).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    Running::start(command, "").finish()
}
