//! The facts since 0.3, for which the released [`NodeMeta`] cannot gain fields.

use std::collections::BTreeMap;

use peerage_types::features::{Feature, Features};
use peerage_types::notice::NoticeTopic;
use peerage_types::released;

use super::{NodeMeta, name, strip_control_chars};

/// What a node reports besides its [`NodeMeta`]. For a release that does not, it is derived.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MetaExtension {
    /// What the node can do, if that is known.
    pub features: Option<Features>,
    /// The topic of each of [`NodeMeta::notices`]. A newer version may have unknown ones.
    pub notice_topics: Vec<String>,
}

impl MetaExtension {
    /// Returns whether the node is known to lack a feature.
    pub fn lacks(&self, feature: Feature) -> bool {
        self.features.as_ref().is_some_and(|features| !features.has(feature))
    }

    /// Parses untrusted facts, from which `meta` was read.
    pub(super) fn read(facts: &BTreeMap<String, String>, meta: &NodeMeta) -> Self {
        let features = match facts.get(name::FEATURES) {
            Some(advertisement) => Some(Features::parse(advertisement)),
            None => meta.version.as_deref().and_then(released::features),
        };

        let has_topics = features.as_ref().is_some_and(|known| known.has(Feature::NoticeTopics));
        let mut shared = facts.get(name::TOPICS).map_or("", String::as_str).split_whitespace();
        let mut notice_topics = Vec::new();
        for notice in &meta.notices {
            let topic = if has_topics {
                shared.next().unwrap_or(notice.kind.as_str())
            } else {
                released::notice_topic(notice)
            };
            notice_topics.push(strip_control_chars(topic));
        }
        Self { features, notice_topics }
    }
}

/// Returns all facts of this node. The topics are left out if they only repeat the kinds.
pub(super) fn own_facts(meta: &NodeMeta, topics: &[NoticeTopic]) -> BTreeMap<String, String> {
    let mut facts = meta.facts();
    facts.insert(name::FEATURES.to_owned(), Features::advertisement());
    if topics.iter().any(|topic| topic.as_str() != topic.kind()) {
        let names: Vec<&str> = topics.iter().map(|topic| topic.as_str()).collect();
        facts.insert(name::TOPICS.to_owned(), names.join(" "));
    }
    facts
}

#[cfg(test)]
mod tests {
    use peerage_types::notice::SharedNotice;

    use super::*;

    fn with_two_notices(version: &str, migration_message: &str) -> NodeMeta {
        let notices = vec![
            SharedNotice::new(NoticeTopic::Migration, migration_message),
            SharedNotice::new(NoticeTopic::Engines, "docker hangs"),
        ];
        NodeMeta { version: Some(version.to_owned()), notices, ..NodeMeta::default() }
    }

    #[test]
    fn advertised_facts_count_instead_of_version_and_text() {
        let meta = with_two_notices("0.1.0", "reworded");
        let mut facts = own_facts(&meta, &[NoticeTopic::Migration, NoticeTopic::Engines]);
        facts.get_mut(name::FEATURES).unwrap().push_str(" newer");
        let extension = MetaExtension::read(&facts, &meta);
        assert_eq!(extension.features, Some(Features::current()));
        assert_eq!(extension.notice_topics, ["migration", "engines"]);
    }

    #[test]
    fn features_and_topics_of_releases_are_derived() {
        let read = |version: &str| {
            let meta = with_two_notices(version, "the migration of a VM is in doubt");
            MetaExtension::read(&meta.facts(), &meta)
        };
        assert!(read("0.1.0").lacks(Feature::Tasks));
        assert!(!read("0.2.0").lacks(Feature::Tasks));
        assert!(read("0.2.0").lacks(Feature::Migration));
        assert!(!read("0.3.0").lacks(Feature::Migration));
        assert_eq!(read("0.3.0").notice_topics, ["migration", "engines"]);
        assert_eq!(read("0.10.0").features, None);
    }
}
