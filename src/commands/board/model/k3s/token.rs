//! Decides whether k3s's token and CAs fit the store, and which token to keep. It performs no I/O.
//!
//! The token's password names and decrypts the store's bootstrap data. The token also has the hash
//! of the CA that k3s has extracted from that data. k3s exits if either belongs to another cluster.

use bramble_core::server::bootstrap_key;

/// The cluster identifiers derived from a token, without its password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The key of the bootstrap data that it decrypts.
    pub key: String,
    ca_hash: Option<String>,
}

/// The tokens on a board.
#[derive(Clone, Debug, Default)]
pub struct Tokens {
    /// The token of k3s's settings, which overrides the file.
    pub configured: Option<Token>,
    /// The token in k3s's directory. k3s rewrites it at each successful start.
    pub file: Option<Token>,
    /// The token that backups carry.
    pub carried: Option<Token>,
    /// Whether k3s's directory has CAs.
    pub has_cas: bool,
}

/// Whether k3s can start on the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fit {
    /// The store holds no cluster of k3s, so any token fits.
    NoCluster,
    Fits,
    /// k3s's files do not fit, but the board has a token that does.
    Recoverable,
    /// k3s's settings name a token that does not fit.
    Overridden,
    /// The board has no token that fits.
    Lost,
}

/// The changes to k3s's files that let it start on another state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The carried token replaces k3s's.
    pub writes_token: bool,
    /// k3s's CAs and keys are moved aside, so that it extracts them again.
    pub resets_cas: bool,
}

impl Token {
    /// `None` for a blank text.
    pub fn parse(text: &[u8]) -> Option<Token> {
        let text = Some(text.trim_ascii()).filter(|text| !text.is_empty())?;
        let ca_hash = str::from_utf8(text)
            .ok()
            .and_then(|text| Some(text.strip_prefix("K10")?.split_once("::")?.0.to_owned()));
        Some(Token { key: bootstrap_key(text), ca_hash })
    }

    /// Whether both have the same password or, as after a rotation, the same CA.
    pub fn is_of_same_cluster(&self, other: &Token) -> bool {
        self.key == other.key || self.ca_hash.is_some() && self.ca_hash == other.ca_hash
    }
}

impl Tokens {
    /// `store` is the key of the store's bootstrap data. `is_proven` says that k3s runs on the
    /// store.
    pub fn fit(&self, store: Option<&str>, is_proven: bool) -> Fit {
        let [configured, file, carried] = self.fitting(store);
        let has_other_cas =
            self.has_cas && !is_proven && (!file || carried && self.have_different_cas());
        if store.is_none() {
            Fit::NoCluster
        } else if self.configured.is_some() && !configured {
            Fit::Overridden
        } else if (configured || file) && !has_other_cas {
            Fit::Fits
        } else if configured || carried {
            Fit::Recoverable
        } else {
            Fit::Lost
        }
    }

    /// Whether backups are to carry k3s's token from now on. A token that fits yields only to
    /// another that does.
    pub fn replaces_carried(&self, store: Option<&str>, is_proven: bool) -> bool {
        let [_, file, carried] = self.fitting(store);
        !carried || file && (is_proven || !self.have_different_cas())
    }

    /// The changes for a state whose bootstrap data has the key `store`, and which carries
    /// `self.carried`. `is_extracted` says that k3s's CAs and keys come from that very data. After
    /// a key rotation they do not, although the token is the same.
    pub fn recovery(&self, store: Option<&str>, is_extracted: bool) -> Recovery {
        let [configured, file, carried] = self.fitting(store);
        let writes_token =
            self.carried.is_some() && self.carried != self.file && (carried || !file);
        Recovery { writes_token, resets_cas: writes_token || !is_extracted && (configured || file) }
    }

    fn fitting(&self, store: Option<&str>) -> [bool; 3] {
        [&self.configured, &self.file, &self.carried]
            .map(|token| token.as_ref().is_some_and(|token| Some(&*token.key) == store))
    }

    /// An installation with a fixed password has that of the last one, but new CAs.
    fn have_different_cas(&self) -> bool {
        let [file, carried] =
            [&self.file, &self.carried].map(|token| token.as_ref()?.ca_hash.as_ref());
        file.zip(carried).is_some_and(|(file, carried)| file != carried)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_and_ca_must_both_fit() {
        const RIGHT: &str = "K10ca::server:right\n";
        const WRONG: &str = "K10new::server:wrong";
        const NEW_CA: &str = "K10new::server:right";
        let store = bootstrap_key(b"right");
        for (texts, is_proven, fit, replaces_carried) in [
            (["", RIGHT, WRONG], false, Fit::Fits, true),
            (["right", "", RIGHT], false, Fit::Fits, false),
            (["", "", RIGHT], false, Fit::Recoverable, false),
            (["", WRONG, RIGHT], true, Fit::Recoverable, false),
            (["right", NEW_CA, RIGHT], false, Fit::Recoverable, false),
            (["", NEW_CA, RIGHT], true, Fit::Fits, true),
            (["wrong", RIGHT, RIGHT], true, Fit::Overridden, true),
            (["", WRONG, " "], false, Fit::Lost, true),
        ] {
            let [configured, file, carried] = texts.map(|text| Token::parse(text.as_bytes()));
            let tokens = Tokens { has_cas: file.is_some(), configured, file, carried };
            assert_eq!(tokens.fit(Some(&store), is_proven), fit, "{texts:?}");
            assert_eq!(
                tokens.replaces_carried(Some(&store), is_proven),
                replaces_carried,
                "{texts:?}"
            );
        }
    }
}
