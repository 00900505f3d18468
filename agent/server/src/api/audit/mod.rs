//! The audit log of one node, based on the changes that it signed. Lists and reverts those changes.

mod rollback;

use peerage_access_proto::{Access, Caller, Privilege, REALM_RECORDS, Resource, Subject, approval};
use peerage_api::settings::audit::{
    AuditEntry, AuditEntryKind, ListAuditEntries, NodeRevertOutcome, RevertNodeChanges,
};
use peerage_api::wait::Wait;
use peerage_api::{ApiResult, Named};
use peerage_cluster::roster::{
    InviteRecord, Roster, invite_path, is_admission, unadmitted_signers,
};
use peerage_crdt::{AuditScope, Edit, Path, Replica, SignedChange, UndoPlan};
use peerage_host::clock::rfc3339;
use peerage_node::replica::{Edits, Views};
use peerage_types::id::{InviteId, NodeId};

use super::agent::run_to_completion;
use super::cluster::invites;
use super::failure::{parse_path, read_replica, require_membership, resolve_error_to_api};
use super::redaction::RevertReport;
use super::settings::written_change_to_api;
use super::writes::commit::{commit_until_unchanged, local_only_wait_outcome};
use super::writes::secrets;
use super::writes::write_options::WriteOptions;
use super::{Agent, Lazy, List, Serve, VisibilityFilter};

/// Maximum number of invitations revoked per commit.
const INVITES_MAX: usize = 1024;

pub(super) fn parse_path_filter(path: Option<&String>) -> ApiResult<Option<Path>> {
    path.map(|path| parse_path(path.trim_end_matches('/'))).transpose()
}

impl Serve<ListAuditEntries> for Agent {
    async fn serve(&self, _: &Caller, request: ListAuditEntries) -> ApiResult<List<AuditEntry>> {
        let membership = require_membership(&self.node)?;
        let views = membership.replica.views().borrow().clone();
        let id = views.roster.resolve(&request.node).map_err(|e| resolve_error_to_api(&e))?.id;
        let below = parse_path_filter(request.path.as_ref())?;
        let now_ms = self.now_ms();
        let since_ms = request.since.ms(now_ms);

        let read = read_replica(&membership, move |replica| {
            let scope = AuditScope::of(replica, id, since_ms, now_ms)
                .with_signers(unadmitted_signers(replica));
            let mut changes = Vec::new();
            for change in scope.changes(replica) {
                if below.as_ref().is_none_or(|below| change.path.is_at_or_below(below)) {
                    let document = replica.document(&change.path);
                    let is_in_force = document.is_some_and(|document| document.is_in_force(change));
                    changes.push((change.clone(), is_in_force));
                }
            }
            changes
        });
        let mut changes = read.await?;
        changes.sort_by_key(|(change, _)| std::cmp::Reverse((change.at, change.dot)));

        let held_bytes = size_of_val(&*changes);
        let entries = changes.into_iter().filter_map(move |(change, is_in_force)| {
            let is_setting = !change.path.is_reserved();
            let summary =
                if is_setting { None } else { Some(summarize_change(&change, &views, now_ms)?) };
            let roster = views.roster.clone();
            Some(Lazy::new(change.size_bytes(), move || {
                audit_entry(id, &change, is_in_force, summary, &roster)
            }))
        });
        Ok(List::new(held_bytes, entries))
    }
}

/// A description of a change to a reserved record (membership or access control).
struct ChangeSummary {
    kind: AuditEntryKind,
    message: String,
    command: Option<String>,
}

fn audit_entry(
    node: NodeId,
    change: &SignedChange,
    is_in_force: bool,
    summary: Option<ChangeSummary>,
    roster: &Roster,
) -> AuditEntry {
    let entry = AuditEntry {
        at: rfc3339(change.at.wall_ms()),
        actor: match change.dot.writer.node {
            signer if signer == node => change.actor.who.clone(),
            signer => format!("made-up key {}", signer.short()),
        },
        stamp: change.stamp().to_string(),
        current: is_in_force,
        ..AuditEntry::default()
    };
    match summary {
        Some(ChangeSummary { kind, message, command }) => {
            AuditEntry { kind, message, command, ..entry }
        }
        None => AuditEntry {
            kind: AuditEntryKind::Settings,
            path: change.path.to_string(),
            change: written_change_to_api(change, roster),
            ..entry
        },
    }
}

/// Describes a change to a reserved record. Returns `None` for routine changes, such as a new node
/// address.
fn summarize_change(change: &SignedChange, views: &Views, now_ms: u64) -> Option<ChangeSummary> {
    let Views { roster, access, .. } = views;
    let by = change.dot.writer.node;
    if let Some(id) = parse_record_id::<NodeId>(change, "@member/") {
        let name = roster.name_of(&id);
        let is_other_member = id != by && roster.is_current(&id);
        return if change.set.contains_key("removed") {
            member_summary(format!("removed {name}: it must join again to return"), None)
        } else if is_admission(change) && id != by {
            let command = is_other_member.then(|| format!("peerage node remove {name}"));
            member_summary(format!("admitted {name}"), command)
        } else if change.set.contains_key("accepted") {
            member_summary(format!("accepted {name}"), None)
        } else if change.set.contains_key("name") && id != by {
            let command = is_other_member.then(|| format!("peerage node rename {name} NEW"));
            member_summary(format!("gave {name} its name"), command)
        } else {
            None
        };
    }
    if let Some(id) = parse_record_id::<InviteId>(change, "@invite/") {
        let short = id.short();
        return if change.set.contains_key("revoked") {
            member_summary(format!("revoked the invitation {short}"), None)
        } else if roster.invite(&id).and_then(InviteRecord::issuer) != Some(by) {
            // Another node issued this invitation. The audited node only stored a copy when it
            // admitted a member with it, so omit the entry.
            None
        } else {
            let is_open = invites::is_invite_open(roster, &id, now_ms);
            let command = is_open.then(|| format!("peerage invite remove {short}"));
            member_summary(format!("created the invitation {short}"), command)
        };
    }
    match access.describe_change(change, roster) {
        Some(message) => Some(ChangeSummary {
            kind: AuditEntryKind::Access,
            message,
            command: undo_command(change, access),
        }),
        None if change.set.contains_key("name") && !Access::is_access_path(&change.path) => {
            member_summary("named the cluster".to_owned(), None)
        }
        None => None,
    }
}

fn member_summary(message: String, command: Option<String>) -> Option<ChangeSummary> {
    Some(ChangeSummary { kind: AuditEntryKind::Members, message, command })
}

/// Parses the ID from a change's path, if the path starts with `prefix`.
fn parse_record_id<I: std::str::FromStr>(change: &SignedChange, prefix: &str) -> Option<I> {
    change.path.as_str().strip_prefix(prefix)?.parse().ok()
}

/// Returns the CLI command that undoes an access-control change.
fn undo_command(change: &SignedChange, access: &Access) -> Option<String> {
    let is_new = ["added", "grant", "token"].iter().any(|name| change.set.contains_key(*name));
    if let Some(name) = change.path.as_str().strip_prefix(REALM_RECORDS) {
        return Some(format!("peerage realm set {} --disable", access.realms().named(name)?.name));
    }
    match Subject::at(&change.path)? {
        Subject::User(id) => {
            let name = &access.account(&id)?.name.shown;
            if is_new {
                return Some(format!("peerage user remove {name}"));
            }
            change.set.contains_key("password").then(|| format!("peerage user passwd {name}"))
        }
        Subject::Group(id) if is_new => {
            let group = access.groups().find(|group| group.id == id)?;
            Some(format!("peerage group remove {}", group.name.shown))
        }
        Subject::Role(id) if is_new => {
            let role = access.custom_roles().find(|role| role.id == id)?;
            Some(format!("peerage role remove {}", role.name.shown))
        }
        Subject::Grant(id) => {
            access.grant_named(&id.to_string())?;
            Some(format!("peerage grant remove {}", id.short()))
        }
        Subject::Token(id) => {
            Some(format!("peerage token remove {}", access.token(&id)?.name.shown))
        }
        Subject::Group(_) | Subject::Role(_) | Subject::Ended => None,
    }
}

impl Serve<RevertNodeChanges> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: RevertNodeChanges,
    ) -> ApiResult<NodeRevertOutcome> {
        let agent = self.clone();
        let caller = caller.clone();
        run_to_completion(async move { revert_node_changes(&agent, &caller, request).await }).await
    }
}

async fn revert_node_changes(
    agent: &Agent,
    caller: &Caller,
    request: RevertNodeChanges,
) -> ApiResult<NodeRevertOutcome> {
    let RevertNodeChanges { node, since, path, dry_run, wait, timeout } = request;
    let membership = require_membership(&agent.node)?;
    let roster = membership.roster();
    let member = roster.resolve(&node).map_err(|e| resolve_error_to_api(&e))?;
    let id = member.id;
    let name = member.name.clone();
    let visibility = agent.visibility_filter(caller);
    let now_ms = agent.now_ms();
    let since_ms = since.ms(now_ms);
    let below = parse_path_filter(path.as_ref())?;
    let revert = NodeRevert { id, since_ms, now_ms, below };

    let preview = {
        let revert = revert.clone();
        let visibility = visibility.clone();
        read_replica(&membership, move |replica| revert.preview(replica, &visibility))
    };
    let (RevertReport { documents, lost }, invites, members) = preview.await??;

    let mut outcome = NodeRevertOutcome {
        node: Named { name, id: id.to_string() },
        documents,
        lost,
        invites: invites.iter().map(InviteId::short).collect(),
        members: members.iter().map(|id| roster.name_of(id)).collect(),
        commits: 0,
        dry_run,
        wait: local_only_wait_outcome(&roster, wait),
    };
    if dry_run {
        return Ok(outcome);
    }

    // A revoked invitation must outlast this node.
    let needs_second_node = !invites.is_empty() && roster.current().count() > 1;
    let wait = if needs_second_node && wait == Wait::Local { Wait::Nodes(2) } else { wait };
    let decide = move |replica: &Replica, _: &_, visibility: &VisibilityFilter| {
        revert.next_commit_edits(replica, visibility)
    };
    (outcome.commits, outcome.wait) =
        commit_until_unchanged(&agent.node, &visibility, wait, timeout, decide).await?;
    Ok(outcome)
}

/// Selects the changes of one node to revert.
#[derive(Clone)]
struct NodeRevert {
    id: NodeId,
    since_ms: u64,
    now_ms: u64,
    below: Option<Path>,
}

/// The changes to documents, the node's open invitations, and the members that it has admitted.
type RevertPreview = (RevertReport, Vec<InviteId>, Vec<NodeId>);

impl NodeRevert {
    fn audit_scope(&self, replica: &Replica) -> AuditScope {
        AuditScope::of(replica, self.id, self.since_ms, self.now_ms)
            .with_signers(unadmitted_signers(replica))
    }

    /// Previews the revert: what would change, what cannot be restored, and the node's open
    /// invitations and admitted members.
    fn preview(
        &self,
        replica: &Replica,
        visibility: &VisibilityFilter,
    ) -> ApiResult<RevertPreview> {
        let scope = self.audit_scope(replica);
        let mut report = RevertReport::default();
        let mut edits = Edits::new();
        for (path, UndoPlan { set, unset, lost }) in scope.undo_plans(replica, self.below.as_ref())
        {
            visibility.authorize_indirect_write(path)?;
            report.add_document(path, set.keys(), unset.iter(), lost.iter(), visibility);
            edits.push((path.clone(), Edit { set, unset, ..Edit::default() }));
        }
        secrets::check_revert_of_secrets(replica, edits, WriteOptions::for_revert(visibility))?;
        let roster = &visibility.policy.roster;
        let admitted = scope.changes(replica).filter(|change| is_admission(change));
        let admitted = admitted.filter_map(|change| parse_record_id::<NodeId>(change, "@member/"));
        let mut members: Vec<_> =
            admitted.filter(|id| *id != self.id && roster.is_current(id)).collect();
        members.sort_unstable();
        members.dedup();
        Ok((report, self.open_invites(&scope, replica, visibility), members))
    }

    /// Returns the invitations that the node issued and that are still valid.
    fn open_invites(
        &self,
        scope: &AuditScope,
        replica: &Replica,
        visibility: &VisibilityFilter,
    ) -> Vec<InviteId> {
        let roster = &visibility.policy.roster;
        if self.below.is_some()
            || !visibility.is_allowed(Privilege::MemberInvite.on(Resource::Root))
        {
            return Vec::new();
        }
        let issued = scope.changes(replica).filter(|change| change.set.contains_key("terms"));
        let issued = issued.filter_map(|change| parse_record_id::<InviteId>(change, "@invite/"));
        let open = issued.filter(|id| {
            let issuer = roster.invite(id).and_then(InviteRecord::issuer);
            issuer == Some(self.id) && invites::is_invite_open(roster, id, self.now_ms)
        });
        open.take(INVITES_MAX).collect()
    }

    /// Returns the next batch of edits of the revert, as many as fit in one commit.
    fn next_commit_edits(
        &self,
        replica: &Replica,
        visibility: &VisibilityFilter,
    ) -> ApiResult<Edits> {
        let scope = self.audit_scope(replica);
        let invites = self.open_invites(&scope, replica, visibility);
        let mut edits: Edits =
            invites.into_iter().map(|id| (invite_path(&id), Roster::revoke_edit())).collect();
        let mut settings = scope.undo_edits(replica, self.below.as_ref(), edits.len());
        approval::truncate_to_fit_commit(&mut settings, edits.len());
        settings.iter().try_for_each(|(path, _)| visibility.authorize_indirect_write(path))?;
        let options = WriteOptions::for_revert(visibility);
        edits.extend(secrets::encrypt_secrets(replica, settings, options)?);
        Ok(edits)
    }
}
