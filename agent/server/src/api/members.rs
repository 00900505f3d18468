//! The member list, which combines the roster, the failure detector's state and each node's own
//! metadata.

use std::net::SocketAddr;
use std::sync::Arc;

use peerage_api::members::{Lag, ListLag, ListMembers, Member, MemberState};
use peerage_api::node::MemberCounts;
use peerage_cluster::roster::{self, Roster, Standing};
use peerage_host::clock::rfc3339;
use peerage_mesh::{Path, PeerStatus};
use peerage_model::access::Caller;
use peerage_model::guests::Marks;
use peerage_model::vitals::Vitals;
use peerage_node::feed::reason;
use peerage_node::membership::liveness::Standings;
use peerage_node::membership::timekeeping::member_warning;
use peerage_node::membership::vitals::AllVitals;
use peerage_node::membership::{Objections, asked_out, name_clash, stalled};
use peerage_node::node::Node;
use peerage_swim::isolation::Sight;
use peerage_swim::liveness::{self, State};
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use peerage_types::notice::{NoticeKind, Told};

use super::redaction::NoticeFilter;
use super::{Agent, Answer, List, Serve, admit_operation, reach};

impl Serve<ListMembers> for Agent {
    async fn serve(&self, caller: &Caller, _: ListMembers) -> Answer<List<Member>> {
        Ok(List::made(filtered_members(&self.node, self.sight(caller).notice_filter())))
    }
}

impl Agent {
    /// Returns the members that the caller may see.
    ///
    /// # Errors
    /// The caller may not list members.
    pub fn members_for(&self, caller: &Arc<Caller>) -> Answer<Vec<Member>> {
        let policy = self.sign_in.rights().policy();
        admit_operation(&policy, caller, &ListMembers {})?;
        let sight = super::Sight::new(policy, caller.clone());
        let members = filtered_members(&self.node, sight.notice_filter());
        Ok(members.into_iter().filter(|member| sight.shows(member)).collect())
    }
}

/// Returns all members, with document names redacted from their notices.
pub(super) fn members(node: &Node) -> Vec<Member> {
    filtered_members(node, NoticeFilter::default())
}

fn filtered_members(node: &Node, filter: NoticeFilter) -> Vec<Member> {
    let Some(view) = View::now(node, filter) else { return Vec::new() };
    let mut members: Vec<Member> = view.roster.all().map(|member| view.member(member)).collect();
    // Current members come first. Each group is sorted by name.
    members.sort_by(|a, b| {
        (a.state.is_gone(), &a.name, &a.id).cmp(&(b.state.is_gone(), &b.name, &b.id))
    });
    members
}

/// Counts the members in each state. Much cheaper than [`members`].
pub(super) fn counts(node: &Node) -> MemberCounts {
    let Some(membership) = node.membership() else { return MemberCounts::default() };
    let (roster, standings) = (membership.roster(), membership.members.standings());
    let mut counts = MemberCounts::default();
    for member in roster.all() {
        match state_of(member, node.id(), &standings) {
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

fn state_of(member: &roster::Member, me: NodeId, standings: &Standings) -> MemberState {
    match member.standing {
        Standing::Left(_) => MemberState::Left,
        Standing::Removed(_) => MemberState::Removed,
        Standing::Member if member.id == me => MemberState::Alive,
        Standing::Member => shown(standings.get(&member.id).map_or(State::Unknown, |it| it.state)),
    }
}

/// A snapshot of everything that is known about the members.
struct View<'a> {
    node: &'a Node,
    roster: Arc<Roster>,
    standings: Standings,
    /// The node metadata that the other members have published.
    vitals: AllVitals,
    /// This node's own metadata.
    own: Vitals,
    /// The digest of the settings on this node's disk.
    digest: String,
    objections: Objections,
    sight: Sight,
    marks: Arc<Marks>,
    filter: NoticeFilter,
}

impl<'a> View<'a> {
    /// Takes a snapshot. Returns `None` if this node is not in a cluster.
    fn now(node: &'a Node, filter: NoticeFilter) -> Option<Self> {
        let membership = node.membership()?;
        Some(Self {
            node,
            roster: membership.roster(),
            standings: membership.members.standings(),
            vitals: membership.vitals.all().borrow().clone(),
            own: membership.vitals.own(),
            digest: membership.replica.progress().borrow().digest.clone(),
            objections: membership.objections.clone(),
            sight: membership.horizon.sight(),
            marks: membership.marks(),
            filter,
        })
    }

    fn member(&self, member: &roster::Member) -> Member {
        let blank = Member {
            name: member.name.clone(),
            id: member.id.to_string(),
            state: state_of(member, self.node.id(), &self.standings),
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
            unconfirmed: member.asked_out().map(|asked| asked.in_words(&self.roster)),
            tags: self.marks.tags_of_node(&member.id).to_vec(),
            maintenance: self
                .marks
                .maintenance(&member.id)
                .filter(|_| member.is_current())
                .cloned(),
            guests: None,
        };
        let unaccepted = self.roster.why_unaccepted(member);
        let blank = Member { accepted: unaccepted.is_none(), unaccepted, ..blank };
        match &member.standing {
            Standing::Left(ending) => {
                Member { message: Some(format!("left at {}", rfc3339(ending.at_ms))), ..blank }
            }
            Standing::Removed(ending) => Member {
                message: joined(
                    [
                        Some(format!(
                            "removed by {} at {}",
                            ending.in_words(&self.roster),
                            rfc3339(ending.at_ms)
                        )),
                        self.objections.of(&member.id).map(str::to_owned),
                    ]
                    .into_iter()
                    .flatten(),
                ),
                ..blank
            },
            Standing::Member if member.id == self.node.id() => self.own(member, blank),
            Standing::Member => self.other(member, blank),
        }
    }

    fn own(&self, member: &roster::Member, blank: Member) -> Member {
        let board = self.node.notices().board();
        let board = board.borrow();
        Member {
            is_self: true,
            version: Some(self.node.version().to_owned()),
            path: "self".into(),
            seen_s: Some(0.0),
            message: joined(
                board
                    .standing()
                    .filter(|(kind, _)| !IN_ROSTER.contains(kind))
                    .map(|(kind, notice)| self.filter.message(kind.word(), &notice.message))
                    .chain(
                        asked_out(member, &self.roster)
                            .map(|(what, to_do)| format!("{what}; {to_do}")),
                    )
                    .chain(self.name_clash(member))
                    .chain(held_back(member, &self.roster)),
            ),
            notices: self.filter.apply(&board.told()),
            clock_ahead_ms: self.own.clock_ahead_ms,
            boot: Some(self.node.boot()),
            uptime_s: Some(self.node.now().mono.as_secs()),
            load: self.own.load1,
            cpus: self.own.cpus,
            guests: self.own.guests,
            memory_bytes: self.own.mem_total_bytes,
            memory_used_bytes: self.own.mem_used_bytes,
            vitals_age_s: Some(0.0),
            web: self.own.web_port.and_then(|port| page(&member.addresses, port)),
            digest: Some(self.digest.clone()),
            ..blank
        }
    }

    fn other(&self, member: &roster::Member, blank: Member) -> Member {
        let now = self.node.now();
        let vital = self.vitals.get(&member.id);
        let vitals = vital.map(|vital| vital.vitals.as_ref());
        let peer = self.node.mesh().peer(member.id);
        let standing = self.standings.get(&member.id);
        let state = standing.map_or(State::Unknown, |standing| standing.state);
        let alive = matches!(state, State::Alive | State::Suspect);
        let heard = standing.and_then(|standing| standing.heard);
        let heard = heard.map(|at| now.mono.saturating_sub(at));
        let through = self.through(standing, peer.as_ref());
        let path = peer.as_ref().map(|peer| peer.path);
        let clock_ahead_ms = vitals.filter(|_| alive).and_then(|v| v.clock_ahead_ms);
        // The notices of an offline node are stale.
        let told = self.filter.apply(vitals.filter(|_| alive).map_or(&[], |v| &v.notices));
        let rtt = peer.as_ref().map(|peer| peer.rtt);
        Member {
            // The handshake provides the version first, but the node metadata takes precedence once
            // it arrives.
            version: vitals
                .and_then(|v| v.version.clone())
                .or_else(|| peer.as_ref().and_then(|peer| peer.hello.version.clone())),
            rtt_ms: rtt.filter(|_| alive).map(|rtt| (rtt.as_secs_f64() * 1e6).round() / 1e3),
            path: match (alive, through) {
                (true, Some(other)) => format!("via {}", self.roster.name_of(&other)),
                (true, None) if peer.is_some() => "direct".into(),
                _ => "-".into(),
            },
            link: path
                .and_then(|path| path.address())
                .filter(|_| alive && through.is_none())
                .map(|address| address.to_string()),
            seen_s: heard.map(|age| (age.as_secs_f64() * 10.0).round() / 10.0),
            message: joined(
                [
                    self.objections.of(&member.id).map(str::to_owned),
                    standing.and_then(|s| message(s, through, &self.roster, &self.sight)),
                    peer.as_ref().filter(|_| alive).and_then(stalled),
                    asked_out(member, &self.roster).map(|(what, to_do)| format!("{what}; {to_do}")),
                    self.name_clash(member),
                    held_back(member, &self.roster),
                    clock_ahead_ms.and_then(member_warning),
                ]
                .into_iter()
                .flatten()
                .chain(told.iter().filter(|told| !is_seen_here(told)).map(as_it_says)),
            ),
            notices: told,
            clock_ahead_ms,
            stalled_s: peer
                .as_ref()
                .filter(|_| alive)
                .and_then(|peer| peer.stalled)
                .map(|lasted| (lasted.as_secs_f64() * 10.0).round() / 10.0),
            boot: standing.and_then(|s| s.boot).or_else(|| vitals.and_then(|v| v.boot)),
            uptime_s: vitals.filter(|_| alive).and_then(|v| v.uptime_s(now.wall_ms)),
            load: vitals.and_then(|v| v.load1),
            cpus: vitals.and_then(|v| v.cpus),
            guests: vitals.and_then(|v| v.guests),
            memory_bytes: vitals.and_then(|v| v.mem_total_bytes),
            memory_used_bytes: vitals.and_then(|v| v.mem_used_bytes),
            vitals_age_s: vital.map(|vital| vital.age().as_secs_f64()),
            web: vitals.and_then(|v| v.web_port).and_then(|port| page(&member.addresses, port)),
            digest: vitals
                .and_then(|v| v.digest.as_ref())
                .map(|digest| data_encoding::HEXLOWER.encode(digest)),
            ..blank
        }
    }

    /// Returns one line on why a member's name has a suffix, and how to fix it.
    fn name_clash(&self, member: &roster::Member) -> Option<String> {
        name_clash(member, &self.roster).map(|(what, to_do)| format!("{what}; {to_do}"))
    }

    /// Returns the member that relays for a peer, if any. Either messages are relayed through it,
    /// or the failure detector heard of the peer through it while the direct connection is
    /// unresponsive or missing.
    fn through(
        &self,
        standing: Option<&liveness::Standing>,
        peer: Option<&PeerStatus>,
    ) -> Option<NodeId> {
        match peer.map(|peer| (peer.path, peer.doubted)) {
            Some((Path::Through(other), _)) => Some(other),
            Some((Path::Direct(_), false)) => None,
            _ => standing.and_then(|standing| standing.through),
        }
    }
}

/// Returns the web UI URL of a node with these addresses.
fn page(addresses: &[Address], port: u16) -> Option<String> {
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
pub(super) fn shown(state: State) -> MemberState {
    match state {
        State::Alive => MemberState::Alive,
        // `Unknown` is a member in the roster that has not been heard from yet. That lasts a few
        // seconds after startup.
        State::Suspect | State::Unknown => MemberState::Suspect,
        State::Down | State::Left => MemberState::Down,
    }
}

fn message(
    standing: &liveness::Standing,
    through: Option<NodeId>,
    roster: &Roster,
    sight: &Sight,
) -> Option<String> {
    let why = reason(&standing.why, roster);
    match standing.state {
        State::Alive => through.map(|_| "its direct path is broken".into()),
        State::Unknown => Some("not heard from yet since this agent started".into()),
        State::Suspect => Some(reach::of_doubted(why, sight)),
        State::Left => Some("its agent was stopped; start it: systemctl start peerage".into()),
        State::Down => Some(reach::of_silent(&why, standing, sight)),
    }
}

/// Kinds of notices that every node can derive from its own roster.
const IN_ROSTER: [NoticeKind; 3] = [NoticeKind::Removal, NoticeKind::Name, NoticeKind::Invitation];

/// Returns whether this node derives a member's notice itself, from its roster or from its own,
/// newer measurement of the clock offset.
fn is_seen_here(told: &Told) -> bool {
    IN_ROSTER.iter().chain(&[NoticeKind::Clock]).any(|kind| told.kind == kind.word())
}

fn as_it_says(told: &Told) -> String {
    format!("{}: {}", told.kind, told.message)
}

/// Explains why a member may not admit nodes, and how to fix it.
pub(super) fn held_back(member: &roster::Member, roster: &Roster) -> Option<String> {
    let why = roster.why_unaccepted(member)?;
    let name = &member.name;
    Some(format!(
        "{why}: it cannot admit nodes until it is accepted (`peerage members accept {name}` on \
         another member); if it does not belong here: `peerage remove {name}`"
    ))
}

/// Returns why this node may not admit nodes, or `None` if it may.
pub(super) fn own_unaccepted(me: &NodeId, roster: &Roster) -> Option<String> {
    roster.why_unaccepted(roster.member(me)?)
}

/// Joins messages into one line. Returns `None` if there are none.
fn joined(messages: impl IntoIterator<Item = String>) -> Option<String> {
    let said: Vec<String> = messages.into_iter().collect();
    (!said.is_empty()).then(|| said.join("; "))
}

impl Serve<ListLag> for Agent {
    async fn serve(&self, caller: &Caller, _: ListLag) -> Answer<List<Lag>> {
        Ok(List::made(lag(&self.node, self.sight(caller).notice_filter())))
    }
}

pub(super) fn lag(node: &Node, filter: NoticeFilter) -> Vec<Lag> {
    let (Some(view), Some(membership)) = (View::now(node, filter), node.membership()) else {
        return Vec::new();
    };
    let (held, lagging) = (membership.replica.progress().borrow().clone(), &membership.lagging);
    let mut list: Vec<Lag> = view
        .roster
        .current()
        .map(|member| {
            let seen = view.member(member);
            let vital = view.vitals.get(&member.id);
            let age = vital.map(|vital| vital.age().as_secs_f64());
            let in_sync = seen.digest.as_ref() == Some(&view.digest);
            let theirs = vital.and_then(|vital| vital.vitals.held);
            let behind = theirs.filter(|theirs| !in_sync && theirs.cuts == held.cuts);
            let stalled = node.mesh().peer(member.id).as_ref().and_then(stalled);
            let notices = seen.notices.iter().map(|notice| notice.message.clone());
            let why = stalled.into_iter().chain(notices.filter(|_| !in_sync));
            let since = lagging.since(&member.id).filter(|_| !in_sync && !seen.is_self);
            Lag {
                since: since.map(rfc3339),
                behind: behind.and_then(|theirs| held.changes.checked_sub(theirs.changes)),
                message: joined(why),
                name: seen.name,
                id: seen.id,
                in_sync,
                digest: seen.digest,
                age_s: if seen.is_self { Some(0.0) } else { age },
            }
        })
        .collect();
    list.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    list
}
