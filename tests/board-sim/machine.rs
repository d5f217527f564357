//! A board's hardware: its card, its disks and its power.
//!
//! While the board is on, this process has the card as its root directory, so the same paths hold
//! for it and for the commands.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, chroot};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use rustix::process::{WaitOptions, fchdir, wait};

use crate::runner::on_new_board;
use crate::systemd::Systemd;

/// The board's only programs. restic is not among them: the volumes have a seeded test of their own.
pub const PATH: &str = "/usr/local/bin";
const HOST_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// A tmpfs in the board's mount namespace, with the images and the mounted card.
const WORK_DIR: &str = "/dev/shm";
const UNITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../systemd");
const LOOP_MAJOR: u32 = 7;
/// Stops a file system without writing its cache or its journal (ioctl_xfs_goingdown(2), which ext4
/// shares).
const SHUTDOWN: libc::Ioctl = 0x8004_587d_u32 as libc::Ioctl;
const WITHOUT_LOG_FLUSH: u32 = 2;

/// Writes an operating system and the package's files to the mounted card.
const INSTALL: &str = r#"
cd root
mkdir -p dev proc run sys mnt/usb mnt/ssd root var/lib/bramble-volumes etc/default etc/systemd/system
mkdir -p usr/bin usr/sbin usr/lib usr/lib64 usr/local/bin usr/local/lib/systemd/system
mkdir -m 1777 tmp var/tmp
ln -s usr/bin usr/sbin usr/lib usr/lib64 .
ln -s $(which cmp cp id sh test timeout useradd) usr/local/bin
touch usr/local/bin/bramble usr/local/bin/systemctl
cp -r "$UNITS"/* usr/local/lib/systemd/system
echo root:x:0:0::/root:/bin/sh >etc/passwd
echo root:x:0: >etc/group
echo 127.0.0.1 localhost >etc/hosts
printf 'LABEL=%s /mnt/%s ext4 nofail 0 2\n' usb usb ssd ssd >etc/fstab
"#;

/// Mounts the host's programs and the kernel's file systems on the card.
const MOUNT_SYSTEM: &str = r#"
cd root
for dir in dev usr/bin usr/sbin usr/lib usr/lib64; do [ ! -d /$dir ] || mount --bind -o ro /$dir $dir; done
mount --bind "$BINARY" usr/local/bin/bramble
mount --bind "$PROGRAM" usr/local/bin/systemctl
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t tmpfs -o mode=755 tmpfs run
cat proc/sys/kernel/random/uuid >run/boot_id
mount --bind run/boot_id proc/sys/kernel/random/boot_id
"#;

/// A storage device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Disk {
    Card,
    Usb,
    Ssd,
}

impl Disk {
    pub fn mount_point(self) -> &'static str {
        match self {
            Disk::Card => "/",
            Disk::Usb => "/mnt/usb",
            Disk::Ssd => "/mnt/ssd",
        }
    }

    /// The disk that holds `path`.
    pub fn holding(path: &Path) -> Disk {
        let holds = |disk: &Disk| path.starts_with(disk.mount_point());
        [Disk::Usb, Disk::Ssd].into_iter().find(holds).unwrap_or(Disk::Card)
    }
}

/// The ways to switch a board off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Off {
    Shutdown,
    PowerCut,
}

pub struct Machine {
    binary: PathBuf,
    program: PathBuf,
    host_root: File,
    /// The root directory of each mounted disk.
    mounted: Vec<File>,
    /// Present while the board is on.
    systemd: Option<Arc<Systemd>>,
    /// The host name at the next boot.
    pub host_name: String,
    /// The disks that the next boot does not mount.
    pub unplugged: BTreeSet<Disk>,
}

impl Machine {
    /// A board that is off, with a new card and no other disk.
    pub fn new(binary: &Path) -> Machine {
        assert_eq!(std::process::id(), 1, "a power cut would kill the processes of others");
        let machine = Machine {
            binary: binary.to_owned(),
            program: std::env::current_exe().unwrap(),
            host_root: File::open("/").unwrap(),
            mounted: Vec::new(),
            systemd: None,
            host_name: "pi1".into(),
            unplugged: BTreeSet::new(),
        };
        machine.shell(&format!(
            "mount -t tmpfs tmpfs {WORK_DIR}; mkdir {WORK_DIR}/root; ip link set lo up"
        ));
        machine.replace(Disk::Card);
        machine
    }

    /// Runs `script` outside the board, which is off.
    fn shell(&self, script: &str) {
        assert!(self.systemd.is_none(), "the board is on");
        let mut shell = Command::new("/bin/sh");
        shell.args(["-ec", script]).current_dir(WORK_DIR).env("PATH", HOST_PATH);
        shell.env("BINARY", &self.binary).env("PROGRAM", &self.program).env("UNITS", UNITS);
        assert!(shell.status().unwrap().success(), "failed: {script}");
    }

    /// Replaces `disk` with an empty one. A card gets a system.
    pub fn replace(&self, disk: Disk) {
        let options = "-J size=4 -E lazy_itable_init,lazy_journal_init,nodiscard";
        self.shell(&format!(
            "rm -f {disk:?}.img; truncate -s 2G {disk:?}.img; mkfs.ext4 -q {options} {disk:?}.img"
        ));
        if disk == Disk::Card {
            self.shell(&format!("mount -o loop Card.img root; ({INSTALL}); umount root"));
        }
    }

    /// Keeps a copy of all disks, to which [`Machine::load_images`] returns.
    pub fn save_images(&self) {
        self.shell("mkdir -p saved; cp --sparse=always *.img saved");
    }

    pub fn load_images(&self) {
        self.shell("rm *.img; cp saved/*.img .");
    }

    /// Mounts the disks, and starts the enabled services.
    pub fn boot(&mut self) {
        self.boot_with("");
    }

    /// Boots with another board's directory `backups` in the place of the USB disk, read-only.
    pub fn boot_with_backups(&mut self, backups: &File) {
        self.unplugged.extend([Disk::Usb, Disk::Ssd]);
        let backups = backups.as_raw_fd();
        self.boot_with(&format!(
            "mount --no-canonicalize --bind -o ro /proc/1/fd/{backups} mnt/usb"
        ));
    }

    fn boot_with(&mut self, further_mounts: &str) {
        let disks = [Disk::Card, Disk::Usb, Disk::Ssd];
        for disk in disks.into_iter().filter(|disk| !self.unplugged.contains(disk)) {
            let point = format!("{WORK_DIR}/root{}", disk.mount_point());
            // Only syncs commit the journal, so a power cut always loses the same changes.
            self.shell(&format!("mount -o loop,noinit_itable,commit=3600 {disk:?}.img {point}"));
            self.mounted.push(File::open(point).unwrap());
        }
        self.shell(&format!("{MOUNT_SYSTEM}{further_mounts}"));
        rustix::system::sethostname(self.host_name.as_bytes()).unwrap();
        chroot(format!("{WORK_DIR}/root")).unwrap();
        std::env::set_current_dir("/root").unwrap();
        self.systemd = Some(Systemd::boot(&self.host_name));
    }

    pub fn systemd(&self) -> &Arc<Systemd> {
        self.systemd.as_ref().expect("the board is on")
    }

    /// Writes all changes to the disks, as the kernel does within half a minute.
    pub fn sync(&self) {
        for disk in &self.mounted {
            rustix::fs::syncfs(disk).unwrap();
        }
    }

    /// Ends all processes, and unmounts the disks.
    pub fn switch_off(&mut self, how: Off) {
        let systemd = self.systemd.take().expect("the board is on");
        if how == Off::Shutdown {
            systemd.shut_down();
        }
        systemd.halt(|| {
            // SAFETY: kill(2) touches no memory. `new` has checked that this is the first process
            // of a namespace, so the signal reaches only the board's processes.
            unsafe { libc::kill(-1, libc::SIGKILL) };
        });
        while wait(WaitOptions::empty()).is_ok() {}
        for disk in self.mounted.drain(..) {
            if how == Off::PowerCut {
                discard_unsynced(&disk);
            }
        }
        fchdir(&self.host_root).unwrap();
        chroot(".").unwrap();
        self.shell("umount -R root");
    }

    /// The command that boots a spare board, which sees only this board's directory `backups`.
    pub fn rehearsal(&self, backups: &Path) -> Command {
        let outside = format!("{WORK_DIR}/root{}", backups.canonicalize().unwrap().display());
        let mut command = on_new_board(&self.program, &self.binary, &["rehearse", &outside]);
        let host_root = self.host_root.try_clone().unwrap();
        let leave_card = move || {
            fchdir(&host_root)?;
            Ok(rustix::process::chroot(c".")?)
        };
        // SAFETY: the closure only makes two system calls, and allocates nothing.
        unsafe { std::os::unix::process::CommandExt::pre_exec(&mut command, leave_card) };
        command.env("PATH", HOST_PATH);
        command
    }
}

fn discard_unsynced(disk: &File) {
    let device = disk.metadata().unwrap().dev();
    assert_eq!(rustix::fs::major(device), LOOP_MAJOR, "this is not one of the board's disks");
    // SAFETY: the request reads one `u32`, which outlives the call.
    let result = unsafe { libc::ioctl(disk.as_raw_fd(), SHUTDOWN, &WITHOUT_LOG_FLUSH) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
}
