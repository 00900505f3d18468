use proptest::prelude::*;
use serde_json::json;

use super::DocumentFileFormat::{Json, Toml, Yaml};
use super::*;

#[test]
fn all_formats_parse_to_the_same_documents() {
    let json = r#"[{"path": "time", "fields": {"servers": ["a", "b"], "zone": "UTC"}}]"#;
    let map = "# which clocks\n{\"time\": {\"servers\": [\"a\", \"b\"], \"zone\": \"UTC\"}}";
    let toml = "# which clocks\n[time]\nservers = [\"a\", \"b\"]\nzone = \"UTC\"\n";
    let yaml = "time:\n  servers: [a, b]\n  zone: UTC\n";
    let read = |format: DocumentFileFormat, text| format.read(text, "x").unwrap();
    let expected = read(DocumentFileFormat::Json, json);
    assert_eq!(expected[0].fields["servers"], json!(["a", "b"]));
    for (format, text) in [
        (DocumentFileFormat::Json, map),
        (DocumentFileFormat::Toml, toml),
        (DocumentFileFormat::Yaml, yaml),
    ] {
        assert_eq!(read(format, text), expected, "{text}");
    }
    let yaml = "storage/nas1:\n  port: 8007\n  note: 'no'\n  on: no\n  version: 1.10\n";
    let fields = &read(DocumentFileFormat::Yaml, yaml)[0].fields;
    assert_eq!((&fields["port"], &fields["note"]), (&json!(8007), &json!("no")));
    assert_eq!(fields["on"], "no");
    assert_eq!(read(DocumentFileFormat::Json, "[]"), []);
}

#[test]
fn parse_errors_name_the_file() {
    for (format, text) in [
        (DocumentFileFormat::Json, "{\"time\": 3}"),
        (DocumentFileFormat::Json, "[1]"),
        (DocumentFileFormat::Toml, "time = 3"),
        (DocumentFileFormat::Toml, "[time\n"),
        (DocumentFileFormat::Yaml, "time: [a\n"),
        (DocumentFileFormat::Yaml, "3"),
        (DocumentFileFormat::Yaml, ""),
        (DocumentFileFormat::Toml, "# nothing"),
    ] {
        let error = format.read(text, "x.file").unwrap_err();
        assert!(error.message.starts_with("x.file"), "{error}");
    }
}

fn fields(format: DocumentFileFormat, text: &str) -> Value {
    json!(format.read(text, "x").unwrap()[0].fields)
}

fn error(format: DocumentFileFormat, text: &str) -> String {
    format.read(text, "x").unwrap_err().message
}

#[test]
fn yaml_keeps_literals_that_would_change_as_numbers() {
    for literal in [
        "01234",
        "1.10",
        "0x1F",
        "0o640",
        "+4179",
        "12345e3",
        "1_000",
        ".5",
        "0.12345678901234567890",
    ] {
        assert_eq!(fields(Yaml, &format!("a/b: {{v: {literal}}}")), json!({"v": literal}));
    }
    let typed = "a/b: {i: -3, f: 1.5, t: True, n: ~, s: !!str 7, k: !!float 1.10, 01: x}";
    let expected = json!({"i": -3, "f": 1.5, "t": true, "n": null, "s": "7", "k": 1.1, "01": "x"});
    assert_eq!(fields(Yaml, typed), expected);
    assert_eq!(fields(Yaml, "credentials/db: {value: True}"), json!({"value": "True"}));
}

#[test]
fn toml_literal_is_left_to_the_type_of_its_field() {
    assert_eq!(fields(Toml, "['templates/app']\nmode = 0o640"), json!({"mode": "0o640"}));
    assert_eq!(fields(Toml, "['credentials/db']\nvalue = 1.10"), json!({"value": "1.10"}));
    assert_eq!(fields(Toml, "['a/b']\nm = 0o640\nk = 1_000"), json!({"m": 416, "k": 1000}));
    let lossy = error(Toml, "['a/b']\nr = [0.1234567890123456789012]");
    assert!(lossy.contains("a/b: r: the number 0.1234567890123456789012"), "{lossy}");
    assert_eq!(parse_toml_fields("templates/app", "mode = 0o640").unwrap()["mode"], "0o640");
}

#[test]
fn input_that_would_be_dropped_is_rejected_with_its_place() {
    for (format, text, expected) in [
        (Yaml, "a/b:\n  token: !secret db_pw", "line 2: the tag !secret"),
        (Yaml, "a/b: !include {c: 1}", "the tag !include"),
        (Yaml, "a/b: {k: !!binary aGk=}", "the tag !!binary"),
        (Yaml, "a/b:\n  k: 1\n  k: 2", "line 3: the key \"k\" appears twice"),
        (Yaml, "a/b:\n  k: {{ name }}", "in quotes"),
        (Yaml, "- {path: a/b, fields: {x: 1}, port: 80}", "a/b: the key \"port\" is outside"),
        (
            Json,
            r#"[{"path": "a/b", "fields": {}, "port": 80}]"#,
            "a/b: the key \"port\" is outside",
        ),
        (Yaml, "---\n---\n", "the file is empty"),
    ] {
        assert!(error(format, text).contains(expected), "{text}: {}", error(format, text));
    }
}

#[test]
fn yaml_streams_and_merges_are_read() {
    assert_eq!(Yaml.read("---\na/a: {x: 1}\n---\na/b: {x: 1}\n---\n", "x").unwrap().len(), 2);
    let merges: String =
        (0..100).map(|n| format!("t/m{n}: {{b: 3, <<: [*b, {{a: 9}}]}}\n")).collect();
    let documents = Yaml.read(&format!("t/base: &b {{a: 1, b: 2}}\n{merges}"), "x").unwrap();
    assert_eq!((documents.len(), json!(documents[1].fields)), (101, json!({"a": 1, "b": 3})));
}

#[test]
fn yaml_of_one_megabyte_is_read() {
    let fields: String = (0..12).map(|n| format!("  f{n}: v\n")).collect();
    let text: String = (0..11_000).map(|n| format!("b/{n}:\n{fields}")).collect();
    assert_eq!(Yaml.read(&text, "x").unwrap().len(), 11_000);
}

#[test]
fn yaml_expansion_and_nesting_are_bounded() {
    let level =
        |n: usize| format!("  l{}: &l{0} [{}]\n", n + 1, vec![format!("*l{n}"); 9].join(","));
    let bomb =
        format!("a/b:\n  l0: &l0 {}\n{}", "x".repeat(4096), String::from_iter((0..12).map(level)));
    assert!(error(Yaml, &bomb).contains("expand to too much"));
    assert!(
        error(Yaml, &format!("a/b: {}{}", "[".repeat(100), "]".repeat(100))).contains("deeply")
    );
    assert!(error(Yaml, "a/b: &a [*a]").contains("anchor"));
}

#[test]
fn document_with_too_many_values_is_rejected() {
    let json =
        format!("{{\"a/b\": {{\"l\": [{}1]}}}}", "1,".repeat(peerage_crdt::DOCUMENT_BYTES_MAX));
    assert!(error(Json, &json).contains("a/b is too large for one document"));
}

#[test]
fn toml_1_1_is_read() {
    assert_eq!(fields(Toml, "['a/b']\nl = {\n  cpu = 2,\n}"), json!({"l": {"cpu": 2}}));
}

#[test]
fn empty_export_is_read_back() {
    for format in [Json, Toml, Yaml] {
        assert_eq!(format.read(&format.write(&[]).unwrap(), "x").unwrap(), []);
    }
}

#[test]
fn float_halfway_between_two_decimals_is_read_back() {
    let documents = Toml.read("[a]\nx = [{ y = 1326956197309725.2 }]", "x").unwrap();
    assert_eq!(Toml.read(&Toml.write(&documents).unwrap(), "x"), Ok(documents));
}

fn any_value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        "(?s).{0,8}".prop_map(Value::from),
        "([a#:'\" \t\n\r-]|yes|1|e|\\.|---|<<){0,8}".prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 12, 3, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            prop::collection::btree_map("(?s).{0,3}|<<", inner, 0..3).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #[test]
    fn export_is_read_back_unchanged(fields in prop::collection::btree_map("[a-zé1.]{1,4}", any_value(), 1..4)) {
        let document = |path: &str| Document { path: path.into(), fields: fields.clone(), ..Document::default() };
        let documents = [document("a/b"), document("no")];
        for format in [Json, Toml, Yaml] {
            match format.write(&documents) {
                Ok(text) => {
                    prop_assert_eq!(format.read(&text, "x"), Ok(documents.to_vec()), "{}", text);
                    prop_assert_eq!(parse_detecting_format(&text, "x"), Ok(documents.to_vec()));
                }
                Err(error) => prop_assert!(format == Toml && error.message.starts_with("a/b: ")),
            }
        }
    }
}

#[test]
fn large_toml_file_is_parsed_in_chunks_of_whole_tables() {
    let table = |n| format!("[t{n}]\na = [\n[1],\n[2]]\nb = \'\'\'\n[no]\n\'\'\'\n");
    let text = String::from_iter((0..20).map(table));
    let read = |text: &str, tokens_max| {
        super::toml_format::read_in_chunks(text, tokens_max).map(|node| node.into_value(false))
    };
    assert_eq!(read(&text, 60).unwrap(), read(&text, usize::MAX).unwrap());
    assert!(read(&text, 10).unwrap_err().to_string().contains("too large"));
    assert!(read(&format!("{text}[t0.sub]\n"), 60).unwrap_err().to_string().contains("too large"));
    assert!(read(&format!("{text}x\n"), 60).unwrap_err().to_string().starts_with("line 141,"));
}
