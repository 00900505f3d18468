//! The notification targets and matchers from the settings.

use std::collections::BTreeMap;

use peerage_access_proto::approval;
use peerage_access_proto::approval::UnapprovedError;
use peerage_cluster::roster::Roster;
use peerage_crdt::{Path, Replica, Stamp};
use peerage_monitor_proto::notify::{Matcher, Notification, SECTION};
use peerage_settings::{TYPE, deserialize_document, effective_fields};

use crate::snapshot::Fields;

/// Maximum number of targets and matchers in use. Otherwise any user who can write settings could
/// create an unbounded number.
const DOCUMENTS_MAX: usize = 64;

/// The enabled documents below `notify/`, each with its stamp.
#[derive(Debug, Default)]
pub(super) struct Routes(pub(super) BTreeMap<Path, (Option<Stamp>, Route)>);

/// A parsed document below `notify/`.
#[derive(Debug)]
pub(super) enum Route {
    Target(Fields),
    Matcher(Matcher),
    /// A target whose secrets await approval. Notifications for it are queued until then.
    Withheld(Fields, UnapprovedError),
    /// The document cannot be used, for this reason.
    Refused(String),
}

impl Routes {
    pub(super) fn from_replica(replica: &Replica, roster: &Roster) -> Self {
        let enabled = replica
            .documents(SECTION)
            .filter(|(_, document)| document.value("disable") != Some(&true.into()));
        let routes = enabled.take(DOCUMENTS_MAX + 1).enumerate().map(|(nth, (path, document))| {
            let fields = effective_fields(path, document, roster);
            let route = match fields.get(TYPE) {
                _ if nth == DOCUMENTS_MAX => Route::Refused(format!(
                    "only the first {DOCUMENTS_MAX} notification targets and matchers are used"
                )),
                Some(name) if name == "matcher" => deserialize_document(path.as_str(), fields)
                    .and_then(Matcher::checked)
                    .map_or_else(|problem| Route::Refused(problem.message), Route::Matcher),
                _ => match approval::check(replica, path) {
                    Ok(()) => Route::Target(fields),
                    Err(error) => Route::Withheld(fields, error),
                },
            };
            (path.clone(), (document.stamp(), route))
        });
        Self(routes.collect())
    }

    pub(super) fn target_fields(&self, path: &Path) -> Option<&Fields> {
        match self.0.get(path)? {
            (_, Route::Target(fields) | Route::Withheld(fields, _)) => Some(fields),
            _ => None,
        }
    }

    /// Returns a value that changes when a target is edited or its secrets are approved.
    pub(super) fn revision(&self, path: &Path) -> Option<(Option<Stamp>, bool)> {
        self.0.get(path).map(|(stamp, route)| (*stamp, matches!(route, Route::Withheld(..))))
    }

    pub(super) fn matchers(&self) -> impl Iterator<Item = &Matcher> {
        self.0.values().filter_map(|(_, route)| match route {
            Route::Matcher(matcher) => Some(matcher),
            _ => None,
        })
    }

    pub(super) fn targets_for(&self, notification: &Notification) -> Vec<Path> {
        let matching: Vec<_> =
            self.matchers().filter(|matcher| matcher.matches(notification)).collect();
        self.0
            .keys()
            .filter(|path| matching.iter().any(|matcher| routes_to(matcher, path)))
            .cloned()
            .collect()
    }
}

pub(super) fn routes_to(matcher: &Matcher, target: &Path) -> bool {
    matcher.targets.iter().any(|name| name == target_name(target))
}

/// Returns a target's name as used in matchers and in messages between members.
pub(super) fn target_name(target: &Path) -> &str {
    target.as_str().strip_prefix(SECTION).unwrap_or_default()
}
