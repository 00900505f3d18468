//! The member list, which combines the roster, the failure detector's state and each node's own
//! metadata.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::members::{Lag, ListLag, ListMembers, Member, MemberState, relayed_path};
use peerage_api::cluster::node::MemberCounts;
use peerage_cluster::roster::{self, MembershipState, Roster};
use peerage_host::clock::rfc3339;
use peerage_inventory::Labels;
use peerage_mesh::{Path, PeerStatus};
use peerage_monitor_proto::node_meta::NodeMeta;
use peerage_node::feed::reason;
use peerage_node::membership::clock_skew::member_warning;
use peerage_node::membership::liveness::MemberStatuses;
use peerage_node::membership::node_meta::AllNodeMeta;
use peerage_node::membership::{
    MembershipRejections, describe_black_hole, name_clash, pending_removal_notice,
};
use peerage_node::node::Node;
use peerage_swim::isolation::Connectivity;
use peerage_swim::liveness::{self, State};
use peerage_types::address::Address;
use peerage_types::features::Features;
use peerage_types::id::NodeId;
use peerage_types::notice::{ActiveNotices, NoticeTopic, SharedNotice};

use super::redaction::NoticeFilter;
use super::{Agent, List, Serve, authorize_operation, partition_guard};

impl Serve<ListMembers> for Agent {
    async fn serve(&self, caller: &Caller, _: ListMembers) -> ApiResult<List<Member>> {
        let filter = self.visibility_filter(caller).notice_filter();
        Ok(List::from_vec(filtered_members(&self.node, filter)))
    }
}

impl Agent {
    /// Returns the members that the caller may see.
    ///
    /// # Errors
    /// The caller may not list members.
    pub fn members_for(&self, caller: &Arc<Caller>) -> ApiResult<Vec<Member>> {
        let policy = self.sign_in.rights().policy();
        authorize_operation(&policy, caller, &ListMembers {})?;
        let visibility = super::VisibilityFilter::new(policy, caller.clone());
        let members = filtered_members(&self.node, visibility.notice_filter());
        Ok(members.into_iter().filter(|member| visibility.is_visible(member)).collect())
    }
}

/// Returns all members, with document names redacted from their notices.
pub(super) fn list_members(node: &Node) -> Vec<Member> {
    filtered_members(node, NoticeFilter::default())
}

fn filtered_members(node: &Node, filter: NoticeFilter) -> Vec<Member> {
    let Some(view) = MembersSnapshot::capture(node, filter) else { return Vec::new() };
    let mut members: Vec<Member> =
        view.roster.all().map(|member| view.details_of(member)).collect();
    // Current members come first. Each group is sorted by name.
    members.sort_by(|a, b| {
        (a.state.is_gone(), &a.name, &a.id).cmp(&(b.state.is_gone(), &b.name, &b.id))
    });
    members
}

/// Counts the members in each state. Much cheaper than building the full list with [`list_members`].
pub(super) fn count_members_by_state(node: &Node) -> MemberCounts {
    let Some(membership) = node.membership() else { return MemberCounts::default() };
    let roster = membership.roster();
    let statuses = membership.members.statuses();
    let mut counts = MemberCounts::default();
    for member in roster.all() {
        match member_state(member, node.id(), &statuses) {
            MemberState::Alive => counts.alive += 1,
            MemberState::Suspect => counts.suspect += 1,
            MemberState::Down => counts.down += 1,
            MemberState::Left => counts.left += 1,
            MemberState::Removed => counts.removed += 1,
            MemberState::Other(_) => {}
        }
    }
    counts
}

fn member_state(member: &roster::Member, me: NodeId, statuses: &MemberStatuses) -> MemberState {
    match member.standing {
        MembershipState::Left(_) => MemberState::Left,
        MembershipState::Removed(_) => MemberState::Removed,
        MembershipState::Member if member.id == me => MemberState::Alive,
        MembershipState::Member => {
            state_to_api(statuses.get(&member.id).map_or(State::Unknown, |status| status.state))
        }
    }
}

/// A snapshot of everything that is known about the members.
struct MembersSnapshot<'a> {
    node: &'a Node,
    roster: Arc<Roster>,
    statuses: MemberStatuses,
    /// The node metadata that the other members have published.
    vitals: AllNodeMeta,
    /// This node's own metadata.
    own_metadata: NodeMeta,
    own_notices: ActiveNotices,
    /// The digest of the settings on this node's disk.
    digest: String,
    rejections: MembershipRejections,
    connectivity: Connectivity,
    labels: Arc<Labels>,
    filter: NoticeFilter,
}

impl<'a> MembersSnapshot<'a> {
    /// Takes a snapshot. Returns `None` if this node is not in a cluster.
    fn capture(node: &'a Node, filter: NoticeFilter) -> Option<Self> {
        let membership = node.membership()?;
        let own_notices = node.notices().subscribe().borrow().clone();
        Some(Self {
            node,
            roster: membership.roster(),
            statuses: membership.members.statuses(),
            vitals: membership.vitals.all().borrow().clone(),
            own_metadata: membership.vitals.own(),
            own_notices,
            digest: membership.replica.progress().borrow().digest.clone(),
            rejections: membership.objections.clone(),
            connectivity: membership.horizon.connectivity(),
            labels: membership.labels(),
            filter,
        })
    }

    /// Like [`member_to_api`](Self::member_to_api), but adds the features and the notices' topics.
    fn details_of(&self, record: &roster::Member) -> Member {
        let member = self.member_to_api(record);
        let mut features = None;
        let mut notice_topics: Vec<String> = Vec::new();
        if member.is_self {
            features = Some(Features::current().names());
            notice_topics
                .extend(self.own_notices.active().map(|(topic, _)| topic.as_str().to_owned()));
        } else if let Some(entry) = self.vitals.get(&record.id) {
            features = entry.vitals.features.as_ref().map(Features::names);
            notice_topics = entry.vitals.notice_topics();
        }
        // The notices of an offline member are not shown.
        notice_topics.truncate(member.notices.len());
        Member { features, notice_topics, ..member }
    }

    fn member_to_api(&self, member: &roster::Member) -> Member {
        let base = Member {
            name: member.name.clone(),
            id: member.id.to_string(),
            state: member_state(member, self.node.id(), &self.statuses),
            is_self: false,
            addresses: member.addresses.iter().map(ToString::to_string).collect(),
            seen_at: member.seen.iter().map(ToString::to_string).collect(),
            version: None,
            rtt_ms: None,
            path: "-".into(),
            link: None,
            seen_s: None,
            message: None,
            joined: Some(rfc3339(member.admitted.at.wall_ms())),
            boot: None,
            uptime_s: None,
            load: None,
            cpus: None,
            memory_bytes: None,
            memory_used_bytes: None,
            vitals_age_s: None,
            web: None,
            digest: None,
            clock_ahead_ms: None,
            stalled_s: None,
            notices: Vec::new(),
            accepted: true,
            unaccepted: None,
            unconfirmed: member.pending_removal().map(|asked| asked.describe(&self.roster)),
            tags: self.labels.tags_of_node(&member.id).to_vec(),
            maintenance: self
                .labels
                .maintenance(&member.id)
                .filter(|_| member.is_current())
                .cloned(),
            guests: None,
            features: None,
            notice_topics: Vec::new(),
        };
        let unaccepted = self.roster.why_unaccepted(member);
        let base = Member { accepted: unaccepted.is_none(), unaccepted, ..base };
        match &member.standing {
            MembershipState::Left(ending) => {
                Member { message: Some(format!("left at {}", rfc3339(ending.at_ms))), ..base }
            }
            MembershipState::Removed(ending) => {
                let by = ending.describe(&self.roster);
                let mut messages = vec![format!("removed by {} at {}", by, rfc3339(ending.at_ms))];
                messages.extend(self.rejections.rejection_reason(&member.id).map(str::to_owned));
                Member { message: join_messages(messages), ..base }
            }
            MembershipState::Member if member.id == self.node.id() => {
                self.local_member_to_api(member, base)
            }
            MembershipState::Member => self.remote_member_to_api(member, base),
        }
    }

    fn local_member_to_api(&self, member: &roster::Member, base: Member) -> Member {
        let mut messages = Vec::new();
        for (topic, notice) in self.own_notices.active() {
            if !ROSTER_NOTICES.contains(&topic) {
                messages.push(self.filter.redact_message(topic.kind(), &notice.message));
            }
        }
        messages.extend(self.roster_messages(member));
        Member {
            is_self: true,
            version: Some(self.node.version().to_owned()),
            path: "self".into(),
            seen_s: Some(0.0),
            message: join_messages(messages),
            notices: self.filter.redact_notices(&self.own_notices.to_shared()),
            clock_ahead_ms: self.own_metadata.clock_ahead_ms,
            boot: Some(self.node.boot()),
            uptime_s: Some(self.node.now().mono.as_secs()),
            load: self.own_metadata.load1,
            cpus: self.own_metadata.cpus,
            guests: self.own_metadata.guests,
            memory_bytes: self.own_metadata.mem_total_bytes,
            memory_used_bytes: self.own_metadata.mem_used_bytes,
            vitals_age_s: Some(0.0),
            web: self.own_metadata.web_port.and_then(|port| web_ui_url(&member.addresses, port)),
            digest: Some(self.digest.clone()),
            ..base
        }
    }

    fn remote_member_to_api(&self, member: &roster::Member, base: Member) -> Member {
        let now = self.node.now();
        let gossip = self.vitals.get(&member.id);
        let vitals = gossip.map(|gossip| gossip.vitals.as_ref());
        let peer = self.node.mesh().peer(member.id);
        let status = self.statuses.get(&member.id);
        let relay = self.relay_for(status, peer.as_ref());
        let last_heard = status.and_then(|status| status.heard);

        // The notices and measurements of an offline member are outdated, so they are not shown.
        let is_online =
            status.is_some_and(|status| matches!(status.state, State::Alive | State::Suspect));
        let live_vitals = vitals.filter(|_| is_online);
        let live_peer = peer.as_ref().filter(|_| is_online);
        let clock_ahead_ms = live_vitals.and_then(|v| v.clock_ahead_ms);
        let notices = self.filter.redact_notices(live_vitals.map_or(&[], |v| &v.notices));
        let (path, link) = match (relay, live_peer) {
            (Some(relay), _) if is_online => (relayed_path(self.roster.name_of(&relay)), None),
            (None, Some(peer)) => ("direct".into(), peer.path.address()),
            _ => ("-".into(), None),
        };

        let mut messages = Vec::new();
        messages.extend(self.rejections.rejection_reason(&member.id).map(str::to_owned));
        if let Some(status) = status {
            messages.extend(state_message(status, relay, &self.roster, &self.connectivity));
        }
        messages.extend(live_peer.and_then(describe_black_hole));
        messages.extend(self.roster_messages(member));
        messages.extend(clock_ahead_ms.and_then(member_warning));
        let reported = notices.iter().filter(|notice| !is_derived_locally(notice));
        messages.extend(reported.map(|notice| notice.message.clone()));

        Member {
            // Prefer the version from the gossiped node metadata. Until that arrives, use the
            // version from the connection handshake.
            version: vitals
                .and_then(|v| v.version.clone())
                .or_else(|| peer.as_ref().and_then(|peer| peer.hello.version.clone())),
            rtt_ms: live_peer.map(|peer| rounded_milliseconds(peer.rtt)),
            path,
            link: link.map(|address| address.to_string()),
            seen_s: last_heard.map(|at| rounded_seconds(now.mono.saturating_sub(at))),
            message: join_messages(messages),
            notices,
            clock_ahead_ms,
            stalled_s: live_peer.and_then(|peer| peer.stalled).map(rounded_seconds),
            boot: status.and_then(|s| s.boot).or_else(|| vitals.and_then(|v| v.boot)),
            uptime_s: live_vitals.and_then(|v| v.uptime_s(now.wall_ms)),
            load: vitals.and_then(|v| v.load1),
            cpus: vitals.and_then(|v| v.cpus),
            guests: vitals.and_then(|v| v.guests),
            memory_bytes: vitals.and_then(|v| v.mem_total_bytes),
            memory_used_bytes: vitals.and_then(|v| v.mem_used_bytes),
            vitals_age_s: gossip.map(|gossip| gossip.age().as_secs_f64()),
            web: vitals
                .and_then(|v| v.web_port)
                .and_then(|port| web_ui_url(&member.addresses, port)),
            digest: vitals
                .and_then(|v| v.digest.as_ref())
                .map(|digest| data_encoding::HEXLOWER.encode(digest)),
            ..base
        }
    }

    /// Describes the problems that the roster shows, each with its remedy: a pending removal, a name
    /// that another member has too, and a missing acceptance.
    fn roster_messages(&self, member: &roster::Member) -> impl Iterator<Item = String> {
        let removal = pending_removal_notice(member, &self.roster);
        let clash = name_clash(member, &self.roster);
        let messages =
            removal.into_iter().chain(clash).map(|(what, to_do)| format!("{what}; {to_do}"));
        messages.chain(unaccepted_message(member, &self.roster))
    }

    /// Returns the member through which a peer is reached, if the peer is not reached directly.
    /// That is the relay of the connection or, if the direct connection is unresponsive or missing,
    /// the member through which the failure detector last heard of the peer.
    fn relay_for(
        &self,
        status: Option<&liveness::MemberStatus>,
        peer: Option<&PeerStatus>,
    ) -> Option<NodeId> {
        match peer.map(|peer| (peer.path, peer.doubted)) {
            Some((Path::Through(other), _)) => Some(other),
            Some((Path::Direct(_), is_unresponsive)) if !is_unresponsive => None,
            _ => status.and_then(|status| status.through),
        }
    }
}

/// Converts a duration to seconds with one decimal place.
fn rounded_seconds(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 10.0).round() / 10.0
}

/// Converts a duration to milliseconds with three decimal places.
fn rounded_milliseconds(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e6).round() / 1e3
}

/// Returns the web UI URL of a node with these addresses.
fn web_ui_url(addresses: &[Address], port: u16) -> Option<String> {
    Some(format!("https://{}:{port}", host_in_url(addresses.first()?)))
}

/// Formats the host of an address for use in a URL.
pub(super) fn host_in_url(address: &Address) -> String {
    match address {
        Address::Ip(SocketAddr::V6(address)) => format!("[{}]", address.ip()),
        Address::Ip(SocketAddr::V4(address)) => address.ip().to_string(),
        Address::Name { host, .. } => host.as_str().to_owned(),
    }
}

/// Converts a failure-detector state to the API's. A member whose agent shut down gracefully is
/// still a member, so it is `Down`.
pub(super) fn state_to_api(state: State) -> MemberState {
    match state {
        State::Alive => MemberState::Alive,
        // `Unknown` is a member in the roster that has not been heard from yet. That lasts a few
        // seconds after startup.
        State::Suspect | State::Unknown => MemberState::Suspect,
        State::Down | State::Left => MemberState::Down,
    }
}

fn state_message(
    status: &liveness::MemberStatus,
    through: Option<NodeId>,
    roster: &Roster,
    connectivity: &Connectivity,
) -> Option<String> {
    let why = reason(&status.why, roster);
    match status.state {
        State::Alive => through.map(|_| "its direct path is broken".into()),
        State::Unknown => Some("not seen since this agent started".into()),
        State::Suspect => Some(partition_guard::suspect_message(why, connectivity)),
        State::Left => Some("its agent was stopped; start it: systemctl start peerage".into()),
        State::Down => Some(partition_guard::down_message(&why, status, connectivity)),
    }
}

/// Kinds of notices that every node can derive from its own roster.
const ROSTER_NOTICES: [NoticeTopic; 3] =
    [NoticeTopic::Removal, NoticeTopic::Name, NoticeTopic::Invitation];

/// Returns whether this node computes this kind of notice about a member itself, from the roster or
/// from its own measurement of the clock offset. The member's copy is then redundant.
fn is_derived_locally(notice: &SharedNotice) -> bool {
    ROSTER_NOTICES.iter().chain(&[NoticeTopic::Clock]).any(|topic| notice.kind == topic.kind())
}

/// Returns a message that explains why a member is not allowed to admit new nodes, and how to fix
/// that. `None` if it is allowed to.
pub(super) fn unaccepted_message(member: &roster::Member, roster: &Roster) -> Option<String> {
    let why = roster.why_unaccepted(member)?;
    let name = &member.name;
    Some(format!(
        "{why}: it cannot admit nodes until it is accepted (`peerage node accept {name}` on \
         another member); if it does not belong here: `peerage node remove {name}`"
    ))
}

/// Returns why this node is not allowed to admit new nodes, or `None` if it is allowed to.
pub(super) fn local_unaccepted_reason(me: &NodeId, roster: &Roster) -> Option<String> {
    roster.why_unaccepted(roster.member(me)?)
}

/// Joins messages into one line. Returns `None` if there are none.
fn join_messages(messages: Vec<String>) -> Option<String> {
    (!messages.is_empty()).then(|| messages.join("; "))
}

impl Serve<ListLag> for Agent {
    async fn serve(&self, caller: &Caller, _: ListLag) -> ApiResult<List<Lag>> {
        let filter = self.visibility_filter(caller).notice_filter();
        Ok(List::from_vec(replication_lag(&self.node, filter)))
    }
}

pub(super) fn replication_lag(node: &Node, filter: NoticeFilter) -> Vec<Lag> {
    let Some(view) = MembersSnapshot::capture(node, filter) else { return Vec::new() };
    let Some(membership) = node.membership() else { return Vec::new() };
    let progress = membership.replica.progress().borrow().clone();
    let mut list = Vec::new();
    for record in view.roster.current() {
        let member = view.member_to_api(record);
        let gossip = view.vitals.get(&record.id);
        let age_s = gossip.map(|gossip| gossip.age().as_secs_f64());
        let in_sync = member.digest.as_ref() == Some(&view.digest);
        // Counts of changes are comparable only after the same number of garbage collections.
        let behind = match gossip.and_then(|gossip| gossip.vitals.held) {
            Some(theirs) if !in_sync && theirs.cuts == progress.cuts => {
                progress.changes.checked_sub(theirs.changes)
            }
            _ => None,
        };
        let peer = node.mesh().peer(record.id);
        let mut reasons = Vec::from_iter(peer.as_ref().and_then(describe_black_hole));
        if !in_sync {
            reasons.extend(member.notices.into_iter().map(|notice| notice.message));
        }
        let since_ms = membership.lagging.since(&record.id).filter(|_| !in_sync && !member.is_self);
        list.push(Lag {
            since: since_ms.map(rfc3339),
            behind,
            message: join_messages(reasons),
            name: member.name,
            id: member.id,
            in_sync,
            digest: member.digest,
            age_s: if member.is_self { Some(0.0) } else { age_s },
        });
    }
    list.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    list
}
