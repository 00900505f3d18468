//! Lossless parsing of JSON values: input is accepted exactly or rejected, never altered.
//!
//! JSON numbers have arbitrary precision, but they are stored in 64 bits: a larger number would be
//! rounded, and `1.10` would print as `1.1`. Each number is therefore checked against its source
//! text. Machine input (HTTP, a file) must keep its decimal value, so `7e10` may print as
//! `70000000000.0`. Command-line input must round-trip character for character. If it does not and
//! the number is the whole value, it is treated as a string, which is usually the intent of `1.10`
//! or `007`.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{DeserializeOwned, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Number, Value};

/// Maximum number of input characters quoted in an error.
const QUOTED_CHARS_MAX: usize = 60;

/// A number that cannot be stored without being altered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LossyNumber {
    /// The JSON path of the number, such as `set.size` or `[2].fields.x`. Empty if it is the whole
    /// input.
    pub place: String,
    /// The number as it was written.
    pub written: String,
    /// The number as it would print, or `None` if it is out of range.
    pub becomes: Option<String>,
}

impl LossyNumber {
    /// Returns a hint on how to fix the input.
    pub fn hint(&self) -> String {
        format!("write it in quotes to keep it as it is: \"{}\"", truncate_for_error(&self.written))
    }
}

impl fmt::Display for LossyNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the number {}", truncate_for_error(&self.written))?;
        if !self.place.is_empty() {
            write!(f, " at {}", truncate_for_error(&self.place))?;
        }
        match &self.becomes {
            Some(becomes) => write!(f, " would become {becomes}"),
            None => write!(f, " is too large to store"),
        }
    }
}

impl std::error::Error for LossyNumber {}

/// An error from parsing a command-line value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CliValueError {
    /// The text begins like JSON but is not valid JSON.
    #[error(
        "it looks like JSON but is not valid: {0}; to pass it as a string, put it in double quotes"
    )]
    NotJson(String),
    /// A JSON object has a duplicate key.
    #[error("{0}, so one of the two values would be lost")]
    Twice(String),
    /// The JSON contains a number that cannot be stored without altering it.
    #[error("{0}; {hint}", hint = .0.hint())]
    Altered(LossyNumber),
}

/// An error from parsing JSON in a request or file.
#[derive(Debug, thiserror::Error)]
pub enum JsonInputError {
    /// The input is not valid JSON, or does not match the expected type.
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    /// An object has a duplicate key.
    #[error("{0}, so one of the two values would be lost")]
    Twice(String),
    /// A number would be altered.
    #[error(transparent)]
    Altered(#[from] LossyNumber),
}

/// Parses JSON from a request or file, rejecting duplicate keys and lossy numbers.
pub fn parse_json_strict<T: DeserializeOwned>(json: &str) -> Result<T, JsonInputError> {
    let parsed = serde_json::from_str(json);
    // serde_json rejects a number that is too large as a syntax error. Parse again with
    // `IgnoredAny`, which accepts it, so that the error can name that number.
    let is_json = parsed.is_ok() || serde_json::from_str::<IgnoredAny>(json).is_ok();
    if is_json && let Some(number) = find_lossy_number(json) {
        return Err(number.into());
    }
    let value = parsed?;
    check_unique_keys(json).map_err(JsonInputError::Twice)?;
    Ok(value)
}

/// Fails with serde's message if an object in `json` has a duplicate key.
fn check_unique_keys(json: &str) -> Result<UniqueKeys, String> {
    serde_json::from_str(json).map_err(|error| error.to_string())
}

/// Deserializes any JSON but fails on a duplicate key, which would silently lose a value.
struct UniqueKeys;

impl<'de> Deserialize<'de> for UniqueKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for UniqueKeys {
    type Value = UniqueKeys;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<UniqueKeys, A::Error> {
        let mut names = BTreeSet::new();
        while let Some(name) = map.next_key::<String>()? {
            map.next_value::<UniqueKeys>()?;
            if names.contains(&name) {
                let message =
                    format!("the key {:?} appears twice in one object", truncate_for_error(&name));
                return Err(A::Error::custom(message));
            }
            names.insert(name);
        }
        Ok(UniqueKeys)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<UniqueKeys, A::Error> {
        while list.next_element::<UniqueKeys>()?.is_some() {}
        Ok(UniqueKeys)
    }

    fn visit_bool<E>(self, _: bool) -> Result<UniqueKeys, E> {
        Ok(UniqueKeys)
    }

    fn visit_i64<E>(self, _: i64) -> Result<UniqueKeys, E> {
        Ok(UniqueKeys)
    }

    fn visit_u64<E>(self, _: u64) -> Result<UniqueKeys, E> {
        Ok(UniqueKeys)
    }

    fn visit_f64<E>(self, _: f64) -> Result<UniqueKeys, E> {
        Ok(UniqueKeys)
    }

    fn visit_str<E>(self, _: &str) -> Result<UniqueKeys, E> {
        Ok(UniqueKeys)
    }

    fn visit_unit<E>(self) -> Result<UniqueKeys, E> {
        Ok(UniqueKeys)
    }
}

/// Parses a command-line value: as JSON if it is valid and round-trips exactly, otherwise as a
/// string.
///
/// # Errors
/// [`CliValueError`] if it is malformed JSON, or contains a duplicate key or a number that would be
/// altered.
pub fn parse_cli_value(text: &str) -> Result<Value, CliValueError> {
    let value = serde_json::from_str::<Value>(text)
        .map_err(|error| CliValueError::NotJson(error.to_string()));
    // Input with an out-of-range number still counts as JSON: `IgnoredAny` accepts it.
    if serde_json::from_str::<IgnoredAny>(text).is_err() {
        return match value {
            Err(error) if looks_like_json(text) => Err(error),
            _ => Ok(text.into()),
        };
    }

    match text.trim_start().chars().next() {
        Some('"') => value,
        Some('{' | '[') => {
            if let Some(altered) = find_altered_number(text, round_trips) {
                return Err(CliValueError::Altered(altered));
            }
            let value = value?;
            check_unique_keys(text).map_err(CliValueError::Twice)?;
            Ok(value)
        }
        _ => match value {
            Ok(value) if round_trips(text, &value.to_string()) => Ok(value),
            _ => Ok(text.into()),
        },
    }
}

/// Returns whether `text` starts in a way that only JSON does, so that a parse failure is an error
/// and not a plain string. `[::1]:80`, `{{name}}` and `[a-z]` do not.
fn looks_like_json(text: &str) -> bool {
    let text = text.trim_start();
    let second = text.get(1..).and_then(|rest| rest.trim_start().chars().next());
    matches!((text.chars().next(), second), (Some('{'), Some('"')) | (Some('['), Some('"' | '{')))
}

/// Finds the first number in `json` whose decimal value would be altered. Invalid JSON is scanned
/// as far as possible.
pub fn find_lossy_number(json: &str) -> Option<LossyNumber> {
    find_altered_number(json, |written, printed| {
        canonical_decimal(written) == canonical_decimal(printed)
    })
}

fn round_trips(written: &str, printed: &str) -> bool {
    written == printed
}

/// One level of nesting around the current position of a scan.
enum JsonPathSegment {
    /// Inside an object: the current key, and whether the next string is a key.
    Member { name: String, name_next: bool },
    /// Inside an array, at this index.
    Element(usize),
}

/// Finds the first number in `json` that parsing would alter. The callback takes the number as
/// written and as it would be printed, and returns whether they count as the same.
fn find_altered_number(json: &str, is_unchanged: fn(&str, &str) -> bool) -> Option<LossyNumber> {
    let bytes = json.as_bytes();
    let mut steps: Vec<JsonPathSegment> = Vec::new();
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        let start = at;
        at += 1;
        match byte {
            b'"' => {
                at = end_of_string(json, at);
                if let Some(JsonPathSegment::Member { name, name_next: true }) = steps.last_mut() {
                    let text = json.get(start..at).unwrap_or_default();
                    *name = serde_json::from_str(text).unwrap_or_else(|_| text.to_owned());
                }
            }
            b'{' => steps.push(JsonPathSegment::Member { name: String::new(), name_next: true }),
            b'[' => steps.push(JsonPathSegment::Element(0)),
            b'}' | b']' => drop(steps.pop()),
            b':' => {
                if let Some(JsonPathSegment::Member { name_next, .. }) = steps.last_mut() {
                    *name_next = false;
                }
            }
            b',' => match steps.last_mut() {
                Some(JsonPathSegment::Member { name_next, .. }) => *name_next = true,
                Some(JsonPathSegment::Element(index)) => *index += 1,
                None => {}
            },
            b'-' | b'0'..=b'9' => {
                while let Some(byte) = bytes.get(at)
                    && (byte.is_ascii_alphanumeric() || b"+-.".contains(byte))
                {
                    at += 1;
                }
                if let Some(number) = alteration(&json[start..at], &steps, is_unchanged) {
                    return Some(number);
                }
            }
            _ => {}
        }
    }
    None
}

/// Returns the offset just past the closing quote of the string whose content starts at `from`.
fn end_of_string(json: &str, from: usize) -> usize {
    let backslashes =
        |end: usize| json[from..end].bytes().rev().take_while(|byte| *byte == b'\\').count();
    // A quote after an odd number of backslashes is escaped.
    let mut quotes = json[from..].match_indices('"').map(|(at, _)| from + at);
    quotes.find(|end| backslashes(*end).is_multiple_of(2)).map_or(json.len(), |end| end + 1)
}

/// Returns how the number `written` at `path` would be altered, if at all. An invalid number gives
/// `None`; the JSON parser rejects it.
fn alteration(
    written: &str,
    path: &[JsonPathSegment],
    is_unchanged: fn(&str, &str) -> bool,
) -> Option<LossyNumber> {
    let becomes = match serde_json::from_str::<Number>(written) {
        Ok(number) => {
            let printed = number.to_string();
            if is_unchanged(written, &printed) {
                return None;
            }
            Some(printed)
        }
        // Parsing failed. If the text is still a valid JSON number, it is too large for 64 bits.
        Err(_) if serde_json::from_str::<IgnoredAny>(written).is_ok() => None,
        Err(_) => return None,
    };
    Some(LossyNumber { place: format_json_path(path), written: written.to_owned(), becomes })
}

/// Formats a JSON path, such as `set.size` or `[2].fields.x`.
fn format_json_path(steps: &[JsonPathSegment]) -> String {
    let mut path = String::new();
    for step in steps {
        match step {
            JsonPathSegment::Member { name, .. } if path.is_empty() => path.push_str(name),
            JsonPathSegment::Member { name, .. } => path.push_str(&format!(".{name}")),
            JsonPathSegment::Element(index) => path.push_str(&format!("[{index}]")),
        }
    }
    path
}

/// Returns the canonical form of a JSON number: its sign, its digits without leading or trailing
/// zeros, and the power of ten of the last digit.
fn canonical_decimal(number: &str) -> (bool, String, i64) {
    let (negative, rest) = match number.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, number),
    };
    let (mantissa, exponent) = rest.split_once(['e', 'E']).unwrap_or((rest, "0"));
    // If the exponent overflows `i64`, use a huge value of the same sign. Such a number is rejected
    // anyway, so the exact exponent does not matter.
    let saturated = if exponent.starts_with('-') { i64::MIN / 2 } else { i64::MAX / 2 };
    let exponent = exponent.strip_prefix('+').unwrap_or(exponent).parse().unwrap_or(saturated);
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    let significant = digits.trim_end_matches('0');
    // These fallbacks and the clamp below keep the sum in `power` within `i64`.
    let zeros = i64::try_from(digits.len() - significant.len()).unwrap_or(i64::MAX / 4);
    let places = i64::try_from(fraction.len()).unwrap_or(i64::MAX / 4);
    let significant = significant.trim_start_matches('0');
    if significant.is_empty() {
        return (false, String::new(), 0);
    }
    let power = exponent.clamp(i64::MIN / 2, i64::MAX / 2) - places + zeros;
    (negative, significant.to_owned(), power)
}

fn truncate_for_error(text: &str) -> String {
    match text.char_indices().nth(QUOTED_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    /// Duplicate keys must be rejected, because a plain parse would silently keep only the last
    /// value.
    #[test]
    fn duplicate_keys_are_rejected_at_any_depth() {
        for twice in [r#"{"a":1,"a":2}"#, r#"[{"b":{"a":1,"c":[],"\u0061":1}}]"#] {
            let error = parse_json_strict::<Value>(twice).unwrap_err().to_string();
            assert!(error.contains("the key \"a\" appears twice"), "{error}");
            assert!(matches!(parse_cli_value(twice), Err(CliValueError::Twice(_))), "{twice}");
        }
        for once in [r#"{"a":{"a":1},"b":{"a":2.5,"c":null,"d":[true,-1,"a","a"]}}"#, "[]"] {
            assert!(
                parse_json_strict::<Value>(once).is_ok() && parse_cli_value(once).is_ok(),
                "{once}"
            );
        }
    }

    #[test]
    fn cli_value_is_a_number_only_if_it_round_trips() {
        for number in ["0", "-1", "1.5", "1.0", "18446744073709551615", "-9223372036854775808"] {
            assert!(parse_cli_value(number).unwrap().is_number(), "{number}");
        }
        for text in [
            "1.10",
            "7e10",
            "1e3",
            "1E3",
            "123456789012345678901234567890",
            "-0",
            "1e400",
            "-1e400",
            "1e-400",
            "0x10",
            "NaN",
            "Infinity",
            "1_000",
            "+1",
            "007",
            "1.",
            ".5",
            " 1",
            "1 ",
            "--1",
            "0.10000000000000000001",
            "18446744073709551616",
            "10.0.0.5",
            "1,5",
            "- 1",
        ] {
            assert_eq!(parse_cli_value(text).unwrap(), json!(text));
        }
    }

    #[test]
    fn cli_value_parses_json_and_keeps_other_strings() {
        assert_eq!(parse_cli_value("true").unwrap(), json!(true));
        assert_eq!(parse_cli_value("null").unwrap(), json!(null));
        assert_eq!(parse_cli_value("\"1.10\"").unwrap(), json!("1.10"));
        assert_eq!(parse_cli_value("[1, \"x\"]").unwrap(), json!([1, "x"]));
        assert_eq!(parse_cli_value("{\"a\": {}}").unwrap(), json!({"a": {}}));
        for text in [
            "", "True", " true", "a b", "[::1]:80", "{{name}}", "[a-z]", "{", "[", "\"open", "[1,2",
        ] {
            assert_eq!(parse_cli_value(text).unwrap(), json!(text));
        }
    }

    #[test]
    fn malformed_cli_json_reports_its_position() {
        for (text, message) in [
            ("{\"a\":1,}", "trailing comma at line 1 column 8"),
            ("[\"a\" \"b\"]", "expected `,` or `]` at line 1 column 6"),
            ("[{\"a\":1}", "EOF while parsing a list at line 1 column 8"),
            ("{ \"a\": }", "expected value at line 1 column 8"),
            ("[ { \"a\" }]", "expected `:` at line 1 column 9"),
        ] {
            let error = parse_cli_value(text).unwrap_err().to_string();
            assert!(error.contains(message) && error.contains("double quotes"), "{text}: {error}");
        }
    }

    #[test]
    fn lossy_number_in_cli_json_is_rejected_with_path() {
        for (text, message) in [
            ("{\"vers\":[4,1.10]}", "the number 1.10 at vers[1] would become 1.1;"),
            ("[7e10]", "the number 7e10 at [0] would become 70000000000.0;"),
            ("[-0]", "the number -0 at [0] would become -0.0;"),
            ("{\"a\":{\"b\":1e400}}", "the number 1e400 at a.b is too large"),
        ] {
            let error = parse_cli_value(text).unwrap_err().to_string();
            assert!(error.contains(message) && error.contains("in quotes"), "{text}: {error}");
        }
        assert!(
            parse_cli_value("{\"a\":\"1.10 7e10\",\"1.10\":[\"\\\"1.10\"]}").is_ok(),
            "these are texts"
        );
    }

    #[test]
    fn json_number_is_accepted_if_reformatting_keeps_its_value() {
        let same = r#"{"a":[1.10,7e10,-0,0.0e999,1E+2,100e-2,12345678901234567,9007199254740993]}"#;
        assert_eq!(find_lossy_number(same), None);
        for (json, place, becomes) in [
            (r#"{"set":{"size":123456789012345678901234567890}}"#, "set.size", true),
            (r#"[{"fields":{"x":0.10000000000000000001}}]"#, "[0].fields.x", true),
            (r#"{"a":[0,[1],{"b,":1},1e400]}"#, "a[3]", false),
            (r#"{"a":1e-400}"#, "a", true),
            ("18446744073709551616", "", true),
            (r#"{"é\"":3.14159265358979323846}"#, "é\"", true),
        ] {
            let found = find_lossy_number(json).unwrap_or_else(|| panic!("{json}"));
            assert_eq!((found.place.as_str(), found.becomes.is_some()), (place, becomes), "{json}");
        }
    }

    #[test]
    fn strict_parse_distinguishes_lossy_from_malformed() {
        assert_eq!(parse_json_strict::<Value>("{\"a\":1.10}").unwrap(), json!({"a": 1.1}));
        assert!(matches!(
            parse_json_strict::<Value>("{\"a\":1e400}"),
            Err(JsonInputError::Altered(_))
        ));
        assert!(matches!(
            parse_json_strict::<Value>("{\"a\":1e400"),
            Err(JsonInputError::Malformed(_))
        ));
        assert!(matches!(parse_json_strict::<Vec<u8>>("{}"), Err(JsonInputError::Malformed(_))));
    }

    #[test]
    fn error_truncates_long_input() {
        let long = "9".repeat(100_000);
        let error = find_lossy_number(&long).unwrap();
        assert!(error.to_string().len() + error.hint().len() < 400, "{error}");
    }

    /// Generates strings that look like numbers.
    fn arbitrary_number_text() -> impl Strategy<Value = String> {
        let sign = prop_oneof![Just(""), Just("-"), Just("+")];
        let exponent = prop_oneof![
            3 => Just(String::new()),
            1 => (prop_oneof![Just("e"), Just("E"), Just("e+"), Just("e-")], 0..500u32)
                .prop_map(|(e, n)| format!("{e}{n}")),
        ];
        (sign, "[0-9]{1,25}", prop_oneof![Just(String::new()), "\\.[0-9]{0,25}"], exponent)
            .prop_map(|(sign, whole, fraction, exponent)| {
                format!("{sign}{whole}{fraction}{exponent}")
            })
    }

    /// Expands a number to plain decimal notation by shifting the point one place at a time.
    fn expand_decimal(number: &str) -> String {
        let (sign, rest) = number.strip_prefix('-').map_or(("", number), |rest| ("-", rest));
        let (mantissa, exponent) = rest.split_once(['e', 'E']).unwrap_or((rest, "0"));
        let exponent: i32 = exponent.trim_start_matches('+').parse().unwrap();
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let mut whole = whole.to_owned();
        let mut fraction = fraction.to_owned();
        for _ in 0..exponent.max(0) {
            whole.push(if fraction.is_empty() { '0' } else { fraction.remove(0) });
        }
        for _ in exponent.min(0)..0 {
            fraction.insert(0, whole.pop().unwrap_or('0'));
        }
        let whole = whole.trim_start_matches('0');
        let fraction = fraction.trim_end_matches('0');
        let sign = if whole.is_empty() && fraction.is_empty() { "" } else { sign };
        format!("{sign}{whole}.{fraction}")
    }

    proptest! {
        #[test]
        fn scalar_cli_value_round_trips(text in arbitrary_number_text()) {
            let value = parse_cli_value(&text).unwrap();
            let printed = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            prop_assert_eq!(printed, text);
        }

        #[test]
        fn accepted_number_keeps_its_decimal_value(text in arbitrary_number_text()) {
            if let (Ok(Value::Number(number)), None) = (serde_json::from_str(&text), find_lossy_number(&text)) {
                prop_assert_eq!(expand_decimal(&number.to_string()), expand_decimal(&text));
            }
        }

        #[test]
        fn rejected_number_would_change_value(text in arbitrary_number_text()) {
            if let Some(LossyNumber { becomes: Some(becomes), .. }) = find_lossy_number(&text) {
                prop_assert_ne!(expand_decimal(&becomes), expand_decimal(&text));
            }
        }

        #[test]
        fn every_64_bit_number_round_trips(bits in any::<u64>()) {
            let number = f64::from_bits(bits);
            prop_assume!(number.is_finite());
            let text = json!(number).to_string();
            prop_assert_eq!(find_lossy_number(&text), None);
            prop_assert_eq!(parse_cli_value(&text).unwrap(), json!(number));
            let read: Value = serde_json::from_str(&text).unwrap();
            prop_assert_eq!(read.as_f64().unwrap().to_bits(), bits);
            for whole in [json!(bits), json!(bits.cast_signed())] {
                prop_assert_eq!(parse_cli_value(&whole.to_string()).unwrap(), whole);
            }
        }

        #[test]
        fn arbitrary_text_does_not_panic(text in "\\PC*", json in "[\\[\\]{}:,\"\\\\0-9e.é -]{0,40}") {
            for text in [text, json] {
                let _ = (parse_cli_value(&text), find_lossy_number(&text));
            }
        }
    }
}
