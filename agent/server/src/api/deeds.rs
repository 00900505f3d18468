//! The audit log of one node, based on the changes that it signed. Lists and reverts those changes.

use peerage_api::Named;
use peerage_api::deeds::{Deed, DeedKind, ListDeeds, RevertDeeds, TakenBack};
use peerage_cluster::roster::{InviteRecord, Roster, invite_path, is_admission, strangers};
use peerage_crdt::{Deeds, Edit, Path, Replica, SignedChange, Undoing};
use peerage_host::clock::rfc3339;
use peerage_model::access::{Access, Caller, Resource, Subject, Verb};
use peerage_model::approval;
use peerage_node::replica::{Edits, Views};
use peerage_types::id::{InviteId, NodeId};

use super::commit::{here_alone, transact_all};
use super::failure::{bad_name, member, not_written, unresolved};
use super::redaction::RevertReport;
use super::settings::written_change;
use super::write_options::WriteOptions;
use super::{Agent, Answer, Due, List, Serve, Sight, admit, agent::to_the_end, invites, secrets};

/// Maximum number of invitations revoked per commit.
const INVITES_MAX: usize = 1024;

pub(super) fn below(path: Option<&String>) -> Answer<Option<Path>> {
    let path = path.map(|path| Path::setting(path.trim_end_matches('/'))).transpose();
    path.map_err(|e| bad_name(&e))
}

impl Serve<ListDeeds> for Agent {
    async fn serve(&self, _: &Caller, request: ListDeeds) -> Answer<List<Deed>> {
        let membership = member(&self.node)?;
        let views = membership.replica.views().borrow().clone();
        let id = views.roster.resolve(&request.node).map_err(|e| unresolved(&e))?.id;
        let below = below(request.path.as_ref())?;
        let now_ms = self.now_ms();
        let since_ms = request.since.ms(now_ms);
        let look = membership.replica.read(move |replica| {
            let deeds = Deeds::of(replica, id, since_ms, now_ms).and_all_of(strangers(replica));
            let is_meant = |change: &&SignedChange| {
                below.as_ref().is_none_or(|below| change.path.is_at_or_below(below))
            };
            let is_in_force = |change: &SignedChange| {
                replica.document(&change.path).is_some_and(|document| document.is_in_force(change))
            };
            let changes = deeds.changes(replica).filter(is_meant);
            let look = changes.map(|change| (change.clone(), is_in_force(change)));
            look.collect::<Vec<(SignedChange, bool)>>()
        });
        let mut look = look.await.map_err(not_written)?;
        look.sort_by_key(|(change, _)| std::cmp::Reverse((change.at, change.dot)));
        let held_bytes = size_of_val(&*look);
        let deed = move |(change, current): (SignedChange, bool)| {
            let is_setting = !change.path.is_reserved();
            let told = if is_setting { None } else { Some(told(&change, &views, now_ms)?) };
            let roster = views.roster.clone();
            Some(Due::new(change.size_bytes(), move || deed(id, &change, current, told, &roster)))
        };
        Ok(List::new(held_bytes, look.into_iter().filter_map(deed)))
    }
}

/// A description of a change to a reserved record (membership or access control).
struct Told {
    kind: DeedKind,
    message: String,
    command: Option<String>,
}

fn deed(
    node: NodeId,
    change: &SignedChange,
    current: bool,
    told: Option<Told>,
    roster: &Roster,
) -> Deed {
    let deed = Deed {
        at: rfc3339(change.at.wall_ms()),
        actor: match change.dot.writer.node {
            signer if signer == node => change.actor.who.clone(),
            signer => format!("made-up key {}", signer.short()),
        },
        stamp: change.stamp().to_string(),
        current,
        ..Deed::default()
    };
    match told {
        Some(Told { kind, message, command }) => Deed { kind, message, command, ..deed },
        None => Deed {
            kind: DeedKind::Settings,
            path: change.path.to_string(),
            change: written_change(change, roster),
            ..deed
        },
    }
}

/// Describes a change to a reserved record. Returns `None` for routine changes, such as a new node
/// address.
fn told(change: &SignedChange, views: &Views, now_ms: u64) -> Option<Told> {
    let Views { roster, access, .. } = views;
    let by = change.dot.writer.node;
    let sets = |name: &str| change.set.contains_key(name);
    let of_members = |message, command| Some(Told { kind: DeedKind::Members, message, command });
    if let Some(id) = record::<NodeId>(change, "@member/") {
        let name = roster.name_of(&id);
        let is_there = id != by && roster.is_current(&id);
        return if sets("removed") {
            of_members(format!("removed {name}: it must join again to return"), None)
        } else if is_admission(change) && id != by {
            let removing = is_there.then(|| format!("peerage remove {name}"));
            of_members(format!("admitted {name}"), removing)
        } else if sets("accepted") {
            of_members(format!("accepted {name}"), None)
        } else if sets("name") && id != by {
            let renaming = is_there.then(|| format!("peerage rename {name} NEW"));
            of_members(format!("gave {name} that name"), renaming)
        } else {
            None
        };
    }
    if let Some(id) = record::<InviteId>(change, "@invite/") {
        let short = id.short();
        return if sets("revoked") {
            of_members(format!("revoked the invitation {short}"), None)
        } else if roster.invite(&id).and_then(InviteRecord::issuer) != Some(by) {
            // The node only recorded another node's invitation, which it had used to admit a
            // member.
            None
        } else {
            let revoking = invites::is_open(roster, &id, now_ms);
            let revoking = revoking.then(|| format!("peerage invite revoke {short}"));
            of_members(format!("made the invitation {short}"), revoking)
        };
    }
    match access.told(change, roster) {
        Some(message) => {
            Some(Told { kind: DeedKind::Access, message, command: undoing(change, access) })
        }
        None if sets("name") && !Access::reads(&change.path) => {
            of_members("named the Data Center".to_owned(), None)
        }
        None => None,
    }
}

/// Parses the ID from a change's path, if the path starts with `kind`.
fn record<I: std::str::FromStr>(change: &SignedChange, kind: &str) -> Option<I> {
    change.path.as_str().strip_prefix(kind)?.parse().ok()
}

/// Returns the CLI command that undoes an access-control change.
fn undoing(change: &SignedChange, access: &Access) -> Option<String> {
    let is_new = ["added", "grant", "token"].iter().any(|name| change.set.contains_key(*name));
    match Subject::at(&change.path)? {
        Subject::User(id) => {
            let name = &access.account(&id)?.name.shown;
            let resets = change.set.contains_key("password");
            match (is_new, resets) {
                (true, _) => Some(format!("peerage user remove {name}")),
                (false, true) => Some(format!("peerage user passwd {name}")),
                (false, false) => None,
            }
        }
        Subject::Group(id) => {
            let group = access.groups().find(|group| group.id == id && is_new)?;
            Some(format!("peerage group remove {}", group.name.shown))
        }
        Subject::Role(id) => {
            let role = access.own_roles().find(|role| role.id == id && is_new)?;
            Some(format!("peerage role remove {}", role.name.shown))
        }
        Subject::Grant(id) => {
            access.grant_named(&id.to_string())?;
            Some(format!("peerage grant remove {}", id.short()))
        }
        Subject::Token(id) => {
            Some(format!("peerage token revoke {}", access.token(&id)?.name.shown))
        }
        Subject::Ended => None,
    }
}

impl Serve<RevertDeeds> for Agent {
    async fn serve(&self, caller: &Caller, request: RevertDeeds) -> Answer<TakenBack> {
        let (agent, caller) = (self.clone(), caller.clone());
        to_the_end(async move { take_back(&agent, &caller, request).await }).await
    }
}

async fn take_back(agent: &Agent, caller: &Caller, request: RevertDeeds) -> Answer<TakenBack> {
    let RevertDeeds { node, since, path, dry_run, wait, timeout } = request;
    let membership = member(&agent.node)?;
    let roster = membership.roster();
    let member = roster.resolve(&node).map_err(|e| unresolved(&e))?;
    let (id, name) = (member.id, member.name.clone());
    let sight = agent.sight(caller);
    let now_ms = agent.now_ms();
    let (since_ms, below) = (since.ms(now_ms), below(path.as_ref())?);
    let back = Back { id, since_ms, now_ms, below };
    let (look, viewer) = (back.clone(), sight.clone());
    let look = membership.replica.read(move |replica| look.seen(replica, &viewer)).await;
    let (RevertReport { documents, lost }, invites, members) = look.map_err(not_written)??;
    let mut taken = TakenBack {
        node: Named { name, id: id.to_string() },
        documents,
        lost,
        invites: invites.iter().map(InviteId::short).collect(),
        members: members.iter().map(|id| roster.name_of(id)).collect(),
        commits: 0,
        dry_run,
        wait: here_alone(&roster, wait),
    };
    if dry_run {
        return Ok(taken);
    }
    let decide = || {
        let back = back.clone();
        move |replica: &Replica, _: &Views, sight: &Sight| back.edits(replica, sight)
    };
    if let Some((commits, reached)) =
        transact_all(&agent.node, &sight, wait, timeout, decide).await?
    {
        (taken.commits, taken.wait) = (commits, reached);
    }
    Ok(taken)
}

/// Selects the changes of one node to revert.
#[derive(Clone)]
struct Back {
    id: NodeId,
    since_ms: u64,
    now_ms: u64,
    below: Option<Path>,
}

type Seen = (RevertReport, Vec<InviteId>, Vec<NodeId>);

impl Back {
    fn deeds(&self, replica: &Replica) -> Deeds {
        Deeds::of(replica, self.id, self.since_ms, self.now_ms).and_all_of(strangers(replica))
    }

    /// Previews the revert: what would change, what cannot be restored, and the node's open
    /// invitations and admitted members.
    fn seen(&self, replica: &Replica, sight: &Sight) -> Answer<Seen> {
        let deeds = self.deeds(replica);
        let (mut report, mut edits) = (RevertReport::default(), Edits::new());
        for (path, Undoing { set, unset, lost }) in deeds.undoing(replica, self.below.as_ref()) {
            sight.admit_indirect_write(path)?;
            report.add(path, set.keys(), unset.iter(), lost.iter(), sight);
            edits.push((path.clone(), Edit { set, unset, ..Edit::default() }));
        }
        secrets::check_revert(replica, edits, WriteOptions::revert(sight))?;
        let roster = &sight.policy.roster;
        let admitted = deeds.changes(replica).filter(|change| is_admission(change));
        let admitted = admitted.filter_map(|change| record::<NodeId>(change, "@member/"));
        let mut members: Vec<_> =
            admitted.filter(|id| *id != self.id && roster.is_current(id)).collect();
        members.sort_unstable();
        members.dedup();
        Ok((report, self.open_invites(&deeds, replica, sight), members))
    }

    /// Returns the invitations that the node issued and that are still valid.
    fn open_invites(&self, deeds: &Deeds, replica: &Replica, sight: &Sight) -> Vec<InviteId> {
        let roster = &sight.policy.roster;
        if self.below.is_some()
            || admit(&sight.policy, &sight.caller, Verb::INVITE.on(Resource::Root)).is_err()
        {
            return Vec::new();
        }
        let made = deeds.changes(replica).filter(|change| change.set.contains_key("terms"));
        let made = made.filter_map(|change| record::<InviteId>(change, "@invite/"));
        let is_its = |id: &InviteId| {
            let issuer = roster.invite(id).and_then(InviteRecord::issuer);
            issuer == Some(self.id) && invites::is_open(roster, id, self.now_ms)
        };
        made.filter(is_its).take(INVITES_MAX).collect()
    }

    /// Returns the edits of the next commit.
    fn edits(&self, replica: &Replica, sight: &Sight) -> Answer<Edits> {
        let deeds = self.deeds(replica);
        let revoking = |id| (invite_path(&id), Roster::revoking());
        let invites = self.open_invites(&deeds, replica, sight);
        let mut edits: Edits = invites.into_iter().map(revoking).collect();
        let mut settings = deeds.edits(replica, self.below.as_ref(), edits.len());
        approval::fit_commit(&mut settings, edits.len());
        settings.iter().try_for_each(|(path, _)| sight.admit_indirect_write(path))?;
        edits.extend(secrets::protect(replica, settings, WriteOptions::revert(sight))?);
        Ok(edits)
    }
}
