//! The targets and matchers of notifications, as the settings have them.

use std::collections::BTreeMap;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Path, Replica, Stamp};
use peerage_model::approval::{self, UnapprovedError};
use peerage_model::notify::{Matcher, Notification, SECTION};
use peerage_model::settings::{TYPE, for_programs, typed};

use super::sheet::Fields;

/// How many targets and matchers are used: whoever may write settings could make any number.
const DOCUMENTS_MAX: usize = 64;

/// The documents below `notify/` that are turned on, each with its stamp.
#[derive(Debug, Default)]
pub(super) struct Routes(pub(super) BTreeMap<Path, (Option<Stamp>, Route)>);

/// What such a document is.
#[derive(Debug)]
pub(super) enum Route {
    Target(Fields),
    Matcher(Matcher),
    /// A target whose secrets await approval. Its notifications wait, too.
    Withheld(Fields, UnapprovedError),
    /// It cannot be used, for this reason.
    Refused(String),
}

impl Routes {
    pub(super) fn read(replica: &Replica, roster: &Roster) -> Self {
        let on = replica
            .documents(SECTION)
            .filter(|(_, one)| one.value("disable") != Some(&true.into()));
        let routes = on.take(DOCUMENTS_MAX + 1).enumerate().map(|(nth, (path, document))| {
            let fields = for_programs(path, document, roster);
            let route = match fields.get(TYPE) {
                _ if nth == DOCUMENTS_MAX => Route::Refused(format!(
                    "only the first {DOCUMENTS_MAX} targets and matchers are used"
                )),
                Some(name) if name == "matcher" => typed(path.as_str(), fields)
                    .and_then(Matcher::checked)
                    .map_or_else(Route::Refused, Route::Matcher),
                _ => match approval::check(replica, path) {
                    Ok(()) => Route::Target(fields),
                    Err(error) => Route::Withheld(fields, error),
                },
            };
            (path.clone(), (document.stamp(), route))
        });
        Self(routes.collect())
    }

    /// The fields of a target.
    pub(super) fn target(&self, path: &Path) -> Option<&Fields> {
        match self.0.get(path)? {
            (_, Route::Target(fields) | Route::Withheld(fields, _)) => Some(fields),
            _ => None,
        }
    }

    pub(super) fn matchers(&self) -> impl Iterator<Item = &Matcher> {
        self.0.values().filter_map(|(_, route)| match route {
            Route::Matcher(matcher) => Some(matcher),
            _ => None,
        })
    }

    /// The targets to which a notification goes.
    pub(super) fn of(&self, notification: &Notification) -> Vec<Path> {
        let matching: Vec<_> = self.matchers().filter(|one| one.matches(notification)).collect();
        self.0.keys().filter(|path| matching.iter().any(|one| names(one, path))).cloned().collect()
    }
}

/// Whether a matcher names this target.
pub(super) fn names(matcher: &Matcher, target: &Path) -> bool {
    matcher.targets.iter().any(|name| name == name_of(target))
}

/// The name of a target, as matchers and members say it.
pub(super) fn name_of(target: &Path) -> &str {
    target.as_str().strip_prefix(SECTION).unwrap_or_default()
}
