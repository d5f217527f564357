//! The boards of a cluster, and the file that lists them:
//!
//! ```text
//! bramble-cluster 2          the format version
//! generation 3               missing in version 1, where it is 0
//! this pi2                   only in a board's folder
//! pi1=pi1 founder
//! pi2=10.0.0.2,10.0.1.2
//! pi4=pi4.local replaces=pi3
//! ```
//!
//! Names and addresses end up in paths, unit files, shell commands and YAML. [`RosterEntry::parse`]
//! admits only host names and IP addresses, which need no escaping in any of them.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::Path;

use bramble_core::go::quote;
use bramble_core::net::tls::key_list::word_lines;

use crate::board::machine::folder::{self, CA_CERT, CA_KEY, HISTORY, ISSUED, REVOKED, ROSTER};
use crate::terminal::{CommandError, failure};

/// The port on which every board serves clients.
pub const CLIENT_PORT: u16 = 2379;
/// The port on which every board serves its peers.
pub const PEER_PORT: u16 = 2380;
const MAGIC: &str = "bramble-cluster";
/// Longest board name, in bytes: the limit of a certificate's common name (RFC 5280, appendix A.1).
pub(crate) const MAX_NAME_BYTES: usize = 64;
/// Most boards in a roster, and most addresses of a board.
const MAX_COUNT: usize = 32;

/// A machine that runs one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RosterEntry {
    /// The name of the member and of its folder.
    pub name: String,
    /// Host names or IP addresses, at least one. URLs use the first, and the certificate has all.
    pub addresses: Vec<String>,
    /// Whether `init` has chosen this board to found the cluster. Any other needs a confirmation
    /// for that.
    pub is_founder: bool,
    /// The names of the dead members that this board removes before it joins.
    pub replaces: Vec<String>,
}

/// The boards of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// In the order in which they were added.
    pub boards: Vec<RosterEntry>,
}

/// The contents of the file.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RosterFile {
    pub roster: Roster,
    /// The board whose folder holds the file. `None` in the CA's directory.
    pub this: Option<RosterEntry>,
    /// Counts the moves, removals and revocations. A folder with a lower generation is outdated.
    pub generation: u64,
}

impl RosterEntry {
    /// Parses `NAME` or `NAME=ADDRESS[,ADDRESS...]`.
    pub fn parse(text: &str) -> Result<RosterEntry, String> {
        let (name, addresses) = text.split_once('=').unwrap_or((text, text));
        if !RosterEntry::is_name(name) {
            return Err(format!(
                "{} is not a valid board name: use a host name of up to 64 characters",
                quote(name)
            ));
        }
        let mut board = RosterEntry {
            name: name.to_owned(),
            addresses: Vec::new(),
            is_founder: false,
            replaces: Vec::new(),
        };
        for address in addresses.split(',') {
            if board.addresses.len() == MAX_COUNT {
                return Err(format!("{name} has more than {MAX_COUNT} addresses"));
            }
            board.addresses.push(parse_address(address)?);
        }
        Ok(board)
    }

    /// Whether `text` can name a board, and so a folder beside the CA's files.
    pub(crate) fn is_name(text: &str) -> bool {
        let lowercase = text.to_ascii_lowercase();
        let is_reserved = [CA_CERT, CA_KEY, ROSTER, HISTORY, ISSUED, REVOKED]
            .iter()
            .any(|file| lowercase.starts_with(file));
        is_host_name(text) && text.len() <= MAX_NAME_BYTES && !is_reserved
    }

    /// The board as [`RosterEntry::parse`] reads it.
    pub(crate) fn argument(&self) -> String {
        format!("{}={}", self.name, self.addresses.join(","))
    }

    /// The board's `host:port`.
    pub fn authority(&self, port: u16) -> String {
        let host = &self.addresses[0];
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// The board's URL for [`CLIENT_PORT`] or [`PEER_PORT`].
    pub fn url(&self, port: u16) -> String {
        format!("https://{}", self.authority(port))
    }
}

/// Whether `text` is a host name by RFC 1123, or an IPv4 address.
fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..64).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    text.len() < 254 && text.split('.').all(is_label)
}

/// Returns the canonical form of an address at which other machines can reach a board.
pub(crate) fn parse_address(text: &str) -> Result<String, String> {
    let (address, is_remote) = match text.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) => (ip.to_string(), !ip.is_loopback() && !ip.is_unspecified() && !ip.is_multicast()),
        // A mistyped IPv4 address is no host name.
        Err(_) if is_host_name(text) && text.bytes().any(|byte| byte.is_ascii_alphabetic()) => {
            (text.to_ascii_lowercase(), !text.eq_ignore_ascii_case("localhost"))
        }
        Err(_) => {
            return Err(format!(
                "{} is not a host name or an IP address: give it without scheme and port",
                quote(text)
            ));
        }
    };
    if is_remote {
        Ok(address)
    } else {
        Err(format!("other boards cannot connect to {address}: use the board's own address"))
    }
}

impl Roster {
    /// Appends a board whose name and addresses no other board has.
    pub fn push(&mut self, board: RosterEntry) -> Result<(), String> {
        if self.boards.len() == MAX_COUNT {
            return Err(format!("a cluster has at most {MAX_COUNT} boards"));
        }
        for other in &self.boards {
            if other.name.eq_ignore_ascii_case(&board.name) {
                return Err(format!(
                    "there already is a board named {}, at {}",
                    other.name, other.addresses[0]
                ));
            }
            if let Some(address) =
                board.addresses.iter().find(|address| other.addresses.contains(address))
            {
                return Err(format!(
                    "{} and {} have the same address, {address}",
                    other.name, board.name
                ));
            }
        }
        self.boards.push(board);
        Ok(())
    }

    /// The board with this name.
    pub fn get(&self, name: &str) -> Option<&RosterEntry> {
        self.boards.iter().find(|board| board.name == name)
    }

    /// Joins one text per board with `separator`.
    pub fn join(&self, separator: &str, text: &dyn Fn(&RosterEntry) -> String) -> String {
        self.boards.iter().map(text).collect::<Vec<_>>().join(separator)
    }

    /// The text of the file, for the folder of `this` board or for the CA's directory.
    pub fn to_text(&self, this: Option<&RosterEntry>, generation: u64) -> String {
        let mut text = format!("{MAGIC} 2\ngeneration {generation}\n");
        if let Some(this) = this {
            _ = writeln!(text, "this {}", this.name);
        }
        for RosterEntry { name, addresses, is_founder, replaces } in &self.boards {
            _ = write!(
                text,
                "{name}={}{}",
                addresses.join(","),
                if *is_founder { " founder" } else { "" }
            );
            for dead in replaces {
                _ = write!(text, " replaces={dead}");
            }
            text.push('\n');
        }
        text
    }
}

impl RosterFile {
    /// Reads the file in `dir`.
    pub(crate) fn read(dir: &Path) -> Result<RosterFile, CommandError> {
        let path = dir.join(ROSTER);
        let Some(text) = folder::read_if_exists(&path)? else {
            return Err(failure(format!("{} does not exist", path.display()))
                .hint("name a directory from `bramble cluster init`"));
        };
        RosterFile::parse(&text)
            .map_err(|why| failure(format!("cannot use {}: {why}", path.display())))
    }

    /// The text of the file.
    pub fn to_text(&self) -> String {
        self.roster.to_text(self.this.as_ref(), self.generation)
    }

    /// Parses the text of the file. The error follows "cannot use FILE:".
    pub fn parse(text: &str) -> Result<RosterFile, String> {
        let mut lines = word_lines(text);
        let has_generation = match lines.next().as_deref() {
            Some([MAGIC, "1"]) => false,
            Some([MAGIC, "2"]) => true,
            Some([MAGIC, _]) => {
                return Err("a newer release wrote it: upgrade Bramble on this machine".into());
            }
            _ => {
                return Err(format!(
                    "it does not start with \"{MAGIC}\" and a version: put a good copy back"
                ));
            }
        };
        let mut file = RosterFile::default();
        let mut this = None;
        for words in lines {
            match words[..] {
                ["this", name] => this = Some(name),
                ["generation", number] if has_generation => {
                    file.generation = number
                        .parse()
                        .map_err(|_| format!("the generation {} is no number", quote(number)))?;
                }
                _ => file.roster.push(parse_board_line(&words)?)?,
            }
        }
        if let Some(name) = this {
            let board = file
                .roster
                .get(name)
                .ok_or_else(|| format!("it has no line for this board, {}", quote(name)))?;
            file.this = Some(board.clone());
        }
        Ok(file)
    }
}

fn parse_board_line(words: &[&str]) -> Result<RosterEntry, String> {
    let mut board = RosterEntry::parse(words[0])?;
    for &word in &words[1..] {
        match word.strip_prefix("replaces=") {
            Some(dead) if is_host_name(dead) => board.replaces.push(dead.to_owned()),
            None if word == "founder" => board.is_founder = true,
            _ => return Err(format!("unknown word {} in the line of {}", quote(word), board.name)),
        }
    }
    Ok(board)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_written_as_format_2() {
        let text = "bramble-cluster 1\nthis pi4\npi1=pi1 founder\npi2=fd00::2,10.0.1.2\npi4=pi4.local replaces=pi3 replaces=pi4\n";
        let RosterFile { roster, this, .. } = RosterFile::parse(text).unwrap();
        let converted = text.replace("cluster 1\n", "cluster 2\ngeneration 0\n");
        assert_eq!(RosterFile::parse(text).unwrap().to_text(), converted);
        assert_eq!(
            roster.join(" ", &|board| board.url(1)),
            "https://pi1:1 https://[fd00::2]:1 https://pi4.local:1"
        );
        assert!(roster.boards[0].is_founder && this.unwrap().replaces == ["pi3", "pi4"]);
    }

    #[test]
    fn format_2_round_trips() {
        let text = "bramble-cluster 2\ngeneration 3\nthis generation\nthis=pi1 founder\ngeneration=10.0.0.2\n";
        let file = RosterFile::parse(text).unwrap();
        assert_eq!((file.generation, file.to_text().as_str()), (3, text));
    }

    #[test]
    fn damaged_files_are_rejected() {
        let cases = [
            ("", "does not start with \"bramble-cluster\""),
            ("pi1=pi1\n", "does not start with \"bramble-cluster\""),
            ("bramble-cluster 3\n", "a newer release wrote it"),
            ("bramble-cluster 2\ngeneration x\n", "the generation \"x\" is no number"),
            ("bramble-cluster 1\ngeneration 1", "unknown word \"1\""),
            ("bramble-cluster 1\nthis pi2\npi1=pi1", "no line for this board, \"pi2\""),
            ("bramble-cluster 1\npi1=10.0.0.", "\"10.0.0.\" is not a host name"),
            ("bramble-cluster 1\npi1=pi1 replaces=$x", "unknown word \"replaces=$x\""),
        ];
        for (text, cause) in cases {
            let error = RosterFile::parse(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
