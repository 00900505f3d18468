//! A snapshot of a document in the form that is written to files.

use std::collections::BTreeMap;

use peerage_access_proto::approval;
use peerage_cluster::roster::Roster;
use peerage_crdt::{Field, Path, Replica, Stamp};
use peerage_settings::{effective_fields, validate_by_custom_schema};
use peerage_types::sealing::is_sealed;
use serde_json::Value;

use super::error::DocumentError;

pub(super) type Fields = BTreeMap<String, Value>;

/// A document's effective contents on this node.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct DocumentSnapshot {
    /// Identifies the document's latest change.
    pub(super) stamp: Stamp,
    /// The fields without secrets.
    pub(super) public_fields: Fields,
    /// All fields, with secrets decrypted. `None` if the document has no secrets or they were not
    /// requested.
    pub(super) decrypted_fields: Option<Fields>,
}

impl DocumentSnapshot {
    /// Reads the document at `path`, or returns `None` if it does not exist. `with_secrets` also
    /// decrypts its secrets.
    pub(super) fn from_replica(
        replica: &Replica,
        path: &Path,
        roster: &Roster,
        with_secrets: bool,
    ) -> Result<Option<Self>, DocumentError> {
        let Some(document) = replica.document(path).filter(|document| document.exists()) else {
            return Ok(None);
        };
        let Some(stamp) = document.stamp() else { return Ok(None) };
        let mut fields = effective_fields(path, document, roster);
        if fields.is_empty() {
            return Err(DocumentError::Invalid);
        }
        if !validate_by_custom_schema(replica, path, document).is_empty() {
            return Err(DocumentError::SchemaMismatch);
        }

        let mut public_fields = fields.clone();
        public_fields.retain(|_, value| !is_sealed(value));
        if !with_secrets || public_fields.len() == fields.len() {
            return Ok(Some(Self { stamp, public_fields, decrypted_fields: None }));
        }
        approval::check(replica, path)?;
        for (name, value) in fields.iter_mut().filter(|(_, value)| is_sealed(value)) {
            let field = Field::named(name)?;
            *value = replica.open(path, &field, value).map_err(|_| DocumentError::KeyMissing)?;
        }
        Ok(Some(Self { stamp, public_fields, decrypted_fields: Some(fields) }))
    }
}

pub(super) fn to_json(fields: &Fields) -> Vec<u8> {
    let mut text = serde_json::to_vec_pretty(fields).unwrap_or_default();
    text.push(b'\n');
    text
}

/// Serializes the fields as TOML. TOML has no `null`, so null values are omitted.
pub(super) fn to_toml(fields: &Fields) -> Vec<u8> {
    let table =
        fields.iter().filter_map(|(name, value)| Some((name.clone(), to_toml_value(value)?)));
    toml::to_string(&table.collect::<toml::Table>()).unwrap_or_default().into_bytes()
}

fn to_toml_value(value: &Value) -> Option<toml::Value> {
    Some(match value {
        Value::Null => return None,
        Value::Bool(flag) => (*flag).into(),
        Value::String(text) => text.clone().into(),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(integer), _) => integer.into(),
            // TOML integers are limited to `i64`; larger ones become strings.
            (None, Some(float)) if !number.is_u64() => float.into(),
            _ => number.to_string().into(),
        },
        Value::Array(values) => values.iter().filter_map(to_toml_value).collect::<Vec<_>>().into(),
        Value::Object(map) => {
            let entries =
                map.iter().filter_map(|(name, value)| Some((name.clone(), to_toml_value(value)?)));
            toml::Value::Table(entries.collect())
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_round_trips_and_toml_omits_nulls() {
        let fields = json!({
            "tags": [{"a": 1}, null, "x"], "port": 8007, "share": 0.5, "none": null,
            "large": u64::MAX, "nested": {"b": {"c": true}}, "last": "line\nbreak",
        });
        let fields: Fields = serde_json::from_value(fields).unwrap();
        let back: Fields = serde_json::from_slice(&to_json(&fields)).unwrap();
        assert_eq!(back, fields);
        let text = String::from_utf8(to_toml(&fields)).unwrap();
        let table: toml::Table = text.parse().unwrap();
        assert_eq!(table["port"].as_integer(), Some(8007), "{text}");
        assert_eq!(table["large"].as_str(), Some("18446744073709551615"), "{text}");
        assert_eq!(table["nested"]["b"]["c"].as_bool(), Some(true), "{text}");
        assert_eq!(table["tags"].as_array().map(Vec::len), Some(2), "{text}");
        assert_eq!((table.get("none"), table["last"].as_str()), (None, Some("line\nbreak")));
    }
}
