//! Event and change streams. Each item is sent once, as it happens, in this node's order.
//!
//! A stream periodically sends its cursor (the `id:` of its events), with or without an item. After
//! a disconnect, a client passes the last cursor to resume from there. If the agent no longer has
//! all items, because the reader is slow or the agent restarted, the stream sends a [`Gap`], so
//! nothing is skipped silently.

use std::num::NonZeroU32;
use std::time::Duration;

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::de::{DeserializeOwned, Deserializer, Error as _};
use serde::ser::{SerializeMap, Serializer};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::settings::Fields;
use crate::{
    Method, Operation, Restricted, Span, Streamed, deserialize_flag, deserialize_positive_count,
};

/// Interval between keep-alives on an idle stream.
pub const HEARTBEAT: Duration = Duration::from_secs(5);

/// A stream entry: an item, or a gap in place of missed items.
#[derive(Debug, Clone, PartialEq)]
pub enum StreamEntry<T> {
    /// An item, serialized without a wrapper.
    Item(T),
    /// A gap, serialized as `{"gap": {...}}`. No item has a field of that name.
    Gap(Gap),
}

/// The JSON key that identifies a gap.
const GAP: &str = "gap";

impl<T: Serialize> Serialize for StreamEntry<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Item(item) => item.serialize(serializer),
            Self::Gap(gap) => {
                let mut map = serializer.serialize_map(Some(1))?;
                map.serialize_entry(GAP, gap)?;
                map.end()
            }
        }
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for StreamEntry<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut value = Value::deserialize(deserializer)?;
        let entry = match value.get_mut(GAP) {
            Some(gap) => serde_json::from_value(gap.take()).map(Self::Gap),
            None => serde_json::from_value(value).map(Self::Item),
        };
        entry.map_err(D::Error::custom)
    }
}

/// A gap in a stream: items that the reader has missed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Gap {
    /// The number of missed items, including those that the stream's filter would have dropped;
    /// `None` if unknown because the agent has restarted.
    pub missed: Option<u64>,
    /// The cursor after which items are missing.
    pub from: String,
    /// The cursor after which the stream resumes.
    pub to: String,
    /// Why the items are missing, in one sentence.
    pub message: String,
}

impl Gap {
    /// Creates the gap for a reader that fell behind.
    pub fn of_slow_reader(missed: u64, from: String, to: String) -> Self {
        let message = format!("the client read too slowly, and missed {missed} of the entries");
        Self { missed: Some(missed), from, to, message }
    }

    /// Creates the gap for a cursor from a previous run of the agent, or from another agent.
    pub fn of_another_run(from: String, to: String) -> Self {
        let message = format!(
            "the events after {from} are not available: the agent has restarted, or {from} is \
             from another agent"
        );
        Self { missed: None, from, to, message }
    }
}

/// Streams the events of this node and the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FollowEvents {
    /// Whether to keep streaming new events. Otherwise the stream ends after the buffered ones.
    #[serde(deserialize_with = "deserialize_flag")]
    pub follow: bool,
    /// Resumes after this event. Without it, the stream starts with all buffered events.
    pub last_event_id: Option<String>,
    /// How long the stream stays open; `None` for no limit.
    #[serde(rename = "for")]
    pub lasts: Option<Span>,
    /// The number of items after which the stream ends; `None` for no limit.
    #[serde(deserialize_with = "deserialize_positive_count")]
    pub limit: Option<NonZeroU32>,
}

/// By default the stream stays open and sends new events.
impl Default for FollowEvents {
    fn default() -> Self {
        Self { follow: true, last_event_id: None, lasts: None, limit: None }
    }
}

impl Operation for FollowEvents {
    type Answer = Streamed<Event>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "events";
    const PRIVILEGE: Privilege = Privilege::EventsAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// An event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// The event's cursor on this node.
    pub id: String,
    /// When this node observed the event, as RFC 3339.
    pub at: String,
    /// The kind of event.
    pub kind: String,
    /// The name of the node that the event is about.
    pub node: Option<String>,
    /// What happened, in one sentence.
    pub message: String,
    /// Details, depending on the kind.
    #[serde(default)]
    pub data: Value,
}

impl Restricted for Event {
    /// An event about users, a document, a certificate or a guest requires the privilege to view
    /// that resource.
    fn requirement(&self) -> Option<Requirement<'_>> {
        let [document, node_id, engine, key, name] = ["path", "id", "engine", "key", "name"]
            .map(|field| self.data.get(field).and_then(Value::as_str));
        if let (Some(node), Some(engine), Some(key)) = (node_id, engine, key) {
            return Some(Privilege::GuestAudit.on(Resource::Guest { node, engine, key }));
        }
        Some(match (&*self.kind, document) {
            ("access" | "signed-in" | "sign-in-failed", _) => {
                Privilege::AccessAudit.on(Resource::Access)
            }
            ("settings" | "secrets", Some(path)) => {
                Privilege::SettingsAudit.on(Resource::Setting(path))
            }
            ("certificate", _) => Privilege::CertAudit.on(Resource::Cert(name.unwrap_or_default())),
            _ => {
                // Prefer the id: the node may have been renamed since the event.
                let node = node_id.or(self.node.as_deref());
                Privilege::EventsAudit.on(node.map_or(Resource::Root, Resource::Node))
            }
        })
    }
}

/// Streams settings changes, from now on or after `last_event_id`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct WatchSettings {
    /// Includes only documents whose path starts with this string: `g` matches `g1` and
    /// `gateway/lan`, and `storage/` everything under storage.
    pub prefix: String,
    /// Resumes after this change.
    pub last_event_id: Option<String>,
    /// How long the stream stays open; `None` for no limit.
    #[serde(rename = "for")]
    pub lasts: Option<Span>,
    /// The number of items after which the stream ends; `None` for no limit.
    #[serde(deserialize_with = "deserialize_positive_count")]
    pub limit: Option<NonZeroU32>,
}

impl Operation for WatchSettings {
    type Answer = Streamed<WatchedChange>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "watch";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A change of the settings, with the document as it is after the change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WatchedChange {
    /// The change's cursor on this node.
    pub id: String,
    /// The document.
    pub path: String,
    /// The change's stamp: a timestamp that also serves as its id.
    pub stamp: String,
    /// The name of the node where the change was written.
    pub writer: String,
    /// The user or program that requested the change.
    pub actor: String,
    /// The fields that the change set.
    #[serde(default)]
    pub set: Fields,
    /// The fields that the change removed.
    #[serde(default)]
    pub unset: Vec<String>,
    /// Whether the change removed the whole document.
    pub removed: bool,
    /// The document after the change; `None` if it no longer exists.
    pub fields: Option<Fields>,
}

impl Restricted for WatchedChange {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::SettingsAudit.on(Resource::Setting(&self.path)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn gap_is_distinguishable_from_items() {
        let gap = Gap::of_slow_reader(3, "7-1".into(), "7-4".into());
        let text = serde_json::to_value(StreamEntry::<Event>::Gap(gap.clone())).unwrap();
        assert_eq!(
            text,
            json!({"gap": {
                "missed": 3, "from": "7-1", "to": "7-4",
                "message": "the client read too slowly, and missed 3 of the entries",
            }})
        );
        assert_eq!(
            serde_json::from_value::<StreamEntry<Event>>(text).unwrap(),
            StreamEntry::Gap(gap)
        );

        let event =
            json!({"id": "7-5", "at": "", "kind": "down", "node": null, "message": "", "data": 1});
        let entry: StreamEntry<Event> = serde_json::from_value(event.clone()).unwrap();
        assert!(matches!(&entry, StreamEntry::Item(item) if item.id == "7-5"));
        assert_eq!(serde_json::to_value(entry).unwrap(), event);
        assert!(serde_json::from_value::<StreamEntry<Event>>(json!({"gap": 1})).is_err());
    }
}
