//! Unwraps stored values with the keys of this machine's API server, or of the backups.
//!
//! A command always decrypts what it needs for a decision. It shows a decrypted value only with
//! `--show-secrets`.

use std::borrow::Cow;

use bramble_core::backup::read_headers;
use bramble_core::kube_value::{self, Unreadable, encryption_provider};
use serde_json::Value;

use super::View;
use super::decode::{Undecodable, decode};
use super::names::Name;
use crate::board::model::board::Board;
use crate::board::model::k3s::api_server;
use crate::board::model::k3s::keyring::Keyring;
use crate::board::operation::check_target;
use crate::frontend::flags::CommandLine;
use crate::frontend::saved_state::{destination, print_warnings};

impl View {
    /// Notes where the keys are. Only the first value that needs them makes the view read them.
    pub(super) fn locate_keys(&self, line: &CommandLine) {
        self.key_endpoints.set(Some(line.flags.endpoint_list()));
        if self.show_secrets {
            self.locate_carried_keys(line);
        }
    }

    /// Lets the view fall back on the keys that the scheduled backups carry.
    pub(super) fn locate_carried_keys(&self, line: &CommandLine) {
        self.key_backups.set(destination(self.backup.as_deref(), line).ok());
    }

    /// Reads the keys of the API server that uses the store at `endpoints`. Those of a stopped API
    /// server stay valid.
    pub(super) fn load_keyring(&self, endpoints: &[String]) {
        if check_target(endpoints).is_ok()
            && let Some(keyring) =
                api_server::keyring(endpoints, Board::inspect_k3s().ok().as_ref())
        {
            self.keyring.replace(Some(keyring));
        }
    }

    /// The encoded object in the `stored` value of `name`.
    pub(super) fn unwrap<'v>(
        &self,
        name: &Name,
        stored: &'v [u8],
    ) -> Result<Cow<'v, [u8]>, Unreadable> {
        kube_value::unwrap(stored, || self.decrypt(name, stored))
    }

    /// The same, for a value that will be printed.
    pub(super) fn unwrap_to_show<'v>(
        &self,
        name: &Name,
        stored: &'v [u8],
    ) -> Result<Cow<'v, [u8]>, Unreadable> {
        let decrypt = || if self.show_secrets { self.decrypt(name, stored) } else { None };
        kube_value::unwrap(stored, decrypt)
    }

    /// The object in the `stored` value of `name`, for a decision.
    pub(super) fn decode(&self, name: &Name, stored: &[u8]) -> Result<Value, Undecodable> {
        decode(&self.unwrap(name, stored)?)
    }

    /// Decrypts with one of the API server's keys, or else with one that a backup carries.
    pub(super) fn decrypt(&self, name: &Name, stored: &[u8]) -> Option<Vec<u8>> {
        if encryption_provider(stored)?.starts_with("kms:") {
            return None;
        }
        if let Some(endpoints) = self.key_endpoints.take() {
            self.load_keyring(&endpoints);
        }
        let decrypt = |keyring: &Keyring| keyring.decrypt(&name.key(&self.prefix), stored);
        let with_present_keys = self.keyring.borrow().as_ref().and_then(decrypt);
        with_present_keys.or_else(|| decrypt(&self.carried_keys.borrow())).or_else(|| {
            let backups = self.key_backups.take()?;
            let mut carried = self.carried_keys.borrow_mut();
            for full in backups.backups().unwrap_or_default() {
                match read_headers(&backups, &full, self.identities().ok()?) {
                    Ok(headers) => carried.add_carried(&headers.attachments),
                    Err(fault) => print_warnings(&[fault.to_string()]),
                }
            }
            decrypt(&carried)
        })
    }
}
