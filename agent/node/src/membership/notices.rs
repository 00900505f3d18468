//! Maintains the notices derived from the roster, the metadata peer subset and the settings quota,
//! and publishes all of this node's notices to the other members.

use std::collections::BTreeMap;

use peerage_cluster::roster::{self, Roster};
use peerage_crdt::QuotaUsage;
use peerage_types::id::NodeId;
use peerage_types::notice::{NoticeText, NoticeTopic};

use super::members::Members;
use super::node_meta::NodeMetaHandle;
use super::node_meta::peer_subset::CIRCLE_MAX;
use crate::notices::Notices;
use crate::replica::{Progress, ReplicaHandle};

/// The hint for a nearly full settings quota.
const QUOTA_HINT: &str = "remove unneeded settings: `peerage settings remove PATH`; `peerage status` shows the usage, \
     and a rejected write lists the largest consumers";

/// The kinds of notice that are cleared when this node stops being a cluster member.
pub(super) const MEMBER_NOTICE_KINDS: [NoticeTopic; 14] = [
    NoticeTopic::Removal,
    NoticeTopic::Peers,
    NoticeTopic::Store,
    NoticeTopic::Bulk,
    NoticeTopic::Clock,
    NoticeTopic::Contested,
    NoticeTopic::Contradiction,
    NoticeTopic::Invitation,
    NoticeTopic::Name,
    NoticeTopic::Mirror,
    NoticeTopic::Consumers,
    NoticeTopic::Notify,
    NoticeTopic::Vitals,
    NoticeTopic::Away,
];

/// Updates the roster-derived notices, and publishes all notices in this node's metadata.
pub(super) async fn update_member_notices(
    members: Members,
    node_meta: NodeMetaHandle,
    notices: Notices,
) {
    let mut views = members.watch_views();
    let mut subset_sizes = node_meta.watch_subset_size();
    let mut notice_changes = notices.subscribe();
    loop {
        let roster = views.borrow_and_update().roster.clone();
        let subset_size = *subset_sizes.borrow_and_update();
        let me = roster.member(&members.me);
        let removal = me.and_then(|me| pending_removal_notice(me, &roster));
        notices.set(
            NoticeTopic::Removal,
            removal.map(|(message, hint)| NoticeText::new(message, hint)),
        );
        let clash = me.and_then(|me| name_clash(me, &roster));
        notices.set(NoticeTopic::Name, clash.map(|(message, hint)| NoticeText::new(message, hint)));
        let cannot_admit = me.and_then(|me| cannot_admit_notice(me, &roster));
        notices.set(NoticeTopic::Invitation, cannot_admit);
        let others = roster.others(members.me).count();
        notices.set(NoticeTopic::Vitals, partial_metadata_notice(others, subset_size));
        let active = notice_changes.borrow_and_update().clone();
        node_meta.share_notices(&active);
        tokio::select! {
            changed = views.changed() => if changed.is_err() { return },
            changed = subset_sizes.changed() => if changed.is_err() { return },
            changed = notice_changes.changed() => if changed.is_err() { return },
        }
    }
}

/// Updates the notices about a nearly full settings quota and about members that signed conflicting
/// changes (equivocation).
pub(super) async fn update_settings_notices(
    replica: ReplicaHandle,
    members: Members,
    notices: Notices,
) {
    let mut progress = replica.progress();
    let mut was_nearly_full = false;
    loop {
        let current = progress.borrow_and_update().clone();
        let shortage = current.room.nearly_full_warning(was_nearly_full);
        was_nearly_full = shortage.is_some();
        let shortage = shortage.map(|message| quota_notice(message, &current, &members.roster()));
        notices.set(NoticeTopic::Store, shortage);
        let equivocations = progress.borrow().twice.clone();
        notices.set(
            NoticeTopic::Contradiction,
            equivocation_notice(&equivocations, &members.roster()),
        );
        if progress.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the notice for a nearly full quota. It names a node that wrote more than half of the
/// data, if there is one.
fn quota_notice(message: String, progress: &Progress, roster: &Roster) -> NoticeText {
    let QuotaUsage { settings, records, .. } = progress.room;
    let dominant_writer = progress.largest_writer.filter(|(_, bytes)| {
        roster.all().count() > 1 && *bytes > (settings.total() + records.total()) / 2
    });
    let Some((node, bytes)) = dominant_writer else { return NoticeText::new(message, QUOTA_HINT) };
    let name = roster.name_of(&node);
    let megabytes = bytes / 1_000_000;
    let refused = match progress.is_flooded {
        true => format!(", and further changes from {name} are refused until space is freed"),
        false => String::new(),
    };
    NoticeText::new(
        format!("{message}. {name} wrote most of the stored data ({megabytes} MB){refused}"),
        format!(
            "{QUOTA_HINT}; or list the changes of {name} with `peerage settings history --by \
             {name}`, and revert them with `peerage settings revert --by {name} --since TIME`"
        ),
    )
}

/// Returns the message and hint for a member whose removal awaits a second member's confirmation.
pub fn pending_removal_notice(
    member: &roster::Member,
    roster: &Roster,
) -> Option<(String, String)> {
    let request = member.pending_removal()?;
    let name = &member.name;
    Some((
        format!(
            "{} asked to remove {name}, but it is online and objects: it stays a member until \
             another member confirms the removal",
            request.describe(roster)
        ),
        format!(
            "to remove it, run `peerage node confirm {name}` on a member other than {}",
            roster.name_of(&request.by)
        ),
    ))
}

/// Returns the notice for a member that has equivocated: signed two different changes with the same
/// sequence number.
fn equivocation_notice(
    equivocations: &BTreeMap<NodeId, u64>,
    roster: &Roster,
) -> Option<NoticeText> {
    let (node, seq) = equivocations.iter().find(|(node, _)| roster.is_current(node))?;
    let name = roster.name_of(node);
    let message = format!(
        "{name} signed two different changes with the same sequence number {seq}: its host may be \
         compromised, or was restored from a snapshot with RAM"
    );
    Some(NoticeText::new(message, format!("remove it with `peerage node remove {name}`")))
}

/// Describes a name conflict that `member` lost, as `(message, hint)`. Returns `None` if there is
/// no such conflict.
///
/// If two members were given the same name, the earlier one keeps it and the other gets a suffix.
/// The message identifies the member that kept the name, and the hint gives the rename command.
pub fn name_clash(member: &roster::Member, roster: &Roster) -> Option<(String, String)> {
    let winner = roster.name_conflict_winner(member)?;
    Some((
        format!(
            "the name {} was also given to {}, which had it first",
            member.given_name,
            winner.id.short()
        ),
        format!("rename this node: `peerage node rename {} NEW`", member.name),
    ))
}

/// Returns a notice if this node is not yet allowed to admit other nodes.
fn cannot_admit_notice(me: &roster::Member, roster: &Roster) -> Option<NoticeText> {
    let why = roster.why_unaccepted(me)?;
    let hint = format!("to keep it, run `peerage node accept {}` on another member", me.name);
    Some(NoticeText::new(format!("this node cannot admit other nodes: {why}"), hint))
}

/// Returns the notice for a cluster so large that this node exchanges metadata with only some
/// members.
fn partial_metadata_notice(others: usize, subset_size: usize) -> Option<NoticeText> {
    (others > CIRCLE_MAX && subset_size < others).then(|| {
        let message = format!(
            "{subset_size} of the {others} other members report their version, load and sync \
             state to this node; the online state is known for all"
        );
        NoticeText::new(message, "to see the other members' details, query another node")
    })
}
