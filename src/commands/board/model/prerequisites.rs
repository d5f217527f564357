//! Lists what this card lacks before k3s can start. Every installer line is printed with this list.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bramble_core::escape::shell_word;
use bramble_core::pending_file::parent;

use super::k3s::config::{Settings, bound_addresses};
use super::k3s::files::DEFAULT_SERVER_DIR;
use super::k3s::record::K3sRecord;
use super::volumes::awaited::{self, Awaited};
use crate::board::machine::folder;
use crate::board::machine::mounts::Mounts;
use crate::board::model::remote::membership::is_local;

/// The kernel's command line since Ubuntu 25.10, and on Raspberry Pi OS since and before Bookworm.
const CMDLINE_FILES: [&str; 3] =
    ["/boot/firmware/current/cmdline.txt", "/boot/firmware/cmdline.txt", "/boot/cmdline.txt"];
const MEMORY_CGROUP: &str = "cgroup_memory=1 cgroup_enable=memory";

/// The lines of the list, or none. The configuration files are the card's, which the owner may have
/// corrected since the restore.
pub fn missing(record: Option<&K3sRecord>) -> Vec<String> {
    let mut items = Vec::new();
    if let Some(record) = record
        && let Ok(settings) = record.settings_here()
    {
        items.extend(addresses(&settings));
        items.extend(interface(&settings));
        items.extend(disks(record, &settings));
    }
    if Awaited::read().is_some() {
        items.push(format!("The files of its volumes. Run: {}", awaited::command()));
    }
    // It comes last, because it ends with a reboot.
    items.extend(memory_cgroup());
    let heading = (!items.is_empty()).then(|| "Before k3s can start, this card needs:".to_owned());
    heading.into_iter().chain(items.iter().map(|item| format!("- {item}"))).collect()
}

/// Whether `server_dir` is in a `data-dir` that is missing, or whose disk is. Files that were
/// written there would hide that.
pub fn lacks_data_dir(server_dir: &Path, record: Option<&K3sRecord>) -> bool {
    let is_unmounted =
        record.into_iter().flat_map(unmounted).any(|point| server_dir.starts_with(point));
    server_dir != Path::new(DEFAULT_SERVER_DIR)
        && !server_dir.exists()
        && (is_unmounted || !parent(server_dir).exists())
}

fn addresses(settings: &Settings) -> Vec<String> {
    let mut needed = BTreeSet::new();
    for (name, values) in settings.values() {
        needed.extend(values.iter().flat_map(|value| bound_addresses(name, value)));
    }
    needed.retain(|address| is_local(&SocketAddr::new(*address, 1).to_string()) != Ok(true));
    let item = |address| {
        format!("The address {address}. Set up its network or VPN, or change it in k3s's settings.")
    };
    needed.iter().map(item).collect()
}

fn interface(settings: &Settings) -> Option<String> {
    let name = &settings.get("flannel-iface")?.value;
    let interfaces = folder::read("/proc/net/dev").ok()?;
    let exists = interfaces.lines().any(|line| line.trim_start().starts_with(&format!("{name}:")));
    (!exists).then(|| format!("The network interface {name}, which flannel-iface names."))
}

fn disks(record: &K3sRecord, settings: &Settings) -> Vec<String> {
    let item = |point: &PathBuf| {
        format!("The disk at {}, which held k3s's data or volumes. Mount it.", point.display())
    };
    let mut items = Vec::from_iter(unmounted(record).into_iter().map(item));
    for (link, target) in missing_links(record) {
        let name = shell_word(link);
        // A restore may have created the directory, for k3s's token. The linked one has that too.
        let make_room = match link.symlink_metadata() {
            Ok(_) => format!(
                "sudo mv -T --backup=numbered {name} {}",
                shell_word(&link.with_added_extension("unlinked"))
            ),
            Err(_) => format!("sudo mkdir -p {}", shell_word(parent(link))),
        };
        let target = shell_word(target);
        items.push(format!("The link to {target}, unless its disk is lost. Run: sudo test -d {target} && {make_room} && sudo ln -sT {target} {name}"));
    }
    let server_dir = settings.server_dir();
    if lacks_data_dir(&server_dir, Some(record)) {
        let dir = shell_word(parent(&server_dir));
        items.push(format!(
            "The data-dir {dir}. Only if the old one is lost, run: sudo mkdir -p {dir} && sudo cp -a {DEFAULT_SERVER_DIR} {dir}"
        ));
    }
    items
}

/// The recorded links that this card lacks, with their targets.
pub fn missing_links(record: &K3sRecord) -> impl Iterator<Item = (&PathBuf, &PathBuf)> {
    record.links.iter().filter(|(link, _)| !link.is_symlink())
}

/// The recorded mount points at which nothing is mounted.
pub fn unmounted(record: &K3sRecord) -> Vec<&PathBuf> {
    let Ok(current) = Mounts::current() else { return Vec::new() };
    record
        .mounts
        .iter()
        .filter(|point| current.0.iter().all(|mount| mount.point != **point))
        .collect()
}

fn memory_cgroup() -> Option<String> {
    let read = |path: &str| folder::read(path).ok();
    // Since Linux 6.12, /proc/cgroups lists only the controllers of cgroup v1.
    let is_missing = match read("/sys/fs/cgroup/cgroup.controllers") {
        Some(controllers) => !controllers.split_whitespace().any(|name| name == "memory"),
        None => read("/proc/cgroups")?
            .lines()
            .any(|line| line.starts_with("memory\t") && line.ends_with("\t0")),
    };
    if !is_missing {
        return None;
    }
    let step = match CMDLINE_FILES.into_iter().find_map(|path| Some((path, read(path)?))) {
        // The firmware reads only the first line.
        Some((_, cmdline)) if cmdline.lines().take(1).any(|line| line.contains(MEMORY_CGROUP)) => {
            "Run: sudo reboot".to_owned()
        }
        Some((path, _)) => {
            format!("Run: sudo sed -i '1s/$/ {MEMORY_CGROUP}/' {path} && sudo reboot")
        }
        None => format!("Add {MEMORY_CGROUP} to the kernel's command line, and reboot."),
    };
    Some(format!("The memory cgroup. {step}"))
}
