//! Parses the kernel's table of mounts, and `/etc/fstab`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// A file system that is mounted, or is configured to be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    pub source: String,
    pub point: PathBuf,
    /// The type of the file system.
    pub kind: String,
    /// The options of the file system, separated by commas.
    pub options: String,
    /// The mount's id; 0 in fstab.
    pub id: u64,
    /// The device number, as `MAJOR:MINOR`; empty in fstab.
    pub device: String,
    /// The directory of the file system that appears at `point`; empty in fstab.
    pub root: PathBuf,
    /// Whether this mount forbids writes, although another of the file system may allow them.
    pub is_read_only: bool,
}

impl Mount {
    /// The kernel's table, from which [`Mount::current`] reads.
    pub const TABLE: &str = "/proc/self/mountinfo";

    /// The current mounts, in the order of mounting. They are read one by one, because a node of
    /// Kubernetes has hundreds.
    pub fn current() -> io::Result<impl Iterator<Item = Mount>> {
        Mount::read(Mount::TABLE.into())
    }

    /// The mounts in a process's `table`.
    pub fn read(table: PathBuf) -> io::Result<impl Iterator<Item = Mount>> {
        let lines = BufReader::new(File::open(table)?).split(b'\n').map_while(Result::ok);
        Ok(lines.filter_map(|line| Mount::from_mountinfo(&line)))
    }

    /// Parses a line of proc_pid_mountinfo(5). Paths need not be UTF-8.
    pub fn from_mountinfo(line: &[u8]) -> Option<Mount> {
        let fields = Vec::from_iter(line.split(|byte| *byte == b' '));
        let [id, _, device, root, point, flags, .., b"-", kind, source, options] = fields[..]
        else {
            return None;
        };
        Some(Mount {
            id: text(id).parse().ok()?,
            device: text(device),
            root: OsString::from_vec(unescape(root)).into(),
            is_read_only: flags.starts_with(b"ro"),
            ..Mount::from_fields([source, point, kind, options])
        })
    }

    /// Parses a line of fstab(5). Returns `None` for a comment or an incomplete line.
    pub fn from_fstab(line: &str) -> Option<Mount> {
        let mut fields = line.split_ascii_whitespace().map(str::as_bytes);
        let source = fields.next().filter(|source| !source.starts_with(b"#"))?;
        Some(Mount::from_fields([
            source,
            fields.next()?,
            fields.next()?,
            fields.next().unwrap_or_default(),
        ]))
    }

    fn from_fields([source, point, kind, options]: [&[u8]; 4]) -> Mount {
        Mount {
            source: text(source),
            point: OsString::from_vec(unescape(point)).into(),
            kind: text(kind),
            options: text(options),
            ..Mount::default()
        }
    }

    /// Whether an access can wait for another machine, or for a mount on demand.
    pub fn is_remote(&self) -> bool {
        let kinds = ["nfs", "nfs4", "cifs", "smb3", "ceph", "9p", "autofs", "fuse"];
        kinds.contains(&self.kind.as_str()) || self.kind.starts_with("fuse.")
    }
}

fn text(field: &[u8]) -> String {
    String::from_utf8_lossy_owned(unescape(field))
}

/// Both tables write a space, a tab, a newline and a backslash in octal, as in `\040`.
fn unescape(mut field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let (byte, rest) = match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                ((high & 7) << 6 | (middle & 7) << 3 | (low & 7), rest)
            }
            [byte, rest @ ..] => (*byte, rest),
            [] => return bytes,
        };
        bytes.push(byte);
        field = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_tables_have_four_escapes() {
        let listed =
            Mount::from_fstab(r" my\040disk /a\040b\011c\012d\134040 ext4 rw,lazytime 0 2")
                .unwrap();
        assert_eq!(listed.point, PathBuf::from("/a b\tc\nd\\040"));
        assert_eq!(
            [&listed.source, &listed.kind, &listed.options],
            ["my disk", "ext4", "rw,lazytime"]
        );
        let line =
            br"52 32 7:2 / /a\040b\011c\012d\134040 ro shared:1 - ext4 my\040disk rw,lazytime";
        assert_eq!(
            Mount::from_mountinfo(line),
            Some(Mount {
                id: 52,
                device: "7:2".into(),
                root: "/".into(),
                is_read_only: true,
                ..listed
            })
        );
    }

    #[test]
    fn source_may_be_empty_and_a_path_need_not_be_utf_8() {
        let mount = Mount::from_mountinfo(b"1 0 0:9 / /\xff rw - tmpfs  rw").unwrap();
        assert_eq!(mount.point.into_os_string().into_vec(), b"/\xff");
        assert_eq!([mount.source, mount.kind, mount.options], ["", "tmpfs", "rw"]);
    }
}
