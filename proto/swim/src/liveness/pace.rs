//! How fast liveness is judged, and why: all durations and bounds of the detector.
//!
//! One of its two watchers misses a silent member after 0.2 s in the mean. The member is suspected
//! 0.3 s later and declared down after 0.9 s of suspicion, and all know of it at once.

use std::ops::Range;
use std::time::Duration;

use peerage_types::allowance::Allowance;
use peerage_types::backoff::Backoff;

use super::codec::CLAIMS_MAX;

/// How often a beat is sent. With their confirmations, a node sends and receives 5.7 packets in a
/// second.
pub(super) const BEAT: Duration = Duration::from_millis(700);

/// How late a beat may come before its sender is asked.
pub(super) const BEAT_LATE: Duration = Duration::from_millis(40);

/// How long after the beat of the member before it a node sends its own. One watcher notices the death of
/// the node at the first of these beats, and the other [`BEAT_LATE`] after the second. So these two
/// moments are at least a quarter of a period apart.
pub(super) const BEATS_APART: Range<Duration> =
    Duration::from_millis(135)..Duration::from_millis(485);

/// How often a node beats early to get out of step. A neighbour cannot make it send more beats than this adds.
pub(super) const SHIFTS: Allowance = Allowance { per_second: 0.1, burst: 16.0 };

/// How often a node visits one of its other kept members. Among 48 members, each pair speaks about
/// every two and a half minutes.
pub(super) const VISIT: Duration = Duration::from_secs(6);

/// How often a watched member is asked before other members are asked to try, and how long each
/// answer may take. QUIC may hold back the confirmation of a beat for 25 ms.
pub(super) const WATCH_ASKS: u8 = 2;
pub(super) const ASK_WATCHED: Duration = Duration::from_millis(65);

/// How long other members have to try after that.
pub(super) const PROBE_THROUGH: Duration = Duration::from_millis(170);

/// A member that gives no answer in this time, directly or through others, is suspect.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

/// From how many members a sign of life is awaited at once, where many neighbours are silent.
pub(super) const AWAITED_MAX: usize = 64;

/// How many members a node checks at once because of what other members say.
pub(super) const CHECKS_MAX: usize = 8;

/// The longest round trip that is believed. Waits grow with the round trip, and a member that
/// answers late, for whatever reason, must not delay the judgement on others.
pub(super) const RTT_MAX: Duration = Duration::from_millis(600);

/// The round trip that is assumed where none was measured and a member is judged on evidence: a
/// member that is far away must have the time to object.
pub(super) const RTT_UNMEASURED: Duration = Duration::from_millis(100);

/// A suspect is told so, and asked to object, this often: Lifeguard's "buddy system" (section
/// IV-C), but from the suspecting member and until it answers.
pub(super) const INSIST: Duration = Duration::from_millis(50);

/// A member that others call down, and whose port refuses this node, too, had this long to object since
/// it was suspected here. If this node keeps it, it asked it in that time, directly and through others.
/// Among more members than a node keeps, the same time holds for a member that two peers call down.
pub(super) const OBJECTION: Duration = Duration::from_millis(70);

/// How long a node waits for a second peer to call a member down, before it dials that member: two
/// rounds of news.
pub(super) const SECOND_VERDICT: Duration = Duration::from_millis(100);

/// A verdict begins at the 16 nodes that keep the member, and every other node needs it from two peers.
/// The more members there are, the less often two of these 16 tell the same node (Janson et al.,
/// "Bootstrap percolation on the random graph", 2012). So among more than so many members, a verdict is
/// told to all kept members.
pub(super) const VERDICT_TO_ALL_BEYOND: usize = 400;

/// Among more than so many members, a second verdict often does not come. A node then waits less than one
/// round of news, so that it has evidence of its own when the first peer repeats its verdict.
const SECOND_VERDICT_RARE_BEYOND: usize = 3_000;
const SECOND_VERDICT_RARE: Duration = Duration::from_millis(25);

/// How long a node waits for a second verdict among so many members.
pub(super) fn second_verdict(members: usize) -> Duration {
    if members > SECOND_VERDICT_RARE_BEYOND { SECOND_VERDICT_RARE } else { SECOND_VERDICT }
}

/// How long a member has to answer after its port refused. For silence alone these times would be too
/// short, but a busy host does not refuse, it is late.
pub(super) struct Grace {
    /// For so long it is asked in private.
    pub(super) probe: Duration,
    /// Then it is suspected, and has so long to object.
    pub(super) suspicion: Duration,
}

/// Its port refused only this node: there may be a firewall between the two hosts. A member that lives
/// gets six direct questions and six through others in these 0.2 s.
pub(super) const REFUSED_ONE: Grace =
    Grace { probe: Duration::from_millis(70), suspicion: Duration::from_millis(130) };

/// Its port refused this node and another member. A member that lives gets three direct questions and
/// six through others in these 0.1 s.
pub(super) const REFUSED_TWO: Grace =
    Grace { probe: Duration::from_millis(15), suspicion: Duration::from_millis(85) };

/// Up to this round trip, an answer through a helper comes well within [`REFUSED_TWO`].
pub(super) const HELPER_NEAR: Duration = Duration::from_millis(30);

/// For how long it counts that another member was refused.
pub(super) const REFUSAL_COUNTS: Duration = Duration::from_millis(300);

/// How often a member is asked in private.
pub(super) const ASK_DOUBTED: Duration = Duration::from_millis(30);

/// After an answer in spite of evidence, further evidence is not listened to for this long. A
/// firewall that refuses between two hosts costs a few questions each time, and shows nowhere.
pub(super) const EVIDENCE_REST: Duration = Duration::from_secs(10);

/// How often a verdict is put off when the suspect was heard from since it was suspected: its
/// objection is on the way.
pub(super) const REPRIEVES_MAX: u8 = 3;

/// How many times the time of a suspicion another member's verdict may take: that member may have
/// put it off.
pub(super) const VERDICT_BY_OTHERS: u32 = 3;

/// How far apart the members that wait for a verdict look into it, per member: few look at the same
/// time, and the others hear the result.
pub(super) const LOOKERS_APART: Duration = Duration::from_millis(50);

/// From so many members on, that time does not grow any more.
pub(super) const LOOKERS_MAX: usize = 200;

/// News are passed on at once, and then this often; but see [`GOSSIP_OF_MEETINGS`].
pub(super) const GOSSIP: Duration = Duration::from_millis(50);

/// Among more members than a node keeps, the news that members were first met are passed on only this
/// often. No verdict waits for them, and in a cold start they are most of the packets.
pub(super) const GOSSIP_OF_MEETINGS: Duration = Duration::from_millis(200);

/// To how many members news are passed on if they fit into one datagram, and if they do not.
pub(super) const FANOUT_OF_FEW: usize = 8;
pub(super) const FANOUT_OF_MANY: usize = 3;

/// Of how many members one peer is told each time: 18 kB, which its queue of datagrams takes.
pub(super) const TOLD_AT_ONCE: usize = 16 * CLAIMS_MAX;

/// To how many members the table is sent at once, and how soon one member may have it again.
pub(super) const TABLES_MAX: usize = 4;
pub(super) const TABLE_REST: Duration = Duration::from_secs(1);

/// How soon a node asks for a table again while many members are not met.
pub(super) const BETWEEN_TABLES: Backoff =
    Backoff::new(Duration::from_secs(2), Duration::from_secs(30));

/// While two neighbours take different members for alive, they compare at least once in so many beats.
pub(super) const COMPARE_BEATS_MAX: u32 = 32;

/// How long a challenged member may take until its new life is known here.
pub(super) const CHALLENGE: Duration = Duration::from_secs(2);

/// A member that the roster names and that is not met within this time is down, where members are
/// few.
pub(super) const UNKNOWN_PATIENCE: Duration = Duration::from_secs(3);

/// How many members are met in that time, and how much longer each further one may take: after a
/// power cut all start at once, and a news datagram names about twenty.
const MET_IN_TIME: usize = 64;
const MET_LATER: Duration = Duration::from_millis(30);

/// How long a member may be unknown where the roster names so many.
pub(super) fn unknown_patience(members: usize) -> Duration {
    let later = u32::try_from(members.saturating_sub(MET_IN_TIME)).unwrap_or(u32::MAX);
    UNKNOWN_PATIENCE + MET_LATER.saturating_mul(later)
}

/// How late a host is assumed to be when it starts among so many members, as the multiplier's
/// excess over 1: perhaps all of them start, and each has a handshake with many others.
pub(super) fn health_at_start(members: usize) -> u32 {
    u32::try_from(members.saturating_sub(MET_IN_TIME) / MEMBERS_PER_HEALTH).unwrap_or(u32::MAX)
}

const MEMBERS_PER_HEALTH: usize = 16;

/// For how long at most a node keeps that assumption because members are still being met.
pub(super) const ALL_STARTED: Duration = Duration::from_secs(60);

/// Members not met yet are asked this often.
pub(super) const SEEK_UNKNOWN: Duration = Duration::from_millis(100);

/// How many members that are not met yet a node names to a peer each time: three datagrams.
pub(super) const ASKED_BY_NAME: usize = 3 * CLAIMS_MAX;

/// A member that has just joined is asked about only after this time: mostly the news of it come
/// sooner.
pub(super) const NEWS_FIRST: Duration = Duration::from_millis(500);

/// How many claims about nodes that the roster does not name yet are kept, and for how long: the news of
/// a new member may come before its admission.
pub(super) const EARLY_MAX: usize = 32;
pub(super) const EARLY_KEPT: Duration = Duration::from_secs(10);

/// For how long after its start a node watches only members that it keeps, while some members are not
/// met. Its true neighbours may start in a moment, and each member in their place would cost a handshake.
pub(super) const STARTING: Duration = Duration::from_secs(10);

/// Members that are away are asked this often, in turn, so that any partition heals by itself.
pub(super) const SEEK_AWAY: Duration = Duration::from_secs(1);

/// How often they are asked when no member went away lately.
pub(super) const SEEK_LONG_AWAY: Duration = Duration::from_secs(5);

/// After this time without a change members that are away count as long away.
pub(super) const LONG_AWAY: Duration = Duration::from_secs(60);

/// How many members that are away are asked each time.
pub(super) const SEEK_FANOUT: usize = 3;

/// About how many nodes ask one member that is away, each time.
pub(super) const SEEKERS: usize = 24;

/// How many members are asked to try.
pub(super) const HELPERS: usize = 3;

/// How many questions of one member are passed on to members that are not kept.
pub(super) const FORWARDS: Allowance = Allowance { per_second: 1.0, burst: 32.0 };

/// How many members that were asked to try are named.
pub(super) const HELPERS_NAMED_MAX: usize = 6;

/// How long a member must have been suspect before one peer's verdict is believed unchecked: 0.6 s up to
/// 1,000 members, and 0.9 s at 10,000. The peer may lie and not have asked the member, so the suspicion
/// must get there as news, and the objection back.
pub(super) fn objection_by_news(members: usize) -> Duration {
    Duration::from_millis(300).mul_f64((members as f64).log10().max(3.0) - 1.0)
}

/// How long an accuser waits for an objection: 0.9 s up to 4,600 members, and 1 s at 10,000. It tells the
/// suspect directly, so the time grows only as far as others would not believe the verdict yet.
pub(super) fn suspicion(members: usize) -> Duration {
    Duration::from_millis(900).max(objection_by_news(members) + 2 * GOSSIP)
}
