//! Fuzzes the JSON of every API operation, as it comes from a body or a query string.

#![no_main]

use libfuzzer_sys::fuzz_target;
use peerage_api::{Operation, operations};
use peerage_fuzz::write_seed_corpus;
use peerage_types::values;

/// Parses a request for one operation. If it parses, its accessors must not panic and it must
/// round-trip.
fn read<O: Operation>(json: &str) {
    let Ok(operation) = values::parse_json_strict::<O>(json) else { return };
    let _ = operation.requirement().to_string();
    let _ = operation.parts();
    let _ = operation.timeout();
    let text = serde_json::to_string(&operation).expect("a request is a map");
    let again: O = serde_json::from_str(&text).expect("it reads back");
    assert_eq!(serde_json::to_string(&again).unwrap(), text);
}

macro_rules! readers {
    ($($operation:ty),*) => { [$(read::<$operation> as fn(&str)),*] };
}

/// Requests with fields that many operations have.
const SAMPLES: [&str; 3] = [
    r#"{"path": "a/b", "set": {"x": [1, "text"]}, "wait": "majority", "timeout": "10s"}"#,
    r#"{"node": "pve-1", "since": "2h", "dry_run": true, "name": "x", "id": "0badcafe"}"#,
    r#"{"token": "peerage1-", "ttl": "24h", "uses": 3, "documents": [{"path": "a", "fields": {}}]}"#,
];

/// Returns every combination of operation and sample.
fn samples() -> Vec<Vec<u8>> {
    let each = |which: usize| {
        let which = u8::try_from(which).expect("there are fewer than 256 operations");
        SAMPLES.map(|sample| [&[which], sample.as_bytes()].concat())
    };
    (0..operations!(readers).len()).flat_map(each).collect()
}

fuzz_target!(
    init: write_seed_corpus(samples()),
    |data: &[u8]| {
        let Some((which, json)) = data.split_first() else { return };
        let Ok(json) = std::str::from_utf8(json) else { return };
        let readers = operations!(readers);
        readers[usize::from(*which) % readers.len()](json);
    }
);
