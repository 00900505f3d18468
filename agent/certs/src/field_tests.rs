//! Writes ordinary and wrong values to every field of every section, and checks that the code which
//! applies a document can use whatever validation accepts.

use std::collections::BTreeMap;
use std::path::Path;

use peerage_certs_proto::Spec;
use peerage_cluster::roster::Roster;
use peerage_datacenter::validation::usability_problems;
use peerage_egress::{compose, http};
use peerage_helper_proto::HostConfigKind;
use peerage_monitor_proto::metrics;
use peerage_monitor_proto::metrics::{Payload, Report};
use peerage_monitor_proto::notify::{
    ChatTarget, EventId, Matcher, Notification, NotificationMessage, Severity, Target,
};
use peerage_settings::{
    Kind, Rule, SECTIONS, Section, Type, deserialize_document, new_violations, normalize_fields,
};
use peerage_storage::Storage;
use peerage_types::web_request::WebRequest;
use serde_json::{Value, json};

use crate::x509;

type Fields = BTreeMap<String, Value>;

/// Strings that people write, rightly or not, separated by `|`.
const STRINGS: &str = "| | a |a b|a,b|a;b|a\nb|a\n|a\r\n|\u{feff}a|a\0|a\u{202e}|-a|a:b|a/b|a\\b|a%b|a\"b|a'b|a$b|a#b|a<b>|R&D|\
    Backup (old)|büro|台北|yes|Off|NFS|0640|0o640|416|0777|1.5|007|90 days|1w|/|/mnt/a|/mnt/a |/mnt/a b|/mnt/.a|/mnt/ü|\
    /mnt/../a|/a?b#c|/a<b|//a|10.0.0.1|10.0.0.1:53|10.0.0.256|10.0.0.0/24|10.0.0.5/24|::1|[::1]|[::1]:53|fd00::5/64|\
    fe80::1%eth0|a.example|a.example.|A.Example|bücher.example|*.a.example|{node}.example|a@x.example|a@x.example;b@x.example|\
    A B <a@x.example>|a@b@x.example|a..b@x.example|ü@x.example|a@10.0.0.1|a@x.example.|a(b)@x.example|http://a.example|\
    HTTPS://a.example/a b|http://bücher.example/ü|http://u:p@a.example|http://a.example:99999|http://a.example:|http://[::1]:80/|\
    http://::1/|http://a.example/{{ title|urlencode }}|http://a.example/{{ secrets.k }}|http://a.example/a\\b^\"c|{{ titel }}|\
    {{ title|ro|vers=4.2, soft|suid|exact:kind=down|exact:kind=dwon|exact:host=a|regex:node=(|Europe/Zuerich|BC:ZZ:QQ";

fn certificate() -> String {
    rcgen::generate_simple_self_signed(["corp".to_owned()]).unwrap().cert.pem()
}

fn candidate_values() -> Vec<Value> {
    let pem = certificate();
    let mut lines = Vec::from_iter(pem.lines());
    let indented = lines.join("\n  ");
    lines.remove(3);
    let pems =
        [format!("\u{feff}# Corp\r\n{pem}"), indented, lines.join("\n"), pem.clone() + &pem[..200]];
    // A placeholder's filter contains the separator.
    let strings = STRINGS.replace("|urlencode", "\u{1}urlencode");
    let strings = strings.split('|').map(|text| text.replace('\u{1}', "|")).chain(pems);
    let mut values = vec![
        json!(null),
        json!(true),
        json!(0),
        json!(-1),
        json!(80),
        json!(1.5),
        json!(70_000),
        json!([]),
        json!({}),
        json!([[]]),
    ];
    for text in strings {
        values.extend([
            json!(text),
            json!([text]),
            json!({ &text: "a" }),
            json!({ &text: ["10.0.0.1"] }),
            json!({"iso": text}),
        ]);
    }
    values
}

/// Returns a valid value for a field.
fn example(rule: &Rule) -> Value {
    let text = rule.kind.example();
    match rule.kind {
        Kind::List(Kind::Node) => json!(["01".repeat(32)]),
        Kind::Text(_) if text.starts_with("-----") => certificate().into(),
        Kind::Text(_) if text.ends_with('…') => ["a1"; 32].join(":").into(),
        Kind::Text(_) | Kind::Choice(_) => text.into(),
        _ => serde_json::from_str(&text).unwrap_or(text.into()),
    }
}

/// Normalizes and validates a new document, as a write does.
fn write(path: &str, mut fields: Fields) -> Result<Fields, String> {
    normalize_fields(path, &BTreeMap::new(), &mut fields);
    let borrowed = fields.iter().map(|(name, value)| (name.as_str(), value)).collect();
    let violations = new_violations(path, &BTreeMap::new(), &borrowed)
        .into_iter()
        .map(|violation| violation.to_string());
    violations.chain(usability_problems(path, &borrowed)).next().map_or(Ok(fields), Err)
}

/// Runs the code that applies a document, short of any I/O.
fn apply(section: &str, path: &str, fields: &Fields) -> Result<(), String> {
    let type_name = fields.get("type").and_then(Value::as_str).unwrap_or_default();
    let rendered = |kind: HostConfigKind| {
        let texts = kind.render_files(
            &[(path.to_owned(), fields.clone())].into(),
            &Roster::default(),
            &[].into(),
        );
        String::from_iter(texts.into_iter().flatten().map(|text| text.text))
    };
    let require_all =
        |text: String, names: Vec<&str>| match names.iter().find(|name| !text.contains(**name)) {
            Some(name) => Err(format!("{name:?} is left out")),
            None => Ok(()),
        };
    let field = |name: &str| fields.get(name).unwrap_or(&Value::Null);
    match section {
        "storage" if Storage::TYPES.contains(&type_name) => parse::<Storage>(path, fields)?
            .layout("nas1", Path::new("/c"))
            .map(drop)
            .map_err(|problem| problem.message),
        "notify" if type_name == "matcher" => {
            parse::<Matcher>(path, fields)?.checked().map(drop).map_err(|problem| problem.message)
        }
        "notify" if ChatTarget::TYPES.contains(&type_name) => {
            build_request(&parse::<ChatTarget>(path, fields)?.request(&message()))
        }
        "notify" => prepare_notification(parse(path, fields)?),
        "metrics" => {
            let report = Report {
                datacenter: "dc".into(),
                node: "a".into(),
                started_ms: 0,
                at_ms: 0,
                samples: Vec::new(),
            };
            match parse::<metrics::Target>(path, fields)?.payload(&report) {
                Payload::Request(request) => build_request(&request),
                _ => Ok(()),
            }
        }
        "hosts" => {
            let entries = field("entries").as_object().into_iter().flatten();
            let names = entries
                .filter(|(_, addresses)| **addresses != json!([]))
                .map(|(name, _)| name.as_str());
            require_all(rendered(HostConfigKind::Hosts), names.collect())
        }
        "time" => {
            let servers = ["servers", "fallback"]
                .into_iter()
                .filter_map(|list| field(list).as_array())
                .flatten();
            require_all(rendered(HostConfigKind::Time), servers.filter_map(Value::as_str).collect())
        }
        "trust" => {
            let text = rendered(HostConfigKind::Trust);
            let parsed = x509::certificates(&text).map_err(|error| error.to_string())?;
            assert_eq!(parsed.len(), text.matches("BEGIN").count());
            parsed
                .iter()
                .try_for_each(|der| x509::leaf(der).map(drop))
                .map_err(|error| error.to_string())
        }
        "certs" if !fields.contains_key("nodes") => {
            let mode = parse::<Spec>(path, fields)?.files.mode;
            let is_private = u32::from_str_radix(&mode, 8).is_ok_and(|mode| mode & !0o770 == 0);
            if is_private { Ok(()) } else { Err(format!("the helper rejects the mode {mode}")) }
        }
        "acme/plugins" if !fields.contains_key("nodes") => {
            parse::<peerage_certs_proto::Plugin>(path, fields).map(drop)
        }
        _ => Ok(()),
    }
}

fn parse<T: serde::de::DeserializeOwned>(path: &str, fields: &Fields) -> Result<T, String> {
    deserialize_document(path, fields.clone()).map_err(|problem| problem.message)
}

fn message() -> NotificationMessage {
    let kind = "down".into();
    let node = "a".into();
    let path = String::new();
    let message = "a is down".into();
    let notification = Notification {
        id: EventId::NONE,
        at_ms: 0,
        severity: Severity::Error,
        kind,
        node,
        path,
        message,
    };
    NotificationMessage { datacenter: "dc".into(), witness: "b".into(), notification }
}

fn prepare_notification(target: Target) -> Result<(), String> {
    let message = message();
    match target {
        Target::Sendmail(mail) => compose(&mail, &[message]).map(drop).map_err(|error| error.why),
        Target::Smtp(smtp) => compose(&smtp.mail, &[message]).map(drop).map_err(|error| error.why),
        Target::Gotify(gotify) => build_request(&gotify.request(&message)),
        Target::Webhook(webhook) => {
            build_request(&webhook.request(&message).map_err(|error| error.to_string())?)
        }
    }
}

fn build_request(request: &WebRequest) -> Result<(), String> {
    let url = request.url.parse().map_err(|error| format!("{}: {error}", request.url))?;
    http::build_request(request, &url).map(drop).map_err(|error| error.to_string())
}

/// Returns what is wrong with the handling of each candidate value in each field of one type.
fn check_type(section: &Section, of_type: Option<&'static Type>, values: &[Value]) -> Vec<String> {
    let path =
        section.id.map_or(section.name.to_owned(), |id| format!("{}/{}", section.name, id.example));
    let needed = section.rules(of_type).filter(|rule| rule.required || rule.name == "names");
    let mut base: Fields = needed.map(|rule| (rule.name.to_owned(), example(rule))).collect();
    base.extend(of_type.map(|of_type| ("type".to_owned(), of_type.name.into())));
    let mut failures = Vec::new();
    for rule in section.rules(of_type) {
        let write_value = |value: &Value| {
            let mut fields = base.clone();
            fields.insert(rule.name.to_owned(), value.clone());
            write(&path, fields)
        };
        let place = format!("{path} {} {}", of_type.map_or("", |of_type| of_type.name), rule.name);
        if let Err(why) = write_value(&example(rule)) {
            failures.push(format!("{place}: its own example is refused: {why}"));
        }
        for (value, fields) in
            values.iter().filter_map(|value| Some((value, write_value(value).ok()?)))
        {
            if let Err(why) = apply(section.name, &path, &fields) {
                failures.push(format!("{place}: {value} is accepted, but {why}"));
            } else if write(&path, fields.clone()).as_ref() != Ok(&fields) {
                failures.push(format!("{place}: {value} changes when it is written a second time"));
            }
        }
    }
    failures
}

#[test]
#[ignore = "slow: `tests/run --system` runs it"]
fn examples_and_a_sample_of_accepted_values_can_be_applied() {
    // Each string appears in five forms, so a stride of seven meets all of them.
    let sample: Vec<Value> = candidate_values().into_iter().step_by(7).collect();
    check_all_fields(&sample);
}

fn check_all_fields(values: &[Value]) {
    let mut failures = Vec::new();
    for section in SECTIONS {
        let types = section.types.iter().map(Some).chain(section.types.is_empty().then_some(None));
        failures.extend(types.flat_map(|of_type| check_type(section, of_type, values)));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

mod long {
    use super::*;

    #[test]
    #[ignore = "slow: `tests/run --long` runs it"]
    fn every_accepted_value_can_be_applied() {
        check_all_fields(&candidate_values());
    }
}
