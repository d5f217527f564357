//! Reads kube-apiserver's `EncryptionConfiguration`, and converts values as the API server would.

use std::borrow::Cow;
use std::path::PathBuf;

use aes::cipher::array::Array;
use aes::cipher::{BlockModeDecrypt, BlockModeEncrypt, KeyInit, KeyIvInit, StreamCipher};
use aes::{Aes128Dec, Aes128Enc, Aes192Dec, Aes192Enc, Aes256Dec, Aes256Enc};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bramble_core::backup::Attachment;
use bramble_core::config::yaml::{self, Node};
use bramble_core::kube_value::{self, ENCRYPTED, Unreadable, is_encrypted, is_plain_text};
use bramble_core::text_file;
use poly1305::Poly1305;
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::rand::SystemRandom;
use salsa20::XSalsa20;
use serde_json::{Map, Value};

use super::config::{Settings, split_flag};

/// The provider that stores values without encryption.
pub const IDENTITY: &str = "identity";
/// The flag of kube-apiserver that names the configuration.
pub const CONFIG_FLAG: &str = "encryption-provider-config";

/// The owner's configuration that k3s's `settings` pass to the API server.
pub fn named_by(settings: &Settings) -> Option<PathBuf> {
    let arguments = settings.list("kube-apiserver-arg", None);
    let mut flags = arguments.iter().map(|argument| split_flag(&argument.value));
    flags.rfind(|(name, _)| *name == CONFIG_FLAG).map(|(_, path)| path.into())
}

/// The rules of one configuration file. The default encrypts nothing.
#[derive(Clone, Default)]
pub struct Keyring {
    rules: Vec<Rule>,
}

#[derive(Clone)]
struct Rule {
    /// Names such as `secrets`, and patterns such as `*.example.com`.
    resources: Vec<String>,
    /// The API server writes with the first.
    keys: Vec<Key>,
}

/// One of a provider's keys.
#[derive(Clone)]
pub struct Key {
    /// [`IDENTITY`], or the prefix of the key's values, such as `aescbc:v1:key1`.
    pub provider: String,
    /// Empty if another service keeps it.
    secret: Vec<u8>,
}

impl Keyring {
    /// Parses YAML or JSON. There is no error text, because it could quote a key.
    pub fn parse(file: &str) -> Option<Keyring> {
        let document = to_json(yaml::parse(file).ok()?.0);
        let rule = |rule: &Value| Rule {
            resources: items(&rule["resources"])
                .iter()
                .map(|resource| text(resource).to_owned())
                .collect(),
            keys: items(&rule["providers"])
                .iter()
                .filter_map(Value::as_object)
                .flatten()
                .flat_map(|(kind, settings)| keys(kind, settings))
                .collect(),
        };
        Some(Keyring { rules: document["resources"].as_array()?.iter().map(rule).collect() })
    }

    /// Adds the keys of the configurations among a backup's `files`.
    pub fn add_carried(&mut self, files: &[Attachment]) {
        let parse = |file: &Attachment| Keyring::parse(&text_file::decode(file.contents()));
        self.rules.extend(files.iter().filter_map(parse).flat_map(|keyring| keyring.rules));
    }

    /// The keys with which the API server reads `resource` of the API `group`. It writes with the
    /// first. Those of another resource may have the same names.
    pub fn keys_for(&self, resource: &str, group: &str) -> Vec<Key> {
        // The name of a custom resource has its group already.
        let plural = resource.split('.').next().unwrap_or_default();
        let keys_of = |wanted: (&str, &str)| {
            // A pattern without a group means the core one, so `deployments` covers nothing.
            let is_wanted =
                |pattern: &String| pattern.split_once('.').unwrap_or((pattern, "")) == wanted;
            let rules = self.rules.iter().filter(|rule| rule.resources.iter().any(is_wanted));
            Vec::from_iter(rules.flat_map(|rule| rule.keys.clone()))
        };
        // The most specific pattern counts, with all the rules that have it.
        let mut by_pattern = [(plural, group), ("*", group), ("*", "*")].into_iter().map(keys_of);
        by_pattern.find(|keys| !keys.is_empty()).unwrap_or_else(|| vec![Key::identity()])
    }

    /// The configured provider whose prefix the `stored` value has.
    pub fn provider_of(&self, stored: &[u8]) -> Option<&str> {
        self.keys()
            .filter(|key| stored.starts_with(&key.prefix()))
            .map(|key| key.provider.as_str())
            .max_by_key(|provider| provider.len())
    }

    /// The encoded object in the `stored` value of the store's key `path`.
    pub fn unwrap<'v>(&self, path: &str, stored: &'v [u8]) -> Result<Cow<'v, [u8]>, Unreadable> {
        kube_value::unwrap(stored, || self.decrypt(path, stored))
    }

    /// The plain text of that value, which may be compressed, if one of the keys opens it.
    pub fn decrypt(&self, path: &str, stored: &[u8]) -> Option<Vec<u8>> {
        self.keys().find_map(|key| key.decrypt(path, stored))
    }

    /// The key with which that value was written, if it can be used here.
    pub fn key_of(&self, path: &str, stored: &[u8]) -> Option<Key> {
        if !is_encrypted(stored) {
            return Some(Key::identity());
        }
        self.keys().find(|key| key.decrypt(path, stored).is_some()).cloned()
    }

    /// Whether the API server can decrypt that value, if it is encrypted.
    pub fn can_read(&self, path: &str, stored: &[u8]) -> bool {
        !is_encrypted(stored) || self.keys().any(|key| key.can_read(path, stored))
    }

    fn keys(&self) -> impl Iterator<Item = &Key> {
        self.rules.iter().flat_map(|rule| &rule.keys)
    }
}

impl Key {
    pub fn identity() -> Key {
        Key { provider: IDENTITY.to_owned(), secret: Vec::new() }
    }

    /// Whether the API server reads the `stored` value of the store's key `path` with this key. Of
    /// a key that cannot be tried here, the name must suffice.
    pub fn can_read(&self, path: &str, stored: &[u8]) -> bool {
        match (self.kind(), self.secret.len()) {
            (IDENTITY, _) => !is_encrypted(stored),
            ("kms", _) | ("aesgcm", 24) => stored.starts_with(&self.prefix()),
            _ => self.decrypt(path, stored).is_some(),
        }
    }

    /// The value to store under `path` for an encoded `object`. It is not compressed. `None` if the
    /// key cannot be used here.
    pub fn wrap(&self, path: &str, object: &[u8]) -> Option<Vec<u8>> {
        let secret = &self.secret;
        let nonce: [u8; 24] = ring::rand::generate(&SystemRandom::new()).ok()?.expose();
        let sealed = match (self.kind(), secret.len()) {
            (IDENTITY, _) => return Some(object.to_vec()),
            ("aescbc", 16) => seal_cbc::<cbc::Encryptor<Aes128Enc>>(secret, &nonce[..16], object),
            ("aescbc", 24) => seal_cbc::<cbc::Encryptor<Aes192Enc>>(secret, &nonce[..16], object),
            ("aescbc", _) => seal_cbc::<cbc::Encryptor<Aes256Enc>>(secret, &nonce[..16], object),
            ("aesgcm", _) => seal_gcm(secret, *nonce.first_chunk()?, path, object),
            ("secretbox", _) => seal_secretbox(secret, &nonce, object),
            _ => None,
        };
        Some([self.prefix(), sealed?].concat())
    }

    fn decrypt(&self, path: &str, stored: &[u8]) -> Option<Vec<u8>> {
        let secret = &self.secret;
        let sealed = stored.strip_prefix(&self.prefix()[..])?;
        let plain = match (self.kind(), secret.len()) {
            ("aescbc", 16) => open_cbc::<cbc::Decryptor<Aes128Dec>>(secret, sealed),
            ("aescbc", 24) => open_cbc::<cbc::Decryptor<Aes192Dec>>(secret, sealed),
            ("aescbc", _) => open_cbc::<cbc::Decryptor<Aes256Dec>>(secret, sealed),
            ("aesgcm", _) => open_gcm(secret, path, sealed),
            ("secretbox", _) => open_secretbox(secret, sealed),
            _ => None,
        };
        // aescbc is not authenticated, and another key may have the same name.
        plain.filter(|plain| is_plain_text(plain))
    }

    /// The name of the provider alone, such as `aescbc`.
    fn kind(&self) -> &str {
        self.provider.split(':').next().unwrap_or_default()
    }

    fn prefix(&self) -> Vec<u8> {
        [ENCRYPTED, self.provider.as_bytes(), b":"].concat()
    }
}

fn keys(kind: &str, settings: &Value) -> Vec<Key> {
    let external = |provider| vec![Key { provider, secret: Vec::new() }];
    let local = |key: &Value| Key {
        provider: format!("{kind}:v1:{}", text(&key["name"])),
        secret: BASE64_STANDARD.decode(text(&key["secret"]).trim()).unwrap_or_default(),
    };
    match kind {
        _ if settings.is_null() => Vec::new(),
        IDENTITY => vec![Key::identity()],
        "kms" => external(format!(
            "kms:{}:{}",
            settings["apiVersion"].as_str().unwrap_or("v1"),
            text(&settings["name"])
        )),
        _ => items(&settings["keys"]).iter().map(local).collect(),
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn to_json(node: Node) -> Value {
    match node {
        Node::Text(text) => text.into(),
        Node::List(nodes) => nodes.into_iter().map(to_json).collect(),
        Node::Map(entries) => {
            let mut object = Map::new();
            for entry in entries {
                object.insert(entry.key, to_json(entry.value));
            }
            object.into()
        }
        Node::Null | Node::Bool(_) | Node::Integer(_) | Node::Float => Value::Null,
    }
}

/// An IV, and blocks with PKCS #7 padding.
fn open_cbc<D: KeyIvInit + BlockModeDecrypt>(secret: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let (iv, ciphertext) = sealed.split_at_checked(16)?;
    let mut decryptor = D::new_from_slices(secret, iv).ok()?;
    let mut plain = ciphertext.to_vec();
    let (blocks, []) = Array::slice_as_chunks_mut(&mut plain) else { return None };
    // The parallel variant would add its code for each instruction set and key size.
    for block in blocks {
        decryptor.decrypt_block(block);
    }
    let padding = *plain.last().filter(|padding| (1..=16).contains(*padding))?;
    plain
        .split_off(plain.len() - usize::from(padding))
        .iter()
        .all(|byte| *byte == padding)
        .then_some(plain)
}

fn seal_cbc<E: KeyIvInit + BlockModeEncrypt>(
    secret: &[u8],
    iv: &[u8],
    plain: &[u8],
) -> Option<Vec<u8>> {
    let mut encryptor = E::new_from_slices(secret, iv).ok()?;
    let padding = 16 - plain.len() % 16;
    let mut sealed = [iv, plain, &vec![padding as u8; padding]].concat();
    for block in Array::slice_as_chunks_mut(&mut sealed[16..]).0 {
        encryptor.encrypt_block(block);
    }
    Some(sealed)
}

/// ring has no AES-192.
fn gcm_key(secret: &[u8]) -> Option<LessSafeKey> {
    let algorithm = if secret.len() == 16 { &AES_128_GCM } else { &AES_256_GCM };
    UnboundKey::new(algorithm, secret).ok().map(LessSafeKey::new)
}

/// A nonce, the ciphertext and a tag that also covers `path`.
fn open_gcm(secret: &[u8], path: &str, sealed: &[u8]) -> Option<Vec<u8>> {
    let (nonce, rest) = sealed.split_first_chunk()?;
    let nonce = Nonce::assume_unique_for_key(*nonce);
    Some(gcm_key(secret)?.open_in_place(nonce, Aad::from(path), &mut rest.to_vec()).ok()?.to_vec())
}

fn seal_gcm(secret: &[u8], nonce: [u8; 12], path: &str, plain: &[u8]) -> Option<Vec<u8>> {
    let mut buffer = plain.to_vec();
    let unique = Nonce::assume_unique_for_key(nonce);
    gcm_key(secret)?.seal_in_place_append_tag(unique, Aad::from(path), &mut buffer).ok()?;
    Some([&nonce[..], &buffer].concat())
}

/// A nonce, a tag and the ciphertext. The first 32 bytes of the key stream are the tag's key.
fn open_secretbox(secret: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let (nonce, rest) = sealed.split_at_checked(24)?;
    let (tag, ciphertext) = rest.split_at_checked(16)?;
    let mut buffer = [&[0; 32], ciphertext].concat();
    XSalsa20::new_from_slices(secret, nonce).ok()?.apply_keystream(&mut buffer);
    let expected = Poly1305::new_from_slice(&buffer[..32]).ok()?.compute_unpadded(ciphertext);
    (expected[..] == *tag).then(|| buffer.split_off(32))
}

fn seal_secretbox(secret: &[u8], nonce: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
    let mut buffer = [&[0; 32], plain].concat();
    XSalsa20::new_from_slices(secret, nonce).ok()?.apply_keystream(&mut buffer);
    let tag = Poly1305::new_from_slice(&buffer[..32]).ok()?.compute_unpadded(&buffer[32..]);
    Some([nonce, &tag[..], &buffer[32..]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_specific_pattern_names_the_providers() {
        let file = "resources:
- {resources: [secrets, deployments.apps, jobs, bags.example.com], providers: [{aescbc: {keys: [{name: a}, {name: b}]}, identity: null}, {identity: {}}]}
- {resources: [secrets], providers: [{aesgcm: {keys: [{name: c}]}}]}
- {resources: ['*.example.com', '*.'], providers: [{kms: {apiVersion: v2, name: vault}}]}";
        let keyring = Keyring::parse(file).unwrap();
        for (resource, group, expected) in [
            ("secrets", "", "aescbc:v1:a aescbc:v1:b identity aesgcm:v1:c"),
            ("deployments", "apps", "aescbc:v1:a aescbc:v1:b identity"),
            ("bags.example.com", "example.com", "aescbc:v1:a aescbc:v1:b identity"),
            ("configmaps", "", "kms:v2:vault"),
            ("carts.example.com", "example.com", "kms:v2:vault"),
            ("jobs", "batch", "identity"),
        ] {
            let providers = keyring.keys_for(resource, group).into_iter().map(|key| key.provider);
            assert_eq!(Vec::from_iter(providers).join(" "), expected);
        }
        assert!(Keyring::parse("").is_none() && Keyring::parse("resources: [").is_none());
    }

    #[test]
    fn sealed_values_open_only_with_their_key() {
        let keys = [
            ("aescbc", 16),
            ("aescbc", 24),
            ("aescbc", 32),
            ("aesgcm", 16),
            ("aesgcm", 32),
            ("secretbox", 32),
        ];
        for (kind, size) in keys {
            let provider = format!("{kind}:v1:a");
            let [own, other] =
                [1, 2].map(|byte| Key { provider: provider.clone(), secret: vec![byte; size] });
            for length in 0..40 {
                let plain = [b"k8s\0".to_vec(), vec![7; length]].concat();
                let value = own.wrap("/a", &plain).unwrap();
                assert_ne!(own.wrap("/a", &plain).unwrap(), value);
                assert_ne!(other.decrypt("/a", &value), Some(plain.clone()));
                assert_eq!(own.decrypt("/a", &value), Some(plain));
            }
        }
    }

    #[test]
    fn values_of_kubernetes_are_unwrapped_and_rewrapped_with_their_own_key() {
        const PATH: &str = "/registry/persistentvolumes/pvc-1";
        const VALUES: &str = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../tests/compat/fixtures/kubernetes-1.38-values"
        );
        let read = |wrapping| std::fs::read(format!("{VALUES}/volume.{wrapping}")).unwrap();
        let object = read("plain");
        for kind in ["aescbc", "aesgcm", "secretbox"] {
            let [namesake, own] = [2, 1].map(|byte| {
                let key = Key { provider: format!("{kind}:v1:one"), secret: vec![byte; 32] };
                Rule { resources: Vec::new(), keys: vec![key] }
            });
            let keyring = Keyring { rules: vec![namesake, own.clone()] };
            let mut stored = read(kind);
            assert!(keyring.can_read(PATH, &stored));
            assert_eq!(keyring.unwrap(PATH, &stored).unwrap(), object);
            let rewrapped = keyring.key_of(PATH, &stored).unwrap().wrap(PATH, &object).unwrap();
            assert_eq!(own.keys[0].decrypt(PATH, &rewrapped).unwrap(), object);
            *stored.last_mut().unwrap() ^= 1;
            assert!(!keyring.can_read(PATH, &stored), "{kind}");
        }
    }

    #[test]
    fn values_of_any_length_give_no_object_without_the_key() {
        for kind in ["aescbc", "aesgcm", "secretbox"] {
            for size in [0, 16, 24, 32, 33] {
                let key = Key { provider: format!("{kind}:v1:a"), secret: vec![1; size] };
                let keyring =
                    Keyring { rules: vec![Rule { resources: Vec::new(), keys: vec![key] }] };
                for length in 0..100 {
                    let value = format!("k8s:enc:{kind}:v1:a:{}", "x".repeat(length));
                    assert_eq!(keyring.decrypt("/a", value.as_bytes()), None);
                }
            }
        }
    }
}
