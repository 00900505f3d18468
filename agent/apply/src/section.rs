//! Applies the sections that root can enable on a host: names, host keys, addresses, time servers
//! and trusted CAs.

use std::collections::{BTreeMap, BTreeSet};

use peerage_cluster::roster::{HostKey, member_path};
use peerage_crdt::{Actor, Path};
use peerage_helper_proto::{HostConfigKind, Request};
use peerage_node::membership::Membership;
use peerage_settings::effective_fields_for_node;

use super::checkpoint::hash_strings;
use super::context::ApplyContext;
use super::error::{ApplyError, DocumentError};
use super::queue::query_replica;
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

/// Applies the section's current settings to the host.
pub(super) async fn apply_section(
    kind: HostConfigKind,
    checkpoint_key: &Path,
    context: &ApplyContext,
) -> Result<ConsumerStatus, ApplyError> {
    let roster = context.membership.roster();
    let node = context.membership.me;
    let members = roster.clone();
    let read = query_replica(&context.membership, move |replica| {
        let mut latest = None;
        let mut fields = BTreeMap::new();
        let mut legacy = BTreeSet::new();
        let own = replica.stored_documents(kind.section());
        for (path, document) in own.filter(|(path, _)| section_contains(kind, path)) {
            latest = latest.max(document.stamp());
            if document.stamp().is_some_and(|stamp| stamp.dot.writer.is_legacy()) {
                legacy.insert(path.to_string());
            }
            let own = effective_fields_for_node(path, document, &roster, &node)
                .filter(|_| document.exists());
            fields.extend(own.map(|own| (path.to_string(), own)));
        }
        (latest, fields, legacy)
    });
    let (latest, documents, legacy) = read.await.ok_or(DocumentError::Stopping)?;
    let last: Option<String> = context.checkpoints.load(checkpoint_key).await;
    if documents.get(kind.section()).is_some_and(BTreeMap::is_empty) {
        let unfit = "the document is invalid for its section, so the host was not changed";
        return if last.is_some() {
            Err(ApplyError::Invalid(unfit.to_owned()))
        } else {
            Ok(ConsumerStatus::Off(None))
        };
    }
    let texts = kind.render_files(&documents, &members, &legacy);
    let Some(texts) = texts.filter(|texts| last.is_some() || !texts.is_empty()) else {
        return Ok(ConsumerStatus::Off(None));
    };
    if kind == HostConfigKind::KnownHosts && !texts.is_empty() {
        publish_host_key(&context.membership).await?;
    }
    let digest =
        hash_strings(texts.iter().flat_map(|text| [text.name.as_str(), text.text.as_str()]));
    let is_known = last.as_ref() == Some(&digest);
    if !is_known && last.is_some() {
        // Invalidate the checkpoint by emptying it instead of deleting it. Its presence records
        // that the host could still have files to remove.
        context.checkpoints.save(checkpoint_key, &String::new()).await;
    }
    let section = kind.name().to_owned();
    let table = format!("follow.{}", kind.name());
    match context
        .helper
        .request_if_enabled(&Request::Follow { section, texts, is_known }, &table)
        .await
    {
        Ok(off @ Some(_)) => Ok(ConsumerStatus::Off(off)),
        Ok(None) => {
            if !is_known {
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
    let written = membership.replica.write(record, edit, Actor::agent(), false).await;
    written.map(drop).map_err(|error| ApplyError::HostKey { error })
}
