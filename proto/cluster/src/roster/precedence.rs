//! Resolves conflicts between members that were assigned the same name.
//!
//! # Rules
//!
//! A name belongs to the member with the earliest claim, with ties going to the lower ID. All
//! others display it with a suffix. Names are compared case-insensitively.
//!
//! - A *membership* begins when a non-member is admitted, and ends when it leaves or is removed.
//!   Readmitting a current member (it retried after a lost response) does not begin a new one. Of
//!   concurrent admissions, the earliest counts.
//! - A *claim* begins when the node gets the name: at the start of its membership, or at its last
//!   rename since. Readmission does not affect it.
//! - A node that leaves gives up its name. If it rejoins, its new claim ranks behind members that
//!   took the name meanwhile.
//! - A node that replaces a removed member (`join --replace`) inherits that member's claim.
//!
//! Both sides of a partition may admit, rename or remove the same node. All nodes then converge on
//! one result, but it may differ from what the node's full history would give.
//!
//! # Security
//!
//! No time is read from a field value, which its writer could invent. Every time is the timestamp
//! of the signed change itself. A readmission therefore writes a separate field and leaves the
//! first admission intact. Only a node itself can record that it left, only the founder admits
//! itself, and no change supersedes an admission. A claim never predates the membership, which
//! another node signed, so a member cannot win a name by backdating its changes.

use std::borrow::Cow;
use std::collections::BTreeSet;

use peerage_crdt::{Document, Dot, Edit, SignedChange, Stamp};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::time::Hlc;
use serde_json::{Value, json};

use super::records::{ADMITTED, AGAIN, LEFT};
use super::{Member, MembershipState, Roster, is_same_name};

/// The key in an admission's value that names the replaced member.
const REPLACES: &str = "replaces";

/// Maximum number of successive node replacements that are followed to find an inherited name
/// claim.
const SUCCESSION_MAX: usize = 64;

/// When a node's membership began and when it got its name. For a former member, the times refer to
/// its last membership.
#[derive(Debug, Clone)]
pub(super) struct MemberTenure<'d> {
    /// The admitting change.
    pub(super) admission: &'d SignedChange,
    /// The value of the latest admission, which names the invitations used.
    pub(super) terms: Option<&'d Value>,
    /// The time of the latest admission.
    pub(super) admitted: Stamp,
    /// When the membership began.
    pub(super) since: Hlc,
    /// When the node got its name.
    pub(super) claim: Hlc,
    /// The change in which the node left. `None` if it never left or has been readmitted since.
    pub(super) left: Option<&'d SignedChange>,
}

impl<'d> MemberTenure<'d> {
    /// Reads the membership and name times from a node's record. `assigned_name` is the node's
    /// current assigned name. Returns `None` if the node was never admitted.
    pub(super) fn from_document(
        id: NodeId,
        document: &'d Document,
        assigned_name: &str,
    ) -> Option<Self> {
        let admissions: Vec<_> = changes_setting(document, ADMITTED)
            .filter(|change| change.dot.writer.node != id || is_founding(change))
            .collect();
        let last_admission = admissions.last().copied();
        let leave =
            changes_setting(document, LEFT).filter(|change| change.dot.writer.node == id).last();

        // Only admissions after the member's last leave count. `None` sorts before every stamp.
        let left_at = leave.map(|leave| leave.stamp());
        let since_leave =
            admissions.iter().copied().filter(|change| Some(change.stamp()) > left_at);
        let readmissions: Vec<_> = changes_setting(document, AGAIN)
            .filter(|change| change.dot.writer.node != id && Some(change.stamp()) > left_at)
            .collect();
        // Prefer the latest admission since the leave, then the first readmission since.
        let admission =
            since_leave.clone().next_back().or(readmissions.first().copied()).or(last_admission)?;

        // A node that has left has neither kind, so its last admission gives the times.
        let stamps = since_leave.chain(readmissions.iter().copied()).map(|change| change.stamp());
        let earliest = stamps.clone().map(|stamp| stamp.at).min();
        let has_left = earliest.is_none();
        let since = earliest.unwrap_or(admission.at);
        let naming = changes_setting(document, "name")
            .find(|change| change.set.get("name").and_then(Value::as_str) == Some(assigned_name));
        Some(Self {
            admission,
            terms: last_admission.and_then(|change| change.set.get(ADMITTED)),
            admitted: stamps.max().unwrap_or(admission.stamp()),
            since,
            claim: naming.map_or(since, |change| change.at.max(since)),
            left: if has_left { leave } else { None },
        })
    }

    /// Returns the replaced member named in the admission.
    pub(super) fn replaced_member(&self) -> Option<NodeId> {
        self.admission.set.get(ADMITTED)?.get(REPLACES)?.as_str()?.parse().ok()
    }
}

/// Returns the change that admitted a node.
pub(super) fn admission_of(node: NodeId, document: &Document) -> Option<&SignedChange> {
    // The name affects only `claim`, which is not used here.
    MemberTenure::from_document(node, document, "").map(|tenure| tenure.admission)
}

/// Whether `admission` is the founder's self-admission that created the cluster.
pub(super) fn is_founding(admission: &SignedChange) -> bool {
    let at_ms = admission.set.get(ADMITTED).and_then(|admitted| admitted["at_ms"].as_u64());
    at_ms.is_some_and(|at_ms| {
        DataCenterId::founded(&admission.dot.writer.node, at_ms) == admission.datacenter
    })
}

/// Returns the changes that set `field`, earliest first. Includes all concurrent values of the
/// field, and changes that are only quoted in proofs of equivocation.
pub(super) fn changes_setting<'d>(
    document: &'d Document,
    field: &'static str,
) -> impl Iterator<Item = &'d SignedChange> {
    let siblings = document.siblings(field).filter(|change| change.set.contains_key(field));
    let mut changes: Vec<_> = siblings.chain(document.quoted_changes(field)).collect();
    changes.sort_by_key(|change| (change.stamp(), change.hash()));
    changes.dedup_by_key(|change| change.hash());
    changes.into_iter()
}

/// Lowercases a name, without allocating if it is lowercase already.
fn fold_case(name: &str) -> Cow<'_, str> {
    match name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        true => name.to_ascii_lowercase().into(),
        false => name.into(),
    }
}

impl Roster {
    /// Transfers the name claims of replaced members to their replacements.
    pub(super) fn update_claims(&mut self) {
        let mut claims = Vec::new();
        for member in self.all() {
            let claim = self.earliest_name_claim(member);
            if claim != member.claim {
                claims.push((member.id, claim));
            }
        }
        for (id, claim) in claims {
            self.update_member(&id, |member| member.claim = claim);
        }
    }

    fn earliest_name_claim(&self, member: &Member) -> Hlc {
        let mut claim = member.own_claim;
        let mut successor = member;
        for _ in 0..SUCCESSION_MAX {
            let Some(replaced) = self.predecessor(successor) else { break };
            claim = claim.min(replaced.own_claim);
            successor = replaced;
        }
        claim
    }

    /// Returns the member of the same name that this one replaced. The admitting node must have
    /// written the removal immediately before the admission, so the claim of a member that was
    /// removed earlier cannot be stolen.
    fn predecessor(&self, member: &Member) -> Option<&Member> {
        let replaced = self.member(&member.replaces?)?;
        let Dot { writer, seq } = member.admission?;
        let mut removal_dots = replaced.removals.iter().map(|removal| removal.dot);
        let is_predecessor = removal_dots.any(|dot| dot.writer == writer && dot.seq + 1 == seq)
            && matches!(replaced.standing, MembershipState::Removed(_))
            && is_same_name(&replaced.given_name, &member.given_name);
        is_predecessor.then_some(replaced)
    }

    /// Gives every name to the member with the earliest claim.
    pub(super) fn resolve_name_conflicts(&mut self) {
        let claims =
            self.current().map(|member| (fold_case(&member.given_name), member.claim, member.id));
        let mut claims = Vec::from_iter(claims);
        claims.sort_unstable();
        let losers: BTreeSet<NodeId> = claims
            .array_windows()
            .filter_map(|[(earlier_name, ..), (name, _, id)]| (name == earlier_name).then_some(*id))
            .collect();

        let mut renamed = Vec::new();
        for member in self.all() {
            if losers.contains(&member.id) {
                // Valid names never contain '~', so this one cannot collide.
                let name = format!("{}~{}", member.given_name, member.id.short());
                if member.name != name {
                    renamed.push((member.id, name));
                }
            } else if member.name != member.given_name {
                renamed.push((member.id, member.given_name.clone()));
            }
        }
        for (id, name) in renamed {
            self.update_member(&id, |member| member.name = name);
        }
    }

    /// Marks an admission as replacing a member. To inherit that member's claim, it must be written
    /// directly after the member's removal, in the same commit.
    pub fn in_place_of(replaced: &NodeId, mut admission: Edit) -> Edit {
        if let Some(admitted) = admission.set.get_mut(ADMITTED) {
            admitted[REPLACES] = json!(replaced);
        }
        admission
    }
}

#[cfg(test)]
mod tests {
    use peerage_crdt::{Actor, Replica};
    use peerage_types::time::Now;
    use proptest::prelude::*;

    use super::*;
    use crate::roster::tests::{merge_change, node_id, replica, write_as_node, write_edit};
    use crate::roster::{NodeName, VIA_JOIN, member_path};

    fn admit_node(replica: &mut Replica, node: u8, name: &str, wall_ms: u64) -> SignedChange {
        let edit = admission_edit(replica, node, name, wall_ms);
        write_edit(replica, &member_path(&node_id(node)), edit, wall_ms)
    }

    fn admission_edit(replica: &Replica, node: u8, name: &str, wall_ms: u64) -> Edit {
        let name: NodeName = name.parse().unwrap();
        Roster::of(replica).admission(&node_id(node), &name, &[], None, wall_ms)
    }

    fn record_leave(replica: &mut Replica, node: u8, wall_ms: u64) -> SignedChange {
        write_as_node(
            replica,
            node,
            &member_path(&node_id(node)),
            Roster::leave_edit(wall_ms),
            wall_ms,
        )
    }

    fn rename_node(replica: &mut Replica, node: u8, name: &str, wall_ms: u64) -> SignedChange {
        let edit = Roster::rename_edit(&name.parse().unwrap());
        write_edit(replica, &member_path(&node_id(node)), edit, wall_ms)
    }

    fn name_owner(replica: &Replica, name: &str) -> Option<NodeId> {
        Roster::of(replica).holder_of(name).map(|member| member.id)
    }

    /// A node is admitted twice, because the first response was lost and the next member it
    /// contacted did not know of the admission. The earlier admission must decide the name
    /// conflict.
    #[test]
    fn duplicate_admission_keeps_the_original_claim() {
        let mut a = replica(1);
        let mut b = replica(2);
        let mut c = replica(9);
        let first = admit_node(&mut a, 3, "web", 1000);
        let other = admit_node(&mut c, 4, "web", 2000);
        let again = admit_node(&mut b, 3, "web", 3000);
        for change in [again, other, first] {
            merge_change(&mut c, change);
        }
        assert_eq!(name_owner(&c, "web"), Some(node_id(3)));
    }

    /// A node leaves and another takes its name. A member that does not know of the leave then
    /// readmits the first node.
    #[test]
    fn leaving_frees_the_name_despite_stale_readmission() {
        let mut a = replica(1);
        let mut b = replica(2);
        let first = admit_node(&mut a, 3, "web", 1000);
        merge_change(&mut b, first);
        record_leave(&mut a, 3, 2000);
        admit_node(&mut a, 4, "web", 2500);
        let again = admit_node(&mut b, 3, "web", 3000);
        merge_change(&mut a, again);
        assert_eq!(name_owner(&a, "web"), Some(node_id(4)));
    }

    /// The oldest member is renamed to a name that the other side of a partition has already given
    /// to a new node.
    #[test]
    fn rename_starts_a_new_claim() {
        let mut a = replica(1);
        let mut b = replica(2);
        let oldest = admit_node(&mut a, 3, "db", 1000);
        merge_change(&mut b, oldest);
        let newcomer = admit_node(&mut b, 4, "web", 2000);
        rename_node(&mut a, 3, "web", 3000);
        merge_change(&mut a, newcomer);
        assert_eq!(name_owner(&a, "web"), Some(node_id(4)));
        let kept = admission_edit(&a, 3, "web", 4000);
        write_edit(&mut a, &member_path(&node_id(3)), kept, 4000);
        assert_eq!(name_owner(&a, "web"), Some(node_id(4)), "being admitted again changes nothing");
    }

    /// A reinstalled host must not lose its name to a member that lost the original conflict.
    #[test]
    fn replacement_inherits_the_claim() {
        let mut a = replica(1);
        let mut b = replica(2);
        admit_node(&mut a, 3, "web", 1000);
        let second = admit_node(&mut b, 4, "web", 2000);
        merge_change(&mut a, second);
        replace_node(&mut a, 3, 5, "web", 3000);
        assert_eq!(name_owner(&a, "web"), Some(node_id(5)));
    }

    fn replace_node(replica: &mut Replica, old: u8, new: u8, name: &str, wall_ms: u64) {
        let removal = Roster::of(replica).removal(replica.node_id(), wall_ms);
        let replacement =
            Roster::in_place_of(&node_id(old), admission_edit(replica, new, name, wall_ms));
        let edits =
            vec![(member_path(&node_id(old)), removal), (member_path(&node_id(new)), replacement)];
        let actor = Actor { who: "pve-1".into(), via: VIA_JOIN.into() };
        let now = Now { mono: std::time::Duration::ZERO, wall_ms };
        let _ = replica.write_all(edits, actor, 1, now).expect("within the bounds");
    }

    /// A compromised host admits a node as the replacement of a member that was removed long ago.
    /// That must not take the name from its current holder.
    #[test]
    fn replacing_an_earlier_removal_inherits_nothing() {
        let mut a = replica(1);
        admit_node(&mut a, 3, "web", 1000);
        let removal = Roster::of(&a).removal(a.node_id(), 2000);
        write_edit(&mut a, &member_path(&node_id(3)), removal, 2000);
        admit_node(&mut a, 4, "web", 3000);
        let replacement = Roster::in_place_of(&node_id(3), admission_edit(&a, 5, "web", 4000));
        write_edit(&mut a, &member_path(&node_id(5)), replacement, 4000);
        assert_eq!(name_owner(&a, "web"), Some(node_id(4)));
    }

    /// A compromised member invents membership and claim times in an admission's value, for its own
    /// node and for itself.
    #[test]
    fn times_in_field_values_do_not_win_a_name() {
        let mut a = replica(1);
        admit_node(&mut a, 4, "web", 2000);
        let early =
            json!({"before": [1], "claim": {"name": "web", "at": 1}, "since": 1, "at_ms": 1});
        for n in [3, 5] {
            let mut edit = admission_edit(&a, n, "web", 3000);
            edit.set.insert(ADMITTED.parse().unwrap(), early.clone());
            write_edit(&mut a, &member_path(&node_id(n)), edit, 3000);
        }
        // Node 5 backdates its name to before its admission, and readmits itself.
        let again = Roster::default().admission(&node_id(5), &"web".parse().unwrap(), &[], None, 1);
        let mut own = replica(5);
        let backdated = write_edit(&mut own, &member_path(&node_id(5)), again, 1);
        merge_change(&mut a, backdated);
        assert_eq!(name_owner(&a, "web"), Some(node_id(4)));
        assert_eq!(Roster::of(&a).member(&node_id(5)).unwrap().admitted_by, node_id(1));
    }

    /// Reference model of the module's rules. Replays a node's full history in timestamp order and
    /// returns its membership start, name and claim.
    fn reference_tenure<'a>(
        changes: impl Iterator<Item = &'a SignedChange>,
    ) -> Option<(Hlc, String, Hlc)> {
        let mut changes: Vec<_> = changes.collect();
        changes.sort_by_key(|change| change.stamp());
        let mut since = None;
        let mut name = String::new();
        let mut claim = Hlc::ZERO;
        for change in changes {
            let sets = |field: &str| change.set.get(field);
            if sets(LEFT).is_some() {
                since = None;
            }
            let admits = sets(ADMITTED).or(sets(AGAIN)).is_some();
            let begins = admits && since.is_none();
            let given = sets("name").and_then(Value::as_str).filter(|given| *given != name);
            name = given.map_or(name.clone(), ToOwned::to_owned);
            since = if begins { Some(change.at) } else { since };
            let renames = sets("name").is_some() && sets("admitted").is_none();
            claim = if begins || renames || given.is_some() { change.at } else { claim };
        }
        Some((since?, name, claim))
    }

    proptest! {
        /// Three nodes with two names are admitted, leave and are renamed on two replicas that sync
        /// occasionally.
        #[test]
        fn name_resolution_converges_and_matches_model(
            steps in prop::collection::vec((0..5u8, 3..6u8, 0..2usize, any::<bool>()), 1..24),
        ) {
            let mut sides = [replica(1), replica(2)];
            let mut all: Vec<SignedChange> = Vec::new();
            let mut synced = [0, 0];
            for (at, (what, n, name, side)) in steps.into_iter().enumerate() {
                let side = usize::from(side);
                let wall_ms = 1000 + 10 * at as u64;
                let name = ["web", "db"][name];
                let roster = Roster::of(&sides[side]);
                let known = roster.member(&node_id(n)).filter(|member| member.is_current());
                let knows = known.is_some();

                let edit = match what {
                    // A readmitted member keeps its name; a new one gets the name that it requests.
                    0 | 1 => {
                        let asks = if n == 5 { "db" } else { "web" };
                        let name = known.map_or(asks, |member| member.given_name.as_str());
                        admission_edit(&sides[side], n, name, wall_ms)
                    }

                    2 if knows => {
                        all.push(record_leave(&mut sides[side], n, wall_ms));
                        continue;
                    }
                    3 if known.is_some_and(|member| member.given_name != name) => {
                        Roster::rename_edit(&name.parse().unwrap())
                    }
                    _ => {
                        // Sync only this side, so that the other lags behind.
                        for change in &all[synced[side]..] {
                            merge_change(&mut sides[side], change.clone());
                        }
                        synced[side] = all.len();
                        continue;
                    }
                };
                let actor = Actor { who: "root".into(), via: "test".into() };
                let now = Now { mono: std::time::Duration::ZERO, wall_ms };
                let written = sides[side].write(&member_path(&node_id(n)), edit, actor, 1, now);
                all.extend(written.expect("within the bounds").0.change);
            }
            for side in &mut sides {
                for change in &all {
                    merge_change(side, change.clone());
                }
            }
            let [one, other] = sides.each_ref().map(Roster::of);
            prop_assert_eq!(&one, &other);
            // If both sides concurrently admit or rename one node, they converge (checked above),
            // but not always on the model's result.
            let is_crossed = |n: u8| {
                let of_it = || all.iter().filter(|change| change.path == member_path(&node_id(n)));
                let with = |field| of_it().filter(|change| change.set.contains_key(field)).count();
                let fresh = with(ADMITTED);
                let again = with(AGAIN);
                let left = with(LEFT);
                let renamed = of_it().any(|change| {
                    change.set.contains_key("name") && !change.set.contains_key("admitted")
                });
                let writers: BTreeSet<_> = of_it().map(|change| change.dot.writer.node).collect();
                fresh > left + 1 || (again > 1 && left > 0) || (renamed && writers.len() > 1)
            };
            if (3..6).any(is_crossed) {
                return Ok(());
            }
            let claims = (3..6).filter_map(|n| {
                let path = member_path(&node_id(n));
                let (since, name, claim) = reference_tenure(all.iter().filter(|c| c.path == path))?;
                Some((n, since, name, claim))
            });
            let claims: Vec<_> = claims.collect();
            for (n, since, name, claim) in &claims {
                let member = one.member(&node_id(*n)).expect("it belongs");
                prop_assert_eq!((member.since, &member.given_name), (*since, name));
                prop_assert_eq!(member.claim, *claim);
                let of_name = claims.iter().filter(|(_, _, other, _)| other == name);
                let first = of_name.map(|(n, _, _, claim)| (*claim, node_id(*n))).min();
                prop_assert_eq!(member.name == *name, first.is_some_and(|f| f.1 == member.id));
            }
        }
    }
}
