use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::json;

use super::*;

fn field(number: u32, contents: impl AsRef<[u8]>) -> Vec<u8> {
    let mut field = Vec::new();
    prost::encoding::bytes::encode(number, &contents.as_ref().to_vec(), &mut field);
    field
}

fn message(number: u32, fields: &[Vec<u8>]) -> Vec<u8> {
    field(number, fields.concat())
}

fn varint(number: u32, value: i64) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::Varint, &mut field);
    encode_varint(value.cast_unsigned(), &mut field);
    field
}

fn entry(number: u32, key: &str, value: impl AsRef<[u8]>) -> Vec<u8> {
    message(number, &[field(1, key), field(2, value)])
}

fn stored(api_version: &str, kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    [PROTOBUF.to_vec(), entry(1, api_version, kind), message(2, fields)].concat()
}

/// A CustomResourceDefinition whose only version has the given schema.
fn definition(schema: &[Vec<u8>]) -> Vec<u8> {
    stored(
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        &[field(2, field(7, field(4, message(1, schema))))],
    )
}

fn cbor(bytes: &[u8]) -> Result<Value> {
    decode(&[CBOR, b"\xa1\x41a", bytes].concat()).map(|object| object["a"].clone())
}

#[test]
fn metadata_has_times_and_managed_fields() {
    let manager = message(17, &[field(1, "kubectl"), field(7, field(1, r#"{"f:data":{}}"#))]);
    let times = [message(8, &[varint(1, 86_400), varint(2, 5000)]), field(9, "")];
    let metadata = message(
        1,
        &[
            field(1, "web"),
            field(2, ""),
            varint(7, 0),
            times.concat(),
            entry(11, "app", ""),
            manager,
        ],
    );
    let renewed = field(2, message(4, &[varint(1, -1), varint(2, 5999)]));
    let expected = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {
            "name": "web",
            "creationTimestamp": "1970-01-02T00:00:00Z",
            "deletionTimestamp": null,
            "labels": {"app": ""},
            "managedFields": [{"manager": "kubectl", "fieldsV1": {"f:data": {}}}],
        },
        "spec": {"renewTime": "1969-12-31T23:59:59.000005Z"},
    });
    assert_eq!(
        decode(&stored("coordination.k8s.io/v1", "Lease", &[metadata, renewed])),
        Ok(expected)
    );
}

#[test]
fn pod_has_quantities_ports_and_inlined_structs() {
    let probe = |number, port: &[Vec<u8>]| field(number, field(1, field(3, message(1, port))));
    let probes = [
        probe(10, &[varint(1, 1), varint(2, 0), field(3, "http")]),
        probe(11, &[varint(1, 0), varint(2, 80)]),
    ];
    let container = message(
        2,
        &[field(2, "nginx"), field(8, entry(1, "cpu", field(1, "250m"))), probes.concat()],
    );
    let security = message(14, &[varint(2, 0), varint(4, -1), field(4, [2, 3])]);
    let pod =
        decode(&stored("v1", "Pod", &[message(2, &[container, varint(11, 0), security])])).unwrap();
    let expected = json!({
        "containers": [{
            "name": "",
            "image": "nginx",
            "resources": {"limits": {"cpu": "250m"}},
            "livenessProbe": {"tcpSocket": {"port": "http"}},
            "readinessProbe": {"tcpSocket": {"port": 80}},
        }],
        "securityContext": {"runAsUser": 0, "supplementalGroups": [-1, 2, 3]},
    });
    assert_eq!((&pod["spec"], &pod["status"]), (&expected, &json!({})));
}

#[test]
fn absent_lists_and_bytes_are_null() {
    assert_eq!(decode(&stored("v1", "Pod", &[])).unwrap()["spec"], json!({"containers": null}));
    let extra = [entry(6, "a", field(1, "x")), entry(6, "b", "")];
    let request = decode(&stored(
        "certificates.k8s.io/v1",
        "CertificateSigningRequest",
        &[message(2, &extra)],
    ))
    .unwrap();
    assert_eq!(
        request["spec"],
        json!({"request": null, "signerName": "", "extra": {"a": ["x"], "b": []}})
    );
}

#[test]
fn new_claim_is_pending() {
    let status = |fields: &[Vec<u8>]| {
        decode(&stored("v1", "PersistentVolumeClaim", fields)).unwrap()["status"].clone()
    };
    assert_eq!(
        (status(&[]), status(&[field(3, field(1, "Bound"))])),
        (json!({"phase": "Pending"}), json!({"phase": "Bound"}))
    );
}

#[test]
fn schemas_have_unions_and_doubles() {
    let double = |number: u8, value: f64| [&[number << 3 | 1][..], &value.to_le_bytes()].concat();
    let string = field(5, "string");
    let items = field(24, field(1, &string));
    let additional = message(30, &[varint(1, 1), field(2, &string)]);
    let schema = [
        field(8, field(1, "[1]")),
        double(9, 5.0),
        double(11, 0.5),
        items,
        additional,
        field(33, varint(1, 0)),
    ];
    let expected = json!({
        "default": [1],
        "maximum": 5,
        "minimum": 0.5,
        "items": {"type": "string"},
        "additionalProperties": {"type": "string"},
        "additionalItems": false,
    });
    assert_eq!(
        decode(&definition(&schema)).unwrap()["spec"]["versions"][0]["schema"]["openAPIV3Schema"],
        expected
    );
    assert_eq!(
        decode(&definition(&[double(9, f64::NAN)])),
        Err(malformed("a number is not finite"))
    );
}

#[test]
fn unknown_fields_and_kinds_are_kept_by_number() {
    let fields = [
        message(1, &[field(1, "a"), varint(99, 1)]),
        message(2, &[field(1, "b"), field(1, "c"), field(2, [0xff])]),
    ];
    let mut object = decode(&stored("example.com/v1", "Future", &fields)).unwrap();
    assert_eq!(object["metadata"], json!({"name": "a", "#99": 1}));
    assert_eq!(object["#2"], json!({"#1": ["b", "c"], "#2": "/w=="}));
    assert_eq!(drop_unknown_fields(&mut object), 2);
    assert_eq!(
        object,
        json!({"apiVersion": "example.com/v1", "kind": "Future", "metadata": {"name": "a"}})
    );
    assert_eq!(decode(&stored("v1", "Future", &[varint(1, 7)])).unwrap()["#1"], 7);
}

#[test]
fn stored_definitions_become_v1() {
    let decode_spec = |spec: Value| {
        let stored = json!({"apiVersion": "apiextensions.k8s.io/v1beta1", "kind": "CustomResourceDefinition", "spec": spec});
        decode(stored.to_string().as_bytes())
    };
    let object = decode_spec(json!({
        "version": "a",
        "versions": [{"name": "a", "additionalPrinterColumns": [{"JSONPath": ".x"}]}, {"name": "b"}],
        "validation": {"openAPIV3Schema": {}},
        "preserveUnknownFields": false,
        "conversion": {"webhookClientConfig": {}, "conversionReviewVersions": ["v1"]},
    }));
    let schema = json!({"openAPIV3Schema": {}});
    let spec = json!({
        "versions": [
            {"name": "a", "additionalPrinterColumns": [{"jsonPath": ".x"}], "schema": schema},
            {"name": "b", "schema": schema},
        ],
        "conversion": {"webhook": {"clientConfig": {}, "conversionReviewVersions": ["v1"]}},
    });
    assert_eq!(
        object,
        Ok(
            json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "spec": spec})
        )
    );
    let copies = json!({"versions": vec![json!({}); 1000], "validation": "x".repeat(MAX_MEMORY_BYTES / 1000)});
    assert_eq!(decode_spec(copies), Err(Undecodable::TooLarge));
}

#[test]
fn json_numbers_are_exact() {
    let object = decode(br#"{"a":[9223372036854775807,-9223372036854775808,2.2250738585072011e-308,0.9999999999999999]}"#);
    assert_eq!(
        object,
        Ok(json!({"a": [i64::MAX, i64::MIN, 2.225073858507201e-308, 0.9999999999999999]}))
    );
}

#[test]
fn cbor_decodes_to_json() {
    assert_eq!(
        cbor(b"\x85\x19\x01\x00\x38\x63\xf4\xf6\xa0"),
        Ok(json!([256, -100, false, null, {}]))
    );
    assert_eq!(cbor(b"\x83\x41x\x61y\xd6\x41\xff"), Ok(json!(["x", "y", "/w=="])));
    assert_eq!(
        cbor(b"\x83\xf9\xbe\x00\xf9\x00\x01\xfa\x47\xc3\x50\x00"),
        Ok(json!([-1.5, 5.960464477539063e-8, 100_000]))
    );
    for invalid in [
        &b""[..],
        b"\x00\x00",
        b"\x9f\xff",
        b"\xa1\x01\x01",
        b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\xf9\x7c\x00",
    ] {
        assert!(matches!(cbor(invalid), Err(Undecodable::Malformed(_))), "{invalid:?}");
    }
}

#[test]
fn secret_contents_are_hidden() {
    let metadata = message(1, &[field(1, "db"), entry(12, "applied", "hunter2")]);
    let fields =
        [metadata, entry(2, "password", "hunter2"), field(3, "Opaque"), field(9, "hunter2")];
    let mut secret = decode(&stored("v1", "Secret", &fields)).unwrap();
    hide_secret(&mut secret);
    let hidden = "(hidden, 7 bytes)";
    let metadata = json!({"name": "db", "annotations": {"applied": hidden}});
    let data = json!({"password": hidden});
    assert_eq!(
        secret,
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data, "type": "Opaque", "#9": hidden})
    );
}

#[test]
fn undecodable_values_give_the_cause() {
    let message = |value: &[u8]| decode(value).unwrap_err().to_string();
    assert_eq!(
        message(b"k8s:enc:aescbc:v1:key\x1b:\0\0"),
        r"the value is encrypted by aescbc:v1:key\u{1b}"
    );
    assert_eq!(message(b"k8s\0\xff"), "the value is malformed: invalid protobuf");
    assert_eq!(
        message(&stored("v1", "Pod", &[varint(2, 1)])),
        "the value is malformed: a protobuf field has the wrong type"
    );
    let far_future = field(1, field(8, varint(1, i64::MAX)));
    assert_eq!(
        message(&stored("v1", "Pod", &[far_future])),
        "the value is malformed: a time is out of range"
    );
    assert_eq!(
        message(br#"{"a":secret"#),
        "the value is malformed: invalid JSON: expected value at line 1 column 6"
    );
    for value in [&b""[..], b"12345", b"[]", b"\xd9\xd9\xf7\x00"] {
        assert_eq!(decode(value), Err(Undecodable::NotAnObject));
    }
}

#[test]
fn depth_is_limited() {
    let json =
        |depth: usize| format!("{}\"[\\\"[\"{}", r#"{"a":"#.repeat(depth), "}".repeat(depth));
    assert!(decode(json(MAX_DEPTH).as_bytes()).is_ok());
    assert_eq!(decode(json(MAX_DEPTH + 1).as_bytes()), Err(Undecodable::TooDeep));
    assert_eq!(cbor(&[0x81; 100_000]), Err(Undecodable::TooDeep));
    let nested = |number| (0..1000).fold(Vec::new(), |inner, _| field(number, inner));
    // Field 28 of a schema is `not`, which is a schema.
    assert_eq!(decode(&definition(&[nested(28)])), Err(Undecodable::TooDeep));
    // The deepest part of an unknown field stays base64.
    assert!(decode(&stored("v1", "Future", &[nested(2)])).is_ok());
}

#[test]
fn memory_is_limited() {
    let count = MAX_MEMORY_BYTES / OBJECT_BYTES;
    let json = format!(r#"{{"a":[{}0]}}"#, r#"{"":0},"#.repeat(count));
    assert_eq!(decode(json.as_bytes()), Err(Undecodable::TooLarge));
    // Each of these empty containers decodes to an object with two members.
    let pod = stored("v1", "Pod", &[field(2, field(2, "").repeat(1000))]);
    let decode_within = |memory_left| {
        Decoder { memory_left, ..Decoder::new() }.protobuf(&pod[PROTOBUF.len()..]).map(drop)
    };
    assert_eq!(
        (decode_within(500_000), decode_within(2_000_000)),
        (Err(Undecodable::TooLarge), Ok(()))
    );
    let list = [CBOR, b"\x98\x64", &[0; 100]].concat();
    assert_eq!(
        Decoder { memory_left: 10_000, ..Decoder::new() }.document(&list, 0),
        Err(Undecodable::TooLarge)
    );
}
