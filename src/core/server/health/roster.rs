//! Compares the roster that `cluster install` has left on this board with the board's addresses.

use std::net::IpAddr;
use std::path::Path;

use crate::config::CLUSTER_DIR;
use crate::escape::is_plain_word;
use crate::net::local::{is_local, successor_of};
use crate::net::tls::key_list::word_lines;
use crate::text_file;

/// The names and addresses in the installed `boards.txt`, whose format
/// `board::model::pki::roster` owns. They are safe in a shell.
#[derive(Clone, Debug, Default)]
pub struct InstalledRoster {
    /// The name of this board.
    pub this: String,
    /// Each board's name, and the address in its URLs.
    pub boards: Vec<(String, String)>,
}

/// This board no longer has the address at which the others look for it.
#[derive(Clone, Debug)]
pub struct MovedBoard {
    name: String,
    old: IpAddr,
    new: Option<IpAddr>,
}

impl InstalledRoster {
    /// `None` if there is no such file. Blocks on the disk.
    pub fn read() -> Option<InstalledRoster> {
        Some(InstalledRoster::parse(
            &text_file::read(Path::new(CLUSTER_DIR).join("boards.txt")).ok()?,
        ))
    }

    /// Skips all other lines, so that a running member can read a newer release's file.
    pub fn parse(text: &str) -> InstalledRoster {
        let mut roster = InstalledRoster::default();
        for words in word_lines(text) {
            if let ["this", name] = words[..] {
                roster.this = name.to_owned();
            } else if let Some((name, addresses)) = words[0].split_once('=')
                && let Some(address) = addresses.split(',').next()
                && is_plain_word(name)
                && (is_plain_word(address) || address.parse::<IpAddr>().is_ok())
            {
                roster.boards.push((name.to_owned(), address.to_owned()));
            }
        }
        roster
    }

    /// A board that is listed by a host name never counts as moved, because the name follows it.
    pub fn moved(&self) -> Option<MovedBoard> {
        let (name, address) = self.boards.iter().find(|(name, _)| *name == self.this)?;
        let old = address.parse().ok().filter(|address| !is_local(*address))?;
        Some(MovedBoard { name: name.clone(), old, new: successor_of(old) })
    }
}

impl MovedBoard {
    /// The message and the command of the finding, which `bramble status` also prints for a member
    /// that cannot start.
    pub fn advice(&self) -> (String, String) {
        let MovedBoard { name, old, new } = self;
        let problem = format!(
            "This board no longer has the address {old}, at which the members and Kubernetes look for it"
        );
        let Some(new) = new else {
            return (format!("{problem}: check its network."), "ip address".to_owned());
        };
        let message = format!(
            "{problem}: give that address back, or run this where you keep the directory bramble-cluster, adding NAME=ADDRESS for any \
             other board that has moved."
        );
        (message, format!("bramble cluster move {name}={new} --ssh"))
    }
}
