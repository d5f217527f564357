//! The types of flag values. They parse as in Go's `flag` package, so that a typo gets the same
//! error as in etcd. An error is the part of Go's message after the flag's name.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::lossless;
use crate::go::{IntError, Nanos, parse_bool, parse_duration, parse_int, parse_uint, quote};

/// The YAML type of a flag's value in a configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// `true` or `false`; on a command line the flag alone means `true`.
    Bool,
    /// An integer.
    Number,
    /// Integer nanoseconds, or a string such as `5s`.
    Duration,
    /// A string.
    Text,
    /// A list of strings, or one comma-separated string.
    List,
}

/// A type that a flag may have.
pub trait Value: Sized {
    /// The YAML type in a configuration file.
    const FORM: Form;
    /// Parses a value. The error has Go's text.
    fn parse(text: &str) -> Result<Self, String>;
}

impl Value for String {
    const FORM: Form = Form::Text;
    fn parse(text: &str) -> Result<String, String> {
        Ok(text.to_owned())
    }
}

impl Value for bool {
    const FORM: Form = Form::Bool;
    fn parse(text: &str) -> Result<bool, String> {
        parse_bool(text).ok_or_else(|| "parse error".into())
    }
}

impl Value for u64 {
    const FORM: Form = Form::Number;
    fn parse(text: &str) -> Result<u64, String> {
        parse_uint(text).map_err(IntError::flag_message)
    }
}

impl Value for i64 {
    const FORM: Form = Form::Number;
    fn parse(text: &str) -> Result<i64, String> {
        parse_int(text).map_err(IntError::flag_message)
    }
}

impl Value for u32 {
    const FORM: Form = Form::Number;
    fn parse(text: &str) -> Result<u32, String> {
        let number =
            parse_uint(text).and_then(|n| u32::try_from(n).map_err(|_| IntError::OutOfRange));
        number.map_err(|e| {
            format!("strconv.ParseUint: parsing {}: {}", quote(text), e.strconv_message())
        })
    }
}

/// A comma-separated list in the order given, without empty items.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List(pub Vec<String>);

impl Value for List {
    const FORM: Form = Form::List;
    fn parse(text: &str) -> Result<List, String> {
        Ok(List(
            text.split(',')
                .filter(|part| !part.is_empty())
                .map(|part| part.replace(lossless::COMMA, ","))
                .collect(),
        ))
    }
}

/// A comma-separated list, sorted and deduplicated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set(pub Vec<String>);

impl Value for Set {
    const FORM: Form = Form::List;
    fn parse(text: &str) -> Result<Set, String> {
        let List(mut parts) = List::parse(text)?;
        parts.sort_unstable();
        parts.dedup();
        Ok(Set(parts))
    }
}

/// `--initial-cluster-state`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// `new`
    New,
    /// `existing`
    Existing,
}

impl Value for ClusterState {
    const FORM: Form = Form::Text;
    fn parse(text: &str) -> Result<ClusterState, String> {
        match text {
            "new" => Ok(ClusterState::New),
            "existing" => Ok(ClusterState::Existing),
            _ => Err("invalid value".into()),
        }
    }
}

/// `--discovery-fallback`: true for `proxy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FallbackProxy(pub bool);

impl Value for FallbackProxy {
    const FORM: Form = Form::Text;
    fn parse(text: &str) -> Result<FallbackProxy, String> {
        match text {
            "exit" => Ok(FallbackProxy(false)),
            "proxy" => Ok(FallbackProxy(true)),
            _ => Err("invalid value".into()),
        }
    }
}

/// `--v2-deprecation`: checked for spelling only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct V2Deprecation;

impl Value for V2Deprecation {
    const FORM: Form = Form::Text;
    fn parse(text: &str) -> Result<V2Deprecation, String> {
        const STAGES: [&str; 5] =
            ["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"];
        match text.split(',').find(|stage| !STAGES.contains(stage)) {
            None => Ok(V2Deprecation),
            Some(stage) => Err(format!("invalid value {}", quote(stage))),
        }
    }
}

/// `--proxy` of etcd 3.5 and earlier. Only `off` is accepted: silently starting a member instead of
/// a proxy would be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxyOff;

impl Value for ProxyOff {
    const FORM: Form = Form::Text;
    fn parse(text: &str) -> Result<ProxyOff, String> {
        match text {
            "off" => Ok(ProxyOff),
            _ => Err("the v2 proxy has been removed from etcd: only off is accepted".into()),
        }
    }
}

/// etcd's feature gates: name, on by default, alpha (otherwise beta).
const GATES: [(&str, bool, bool); 9] = [
    ("CompactHashCheck", false, true),
    ("FastLeaseKeepAlive", true, false),
    ("InitialCorruptCheck", false, true),
    ("LeaseCheckpoint", false, true),
    ("LeaseCheckpointPersist", false, true),
    ("PriorityRequest", false, true),
    ("SetMemberLocalAddr", false, true),
    ("StopGRPCServiceOnDefrag", false, true),
    ("TxnModeWriteWithSharedBuffer", true, false),
];

/// `--feature-gates`: the gates that were set explicitly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gates(BTreeMap<String, bool>);

impl Gates {
    /// Whether a gate is enabled: by its own setting, else by `AllAlpha` or `AllBeta`, else by
    /// default. Panics if `name` is not one of etcd's gates.
    pub fn enabled(&self, name: &str) -> bool {
        self.setting(name)
            .unwrap_or_else(|| GATES.iter().any(|&(gate, default, _)| gate == name && default))
    }

    /// Like [`Gates::enabled`], without the default.
    pub(super) fn setting(&self, name: &str) -> Option<bool> {
        let (_, _, alpha) =
            GATES.iter().find(|gate| gate.0 == name).copied().expect("the gate is listed in GATES");
        let class = if alpha { "AllAlpha" } else { "AllBeta" };
        self.0.get(name).or_else(|| self.0.get(class)).copied()
    }

    /// The gates whose value differs from their default.
    pub fn changed(&self) -> impl Iterator<Item = &str> {
        GATES.iter().filter(|(name, default, _)| self.enabled(name) != *default).map(|gate| gate.0)
    }
}

impl Value for Gates {
    const FORM: Form = Form::Text;
    fn parse(text: &str) -> Result<Gates, String> {
        let mut gates = BTreeMap::new();
        for pair in text.split(',').filter(|pair| !pair.is_empty()) {
            let Some((name, value)) = pair.split_once('=') else {
                return Err(format!("missing bool value for {}", pair.trim()));
            };
            let name = name.trim();
            let value = value.trim();
            let on = bool::parse(value).map_err(|_| {
                format!("invalid value of {name}={value}, err: strconv.ParseBool: parsing {}: invalid syntax", quote(value))
            })?;
            if !GATES.iter().any(|gate| gate.0 == name) && name != "AllAlpha" && name != "AllBeta" {
                return Err(format!("unrecognized feature gate: {name}"));
            }
            gates.insert(name.to_owned(), on);
        }
        Ok(Gates(gates))
    }
}

impl Value for Nanos {
    const FORM: Form = Form::Duration;
    fn parse(text: &str) -> Result<Nanos, String> {
        parse_duration(text).map_err(|_| "parse error".to_owned())
    }
}

/// `--on-corruption`: how a member responds to corruption of its own data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCorruption {
    /// Repair the data from local files or from the other members, if that loses nothing.
    Repair,
    /// Exit, and leave the files to the operator.
    Stop,
}

impl Value for OnCorruption {
    const FORM: Form = Form::Text;
    fn parse(text: &str) -> Result<OnCorruption, String> {
        match text {
            "repair" => Ok(OnCorruption::Repair),
            "stop" => Ok(OnCorruption::Stop),
            _ => Err("must be repair or stop".into()),
        }
    }
}

/// The path in a flag, unless the flag is unset or empty.
pub(super) fn path(text: &Option<String>) -> Option<PathBuf> {
    text.as_deref().filter(|text| !text.is_empty()).map(lossless::path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_parse_as_in_go() {
        let good = [
            ("0", 0),
            ("10000", 10000),
            ("0x10", 16),
            ("0X1F", 31),
            ("0b11", 3),
            ("0o17", 15),
            ("017", 15),
        ];
        for (text, value) in good {
            assert_eq!(u64::parse(text), Ok(value), "{text}");
        }
        assert_eq!(u64::parse("1_000"), Ok(1000));
        assert_eq!(u64::parse("0x_ff"), Ok(255));
        for bad in
            ["", "-1", "+1", "x", "1.5", "1e4", "0x", "_1", "1_", "1__0", "08", "0b2", " 1", "1 "]
        {
            assert_eq!(u64::parse(bad), Err("parse error".into()), "{bad}");
        }
        assert_eq!(u64::parse("99999999999999999999"), Err("value out of range".into()));
        assert_eq!(i64::parse("-9223372036854775808"), Ok(i64::MIN));
        assert_eq!(i64::parse("9223372036854775808"), Err("value out of range".into()));
        assert_eq!(i64::parse("--1"), Err("parse error".into()));
        let error = "strconv.ParseUint: parsing \"5000000000\": value out of range";
        assert_eq!(u32::parse("5000000000"), Err(error.into()));
    }

    #[test]
    fn booleans_parse_as_in_go() {
        for text in ["1", "t", "T", "true", "TRUE", "True"] {
            assert_eq!(bool::parse(text), Ok(true));
        }
        for text in ["0", "f", "F", "false", "FALSE", "False"] {
            assert_eq!(bool::parse(text), Ok(false));
        }
        for text in ["", "yes", "tRUE", "on", "2"] {
            assert_eq!(bool::parse(text), Err("parse error".into()));
        }
    }

    #[test]
    fn gates_are_set_by_name_or_class() {
        let gates = Gates::parse("InitialCorruptCheck=true, LeaseCheckpoint = f").unwrap();
        assert!(
            gates.enabled("InitialCorruptCheck")
                && !gates.enabled("LeaseCheckpoint")
                && gates.enabled("FastLeaseKeepAlive")
        );
        let all = Gates::parse("AllAlpha=true,LeaseCheckpoint=false,AllBeta=false").unwrap();
        assert!(
            all.enabled("CompactHashCheck")
                && !all.enabled("LeaseCheckpoint")
                && !all.enabled("FastLeaseKeepAlive")
        );
        assert_eq!(Gates::parse("x").unwrap_err(), "missing bool value for x");
        assert_eq!(Gates::parse("X=true").unwrap_err(), "unrecognized feature gate: X");
        assert!(
            Gates::parse("LeaseCheckpoint=yes")
                .unwrap_err()
                .ends_with("parsing \"yes\": invalid syntax")
        );
    }
}
