//! The timeouts and limits of the failure detector, with their rationale.
//!
//! On average, one of its two monitors notices a silent member after 0.2 s. The member is suspected
//! 0.3 s later and declared down after 0.9 s of suspicion, which all nodes learn immediately.

use std::ops::Range;
use std::time::Duration;

use peerage_types::backoff::Backoff;
use peerage_types::token_bucket::RateLimit;

use super::codec::UPDATES_MAX;

/// Heartbeat interval. Including acknowledgements, a node sends and receives 5.7 packets per
/// second.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(700);

/// How long an overdue heartbeat is waited for before its sender is probed.
pub(super) const HEARTBEAT_GRACE: Duration = Duration::from_millis(40);

/// Target range for the time between the ring predecessor's heartbeat and this node's own.
///
/// The predecessor notices this node's failure when its heartbeat goes unacknowledged. The
/// successor notices it [`HEARTBEAT_GRACE`] after this node's heartbeat was due. The range keeps
/// these two checks at least a quarter of an interval apart, which speeds up detection.
pub(super) const HEARTBEAT_OFFSET: Range<Duration> =
    Duration::from_millis(135)..Duration::from_millis(485);

/// Rate limit for heartbeats that are sent early to get out of phase with the ring predecessor. It
/// bounds the extra heartbeats that a neighbour can provoke.
pub(super) const PHASE_SHIFT_LIMIT: RateLimit = RateLimit { per_second: 0.1, burst: 16.0 };

/// Interval between extra heartbeats to connected members other than the two ring neighbours, one
/// member at a time. With 48 members, each pair communicates about every two and a half minutes.
pub(super) const VISIT_INTERVAL: Duration = Duration::from_secs(6);

/// Number of direct probes of a silent ring neighbour before indirect probing starts. Each waits
/// for [`DIRECT_PROBE_TIMEOUT`], which allows for QUIC delaying an acknowledgement by 25 ms.
pub(super) const DIRECT_PROBES: u8 = 2;
pub(super) const DIRECT_PROBE_TIMEOUT: Duration = Duration::from_millis(65);

/// Timeout for the indirect probes that are sent through other members after the direct probes have
/// failed.
pub(super) const INDIRECT_PROBE_TIMEOUT: Duration = Duration::from_millis(170);

/// Time without a direct or indirect response after which a member is suspected.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

/// Maximum number of members from which a response is awaited at once, when many neighbours are
/// silent.
pub(super) const AWAITED_MAX: usize = 64;

/// Maximum number of concurrent probes triggered by other members' reports.
pub(super) const CHECKS_MAX: usize = 8;

/// Upper limit on a measured round-trip time. Timeouts grow with it, and one slow member must not
/// delay the detection of others.
pub(super) const RTT_MAX: Duration = Duration::from_millis(600);

/// Round-trip time assumed when probing a member whose real one was never measured. It is generous
/// so that a distant member has time to respond.
pub(super) const RTT_UNMEASURED: Duration = Duration::from_millis(100);

/// Interval for notifying a suspect so that it can refute. This is Lifeguard's "buddy system"
/// (section IV-C), but sent by the suspecting member and repeated until it responds.
pub(super) const SUSPECT_PING_INTERVAL: Duration = Duration::from_millis(50);

/// Minimum time that a member must have been suspect before this node accepts a peer's report that
/// it is down, when there is corroboration. That is either a refused connection to the member or,
/// in a large cluster, the same report from a second peer. The time is enough to probe a connected
/// member directly and indirectly.
pub(super) const REFUTATION_MIN: Duration = Duration::from_millis(70);

/// After one peer reports a member as down, how long to wait for a second peer to confirm it before
/// dialing the member to check. It equals two gossip rounds.
pub(super) const SECOND_DOWN_REPORT_TIMEOUT: Duration = Duration::from_millis(100);

/// Cluster size above which the news that a member is down is gossiped to every connected peer
/// instead of a few.
///
/// The news starts at the 16 nodes that were connected to the member, and every other node accepts
/// it only from two different peers. The larger the cluster, the less often two of those 16 reach
/// the same node (Janson et al., "Bootstrap percolation on the random graph", 2012).
pub(super) const DOWN_UPDATE_TO_ALL_THRESHOLD: usize = 400;

/// Cluster size above which a second peer rarely confirms in time that a member is down. A node
/// then waits only [`SECOND_VERDICT_RARE`] before probing the member, so that it has its own
/// evidence when the first peer repeats its report.
const SECOND_VERDICT_RARE_BEYOND: usize = 3_000;
const SECOND_VERDICT_RARE: Duration = Duration::from_millis(25);

/// Returns how long to wait for a second peer to confirm that a member is down, in a cluster of
/// this size.
pub(super) fn second_down_report_timeout(members: usize) -> Duration {
    if members > SECOND_VERDICT_RARE_BEYOND {
        SECOND_VERDICT_RARE
    } else {
        SECOND_DOWN_REPORT_TIMEOUT
    }
}

/// Shortened timeouts for a member whose port refused a connection. They are safe because an
/// overloaded host responds late but does not refuse connections.
pub(super) struct RefusalTimeouts {
    /// How long the member is probed before it is suspected.
    pub(super) probe: Duration,
    /// How long the member then has to refute the suspicion.
    pub(super) suspicion: Duration,
}

/// Timeouts for a member that refused a connection from this node only, which could be due to a
/// firewall between the two hosts. A live member receives six direct and six indirect probes in
/// these 0.2 s.
pub(super) const REFUSED_ONE: RefusalTimeouts =
    RefusalTimeouts { probe: Duration::from_millis(70), suspicion: Duration::from_millis(130) };

/// Timeouts for a member that refused connections from both this node and another. A live member
/// receives three direct and six indirect probes in these 0.1 s.
pub(super) const REFUSED_TWO: RefusalTimeouts =
    RefusalTimeouts { probe: Duration::from_millis(15), suspicion: Duration::from_millis(85) };

/// Maximum round-trip time to the members that relay indirect probes for the short [`REFUSED_TWO`]
/// timeouts to apply. Responses through more distant members would arrive too late.
pub(super) const HELPER_NEAR: Duration = Duration::from_millis(30);

/// How long a peer's report that a member's port refused its connection stays valid.
pub(super) const REFUSAL_REPORT_TTL: Duration = Duration::from_millis(300);

/// Interval between direct probes before a member is suspected.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(30);

/// How long evidence against a member is ignored after it has responded despite earlier evidence. A
/// firewall that rejects packets between two hosts thus costs a few probes each time, and causes no
/// state change.
pub(super) const EVIDENCE_COOLDOWN: Duration = Duration::from_secs(10);

/// Maximum number of times that a suspect's timeout is extended because the suspect has sent a
/// packet, so that its refutation is probably on the way.
pub(super) const SUSPICION_EXTENSIONS_MAX: u8 = 3;

/// How long to wait for the outcome of another member's suspicion before probing the suspect, as a
/// multiple of the suspicion timeout. The margin allows for that member extending its timeout.
pub(super) const VERDICT_BY_OTHERS: u32 = 3;

/// Random delay of a fallback probe, per member in the cluster. A fallback probe checks a suspect
/// whose accuser never announced an outcome. The jitter lets a few members probe first, and the
/// rest learn the result by gossip.
pub(super) const FALLBACK_JITTER: Duration = Duration::from_millis(50);

/// Cluster size above which the total of [`FALLBACK_JITTER`] stops growing.
pub(super) const FALLBACK_JITTER_MEMBERS_MAX: usize = 200;

/// Gossip interval. The first update is sent immediately; see also [`FIRST_SEEN_GOSSIP_INTERVAL`].
pub(super) const GOSSIP_INTERVAL: Duration = Duration::from_millis(50);

/// Gossip interval in a large cluster for updates that only say that a member was seen for the
/// first time. It is longer because failure detection does not depend on these updates, and they
/// are most of the packets in a cold start.
pub(super) const FIRST_SEEN_GOSSIP_INTERVAL: Duration = Duration::from_millis(200);

/// Number of peers that a batch of updates is gossiped to if it fits in one datagram. Larger
/// batches use [`FANOUT_OF_MANY`].
pub(super) const FANOUT_OF_FEW: usize = 8;
pub(super) const FANOUT_OF_MANY: usize = 3;

/// Maximum number of updates sent to one peer per round: 18 kB, which fits its datagram queue.
pub(super) const UPDATES_PER_ROUND: usize = 16 * UPDATES_MAX;

/// Maximum number of peers that the membership table is sent to at once. [`TABLE_COOLDOWN`] is the
/// minimum interval between transfers to one peer.
pub(super) const TABLES_MAX: usize = 4;
pub(super) const TABLE_COOLDOWN: Duration = Duration::from_secs(1);

/// Backoff between requests for a peer's whole membership table, while many members have not been
/// seen yet.
pub(super) const TABLE_REQUEST_BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(2), Duration::from_secs(30));

/// Maximum number of heartbeats between requests for a neighbour's membership table, while the two
/// nodes disagree on which members are alive.
pub(super) const COMPARE_HEARTBEATS_MAX: u32 = 32;

/// Time that a member has to prove it is alive after a peer's table listed it as down. It is probed
/// afterwards.
pub(super) const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time after which a roster member that was never seen is declared down, in a small cluster.
pub(super) const UNKNOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// Cluster size up to which [`UNKNOWN_TIMEOUT`] applies unchanged. Each further member adds
/// [`UNKNOWN_TIMEOUT_PER_MEMBER`], because after a power cut all members start at once and one
/// datagram carries only about twenty updates.
const UNKNOWN_TIMEOUT_MEMBERS: usize = 64;
const UNKNOWN_TIMEOUT_PER_MEMBER: Duration = Duration::from_millis(30);

/// Returns how long a member that was never seen has before it is declared down, in a cluster of
/// this size.
pub(super) fn unknown_timeout(members: usize) -> Duration {
    let later = u32::try_from(members.saturating_sub(UNKNOWN_TIMEOUT_MEMBERS)).unwrap_or(u32::MAX);
    UNKNOWN_TIMEOUT + UNKNOWN_TIMEOUT_PER_MEMBER.saturating_mul(later)
}

/// Returns the local health score to start with in a cluster of this size; timeouts are multiplied
/// by the score plus 1. Large clusters start with longer timeouts, because all members might be
/// starting at once and busy with handshakes.
pub(super) fn initial_health_score(members: usize) -> u32 {
    u32::try_from(members.saturating_sub(UNKNOWN_TIMEOUT_MEMBERS) / MEMBERS_PER_HEALTH)
        .unwrap_or(u32::MAX)
}

const MEMBERS_PER_HEALTH: usize = 16;

/// Maximum time after startup for which timeouts stay lengthened because other members are still
/// starting.
pub(super) const STARTUP_SLOWDOWN_MAX: Duration = Duration::from_secs(60);

/// Cluster size above which a starting node first connects to only a few members.
pub(super) const STARTUP_VIEW_THRESHOLD: usize = 16;

/// Returns how long a starting node connects to only a few members. The members that it has not seen
/// by then have the other half of [`unknown_timeout`] to respond to it.
pub(super) fn startup_view_time(members: usize) -> Duration {
    unknown_timeout(members) / 2
}

/// Longest pause between joins for which a starting node keeps connecting to only a few members.
pub(super) const JOIN_GAP: Duration = Duration::from_secs(4);

/// Time after the last member has started during which silent members get longer timeouts. The hosts
/// are still busy then, and the agents catch up on the metadata gossip that they had deferred.
pub(super) const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// Returns the factor for the timeouts of a silent member during [`STARTUP_GRACE_PERIOD`]: 1 up to 79
/// members, and 5 from 128.
pub(super) fn startup_grace_factor(members: usize) -> u32 {
    1 + initial_health_score(members).min(4)
}

/// Interval for contacting members that have not been seen yet.
pub(super) const SEEK_UNKNOWN: Duration = Duration::from_millis(100);

/// Maximum number of unseen members in one query to a peer: three datagrams.
pub(super) const QUERIED_BY_ID_MAX: usize = 3 * UPDATES_MAX;

/// Delay before querying peers about a newly joined member, because gossip usually arrives first.
pub(super) const NEW_MEMBER_QUERY_DELAY: Duration = Duration::from_millis(500);

/// Maximum number of buffered updates about nodes that are not in the roster yet. They are kept for
/// [`EARLY_TTL`], because gossip about a new member can arrive before its admission.
pub(super) const EARLY_MAX: usize = 32;
pub(super) const EARLY_TTL: Duration = Duration::from_secs(10);

/// Time after startup during which a node monitors only members that it is already connected to, as
/// long as some members have not been seen. Its true ring neighbours might be about to start, and
/// connecting to temporary substitutes would waste handshakes.
pub(super) const STARTUP_PERIOD: Duration = Duration::from_secs(10);

/// Interval for contacting down or departed members in rotation, so that every partition heals.
pub(super) const SEEK_AWAY: Duration = Duration::from_secs(1);

/// Interval for contacting down or departed members once the membership has been stable for
/// [`LONG_AWAY`].
pub(super) const SEEK_LONG_AWAY: Duration = Duration::from_secs(5);

/// Time without a member going away or returning after which absent members are contacted only
/// every [`SEEK_LONG_AWAY`].
pub(super) const LONG_AWAY: Duration = Duration::from_secs(60);

/// Maximum number of absent members contacted per round.
pub(super) const SEEK_FANOUT: usize = 3;

/// Approximate number of nodes that contact each absent member per round.
pub(super) const SEEKERS: usize = 24;

/// Number of members asked for an indirect probe.
pub(super) const HELPERS: usize = 3;

/// Per-peer rate limit for forwarding probes to members outside the active view.
pub(super) const FORWARD_RATE_LIMIT: RateLimit = RateLimit { per_second: 1.0, burst: 32.0 };

/// Maximum number of members that a status lists as having been asked for an indirect probe.
pub(super) const HELPERS_NAMED_MAX: usize = 6;

/// Returns how long a member must have been suspect before this node accepts, without probing, a
/// single peer's report that it is down: 0.6 s up to 1,000 members, and 0.9 s at 10,000. The peer
/// could be lying, so the suspicion and its refutation must have had time to travel by gossip.
pub(super) fn gossip_refutation_time(members: usize) -> Duration {
    Duration::from_millis(300).mul_f64((members as f64).log10().max(3.0) - 1.0)
}

/// Returns how long a node waits for a member that it suspects to refute the suspicion: 0.9 s up to
/// 4,600 members, and 1 s at 10,000. The suspect is notified directly, so the timeout grows only to
/// stay above [`gossip_refutation_time`], which other nodes require before they accept the result.
pub(super) fn suspicion_timeout(members: usize) -> Duration {
    Duration::from_millis(900).max(gossip_refutation_time(members) + 2 * GOSSIP_INTERVAL)
}
