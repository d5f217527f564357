//! Converts a CustomResourceDefinition from `v1beta1` to `v1`. The API server still stores
//! `v1beta1`, but it has neither served nor accepted that version since Kubernetes 1.22.

use serde_json::{Map, Value};

use super::{Decoder, MEMBER_BYTES, OBJECT_BYTES, Result};

/// The fields that `v1beta1` holds once in `spec` if all versions agree, with their names in a
/// version of `v1`.
const SHARED_FIELDS: [(&str, &str); 4] = [
    ("validation", "schema"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];

impl Decoder {
    /// Converts `object` if it is a `v1beta1` CustomResourceDefinition that lists its versions, as
    /// all do since Kubernetes 1.11.
    pub(super) fn upgrade_definition(&mut self, object: &mut Value) -> Result<()> {
        let is_old = object["apiVersion"] == "apiextensions.k8s.io/v1beta1"
            && object["kind"] == "CustomResourceDefinition";
        let Some(Value::Object(spec)) =
            object.get_mut("spec").filter(|spec| is_old && spec["versions"].is_array())
        else {
            return Ok(());
        };
        spec.remove("version");
        if spec.get("preserveUnknownFields").and_then(Value::as_bool) == Some(false) {
            spec.remove("preserveUnknownFields");
        }
        for (old, new) in SHARED_FIELDS {
            let Some(shared) = spec.remove(old) else { continue };
            for version in objects(spec, "versions") {
                self.reserve(memory_bytes(&shared))?;
                version.insert(new.to_owned(), shared.clone());
            }
        }
        for version in objects(spec, "versions") {
            for column in objects(version, "additionalPrinterColumns") {
                if let Some(path) = column.remove("JSONPath") {
                    column.insert("jsonPath".to_owned(), path);
                }
            }
        }
        if let Some(Value::Object(conversion)) = spec.get_mut("conversion") {
            nest_webhook(conversion);
        }
        object["apiVersion"] = "apiextensions.k8s.io/v1".into();
        Ok(())
    }
}

/// Returns the objects in the list `name`.
fn objects<'p>(
    parent: &'p mut Map<String, Value>,
    name: &str,
) -> impl Iterator<Item = &'p mut Map<String, Value>> {
    parent
        .get_mut(name)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
}

/// Moves the settings of a conversion webhook into `webhook`.
fn nest_webhook(conversion: &mut Map<String, Value>) {
    let mut webhook = Map::new();
    for (old, new) in [
        ("webhookClientConfig", "clientConfig"),
        ("conversionReviewVersions", "conversionReviewVersions"),
    ] {
        if let Some(value) = conversion.remove(old) {
            webhook.insert(new.to_owned(), value);
        }
    }
    if !webhook.is_empty() {
        conversion.insert("webhook".to_owned(), webhook.into());
    }
}

/// Estimates the memory that a copy of a value takes.
fn memory_bytes(value: &Value) -> usize {
    let contents = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(memory_bytes).sum(),
        Value::Object(members) => members
            .iter()
            .fold(OBJECT_BYTES, |sum, (name, value)| sum + name.len() + memory_bytes(value)),
        _ => 0,
    };
    MEMBER_BYTES + contents
}
