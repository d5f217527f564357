//! Turns a stored value into lines of text. This is where the contents of Secrets are hidden.

use std::borrow::Cow;

use bramble_core::kube_value::Unreadable;
use serde_json::Value;

use super::decode::{
    Undecodable, decode, decode_without_schema, hide_secret, is_protobuf, type_names,
};
use super::fields::{Emit, compare, items};
use super::names::Name;
use super::{View, render};

/// A stored value, and whether it may be shown.
pub struct Contents<'v> {
    /// The unwrapped value, or else the stored one.
    pub bytes: Cow<'v, [u8]>,
    decoded: Result<Value, Undecodable>,
    /// Set for a Secret whose contents were not requested.
    pub is_hidden: bool,
}

impl Contents<'_> {
    /// Decodes the `stored` value of the object `name`.
    pub fn read<'v>(name: &Name, stored: &'v [u8], view: &View) -> Contents<'v> {
        let unwrapped = view.unwrap_to_show(name, stored);
        let decoded = match &unwrapped {
            Ok(bytes) => decode(bytes),
            Err(cause) => Err(cause.clone().into()),
        };
        let bytes = unwrapped.unwrap_or(stored.into());
        let is_secret = match &decoded {
            Err(Undecodable::Wrapped(cause)) => !matches!(cause, Unreadable::Encrypted(_)),
            _ if name.resource == "secrets" => true,
            Ok(object) => object["kind"] == "Secret",
            Err(problem) => may_be_secret(&bytes, problem),
        };
        Contents { bytes, decoded, is_hidden: is_secret && !view.show_secrets }
    }

    /// The decoded object, with placeholders for whatever is hidden.
    pub fn object(&self) -> Result<Cow<'_, Value>, &Undecodable> {
        let mut object = Cow::Borrowed(self.decoded.as_ref()?);
        if self.is_hidden {
            hide_secret(object.to_mut());
        }
        Ok(object)
    }

    /// The same, for a caller that changes it.
    pub fn into_object(self) -> Result<Value, Undecodable> {
        let mut object = self.decoded?;
        if self.is_hidden {
            hide_secret(&mut object);
        }
        Ok(object)
    }

    /// The API version and the kind; empty if unknown.
    pub fn type_names(&self) -> [String; 2] {
        match &self.decoded {
            Ok(object) => ["apiVersion", "kind"]
                .map(|field| object[field].as_str().unwrap_or_default().to_owned()),
            Err(_) => type_names(&self.bytes),
        }
    }

    /// Emits all fields: JSON indented, and other formats with one field per line.
    pub fn describe(&self, emit: Emit<'_>) {
        let size = self.bytes.len();
        match self.object() {
            Ok(object) if self.bytes.starts_with(b"{") && !self.is_hidden => {
                render::json(&object, &mut |line| emit('+', line));
            }
            Ok(object) if is_protobuf(&self.bytes) => describe_built_in(object.into_owned(), emit),
            Ok(object) => compare("", None, Some(&object), emit),
            // Corruption can move the contents into any field.
            Err(problem) if self.is_hidden => {
                emit('+', &format!("(hidden, {size} bytes; {problem})"))
            }
            Err(Undecodable::Wrapped(Unreadable::Encrypted(provider))) => {
                emit('+', &format!("(encrypted by {provider}, {size} bytes)"));
            }
            Err(problem) => {
                if *problem != Undecodable::NotAnObject {
                    emit('+', &format!("({problem})"));
                }
                match (decode_without_schema(&self.bytes), str::from_utf8(&self.bytes)) {
                    (Some(object), _) => describe_built_in(object, emit),
                    (None, Ok(text)) if !is_protobuf(&self.bytes) => {
                        for line in text.lines() {
                            emit('+', line);
                        }
                    }
                    (None, _) => emit('+', &format!("(unknown, {size} bytes)")),
                }
            }
        }
    }

    /// Removes the field lists of the object's managers, which repeat the rest.
    fn without_field_lists(mut self) -> Self {
        let managers = self
            .decoded
            .as_mut()
            .ok()
            .and_then(|object| object.pointer_mut("/metadata/managedFields"));
        for manager in managers.and_then(Value::as_array_mut).into_iter().flatten() {
            manager.as_object_mut().and_then(|fields| fields.remove("fieldsV1"));
        }
        self
    }
}

/// The kind of a stored object; empty if unknown. Most encodings tell it without being decoded.
pub fn kind(name: &Name, stored: &[u8], view: &View) -> String {
    let [_, kind] = type_names(&view.unwrap_to_show(name, stored).unwrap_or_default());
    if !kind.is_empty() {
        return kind;
    }
    let [_, kind] = Contents::read(name, stored, view).type_names();
    kind
}

/// Emits the metadata first, and omits the type. Each manager gets one line, because its managed
/// fields would outnumber the rest.
fn describe_built_in(object: Value, emit: Emit<'_>) {
    let Value::Object(mut fields) = object else { return };
    let [.., mut metadata] = ["apiVersion", "kind", "metadata"].map(|name| fields.remove(name));
    let managers =
        metadata.as_mut().and_then(|metadata| metadata.as_object_mut()?.remove("managedFields"));
    compare("metadata", None, metadata.as_ref(), emit);
    for manager in managers.iter().flat_map(items) {
        let part = |name| Some(format!("{name}: {}", render::compact(manager.get(name)?)));
        let parts = Vec::from_iter(
            ["manager", "operation", "time", "subresource"].into_iter().filter_map(part),
        );
        emit('+', &format!("metadata.managedFields: {}", parts.join(", ")));
    }
    if !fields.is_empty() {
        compare("", None, Some(&Value::Object(fields)), emit);
    }
}

/// Whether a value that does not decode could be a Secret.
fn may_be_secret(bytes: &[u8], problem: &Undecodable) -> bool {
    let is_over_limit = matches!(problem, Undecodable::TooDeep | Undecodable::TooLarge);
    let [_, kind] = if is_over_limit { type_names(bytes) } else { Default::default() };
    if kind.is_empty() {
        // The kind is unknown, so any JSON or protobuf string that names a Secret counts.
        return contains(bytes, b"\"Secret\"") || contains(bytes, b"\x06Secret");
    }
    kind == "Secret"
}

/// Emits the fields that differ between two values of the object `name`. Either may be missing.
pub fn difference(name: &Name, values: [Option<&[u8]>; 2], view: &View, emit: Emit<'_>) {
    if values[0] == values[1] {
        return;
    }
    let [old, new] =
        values.map(|value| Some(Contents::read(name, value?, view).without_field_lists()));
    // Each encryption of the same object differs.
    if old.as_ref().zip(new.as_ref()).is_some_and(|(old, new)| old.bytes == new.bytes) {
        return;
    }
    let [old_object, mut new_object] = [&old, &new].map(|side| side.as_ref()?.object().ok());
    if let (
        Some(Contents { decoded: Ok(before), .. }),
        Some(Contents { decoded: Ok(after), is_hidden: true, .. }),
        Some(shown),
    ) = (&old, &new, &mut new_object)
    {
        mark_hidden_changes(shown.to_mut(), before, after);
    }
    for (sign, side) in [('-', &old), ('+', &new)] {
        if let Some(contents) = side.as_ref().filter(|contents| contents.decoded.is_err()) {
            contents.describe(&mut |_, line| emit(sign, line));
        }
    }
    compare("", old_object.as_deref(), new_object.as_deref(), emit);
}

/// Marks the placeholders in `shown` whose value has changed. A new password often has the size of
/// the old one, so its placeholder would be the same.
fn mark_hidden_changes(shown: &mut Value, before: &Value, after: &Value) {
    match shown {
        Value::Object(fields) => {
            for (key, value) in fields.iter_mut() {
                mark_hidden_changes(value, &before[key], &after[key]);
            }
        }
        Value::String(placeholder)
            if after != placeholder.as_str() && !before.is_null() && before != after =>
        {
            placeholder.push_str(" (changed)");
        }
        _ => {}
    }
}

/// Whether `part` occurs in `bytes`.
pub fn contains(bytes: &[u8], part: &[u8]) -> bool {
    memchr::memmem::find(bytes, part).is_some()
}
