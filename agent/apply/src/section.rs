//! Applies the sections that root can enable on a host: names, host keys, addresses, time servers
//! and trusted CAs.

use std::collections::{BTreeMap, BTreeSet};

use peerage_cluster::roster::{HostKey, Roster, member_path};
use peerage_crdt::{Actor, Path, Replica, Stamp};
use peerage_helper_proto::{HostConfigKind, Request};
use peerage_node::membership::Membership;
use peerage_settings::effective_fields_for_node;
use peerage_types::id::NodeId;
use tracing::info;

use super::checkpoint::hash_strings;
use super::context::ApplyContext;
use super::error::{ApplyError, DocumentError};
use super::queue::query_replica;
use super::snapshot::Fields;
use super::status::ConsumerStatus;

/// Path of OpenSSH's public host key.
const HOST_KEY: &str = "/etc/ssh/ssh_host_ed25519_key.pub";

/// Returns the path that identifies the task which applies this section: the section's own path, or
/// an unused path below it.
pub(super) fn consumer_path(kind: HostConfigKind) -> Path {
    let section = kind.section();
    let name = kind.name();
    let path = if section == name { name.to_owned() } else { format!("{section}/{name}") };
    path.parse().expect("these words are a path")
}

/// Returns whether the document at `path` belongs to the section.
pub(super) fn section_contains(kind: HostConfigKind, path: &Path) -> bool {
    let rest = path.as_str().strip_prefix(kind.section());
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// What one section has for this node.
#[derive(Default)]
struct SectionDocuments {
    /// The stamp of the latest change, including removals.
    latest: Option<Stamp>,
    /// The fields of each document, by path. An invalid document has none.
    documents: BTreeMap<String, Fields>,
    /// The paths of the documents that version 0.1 wrote.
    legacy: BTreeSet<String>,
}

impl SectionDocuments {
    fn read(replica: &Replica, kind: HostConfigKind, roster: &Roster, me: &NodeId) -> Self {
        let mut section = Self::default();
        let stored = replica.stored_documents(kind.section());
        for (path, document) in stored.filter(|(path, _)| section_contains(kind, path)) {
            section.latest = section.latest.max(document.stamp());
            if document.stamp().is_some_and(|stamp| stamp.dot.writer.is_legacy()) {
                section.legacy.insert(path.to_string());
            }
            if let Some(fields) = effective_fields_for_node(path, document, roster, me)
                && document.exists()
            {
                section.documents.insert(path.to_string(), fields);
            }
        }
        section
    }
}

/// Applies the section's current settings to the host.
pub(super) async fn apply_section(
    kind: HostConfigKind,
    checkpoint_key: &Path,
    context: &ApplyContext,
) -> Result<ConsumerStatus, ApplyError> {
    let roster = context.membership.roster();
    let me = context.membership.me;
    let query_roster = roster.clone();
    let section = query_replica(&context.membership, move |replica| {
        SectionDocuments::read(replica, kind, &query_roster, &me)
    });
    let SectionDocuments { latest, documents, legacy } =
        section.await.ok_or(DocumentError::Stopping)?;

    let last_digest: Option<String> = context.checkpoints.load(checkpoint_key).await;
    let may_have_host_files = last_digest.is_some();
    let is_main_document_invalid = documents.get(kind.section()).is_some_and(BTreeMap::is_empty);
    if is_main_document_invalid {
        let unfit = "the document is invalid for its section, so the host was not changed";
        return if may_have_host_files {
            Err(ApplyError::Invalid(unfit.to_owned()))
        } else {
            Ok(ConsumerStatus::Off(None))
        };
    }
    let Some(texts) = kind.render_files(&documents, &roster, &legacy) else {
        return Ok(ConsumerStatus::Off(None));
    };
    // An empty list removes the files that were written earlier.
    if texts.is_empty() && !may_have_host_files {
        return Ok(ConsumerStatus::Off(None));
    }
    if kind == HostConfigKind::KnownHosts && !texts.is_empty() {
        publish_host_key(&context.membership).await?;
    }

    let digest =
        hash_strings(texts.iter().flat_map(|text| [text.name.as_str(), text.text.as_str()]));
    let is_known = last_digest.as_ref() == Some(&digest);
    if !is_known && may_have_host_files {
        // Invalidate the checkpoint by emptying it instead of deleting it. Its presence records
        // that the host could still have files to remove.
        context.checkpoints.save(checkpoint_key, &String::new()).await;
    }
    let section = kind.name().to_owned();
    let table = format!("follow.{}", kind.name());
    let request = Request::Follow { section, texts, is_known };
    match context.helper.request_if_enabled(&request, &table).await {
        Ok(Some(how_to_enable)) => Ok(ConsumerStatus::Off(Some(how_to_enable))),
        Ok(None) => {
            if !is_known {
                info!(section = kind.name(), "applied the section to this host");
                context.checkpoints.save(checkpoint_key, &digest).await;
            }
            match documents.iter().find(|(_, fields)| fields.is_empty()) {
                Some((unfit, _)) => Err(ApplyError::Invalid(format!(
                    "{unfit} is invalid for its section, and was skipped"
                ))),
                None => Ok(ConsumerStatus::Done(latest)),
            }
        }
        Err(why) => {
            // Invalidate the checkpoint, so that a failed command runs again even if the files are
            // already up to date.
            context.checkpoints.save(checkpoint_key, &String::new()).await;
            Err(why.into())
        }
    }
}

/// Publishes this host's SSH host key in the node's roster record, unless it is already there or
/// the host has none.
async fn publish_host_key(membership: &Membership) -> Result<(), ApplyError> {
    let key = tokio::fs::read_to_string(HOST_KEY).await.ok().and_then(|line| HostKey::read(&line));
    let published = membership.roster().member(&membership.me).and_then(|member| member.host_key);
    let Some(key) = key.filter(|key| published != Some(*key)) else { return Ok(()) };
    let record = member_path(&membership.me);
    let edit = key.publish_edit(rand::random());
    let wants_receipt = false;
    let written = membership.replica.write(record, edit, Actor::agent(), wants_receipt).await;
    written.map(drop).map_err(|error| ApplyError::HostKey { error })
}
