//! Handlers that report the apply status of a document on each node, and that test notification and
//! metric targets.

use peerage_access_proto::{Caller, approval};
use peerage_api::ApiResult;
use peerage_api::settings::apply_status::{
    ListApplyStatus, NodeApplyStatus, TestTarget, Tested, Use,
};
use peerage_crdt::path::PATH_BYTES_MAX;
use peerage_crdt::{Document, Path, Replica};
use peerage_settings::{Section, TYPE};

use super::no_document_error;
use crate::api::failure::{
    bad_request, failed_error, parse_path, read_replica, require_membership,
};
use crate::api::redaction::HIDDEN;
use crate::api::writes::validation::{dangling_references, stored_problems};
use crate::api::{Agent, List, Serve, VisibilityFilter};

/// The `by` of the use which says that a document has no effect.
pub(super) const STORED_ONLY: &str = "schema";

impl Serve<ListApplyStatus> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: ListApplyStatus,
    ) -> ApiResult<List<NodeApplyStatus>> {
        let path = parse_path(&request.path)?;
        let membership = require_membership(&self.node)?;
        let mut statuses = vec![self.local_apply_status(&path).await?];
        if !matches!(caller, Caller::Forwarded(_)) {
            let reported = self.list_from_members(caller, &request, |_| true).await.into_iter();
            // Discard any status that a member reports on behalf of another node.
            let reported =
                reported.filter(|(from, status): &(_, NodeApplyStatus)| status.id == *from);
            statuses.extend(reported.map(|(_, status)| status));
            if statuses.iter().all(|status| status.stamp.is_none() && status.uses.is_empty()) {
                return Err(no_document_error(&request.path));
            }
            for member in membership.roster().current() {
                let id = member.id.to_string();
                if statuses.iter().all(|status| status.id != id) {
                    statuses.push(NodeApplyStatus {
                        name: member.name.clone(),
                        id,
                        answered: false,
                        stamp: None,
                        uses: Vec::new(),
                        pending: None,
                    });
                }
            }
        }
        statuses.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));

        let visibility = self.visibility_filter(caller);
        let statuses = read_replica(&membership, move |replica| {
            for status in &mut statuses {
                for usage in &mut status.uses {
                    redact_hidden_documents(usage, replica, &visibility);
                }
                // This also names documents, so it is derived from what the caller sees.
                let pending = status.uses.iter().filter(|usage| usage.is_pending());
                status.pending = Some(pending.map(|usage| usage.by.clone()).collect());
            }
            statuses
        });
        Ok(List::from_vec(statuses.await?))
    }
}

/// Redacts the names of documents that the caller cannot read from one apply-status entry. Such a
/// name can appear as the consumer of the setting, or in the error message.
pub(super) fn redact_hidden_documents(
    usage: &mut Use,
    replica: &Replica,
    visibility: &VisibilityFilter,
) {
    // This returns `None` if the text is not the path of a document.
    let can_read = |text: &str| {
        replica.document(&Path::setting(text).ok()?)?;
        Some(visibility.can_read(text))
    };
    if can_read(&usage.by) == Some(false) {
        (usage.by, usage.at) = (HIDDEN.to_owned(), HIDDEN.to_owned());
        if let Some(why) = &mut usage.why {
            *why = String::from("a hook or template that you may not read has not applied it");
        }
    } else if let Some(why) = &mut usage.why {
        *why = redact_paths(why, can_read);
    }
}

/// Replaces each path in `text` that the caller cannot read. `can_read` returns `None` for what is
/// not the path of a document.
fn redact_paths(text: &str, can_read: impl Fn(&str) -> Option<bool>) -> String {
    let mut redacted = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let is_inside_word = redacted.ends_with(char::is_alphanumeric);
        if !is_inside_word && let Some((path, is_readable)) = leading_path(rest, &can_read) {
            redacted.push_str(if is_readable { path } else { HIDDEN });
            rest = &rest[path.len()..];
        } else {
            redacted.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    redacted
}

/// Returns the longest path of a document with which `text` starts, and whether it is readable.
fn leading_path(text: &str, can_read: impl Fn(&str) -> Option<bool>) -> Option<(&str, bool)> {
    let limit = text.floor_char_boundary(PATH_BYTES_MAX);
    let limit = text[..limit].find(char::is_whitespace).unwrap_or(limit);
    (1..=limit)
        .rev()
        .filter_map(|end| text.split_at_checked(end))
        .filter(|(_, after)| !after.starts_with(char::is_alphanumeric))
        .find_map(|(path, _)| Some((path, can_read(path)?)))
}

impl Serve<TestTarget> for Agent {
    async fn serve(&self, caller: &Caller, TestTarget { path }: TestTarget) -> ApiResult<Tested> {
        let target = parse_path(&path)?;
        let at = target.clone();
        let is_target = read_replica(&require_membership(&self.node)?, move |replica| {
            let document = replica.document(&at).filter(|document| document.exists())?;
            Some(TestTarget::is_target(at.as_str(), document.value(TYPE)))
        })
        .await?;
        if !is_target.ok_or_else(|| no_document_error(&path))? {
            return Err(bad_request(format!(
                "{path} is not a notification target or a metric server"
            ))
            .hint(
                "specify a metric server (metrics/NAME) or a notification target \
                     (notify/NAME)",
            ));
        }
        let node = self.node.name();
        match self.programs.test_target(&target, &caller.actor().who, self.now_ms()).await {
            Ok(()) => Ok(Tested { path, node }),
            Err(why) => Err(failed_error(format!("{node} cannot send to {path}: {why}"))
                .hint(format!("check the server, and what `peerage settings get {path}` shows"))),
        }
    }
}

fn failed_use(by: &str, at: &str, why: String) -> Use {
    Use { by: by.to_owned(), at: at.to_owned(), stamp: None, why: Some(why) }
}

/// Adds a failed use, unless another one gives the same reason.
fn add_failure(uses: &mut Vec<Use>, by: &str, at: &str, why: String) {
    if uses.iter().all(|usage| usage.why.as_ref() != Some(&why)) {
        uses.push(failed_use(by, at, why));
    }
}

/// Returns whether a document has fields, and none of them has an effect.
fn is_stored_only(path: &Path, document: &Document) -> bool {
    let Some(section) = Section::of(path.as_str()) else { return false };
    let of_type = document.value(TYPE).and_then(|name| name.as_str());
    let mut fields = document.fields().map(|(field, ..)| field.as_str()).peekable();
    fields.peek().is_some() && fields.all(|field| section.is_field_stored_only(of_type, field))
}

impl Agent {
    pub(super) async fn local_apply_status(&self, path: &Path) -> ApiResult<NodeApplyStatus> {
        let at = path.clone();
        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        let stored = read_replica(&membership, move |replica| {
            let document = replica.document(&at);
            let problems = document.map(|document| {
                let mut problems = dangling_references(replica, &at, document);
                problems.extend(stored_problems(&at, document, &roster));
                problems
            });
            let stamp = document.and_then(Document::stamp);
            let exists = document.is_some_and(Document::exists);
            let is_stored_only = document.is_some_and(|document| is_stored_only(&at, document));
            (stamp, exists, approval::check(replica, &at), problems, is_stored_only)
        });
        let (stamp, exists, approved, problems, is_stored_only) = stored.await?;

        let mut uses = self.programs.uses(path, stamp, exists);
        // Report here if the destination of the document's secrets is not approved. The programs
        // that use a secret would report that only when they next need it.
        if let Err(error) = approved {
            add_failure(&mut uses, "secrets", "their destination", error.to_string());
        }
        for why in problems.into_iter().flatten() {
            add_failure(&mut uses, "validation", "the document", why);
        }
        if is_stored_only {
            let why = "peerage stores this setting, but does not apply it".to_owned();
            uses.push(failed_use(STORED_ONLY, "the document", why));
        }
        Ok(NodeApplyStatus {
            pending: None,
            name: self.node.name(),
            id: self.node.id().to_string(),
            answered: true,
            stamp: stamp.map(|stamp| stamp.to_string()),
            uses,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn can_read(text: &str) -> Option<bool> {
        match text {
            "app" | "app/db" | "機房/a" => Some(false),
            "app/db-2" => Some(true),
            _ => None,
        }
    }

    #[test]
    fn hidden_path_is_redacted_whatever_surrounds_it() {
        for (text, expected) in [
            ("run `peerage settings get app/db`", "run `peerage settings get (hidden)`"),
            ("\"app/db\",(機房/a)\napp/db.", "\"(hidden)\",((hidden))\n(hidden)."),
            (
                "app/db: cannot read /mirror/app/db.json",
                "(hidden): cannot read /mirror/(hidden).json",
            ),
            ("app/db-2 did not apply webapp", "app/db-2 did not apply webapp"),
        ] {
            assert_eq!(redact_paths(text, can_read), expected);
        }
    }
}
