//! Runs the tests against the mutants.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use super::build::Binaries;

/// Number of worker threads. It slightly exceeds the core count, because many tests mostly wait.
const WORKERS: usize = 3;
/// Name prefixes of the integration tests to run. The others are slow or need a second server.
const INTEGRATION_PREFIXES: [&str; 2] = ["e2e::api::", "golden::"];
/// Time budget per mutant for the unit tests and the integration tests, measured without a mutant.
/// Mutants that no fast test detects need separate review.
const TIME_BUDGETS: [Duration; 2] = [Duration::from_secs(4), Duration::from_secs(8)];

struct Test {
    name: String,
    took: Duration,
}

/// Tests `mutants` and returns the ids of the survivors.
pub fn campaign(work_dir: &Path, binaries: &Binaries, mut mutants: Vec<usize>) -> Vec<usize> {
    let server = wrapper(work_dir, &binaries.server);
    for (binary, budget) in binaries.tests.iter().zip(TIME_BUDGETS) {
        let reached = reached(work_dir, binary, &server);
        let missed = Mutex::new(Vec::new());
        in_parallel(mutants, |id, left| {
            if left % 100 == 0 {
                println!("{left} mutants remaining");
            }
            let tests = reached.get(&id).map_or(&[][..], Vec::as_slice);
            if !is_detected(binary, &server, id, tests, budget) {
                missed.lock().expect("no worker panicked").push(id);
            }
        });
        mutants = missed.into_inner().expect("no worker panicked");
        mutants.sort_unstable();
        println!("{} mutants survive {}", mutants.len(), binary.display());
    }
    mutants
}

/// Writes a wrapper script for the server. Tests clear their servers' environment, so the script
/// copies the `MUTANT*` variables from the parent test process.
fn wrapper(work_dir: &Path, server: &Path) -> PathBuf {
    let path = work_dir.join("server.sh");
    let script = format!(
        "#!/bin/bash\nwhile IFS= read -r -d '' variable; do\n    case $variable in MUTANT*) export \"$variable\" ;; esac\ndone </proc/$PPID/environ\n\
         exec -a bramble '{}' \"$@\"\n",
        server.display()
    );
    fs::write(&path, script).expect("write the wrapper script");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("make the wrapper script executable");
    path
}

/// Runs the named tests and returns whether they all pass within `limit`.
fn run(binary: &Path, server: &Path, names: &[&str], variable: (&str, &str), limit: Duration) -> bool {
    let mut tests = Command::new(binary);
    tests
        .args(["--exact", "--test-threads=1"])
        .args(names)
        .env("SEED", "1")
        .env("BRAMBLE_BIN", server)
        .env(variable.0, variable.1);
    let mut tests = tests.stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn().expect("the tests run");
    let started = Instant::now();
    loop {
        if let Some(status) = tests.try_wait().expect("poll the test process") {
            return status.success();
        }
        if started.elapsed() > limit {
            // Kill the whole process group, including servers that the tests started.
            let _ = Command::new("kill").args(["-9", "--", &format!("-{}", tests.id())]).status();
            let _ = tests.wait();
            return false;
        }
        thread::sleep(Duration::from_millis(5));
    }
}

/// Maps each mutant to the tests that reach it, fastest first.
fn reached(work_dir: &Path, binary: &Path, server: &Path) -> BTreeMap<usize, Vec<Test>> {
    let list = |more: &[&str]| {
        let output = Command::new(binary).arg("--list").args(more).output().expect("the tests run").stdout;
        let output = String::from_utf8(output).expect("test names are UTF-8");
        output.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect::<Vec<_>>()
    };
    let (ignored, is_unit_binary) =
        (list(&["--ignored"]), !list(&[]).iter().any(|name| name.starts_with(INTEGRATION_PREFIXES[0])));
    let wanted = |name: &String| {
        !ignored.contains(name) && (is_unit_binary || INTEGRATION_PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
    };
    let reached = Mutex::new(BTreeMap::<usize, Vec<Test>>::new());
    in_parallel(list(&[]).into_iter().filter(wanted).collect(), |name, left| {
        let (seen, started) = (work_dir.join(format!("seen.{left}")), Instant::now());
        let _ = fs::remove_file(&seen);
        let path = seen.to_str().expect("the path is UTF-8");
        let passes = run(binary, server, &[&name], ("MUTANTS_SEEN", path), Duration::from_secs(120));
        let took = started.elapsed();
        let mutants = fs::read_to_string(&seen).unwrap_or_default();
        let _ = fs::remove_file(&seen);
        if !passes {
            return println!("skipping {name}: it fails without a mutant");
        }
        let mut reached = reached.lock().expect("no worker panicked");
        for id in mutants.lines().filter_map(|id| id.parse().ok()) {
            reached.entry(id).or_default().push(Test { name: name.clone(), took });
        }
    });
    let mut reached = reached.into_inner().expect("no worker panicked");
    reached.values_mut().for_each(|tests| tests.sort_by_key(|test| test.took));
    reached
}

/// Whether a test detects mutant `id`. Tests run in growing batches, since the first few detect
/// most mutants.
fn is_detected(binary: &Path, server: &Path, id: usize, tests: &[Test], budget: Duration) -> bool {
    let (mut group, mut spent, mut rest) = (Duration::from_millis(100), Duration::ZERO, tests);
    while spent < budget && !rest.is_empty() {
        let mut cost = Duration::ZERO;
        let count = rest
            .iter()
            .take_while(|test| {
                (cost.is_zero() || cost + test.took <= group) && {
                    cost += test.took;
                    true
                }
            })
            .count();
        let (now, later) = rest.split_at(count);
        let names: Vec<&str> = now.iter().map(|test| &*test.name).collect();
        // A timeout counts as detection: the mutant has made the tests hang.
        if !run(binary, server, &names, ("MUTANT", &id.to_string()), budget.max(cost * 4)) {
            return true;
        }
        (group, spent, rest) = (group * 3, spent + cost, later);
    }
    false
}

/// Applies `work` to every item on [`WORKERS`] threads. `work` also receives the number of items
/// left.
fn in_parallel<T: Send>(items: Vec<T>, work: impl Fn(T, usize) + Sync) {
    let items = Mutex::new(items.into_iter());
    thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(|| {
                loop {
                    let (next, left) = {
                        let mut items = items.lock().expect("no worker panicked");
                        (items.next(), items.len())
                    };
                    let Some(next) = next else { return };
                    work(next, left);
                }
            });
        }
    });
}
