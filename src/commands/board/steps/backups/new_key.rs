//! Creates the key of the backups, and hands it to the owner.
//!
//! The secret key is never written to a file, or to an output that may be redirected to one. Nothing
//! is encrypted to it until the owner has entered it again.

use std::fs::File;
use std::io::{self, Write as _};

use bramble_core::backup::{Destination, Recipient, SecretKey, is_missing};
use bramble_core::escape;

use crate::terminal::{Result, ask, failure, wrap_for};

const PROMPT: &str = "Paste the key from your saved copy: ";

/// Fails if `destination` has encrypted backups of any board, or cannot be listed. The owner would
/// save a new key over the only one that opens them.
pub fn check_may_offer(destination: &Destination) -> Result<()> {
    let is_new = matches!(destination, Destination::Directory(dir) if is_missing(dir));
    if is_new || !destination.backups()?.iter().any(|backup| backup.is_encrypted) {
        return Ok(());
    }
    Err(failure(format!("{destination} already has encrypted backups, which a new key would not open")).remedy(
        "Keep their key.txt. On a new card, first give that place and --identity key.txt to `sudo bramble restore`. To only \
         send further backups there, give `sudo bramble backup` --recipient with the public key, which `age-keygen -y key.txt` \
         prints, or --no-encryption",
    ))
}

/// Like [`check_may_offer`], for a command that continues without a key. It prints the reason.
pub fn may_offer(destination: &Destination) -> bool {
    let checked = check_may_offer(destination);
    if let Err(reason) = &checked {
        println_escaped!("Note: {reason}.");
    }
    checked.is_ok()
}

/// Shows a new secret key for the backups in `place`, and returns its public key once the owner has
/// entered the secret one. Returns `None` after an empty line or the end of the input.
/// `if_declined` completes the sentence "Press Enter alone to ...". Fails without a terminal.
/// The place must have passed [`check_may_offer`].
pub fn offer(place: &str, if_declined: &str) -> Result<Option<Recipient>> {
    let key = SecretKey::generate();
    let lines = [
        format!(
            "The backups in {} leave this board, so they need encryption to carry Kubernetes's keys. This is their new secret key:",
            escape::text(place)
        ),
        format!("\n{}\n", key.reveal()),
        "Save that line as key.txt, in two places away from this board, such as a password manager. The board keeps no copy, and no \
         backup can be restored without it."
            .to_owned(),
        format!("Press Enter alone to {if_declined}."),
    ];
    show(&lines)
        .map_err(|error| failure(format!("cannot show the new key on the terminal: {error}")))?;
    loop {
        let answer = ask(PROMPT)?;
        if answer.is_empty() {
            return Ok(None);
        }
        if answer == key.reveal() {
            let recipient = key.recipient();
            println_escaped!("The key is right. Its public key, for --recipient, is {recipient}");
            return Ok(Some(recipient));
        }
        eprintln_lossy!("That is not the key above.");
    }
}

fn show(lines: &[String]) -> io::Result<()> {
    let mut terminal = File::options().write(true).open("/dev/tty")?;
    for line in lines {
        let text = wrap_for(&terminal, line, 0);
        writeln!(terminal, "{text}")?;
    }
    Ok(())
}
