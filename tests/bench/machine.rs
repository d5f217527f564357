//! Describes the machine and the versions that a result was measured with.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use crate::support::measure::env_var;
use crate::support::under_test;

/// Returns the hardware, kernel, server versions, commit and date, by name.
pub fn describe() -> BTreeMap<String, String> {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let memory: u64 =
        field("/proc/meminfo", "MemTotal").trim_end_matches(" kB").parse().unwrap_or(0);
    let oracles = Path::new(env!("CARGO_MANIFEST_DIR")).join("oracle/bin");
    let kubernetes = env_var("KUBE_BIN").map_or_else(|| oracles.clone(), Into::into);
    let version = |binary: &Path| first_line(Command::new(binary).arg("--version"));
    [
        (
            "cpu",
            format!(
                "{}, {cores} cores, {}",
                field("/proc/cpuinfo", "model name"),
                std::env::consts::ARCH
            ),
        ),
        ("memory", format!("{} MB", memory / 1000)),
        ("kernel", first_line(Command::new("uname").arg("-sr"))),
        (
            "disk",
            first_line(
                Command::new("findmnt")
                    .args(["-no", "FSTYPE,OPTIONS", "--target"])
                    .arg(std::env::temp_dir()),
            ),
        ),
        ("bramble", version(&under_test())),
        ("build", build().to_owned()),
        (
            "dirty_expire_centisecs",
            first_line(Command::new("cat").arg("/proc/sys/vm/dirty_expire_centisecs")),
        ),
        // Empty if the program is not built, because not every benchmark needs it.
        ("etcd", version(&oracles.join("etcd"))),
        ("kubernetes", version(&kubernetes.join("kube-apiserver"))),
        ("commit", commit()),
        ("date", first_line(Command::new("date").args(["-u", "+%Y-%m-%d"]))),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into()
}

/// The kind of the binary under test. A dynamically linked one names its loader in its first page.
fn build() -> &'static str {
    let binary = std::fs::read(under_test()).expect("read the binary under test");
    let loader = b"/ld-linux";
    if binary.windows(loader.len()).take(4096).any(|bytes| bytes == loader) {
        "glibc"
    } else {
        "static"
    }
}

/// The commit that the binary names. `make bench` and `make dist` give it one.
fn commit() -> String {
    let output = Command::new(under_test())
        .arg0("etcd")
        .arg("--version")
        .output()
        .expect("run the binary under test");
    let text = String::from_utf8_lossy(&output.stdout);
    let commit = text.lines().find_map(|line| line.strip_prefix("Git SHA: "));
    commit.filter(|commit| *commit != "not provided").unwrap_or("unknown").to_owned()
}

fn first_line(command: &mut Command) -> String {
    let output = command
        .output()
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default();
    output.lines().next().unwrap_or_default().trim().to_owned()
}

fn field(path: &str, name: &str) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let line =
        text.lines().find(|line| line.starts_with(name)).and_then(|line| line.split_once(':'));
    line.map_or("unknown", |(_, value)| value.trim()).to_owned()
}
