//! Simulated operator actions: conflicting edits on a few documents, and membership changes.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use peerage_cluster::roster::{self, MembershipState, NodeName, Roster};
use peerage_crdt::{
    Document, Edit, Field, Path, QuotaExceeded, Replica, SignedChange, TrialMode, WriteError,
};
use peerage_types::id::NodeId;
use peerage_types::time::Now;
use serde_json::{Value, json};

use super::{Event, LEAVING_MS, Simulation, final_checks};
use crate::sim::host::{EPOCH_MS, HostState};
use crate::sim::invariant::{Invariant, InvariantViolation, ensure_invariant};
use crate::sim::network::HostId;
use crate::sim::rng::SimRng;

pub(super) const PATHS: [&str; 3] = ["storage/nas1", "options", "users/ann"];
const FIELDS: [&str; 3] = ["server", "size", "enabled"];

/// A small pool of node names, so that they collide. Some differ only in case and count as the same
/// name.
const NAMES: [&str; 11] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "A", "B"];

impl Simulation {
    /// Writes `edits` as one commit on host `id`, and checks the result. A rejection is acceptable
    /// only if the content or the quota causes it, since an isolated node must still accept writes.
    pub(super) fn write_on_host(
        &mut self,
        id: HostId,
        edits: Vec<(Path, Edit)>,
    ) -> Result<(), InvariantViolation> {
        let host = &mut self.hosts[id.0];
        let now = host.now(self.time_ms);
        let Some(process) = host.process.as_mut().filter(|process| !process.is_resyncing()) else {
            return Ok(());
        };
        let knew =
            |path: &Path| (path.clone(), self.ledger.changes_known_to(process.replica(), path));
        let mut knew: BTreeMap<_, _> = edits.iter().map(|(path, _)| knew(path)).collect();
        match process.write_edits(edits.clone(), now) {
            Ok((written, effects)) => {
                for change in written {
                    let (set, unset) = (change.set.keys().collect::<Vec<_>>(), &change.unset);
                    let what = if change.remove { "removes" } else { "writes" };
                    self.log.record(
                        self.time_ms,
                        format_args!("{id} {what} {change:?} set {set:?} unset {unset:?}"),
                    );
                    check_read_your_write(process.replica(), &change)?;
                    let number = change.dot;
                    let knew = knew.remove(&change.path).unwrap_or_default();
                    let earlier = self.ledger.record(change, id, knew);
                    ensure_invariant(Invariant::DotsAreUnique, earlier.is_none(), || {
                        format!("{number:?} is given twice, first to {earlier:?}")
                    })?;
                }
                self.apply_effects(id, effects)
            }
            Err(WriteError::NoDocument(_) | WriteError::NoField { .. }) => Ok(()),
            // An invalid edit of a member record is expected to be rejected, so this is not a
            // violation.
            Err(WriteError::Unfit { path, .. }) if path.is_reserved() => Ok(()),
            Err(WriteError::Full(quota_error)) => {
                self.log.record(self.time_ms, format_args!("{id} is full: {quota_error}"));
                check_quota_rejection(process.replica(), &quota_error, &edits)
            }
            Err(error) => {
                ensure_invariant(Invariant::AlwaysWritable, false, || format!("{id}: {error}"))
            }
        }
    }

    /// Makes one node admit another, which starts with an empty disk and waits for the first sync.
    pub(super) fn admit_host(
        &mut self,
        admitter: HostId,
        newcomer: HostId,
    ) -> Result<(), InvariantViolation> {
        if self.hosts[newcomer.0].process.is_none() {
            self.start_agent(newcomer);
        }
        self.log_event(format_args!("{admitter} admits {newcomer}"));
        let id = self.hosts[newcomer.0].node_id();
        let now = self.hosts[admitter.0].now(self.time_ms);
        let member =
            self.hosts[admitter.0].member_process().filter(|process| !process.is_resyncing());
        let Some(process) = member else { return Ok(()) };
        let (path, edit) = admission_edit(&mut self.rng, &process.pending_roster(), id, now);
        self.write_on_host(admitter, vec![(path, edit)])?;
        self.sessions += 1;
        let session = self.sessions;
        let Some(process) = &mut self.hosts[admitter.0].process else { return Ok(()) };
        let effects = process.sync_with_newcomer(id, session, now);
        self.apply_effects(admitter, effects)
    }

    /// Performs a random operator action on a running member.
    pub(super) fn run_random_operator_action(&mut self) -> Result<(), InvariantViolation> {
        let able: Vec<HostId> =
            self.host_ids().filter(|id| self.hosts[id.0].member_process().is_some()).collect();
        let Some(&any) = self.rng.pick(&able) else { return Ok(()) };
        let here = match self.last_operated {
            Some(id) if able.contains(&id) && self.rng.chance(40) => id,
            _ => any,
        };
        self.last_operated = Some(here);
        let Some(process) = self.hosts[here.0].member_process() else { return Ok(()) };
        let (own, now) = (self.hosts[here.0].node_id(), self.hosts[here.0].now(self.time_ms));
        let other = HostId(self.rng.below(self.hosts.len() as u64) as usize);
        let node = self.hosts[other.0].node_id();
        let standing = process.pending_roster().member(&node).map(|m| m.standing.clone());
        let (path, edit) = match (OperatorAction::random(&mut self.rng), standing) {
            (OperatorAction::Rename, _) => {
                rename_edit(&mut self.rng, &process.pending_roster(), own)
            }
            (OperatorAction::Remove, Some(MembershipState::Member)) if self.budget.removals > 0 => {
                let edit = process.pending_roster().removal(own, now.wall_ms);
                self.budget.removals -= 1;
                self.log_event(format_args!("{here} removes {other}"));
                (roster::member_path(&node), edit)
            }
            (OperatorAction::Tamper, Some(MembershipState::Removed(_))) => {
                tampering_edit(&mut self.rng, node)
            }
            // Also try to admit nodes that were removed, whether or not the admitting node knows
            // that, to test that they stay removed.
            (OperatorAction::Admit, None | Some(MembershipState::Removed(_)))
                if self.hosts[other.0].state == HostState::Present =>
            {
                return self.admit_host(here, other);
            }
            (OperatorAction::Leave, _) if self.budget.leavings > 0 => {
                self.budget.leavings -= 1;
                let run = process.run;
                self.log_event(format_args!("{here} leaves"));
                self.schedule(LEAVING_MS, Event::Stop { host: here, run });
                (roster::member_path(&own), Roster::leave_edit(now.wall_ms))
            }
            _ => {
                let edits = random_edits(&mut self.rng, process.replica());
                return self.write_on_host(here, edits);
            }
        };
        self.write_on_host(here, vec![(path, edit)])
    }
}

/// Checks that a quota rejection was justified: the edits add user data, and the live changes alone
/// leave no space for it. History must not cause a rejection, because it can be evicted.
fn check_quota_rejection(
    replica: &Replica,
    quota_error: &QuotaExceeded,
    edits: &[(Path, Edit)],
) -> Result<(), InvariantViolation> {
    let (shows, stands) = final_checks::live_bytes_bounds(replica);
    let counted = shows <= quota_error.live && quota_error.live <= stands;
    let is_over_quota = quota_error.live + quota_error.more > quota_error.limit;
    let adds = edits.iter().any(|(path, edit)| !path.is_reserved() && !edit.set.is_empty());
    ensure_invariant(Invariant::AlwaysWritable, counted && is_over_quota && adds, || {
        format!("{edits:?} is refused where {shows} bytes show and {stands} stand: {quota_error}")
    })
}

/// Checks that a write is immediately visible on the node that made it, even if that node is out of
/// date or its clock is wrong.
fn check_read_your_write(
    replica: &Replica,
    change: &SignedChange,
) -> Result<(), InvariantViolation> {
    if change.path.is_reserved() {
        // Skip the cluster's own records. They have write-once fields, such as `removed`, that a
        // later write does not override.
        return Ok(());
    }
    let shown =
        |field: &Field| replica.document(&change.path).and_then(|d| d.value(field.as_str()));
    let holds = change.set.iter().all(|(field, value)| shown(field) == Some(value))
        && change.unset.iter().all(|field| shown(field).is_none())
        && !(change.remove && replica.document(&change.path).is_some_and(Document::exists));
    ensure_invariant(Invariant::AlwaysWritable, holds, || {
        format!("{change:?} does not show where it was written")
    })
}

/// A kind of operator action.
#[derive(Debug, Clone, Copy)]
enum OperatorAction {
    Edit,
    Rename,
    Admit,
    Remove,
    /// Tries to bring back a removed member by writing to its record.
    Tamper,
    Leave,
}

impl OperatorAction {
    fn random(rng: &mut SimRng) -> Self {
        rng.pick_weighted(&[
            (36, Self::Edit),
            (2, Self::Rename),
            (6, Self::Admit),
            (6, Self::Remove),
            (8, Self::Tamper),
            (2, Self::Leave),
        ])
    }
}

/// Returns random edits of one or several documents, for one commit.
fn random_edits(rng: &mut SimRng, replica: &Replica) -> Vec<(Path, Edit)> {
    let count = if rng.chance(25) { 3 } else { 1 };
    let edits: BTreeMap<Path, Edit> = (0..count).map(|_| random_edit(rng, replica)).collect();
    edits.into_iter().collect()
}

/// Returns a random edit that is usually valid on this replica.
fn random_edit(rng: &mut SimRng, replica: &Replica) -> (Path, Edit) {
    let path: Path = PATHS[rng.below(3) as usize].parse().expect("the paths are well-formed");
    let field = || -> [Field; 3] { FIELDS.map(|f| f.parse().expect("the fields are well-formed")) };
    let mut edit = Edit::default();
    match rng.below(20) {
        0..=13 => {
            for field in field() {
                if rng.chance(50) {
                    edit.set.insert(field, random_value(rng));
                }
            }
        }
        14..=16 => drop(edit.unset.insert(field()[rng.below(3) as usize].clone())),
        17 => edit.remove = true,
        _ => edit = random_revert(rng, replica, &path),
    }
    (path, edit)
}

/// Returns a random field value. One in four is large enough that a replica strips it from its
/// change once it is superseded.
fn random_value(rng: &mut SimRng) -> Value {
    match rng.below(4) {
        3 => json!("3".repeat(80)),
        small => json!(small),
    }
}

/// Returns an edit that restores an earlier version of a document, as `settings revert` does.
fn random_revert(rng: &mut SimRng, replica: &Replica, path: &Path) -> Edit {
    let Some(document) = replica.document(path) else { return Edit::default() };
    let stamps: Vec<String> = document.history().map(|(c, _)| c.stamp().to_string()).collect();
    let then = rng
        .pick(&stamps)
        .and_then(|stamp| document.as_of(stamp, TrialMode::Over))
        .unwrap_or_default();
    let gone = document.fields().map(|(field, _, _)| field.clone());
    Edit { unset: gone.filter(|f| !then.contains_key(f)).collect(), set: then, ..Edit::default() }
}

/// Returns a name that no current member in `roster` has.
fn random_unused_name(rng: &mut SimRng, roster: &Roster) -> NodeName {
    let free: Vec<&str> =
        NAMES.into_iter().filter(|name| roster.holder_of(name).is_none()).collect();
    let name = rng.pick(&free).copied().unwrap_or("z");
    name.parse().expect("the names are well-formed")
}

/// Returns the edits that create the cluster: its record and that of the first member.
pub(super) fn founding_edits(rng: &mut SimRng, founder: NodeId) -> [(Path, Edit); 2] {
    let now = Now { mono: Duration::ZERO, wall_ms: EPOCH_MS };
    let (member, own) = admission_edit(rng, &Roster::default(), founder, now);
    [
        (roster::datacenter_path(), Roster::create_cluster_edit("Home Lab", now.wall_ms)),
        (member, own),
    ]
}

/// Returns the edit that admits a node.
fn admission_edit(rng: &mut SimRng, roster: &Roster, id: NodeId, now: Now) -> (Path, Edit) {
    let name = random_unused_name(rng, roster);
    let address = SocketAddr::from((Ipv4Addr::new(192, 0, 2, id.0[0]), 4747));
    let edit = roster.admission(&id, &name, &[address.into()], None, now.wall_ms);
    (roster::member_path(&id), edit)
}

/// Returns an edit that renames a member.
fn rename_edit(rng: &mut SimRng, roster: &Roster, id: NodeId) -> (Path, Edit) {
    (roster::member_path(&id), Roster::rename_edit(&random_unused_name(rng, roster)))
}

/// Returns an edit that would restore a removed member if removals were ordinary writes.
fn tampering_edit(rng: &mut SimRng, id: NodeId) -> (Path, Edit) {
    let removed: Field = "removed".parse().expect("the field is well-formed");
    let edit = match rng.chance(50) {
        true => Edit { unset: [removed].into(), ..Edit::default() },
        false => Edit { remove: true, ..Edit::default() },
    };
    (roster::member_path(&id), edit)
}
