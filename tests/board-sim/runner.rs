//! Runs cases side by side, each as the first process of a board of its own.

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::thread;

/// The default of `JOBS`. A board mostly waits.
const JOBS: usize = 6;
/// How many lines of a failed case are shown.
const SHOWN_LINES: usize = 150;

/// The command that runs `program` with `arguments` on a new board. All of that board's processes
/// and mounts end with it.
pub fn on_new_board(program: &Path, binary: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--mount", "--net", "--uts", "--pid", "--kill-child", "--mount-proc"]);
    command.arg(program).arg(binary).args(arguments).stdin(Stdio::null());
    command
}

/// Runs all `cases`, and prints the end of each one that fails. With `VERBOSE` set, it prints all.
pub fn run(binary: &str, cases: Vec<String>) -> ExitCode {
    let program = std::env::current_exe().unwrap();
    let binary = std::fs::canonicalize(binary).expect("the binary exists");
    let jobs = std::env::var("JOBS").map_or(JOBS, |jobs| jobs.parse().expect("JOBS is a number"));
    let is_verbose = std::env::var_os("VERBOSE").is_some();
    let queue = Mutex::new(cases.iter());
    let failed = Mutex::new(Vec::new());
    let next = || queue.lock().unwrap().next();
    let work = || {
        while let Some(case) = next() {
            let arguments = Vec::from_iter(case.split(' '));
            let output = on_new_board(&program, &binary, &arguments).output().unwrap();
            let log = String::from_utf8_lossy(&output.stdout);
            let mut lines = Vec::from_iter(log.lines());
            lines.dedup();
            let shown = if is_verbose { 0 } else { lines.len().saturating_sub(SHOWN_LINES) };
            if output.status.success() && !is_verbose {
                println!("{case}: {}", lines.last().unwrap_or(&""));
            } else {
                let cause = String::from_utf8_lossy(&output.stderr);
                println!("--- {case}\n{}\n{cause}", lines[shown..].join("\n"));
            }
            if !output.status.success() {
                failed.lock().unwrap().push(case);
            }
        }
    };
    thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(work))));
    let failed = failed.into_inner().unwrap();
    for case in &failed {
        println!("FAILED: {case}");
    }
    println!("{} passed, {} failed", cases.len() - failed.len(), failed.len());
    ExitCode::from(u8::from(!failed.is_empty() || cases.is_empty()))
}
