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

/// How late a heartbeat may be before its sender is probed.
pub(super) const HEARTBEAT_GRACE: Duration = Duration::from_millis(40);

/// Allowed offset of a node's heartbeat from its ring predecessor's. One monitor notices the node's
/// failure at the first of these heartbeats, and the other [`HEARTBEAT_GRACE`] after the second. The
/// range keeps these two moments at least a quarter of an interval apart.
pub(super) const HEARTBEAT_OFFSET: Range<Duration> =
    Duration::from_millis(135)..Duration::from_millis(485);

/// Rate limit for early heartbeats that shift the phase. It bounds the extra heartbeats that a
/// neighbour can provoke.
pub(super) const PHASE_SHIFT_LIMIT: RateLimit = RateLimit { per_second: 0.1, burst: 16.0 };

/// Interval for contacting one of the other members of the active view. With 48 members, each pair
/// communicates about every two and a half minutes.
pub(super) const VISIT_INTERVAL: Duration = Duration::from_secs(6);

/// Number of direct probes of a monitored member before indirect probing starts, and (below) the
/// timeout for each. QUIC may delay the acknowledgement of a heartbeat by 25 ms.
pub(super) const DIRECT_PROBES: u8 = 2;
pub(super) const DIRECT_PROBE_TIMEOUT: Duration = Duration::from_millis(65);

/// Timeout for the indirect probes that follow.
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

/// Round-trip time assumed for an unmeasured member when acting on evidence, so that a distant
/// member has time to refute.
pub(super) const RTT_UNMEASURED: Duration = Duration::from_millis(100);

/// Interval for notifying a suspect so that it can refute. This is Lifeguard's "buddy system"
/// (section IV-C), but sent by the suspecting member and repeated until it responds.
pub(super) const SUSPECT_PING_INTERVAL: Duration = Duration::from_millis(50);

/// Minimum suspicion time before a down report is accepted, if the member's port refuses this node
/// too. A member in the active view has been probed directly and indirectly in that time. With a
/// partial view, the same time applies to a member that two peers report as down.
pub(super) const REFUTATION_MIN: Duration = Duration::from_millis(70);

/// Time to wait for a second peer's down report before dialing the member: two gossip rounds.
pub(super) const SECOND_VERDICT: Duration = Duration::from_millis(100);

/// Cluster size above which a down update is sent to the whole active view. The update starts at
/// the 16 nodes connected to the member, and every other node needs it from two peers. The larger
/// the cluster, the less often two of those 16 reach the same node (Janson et al., "Bootstrap
/// percolation on the random graph", 2012).
pub(super) const VERDICT_TO_ALL_BEYOND: usize = 400;

/// Cluster size above which a second down report often fails to arrive. A node then waits less than
/// one gossip round (below), so that it has its own evidence when the first peer retransmits.
const SECOND_VERDICT_RARE_BEYOND: usize = 3_000;
const SECOND_VERDICT_RARE: Duration = Duration::from_millis(25);

/// Returns how long to wait for a second down report in a cluster of this size.
pub(super) fn second_verdict_timeout(members: usize) -> Duration {
    if members > SECOND_VERDICT_RARE_BEYOND { SECOND_VERDICT_RARE } else { SECOND_VERDICT }
}

/// Timeouts for a member whose port refused a connection. They would be too short for silence
/// alone, but a busy host responds late rather than refusing.
pub(super) struct RefusalTimeouts {
    /// How long the member is probed before it is suspected.
    pub(super) probe: Duration,
    /// How long the member then has to refute the suspicion.
    pub(super) suspicion: Duration,
}

/// Timeouts if only this node was refused, which may be due to a firewall between the two hosts. A
/// live member receives six direct and six indirect probes in these 0.2 s.
pub(super) const REFUSED_ONE: RefusalTimeouts =
    RefusalTimeouts { probe: Duration::from_millis(70), suspicion: Duration::from_millis(130) };

/// Timeouts if another member was refused too. A live member receives three direct and six indirect
/// probes in these 0.1 s.
pub(super) const REFUSED_TWO: RefusalTimeouts =
    RefusalTimeouts { probe: Duration::from_millis(15), suspicion: Duration::from_millis(85) };

/// Maximum round-trip time to a helper for its response to arrive well within [`REFUSED_TWO`].
pub(super) const HELPER_NEAR: Duration = Duration::from_millis(30);

/// How long another member's report of a refusal stays valid.
pub(super) const REFUSAL_REPORT_TTL: Duration = Duration::from_millis(300);

/// Interval between direct probes before a member is suspected.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(30);

/// How long evidence against a member is ignored after it has responded despite earlier evidence. A
/// firewall that rejects packets between two hosts thus costs a few probes each time, and causes no
/// state change.
pub(super) const EVIDENCE_COOLDOWN: Duration = Duration::from_secs(10);

/// Maximum number of times that the suspicion timeout is extended for a suspect that has been heard
/// from, and whose refutation is on the way.
pub(super) const REPRIEVES_MAX: u8 = 3;

/// Time allowed for another member's decision, as a multiple of the suspicion timeout, which that
/// member may have extended.
pub(super) const VERDICT_BY_OTHERS: u32 = 3;

/// Jitter of fallback probes, per member in the cluster. Few members probe at the same time, and
/// the rest learn the result.
pub(super) const FALLBACK_JITTER: Duration = Duration::from_millis(50);

/// Cluster size above which that jitter stops growing.
pub(super) const FALLBACK_JITTER_MEMBERS_MAX: usize = 200;

/// Gossip interval. The first update is sent immediately; see also [`FIRST_SEEN_GOSSIP_INTERVAL`].
pub(super) const GOSSIP_INTERVAL: Duration = Duration::from_millis(50);

/// Gossip interval for first sightings with a partial view. Failure detection does not depend on
/// them, and they are most of the packets in a cold start.
pub(super) const FIRST_SEEN_GOSSIP_INTERVAL: Duration = Duration::from_millis(200);

/// Gossip fanout for updates that fit in one datagram, and (below) for larger batches.
pub(super) const FANOUT_OF_FEW: usize = 8;
pub(super) const FANOUT_OF_MANY: usize = 3;

/// Maximum number of updates sent to one peer per round: 18 kB, which fits its datagram queue.
pub(super) const UPDATES_PER_ROUND: usize = 16 * UPDATES_MAX;

/// Maximum number of concurrent table transfers, and (below) the minimum interval between transfers
/// to one member.
pub(super) const TABLES_MAX: usize = 4;
pub(super) const TABLE_COOLDOWN: Duration = Duration::from_secs(1);

/// Backoff between table requests while many members have not been seen.
pub(super) const TABLE_REQUEST_BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(2), Duration::from_secs(30));

/// Maximum number of heartbeats between comparisons while two neighbours disagree on which members
/// are alive.
pub(super) const COMPARE_HEARTBEATS_MAX: u32 = 32;

/// Timeout for a challenged member's new generation to arrive.
pub(super) const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time after which a roster member that was never seen is declared down, in a small cluster.
pub(super) const UNKNOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of members that this timeout covers, and (below) the extra time for each further one.
/// After a power cut all start at once, and one datagram carries about twenty updates.
const UNKNOWN_TIMEOUT_MEMBERS: usize = 64;
const UNKNOWN_TIMEOUT_PER_MEMBER: Duration = Duration::from_millis(30);

/// Returns how long a member may stay unknown in a cluster of this size.
pub(super) fn unknown_timeout(members: usize) -> Duration {
    let later = u32::try_from(members.saturating_sub(UNKNOWN_TIMEOUT_MEMBERS)).unwrap_or(u32::MAX);
    UNKNOWN_TIMEOUT + UNKNOWN_TIMEOUT_PER_MEMBER.saturating_mul(later)
}

/// Returns the initial local health multiplier, minus 1, for a cluster of this size. All members
/// may be starting at once, each with many handshakes.
pub(super) fn health_at_start(members: usize) -> u32 {
    u32::try_from(members.saturating_sub(UNKNOWN_TIMEOUT_MEMBERS) / MEMBERS_PER_HEALTH)
        .unwrap_or(u32::MAX)
}

const MEMBERS_PER_HEALTH: usize = 16;

/// Maximum time for which the initial multiplier is kept while members are still appearing.
pub(super) const STARTUP_SLOWDOWN_MAX: Duration = Duration::from_secs(60);

/// Interval for contacting members that have not been seen yet.
pub(super) const SEEK_UNKNOWN: Duration = Duration::from_millis(100);

/// Maximum number of unseen members in one query to a peer: three datagrams.
pub(super) const QUERIED_BY_ID_MAX: usize = 3 * UPDATES_MAX;

/// Delay before querying peers about a newly joined member, because gossip usually arrives first.
pub(super) const NEW_MEMBER_QUERY_DELAY: Duration = Duration::from_millis(500);

/// Maximum number of buffered updates about nodes that are not in the roster yet, and (below) their
/// lifetime. Gossip about a new member may arrive before its admission.
pub(super) const EARLY_MAX: usize = 32;
pub(super) const EARLY_TTL: Duration = Duration::from_secs(10);

/// Time after startup during which a node monitors only members of its active view, while some
/// members are unseen. Its real neighbours may be about to start, and each substitute would cost a
/// handshake.
pub(super) const STARTUP_PERIOD: Duration = Duration::from_secs(10);

/// Interval for contacting down or departed members in rotation, so that every partition heals.
pub(super) const SEEK_AWAY: Duration = Duration::from_secs(1);

/// The same interval when no member has gone away recently.
pub(super) const SEEK_LONG_AWAY: Duration = Duration::from_secs(5);

/// Time without a membership change after which the longer interval applies.
pub(super) const LONG_AWAY: Duration = Duration::from_secs(60);

/// Maximum number of absent members contacted per round.
pub(super) const SEEK_FANOUT: usize = 3;

/// Approximate number of nodes that contact each absent member per round.
pub(super) const SEEKERS: usize = 24;

/// Number of members asked for an indirect probe.
pub(super) const HELPERS: usize = 3;

/// Per-peer rate limit for forwarding probes to members outside the active view.
pub(super) const FORWARD_RATE_LIMIT: RateLimit = RateLimit { per_second: 1.0, burst: 32.0 };

/// Maximum number of indirect-probe helpers listed in a status.
pub(super) const HELPERS_NAMED_MAX: usize = 6;

/// Returns how long a member must have been suspect before a single peer's down report is accepted
/// unverified: 0.6 s up to 1,000 members, and 0.9 s at 10,000. The peer may be lying and never have
/// probed, so the suspicion and its refutation must have time to travel by gossip.
pub(super) fn gossip_refutation_time(members: usize) -> Duration {
    Duration::from_millis(300).mul_f64((members as f64).log10().max(3.0) - 1.0)
}

/// Returns how long an accuser waits for a refutation: 0.9 s up to 4,600 members, and 1 s at
/// 10,000. The accuser notifies the suspect directly, so this grows only as far as needed for
/// others to accept the result.
pub(super) fn suspicion_timeout(members: usize) -> Duration {
    Duration::from_millis(900).max(gossip_refutation_time(members) + 2 * GOSSIP_INTERVAL)
}
