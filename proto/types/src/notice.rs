//! Notices: conditions that need an operator, such as a full disk, a skewed clock or an isolated
//! host.
//!
//! Each topic is either active or not. [`ActiveNotices`] decides when to report it: once when it begins,
//! with a count at growing intervals while it recurs, and once when it ends. The agent's `notices`
//! module acts on these reports. Other nodes learn of active notices from this node's metadata.

mod active;
mod topic;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use active::{ActiveNotices, Notice, NoticeReport, NoticeText};
pub use topic::NoticeTopic;

/// Maximum number of notices that a node shares with others. The most severe are chosen.
pub const SHARED_NOTICES_MAX: usize = 8;

/// Maximum length of a shared message, in bytes.
pub const SHARED_MESSAGE_BYTES_MAX: usize = 320;

/// An active notice of a node, as shared with the other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "MemberNotice")]
pub struct SharedNotice {
    /// The kind of notice. A newer version may report kinds that this one does not know.
    pub kind: String,
    /// The message, as written by that node.
    pub message: String,
}

impl SharedNotice {
    /// Creates a notice, truncating the message to the shared length limit.
    pub fn new(topic: NoticeTopic, message: &str) -> Self {
        Self {
            kind: topic.kind().to_owned(),
            message: truncate_to_shared_limit(message).to_owned(),
        }
    }

    /// Encodes notices for transmission, dropping the last ones until the result fits in `len_max`.
    /// Returns `None` if none is left.
    pub fn encode_list(notices: &[Self], len_max: usize) -> Option<String> {
        let mut notices = &notices[..notices.len().min(SHARED_NOTICES_MAX)];
        while !notices.is_empty() {
            let text = serde_json::to_string(notices).expect("texts can be written");
            if text.len() <= len_max {
                return Some(text);
            }
            notices = &notices[..notices.len() - 1];
        }
        None
    }

    /// Decodes the output of [`SharedNotice::encode_list`] from an untrusted source. Invalid input yields no
    /// notices, and control characters are removed.
    pub fn decode_list(text: &str) -> Vec<Self> {
        let notices: Vec<Self> = serde_json::from_str(text).unwrap_or_default();
        let notices = notices.iter().take(SHARED_NOTICES_MAX);
        notices.map(|t| Self { kind: sanitize(&t.kind), message: sanitize(&t.message) }).collect()
    }
}

fn sanitize(text: &str) -> String {
    truncate_to_shared_limit(text).chars().filter(|c| !c.is_control()).collect()
}

fn truncate_to_shared_limit(text: &str) -> &str {
    &text[..text.floor_char_boundary(SHARED_MESSAGE_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn topics_have_unique_names_and_are_sorted() {
        let names: BTreeSet<_> = NoticeTopic::ALL.iter().map(|topic| topic.as_str()).collect();
        assert_eq!(names.len(), NoticeTopic::ALL.len());
        assert!(NoticeTopic::ALL.is_sorted());
    }

    #[test]
    fn shared_notices_round_trip_within_the_limit() {
        let notice = |n: usize| SharedNotice::new(NoticeTopic::Disk, &"\"".repeat(n));
        assert_eq!(
            SharedNotice::decode_list(&SharedNotice::encode_list(&[notice(3)], 100).unwrap()),
            [notice(3)]
        );
        let many = vec![notice(1000); 20];
        let text = SharedNotice::encode_list(&many, 2000).unwrap();
        assert!(text.len() <= 2000);
        assert_eq!(
            SharedNotice::decode_list(&text).len(),
            2,
            "two of 640 bytes and their names fit"
        );
        assert_eq!(
            (SharedNotice::encode_list(&[], 100), SharedNotice::encode_list(&many, 10)),
            (None, None)
        );
    }

    #[test]
    fn message_is_truncated_and_stripped_of_controls() {
        let long = "ü".repeat(SHARED_MESSAGE_BYTES_MAX);
        assert_eq!(
            SharedNotice::new(NoticeTopic::Clock, &long).message.len(),
            SHARED_MESSAGE_BYTES_MAX
        );
        let with_escapes = r#"[{"kind":"disk","message":"a\u001b[2Jb\n"}]"#;
        assert_eq!(SharedNotice::decode_list(with_escapes)[0].message, "a[2Jb");
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_text_does_not_panic(text in ".*") {
            let _ = SharedNotice::decode_list(&text);
        }
    }
}
