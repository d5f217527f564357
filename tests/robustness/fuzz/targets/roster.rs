//! Fuzzes the list of a cluster's boards. Input: the contents of `boards.txt`.

use bramble_commands::ctl::roster::{PEER_PORT, RosterFile};
use bramble_core::config::Url;

pub fn run(data: &[u8]) {
    let file = match RosterFile::parse(&String::from_utf8_lossy(data)) {
        Ok(parsed) => parsed,
        Err(why) => {
            return assert!(!why.contains(char::is_control), "a control character in {why:?}");
        }
    };
    for board in &file.roster.boards {
        // These words go unescaped into paths, unit files, shell commands and YAML.
        for word in [&board.name].into_iter().chain(&board.addresses).chain(&board.replaces) {
            let is_plain =
                word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:-".contains(&byte));
            assert!(is_plain && !word.is_empty() && !word.starts_with(['.', '-']), "{word:?}");
        }
        assert!(
            Url::parse(&board.url(PEER_PORT)).is_ok(),
            "the server rejects the URL of {board:?}"
        );
    }
    assert_eq!(RosterFile::parse(&file.to_text()), Ok(file));
}
