//! Fuzzes the decryption and the inflation of Kubernetes's values. Input: a stored value.

use std::sync::LazyLock;

use bramble_commands::ctl::Keyring;
use bramble_core::host::crc32c::crc32c;
use bramble_core::kube_value::{MAX_INFLATED_BYTES, is_compressed, is_plain_text};
use serde_json::json;

/// The store's key of the corpus's values, which aesgcm authenticates.
const PATH: &str = "/registry/persistentvolumes/pvc-1";

/// The keys of the corpus's values.
static KEYRING: LazyLock<Keyring> = LazyLock::new(|| {
    let keys = [json!({"name": "one", "secret": "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="})];
    let providers = ["aescbc", "aesgcm", "secretbox"].map(|kind| json!({kind: {"keys": keys}}));
    let file = json!({"resources": [{"resources": ["*.*"], "providers": providers}]});
    Keyring::parse(&file.to_string()).expect("a valid configuration")
});

pub fn run(data: &[u8]) {
    check(data);
    // A mutation reaches the inflater only with the right checksum.
    if is_compressed(data) && data.len() >= 9 {
        let head = &data[..5];
        let body = &data[9..];
        let checksum = crc32c(&[head, body].concat());
        check(&[head, &checksum.to_le_bytes(), body].concat());
    }
}

fn check(stored: &[u8]) {
    let unwrapped = KEYRING.unwrap(PATH, stored);
    match &unwrapped {
        Ok(object) => {
            assert!(object.len() <= MAX_INFLATED_BYTES.max(stored.len()));
            assert_eq!(KEYRING.unwrap(PATH, object), unwrapped, "a layer remains");
        }
        Err(cause) => assert!(!cause.to_string().contains(char::is_control), "{cause:?}"),
    }
    if is_plain_text(stored) {
        for key in KEYRING.keys_for("persistentvolumes", "") {
            let encrypted = key.wrap(PATH, stored).expect("a local key");
            assert_eq!(KEYRING.unwrap(PATH, &encrypted), unwrapped, "{}", key.provider);
        }
    }
}
