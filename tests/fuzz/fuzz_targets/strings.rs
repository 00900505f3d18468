//! Fuzzes the parsers for user input: paths, fields, values, addresses, names and durations.

#![no_main]

use std::fmt::Display;
use std::str::FromStr;

use libfuzzer_sys::fuzz_target;
use peerage_api::{Since, Span, Wait};
use peerage_cluster::roster::NodeName;
use peerage_crdt::{Field, Path};
use peerage_fuzz::write_seed_corpus;
use peerage_types::address::Address;
use peerage_types::{text, values};

/// Asserts that whatever parses survives a print and parse round trip.
fn assert_round_trip<T: FromStr + Display>(text: &str) {
    if let Ok(read) = text.parse::<T>() {
        let printed = read.to_string();
        let again = printed.parse::<T>().ok().map(|again| again.to_string());
        assert_eq!(again.as_ref(), Some(&printed), "{text:?}");
    }
}

const SAMPLES: [&str; 6] = [
    "storage/cafe\u{301}",
    "[fe80::1%eth0]:4747",
    "host.example.org:4747",
    "2026-01-02T03:04:05Z",
    "1h30m",
    r#"{"a": [1.50, "x"]}"#,
];

fuzz_target!(
    init: write_seed_corpus(SAMPLES.map(|sample| sample.as_bytes().to_vec())),
    |words: &str| {
        if let Ok(path) = Path::setting(words) {
            assert_eq!(Path::setting(path.as_str()).as_ref(), Ok(&path));
        }
        if let Ok(field) = Field::named(words) {
            assert_eq!(Field::named(field.as_str()).as_ref(), Ok(&field));
        }
        let _ = values::parse_cli_value(words);
        let _ = values::find_lossy_number(words);
        assert_round_trip::<Address>(words);
        assert_round_trip::<NodeName>(words);
        assert_round_trip::<Span>(words);
        assert_round_trip::<Since>(words);
        assert_round_trip::<Wait>(words);
        let _ = text::decode_text(words.as_bytes());
        let _ = text::without_comments(words);
        let _ = text::join_wrapped_token(words);
        let _ = text::url_decoded(words);
        assert_eq!(text::url_decoded(&text::url_encoded(words, true)).as_deref(), Some(words));
    }
);
