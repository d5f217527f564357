//! systemd's variables, in a file and in a unit. Input: the text of either, which also serves as
//! the value of a variable.

use bramble_commands::ctl::environment::{in_file, in_unit};

pub fn run(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    for (name, _) in in_file(&text) {
        assert!(!name.contains(['=', '\n']) && !name.starts_with(['#', ';']), "{name:?}");
    }
    for (name, _) in in_unit(&text) {
        assert!(!name.contains('='), "{name:?}");
    }

    // A quoted value is read back whole, and does not affect the next variable.
    let expected = [("A".to_owned(), text.to_string()), ("B".to_owned(), "b".to_owned())];
    let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
    assert_eq!(in_file(&format!("A=\"{quoted}\"\nB=b")), expected);
    let on_one_line = quoted.replace('\n', "\\n").replace('\r', "\\r");
    assert_eq!(in_unit(&format!("Environment=\"A={on_one_line}\"\nEnvironment=B=b")), expected);
    if !text.contains('\'') {
        assert_eq!(in_file(&format!("A='{text}'\nB=b")), expected);
    }
}
