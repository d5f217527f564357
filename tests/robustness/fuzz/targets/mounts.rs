//! The kernel's table of mounts, and `/etc/fstab`. Input: a line of either, which also serves as
//! the path of a mount.

use std::os::unix::ffi::OsStrExt;

use bramble_core::host::Mount;

pub fn run(data: &[u8]) {
    Mount::from_mountinfo(data);
    Mount::from_fstab(&String::from_utf8_lossy(data));

    let path = [b"/", data].concat();
    let field = escaped(&path, b" \t\n\\");
    let line =
        [b"7 1 8:1 ", &field[..], b" ", &field, b" rw shared:1 - ext4 ", &field, b" rw"].concat();
    let mount = Mount::from_mountinfo(&line).expect("the kernel writes such a line");
    assert_eq!(mount.point.as_os_str().as_bytes(), path);
    assert_eq!(mount.root, mount.point);
    assert_eq!((mount.id, mount.kind.as_str()), (7, "ext4"));

    if let Ok(field) = String::from_utf8(escaped(&path, b" \t\n\\\r\x0c")) {
        let listed =
            Mount::from_fstab(&format!("{field}\t{field} ext4 rw 0 2")).expect("it is complete");
        assert_eq!((listed.source, listed.point), (mount.source, mount.point));
    }
}

/// Writes each of the `special` bytes in octal.
fn escaped(text: &[u8], special: &[u8]) -> Vec<u8> {
    let escape = |byte: &u8| {
        if special.contains(byte) { format!("\\{byte:03o}").into_bytes() } else { vec![*byte] }
    };
    text.iter().flat_map(escape).collect()
}
