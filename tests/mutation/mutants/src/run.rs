//! Tests against mutants.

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

/// A little more than there are cores: many tests wait.
const LANES: usize = 3;
/// Tests from outside that are worth it: the others take long, or need another server beside them.
const OUTSIDE: [&str; 3] = ["api::", "lease::", "script::"];
/// What a mutant may take of each kind of tests, as they take without it. What no quick test notices is looked at by hand.
const PATIENCE: [Duration; 2] = [Duration::from_secs(4), Duration::from_secs(8)];

struct Test {
    name: String,
    took: Duration,
}

/// Tries these mutants: those that no test has noticed.
pub fn campaign(place: &Path, binaries: &Binaries, mut mutants: Vec<usize>) -> Vec<usize> {
    let server = wrapper(place, &binaries.server);
    for (binary, patience) in binaries.tests.iter().zip(PATIENCE) {
        let reached = reached(place, binary, &server);
        let missed = Mutex::new(Vec::new());
        on_lanes(mutants, |id, left| {
            if left % 100 == 0 {
                println!("{left} to do");
            }
            let tests = reached.get(&id).map_or(&[][..], Vec::as_slice);
            if !is_noticed(binary, &server, id, tests, patience) {
                missed.lock().expect("no lane panics").push(id);
            }
        });
        mutants = missed.into_inner().expect("no lane panics");
        mutants.sort_unstable();
        println!("{} are left after {}", mutants.len(), binary.display());
    }
    mutants
}

/// The tests start servers without their own environment: this one takes from theirs what mutants ask for.
fn wrapper(place: &Path, server: &Path) -> PathBuf {
    let path = place.join("server.sh");
    let script = format!(
        "#!/bin/bash\nwhile IFS= read -r -d '' variable; do\n    case $variable in MUTANT*) export \"$variable\" ;; esac\ndone </proc/$PPID/environ\n\
         exec -a bramble '{}' \"$@\"\n",
        server.display()
    );
    fs::write(&path, script).expect("the place can be written");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("it is ours");
    path
}

/// Runs some tests. Whether they pass; not if they take longer than `limit`.
fn run(binary: &Path, server: &Path, names: &[&str], variable: (&str, &str), limit: Duration) -> bool {
    let mut tests = Command::new(binary);
    tests
        .args(["--exact", "--test-threads=1"])
        .args(names)
        .env("SEED", "1")
        .env("BRAMBLE_BIN", server)
        .env(variable.0, variable.1);
    let mut tests = tests.stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn().expect("the tests run");
    let begun = Instant::now();
    loop {
        if let Some(status) = tests.try_wait().expect("it is our child") {
            return status.success();
        }
        if begun.elapsed() > limit {
            // With the servers that they have started.
            let _ = Command::new("kill").args(["-9", "--", &format!("-{}", tests.id())]).status();
            let _ = tests.wait();
            return false;
        }
        thread::sleep(Duration::from_millis(5));
    }
}

/// Each mutant's tests, the quickest first.
fn reached(place: &Path, binary: &Path, server: &Path) -> BTreeMap<usize, Vec<Test>> {
    let list = |more: &[&str]| {
        let said = Command::new(binary).arg("--list").args(more).output().expect("the tests run").stdout;
        let said = String::from_utf8(said).expect("names are text");
        said.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect::<Vec<_>>()
    };
    let (ignored, is_inside) = (list(&["--ignored"]), !list(&[]).iter().any(|name| name.starts_with(OUTSIDE[0])));
    let wanted = |name: &String| !ignored.contains(name) && (is_inside || OUTSIDE.iter().any(|room| name.starts_with(room)));
    let reached = Mutex::new(BTreeMap::<usize, Vec<Test>>::new());
    on_lanes(list(&[]).into_iter().filter(wanted).collect(), |name, left| {
        let (seen, begun) = (place.join(format!("seen.{left}")), Instant::now());
        let _ = fs::remove_file(&seen);
        let path = seen.to_str().expect("a path of ours is text");
        let passes = run(binary, server, &[&name], ("MUTANTS_SEEN", path), Duration::from_secs(120));
        let took = begun.elapsed();
        let mutants = fs::read_to_string(&seen).unwrap_or_default();
        let _ = fs::remove_file(&seen);
        if !passes {
            return println!("{name} does not pass without a mutant either");
        }
        let mut reached = reached.lock().expect("no lane panics");
        for id in mutants.lines().filter_map(|id| id.parse().ok()) {
            reached.entry(id).or_default().push(Test { name: name.clone(), took });
        }
    });
    let mut reached = reached.into_inner().expect("no lane panics");
    reached.values_mut().for_each(|tests| tests.sort_by_key(|test| test.took));
    reached
}

/// Whether a test notices a mutant. The first groups are small: most mutants fall at once.
fn is_noticed(binary: &Path, server: &Path, id: usize, tests: &[Test], patience: Duration) -> bool {
    let (mut group, mut spent, mut rest) = (Duration::from_millis(100), Duration::ZERO, tests);
    while spent < patience && !rest.is_empty() {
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
        // A mutant that makes them so slow has stopped them.
        if !run(binary, server, &names, ("MUTANT", &id.to_string()), patience.max(cost * 4)) {
            return true;
        }
        (group, spent, rest) = (group * 3, spent + cost, later);
    }
    false
}

/// Does the same to many, some at a time. `work` is told how many are left.
fn on_lanes<T: Send>(many: Vec<T>, work: impl Fn(T, usize) + Sync) {
    let many = Mutex::new(many.into_iter());
    thread::scope(|scope| {
        for _ in 0..LANES {
            scope.spawn(|| {
                loop {
                    let (next, left) = {
                        let mut many = many.lock().expect("no lane panics");
                        (many.next(), many.len())
                    };
                    let Some(next) = next else { return };
                    work(next, left);
                }
            });
        }
    });
}
