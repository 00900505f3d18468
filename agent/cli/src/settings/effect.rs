//! Warnings for a write that is saved but has no effect: stored-only fields, and storages and
//! networks that a node does not apply. They never change the exit code or stdout.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use peerage_api::settings::apply_status::{ListApplyStatus, NodeApplyStatus, Use};
use peerage_api::settings::schema::{ListSections, SectionInfo};
use peerage_api::settings::{Document, Fields, GetDocument, ListDocuments};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Client, Console};
use crate::output::text::to_single_line;

/// The sections whose apply status is awaited after a write.
const AWAITED_SECTIONS: [&str; 2] = ["storage/", "network/"];

/// How long to wait for the nodes to apply a write, and the polling interval.
const APPLY_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Extra time for the last query. The agent itself waits two seconds for a silent member.
const QUERY_GRACE: Duration = Duration::from_millis(300);

/// Maximum number of documents whose status is awaited. Each query goes to every member.
const AWAITED_DOCUMENTS_MAX: usize = 8;

/// The longest chain of network documents: a subnet, its vnet and their zone.
const NETWORK_DEPTH_MAX: usize = 3;

/// Returns the value of the `type` field.
pub(crate) fn document_type(fields: &Fields) -> Option<&str> {
    fields.get("type")?.as_str()
}

/// Returns whether a document should take effect on a node: it is not disabled, stored only or for
/// other nodes, and neither are its vnet and zone, which are looked up in `documents`.
pub(crate) fn is_meant_for_node(
    document: &Document,
    documents: &[Document],
    marks: &StoredOnly,
    (name, id): (&str, &str),
) -> bool {
    let chain = std::iter::successors(Some(document), |child| {
        let parent = child.fields.get("vnet").or(child.fields.get("zone"))?.as_str()?;
        documents.iter().find(|document| document.path.strip_prefix("network/") == Some(parent))
    });
    chain.take(NETWORK_DEPTH_MAX).all(|Document { path, fields, .. }| {
        let nodes = fields.get("nodes").and_then(Value::as_array);
        !marks.has_type(path, document_type(fields))
            && fields.get("disable") != Some(&Value::Bool(true))
            && nodes.is_none_or(|nodes| nodes.iter().any(|node| node == name || node == id))
    })
}

/// The stored-only marks in the agent's schema.
pub(crate) struct StoredOnly(Vec<SectionInfo>);

impl StoredOnly {
    /// Fetches the marks of the section that contains `path`, or of all if it is empty. There are
    /// none for a free-form document.
    pub(crate) async fn fetch(path: &str, client: &Client) -> Self {
        Self(client.call(&ListSections { section: path.to_owned() }).await.unwrap_or_default())
    }

    fn marks_at(&self, path: &str) -> Option<&Value> {
        let section = self.0.iter().find(|section| {
            let rest = path.strip_prefix(&section.name);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        });
        section?.json_schema.get("x-stored-only")
    }

    fn has_type(&self, path: &str, of_type: Option<&str>) -> bool {
        self.marks_at(path)
            .zip(of_type)
            .is_some_and(|(marks, name)| contains_name(&marks["types"], name))
    }

    /// Warns if the document's type, or any of the `written` fields, is stored only, or if its path
    /// narrowly misses a section.
    pub(super) async fn warn(
        &self,
        path: &str,
        written: &Fields,
        client: &Client,
        console: &mut Console,
    ) {
        let sections = self.0.iter().map(|section| (section.name.as_str(), section.id.is_some()));
        if let Some(meant) = likely_path(path, sections) {
            console.warn(to_single_line(&format!(
                "{path} is not in a built-in section, so peerage only stores it: did you mean {meant}?"
            )));
        }
        if let Some(command) = command_for_path(path) {
            console.warn(to_single_line(&format!(
                "{path} is only stored, and creates or changes no such object: use `peerage {command}`"
            )));
        }
        let Some(marks) = self.marks_at(path) else { return };
        let mut of_type = document_type(written).map(str::to_owned);
        // The marked fields are listed by type, and under "" in a section without types.
        let has_types = marks["fields"].get("").is_none();
        if of_type.is_none() && has_types {
            let request = GetDocument { path: path.to_owned(), ..GetDocument::default() };
            let stored = client.call(&request).await.ok();
            of_type = stored.and_then(|stored| document_type(&stored.fields).map(str::to_owned));
        }
        let of_type = of_type.unwrap_or_default();
        let fields = written.keys().map(String::as_str);
        let fields =
            Vec::from_iter(fields.filter(|field| contains_name(&marks["fields"][&of_type], field)));
        let subject = match &fields[..] {
            _ if contains_name(&marks["types"], &of_type) => format!("the type {of_type} is"),
            [] => return,
            [field] => format!("{field} is"),
            _ => format!("{} are", fields.join(", ")),
        };
        console.warn(to_single_line(&format!("{path}: {subject} stored only, without any effect")));
    }
}

/// Returns the command that manages the objects after which a path is named, if they are no settings.
fn command_for_path(path: &str) -> Option<&'static str> {
    let (folder, _name) = path.split_once('/')?;
    let folder = folder.to_ascii_lowercase().replace('_', "-");
    Some(match folder.strip_suffix('s').unwrap_or(&folder) {
        "guest" | "vm" | "container" => "guest",
        "backup-job" => "guest backup-job",
        "snapshot" => "guest snapshot",
        "pool" => "pool",
        "user" => "user",
        "group" => "group",
        "role" => "role",
        "grant" | "permission" => "grant",
        "token" => "token",
        "realm" => "realm",
        _ => return None,
    })
}

/// Returns the path with its section corrected, if it is in no section but differs from one only by
/// case, a plural or one letter. Each section comes with whether its documents have names.
fn likely_path<'s>(
    path: &str,
    sections: impl Iterator<Item = (&'s str, bool)> + Clone,
) -> Option<String> {
    /// Shorter names are one letter away from too many ordinary words.
    const FUZZY_BYTES_MIN: usize = 6;
    if sections.clone().any(|(section, _)| split_like(path, section).0 == section) {
        return None;
    }
    sections.into_iter().find_map(|(section, has_names)| {
        let (typed, rest) = split_like(path, section);
        let typed = typed.to_lowercase();
        let is_same_word = typed.trim_end_matches('s') == section.trim_end_matches('s');
        let is_synonym = section == "notify" && typed.starts_with("notification");
        let is_typo =
            section.len() >= FUZZY_BYTES_MIN && strsim::damerau_levenshtein(&typed, section) == 1;
        let is_near = is_same_word || is_synonym || is_typo;
        let path_has_name = !rest.is_empty();
        (is_near && path_has_name == has_names).then(|| format!("{section}{rest}"))
    })
}

/// Splits `path` after as many segments as `section` has.
fn split_like<'p>(path: &'p str, section: &str) -> (&'p str, &'p str) {
    let end = path.match_indices('/').nth(section.matches('/').count());
    path.split_at(end.map_or(path.len(), |(at, _)| at))
}

fn contains_name(list: &Value, name: &str) -> bool {
    list.as_array().is_some_and(|list| list.iter().any(|listed| listed == name))
}

/// Warns if one document's type, or any of its `written` fields, is stored only.
pub(super) async fn warn_if_stored_only(
    path: &str,
    written: &Fields,
    client: &Client,
    console: &mut Console,
) {
    let mut marks = StoredOnly::fetch(path, client).await;
    if marks.0.is_empty() {
        marks = StoredOnly::fetch("", client).await;
    }
    marks.warn(path, written, client, console).await;
}

/// Waits for the nodes to apply the storages and networks among `paths`, and warns about each node
/// on which one is not in effect.
pub(super) async fn warn_if_not_in_effect(
    paths: &[String],
    client: &Client,
    console: &mut Console,
) {
    let deadline = Instant::now() + APPLY_WAIT;
    let awaited = paths.iter().filter_map(|path| {
        Some((path, AWAITED_SECTIONS.into_iter().find(|section| path.starts_with(section))?))
    });
    let unchecked = awaited.clone().count().saturating_sub(AWAITED_DOCUMENTS_MAX);
    let checks = awaited
        .take(AWAITED_DOCUMENTS_MAX)
        .map(|(path, section)| await_warnings(path, section, deadline, client));
    for warning in join_all(checks).await.into_iter().flatten().flatten() {
        console.warn(to_single_line(&warning));
    }
    if unchecked > 0 {
        console.warn(format_args!(
            "{unchecked} more storages and networks were not checked: `peerage settings status \
             PATH` shows whether one is in effect"
        ));
    }
}

/// Polls a document's status until every node has a result, or until the deadline. Returns `None`
/// if the caller cannot read the status.
async fn await_warnings(
    path: &str,
    section: &str,
    deadline: Instant,
    client: &Client,
) -> Option<Vec<String>> {
    let request = ListDocuments { prefix: section.to_owned(), ..ListDocuments::default() };
    let documents = timeout_at(deadline, client.call(&request)).await.ok()?.ok()?;
    let document = documents.iter().find(|document| document.path == path)?;
    let marks = timeout_at(deadline, StoredOnly::fetch(path, client)).await.ok()?;
    let request = ListApplyStatus { path: path.to_owned() };
    let mut warnings = vec![format!(
        "whether {path} is in effect is not known yet: `peerage settings status {path}`"
    )];
    while let Ok(statuses) = timeout_at(deadline + QUERY_GRACE, client.call(&request)).await {
        let statuses = statuses.ok()?;
        let latest_stamp = statuses.iter().filter_map(|node| node.stamp.as_ref()).max();
        let mut nodes_by_problem = BTreeMap::<NodeProblem, Vec<&str>>::new();
        for status in &statuses {
            if is_meant_for_node(document, &documents, &marks, (&status.name, &status.id))
                && let Some(problem) = node_problem(status, path, latest_stamp)
            {
                nodes_by_problem.entry(problem).or_default().push(&status.name);
            }
        }
        let is_pending =
            nodes_by_problem.keys().any(|problem| !matches!(problem, NodeProblem::Failed(_)));
        warnings = Vec::from_iter(nodes_by_problem.iter().map(|(problem, nodes)| {
            let nodes = nodes.join(", ");
            match problem {
                NodeProblem::Applying => format!(
                    "{path} is still being applied on {nodes}: see `peerage settings status {path}`"
                ),
                NodeProblem::Failed(reason) | NodeProblem::NotStarted(reason) => {
                    format!("{path} is not in effect on {nodes}: {reason}")
                }
            }
        }));

        warnings.extend(warnings_of(path, &statuses));
        if !is_pending || Instant::now() + POLL_INTERVAL >= deadline {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Some(warnings)
}

/// Returns the nodes' warnings about a document that does take effect, each once.
pub(super) fn warnings_of(path: &str, statuses: &[NodeApplyStatus]) -> Vec<String> {
    let mut nodes_by_warning = BTreeMap::<&str, Vec<&str>>::new();
    for status in statuses {
        for usage in status.uses.iter().filter(|usage| usage.by == Use::WARNING) {
            nodes_by_warning.entry(&usage.at).or_default().push(&status.name);
        }
    }
    nodes_by_warning
        .into_iter()
        .map(|(text, nodes)| to_single_line(&format!("{path} on {}: {text}", nodes.join(", "))))
        .collect()
}

/// Why a document is not in effect on a node.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum NodeProblem<'s> {
    /// Waiting does not resolve it.
    Failed(&'s str),
    NotStarted(&'s str),
    Applying,
}

fn node_problem<'s>(
    status: &'s NodeApplyStatus,
    path: &str,
    latest_stamp: Option<&String>,
) -> Option<NodeProblem<'s>> {
    if !status.answered {
        return Some(NodeProblem::Failed("the node does not answer"));
    }
    if status.stamp.as_ref() != latest_stamp {
        return Some(NodeProblem::NotStarted("the change has not arrived yet"));
    }
    // The mirror, templates and hooks only pass the document on to other programs.
    let uses = status.uses.iter().filter(|usage| {
        let only_passes_on = usage.by == "mirror"
            || ["templates/", "hooks/"].iter().any(|prefix| usage.by.starts_with(prefix));
        usage.by == path || !only_passes_on
    });
    if uses.clone().next().is_none() {
        return Some(NodeProblem::NotStarted("the node has not started to apply it"));
    }
    let pending = status.pending.as_deref().unwrap_or_default();
    let problems = uses.filter_map(|usage| match pending.contains(&usage.by) {
        true => Some(NodeProblem::Applying),
        false => usage.why.as_deref().map(NodeProblem::Failed),
    });
    // The first failure takes precedence over anything that is still being applied.
    problems.min_by_key(|problem| *problem == NodeProblem::Applying)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pending_write_is_recognized_by_its_field_whatever_the_reason_says() {
        for (pending, why, expected) in [
            (json!(["storage/a"]), "any text", NodeProblem::Applying),
            (json!([]), Use::RUNNING, NodeProblem::Failed(Use::RUNNING)),
        ] {
            let usage = json!({"by": "storage/a", "at": "/mnt", "stamp": null, "why": why});
            let node = json!({
                "name": "a", "id": "1", "answered": true, "stamp": null, "uses": [usage],
                "pending": pending,
            });
            let node = serde_json::from_value(node).unwrap();
            assert_eq!(node_problem(&node, "storage/a", None), Some(expected));
        }
    }

    #[test]
    fn path_of_an_object_that_is_no_setting_names_its_command() {
        assert_eq!(command_for_path("guests/web"), Some("guest"));
        assert_eq!(command_for_path("Backup_Jobs/nightly"), Some("guest backup-job"));
        assert_eq!([command_for_path("app/users"), command_for_path("users")], [None, None]);
    }

    #[test]
    fn near_miss_of_a_section_is_corrected() {
        let sections = [
            ("storage", true),
            ("options", false),
            ("dns", true),
            ("acme/plugins", true),
            ("notify", true),
        ];
        for (path, meant) in [
            ("storages/nas", Some("storage/nas")),
            ("Storage/nas", Some("storage/nas")),
            ("stroage/nas", Some("storage/nas")),
            ("option", Some("options")),
            ("acme/plugin/dns", Some("acme/plugins/dns")),
            ("notifications/ops", Some("notify/ops")),
            ("storage/nas", None),
            ("app/storage", None),
            ("dos/a", None),
            ("option/a", None),
        ] {
            assert_eq!(likely_path(path, sections.into_iter()).as_deref(), meant, "{path}");
        }
    }
}
