//! Floods by a compromised member must not stall the other members or exhaust their memory.

use std::time::{Duration, Instant};

use bytes::Bytes;
use peerage_cluster::wire::StreamKind;
use peerage_crdt::sync::{PushFrame, chunks};
use peerage_tests::Fleet;
use peerage_tests::compromised::{CompromisedMember, DialPolicy, received_bytes};
use peerage_tests::process::rss_bytes;
use peerage_tests::wait::{LATER, until, until_count_reaches};
use serde_json::json;

/// Maximum memory growth of an agent under a flood, in bytes.
const MORE_BYTES: f64 = 30e6;

/// Delay after which the test assumes that its frames were dropped, and pushes them again.
const PUSH_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// A member that replays changes which two honest members already have.
struct ReplayFlood {
    fleet: Fleet,
    attacker: CompromisedMember,
    frames: Vec<Bytes>,
}

impl ReplayFlood {
    /// Creates the cluster, and waits until its first node has `changes` changes of the attacker.
    fn prepare(changes: usize) -> Self {
        let mut fleet = Fleet::create(3);
        let attacker =
            CompromisedMember::impersonate_agent(&mut fleet.take_agent(2), DialPolicy::Accept);
        let frames: Vec<Bytes> = chunks(&attacker.sign_changes(changes))
            .map(|changes| PushFrame::Changes { changes, relay: false, receipt: false, floor: 0 })
            .map(|frame| frame.encode().into())
            .collect();
        // Push the frames repeatedly. The compromised member answers no probes, so it is soon
        // declared down, and its unread frames are then dropped.
        let mut pushed_at: Option<Instant> = None;
        let known = || {
            if pushed_at.is_none_or(|at| at.elapsed() >= PUSH_AGAIN_AFTER) {
                let _ = attacker.try_connect_to_all();
                frames.iter().for_each(|frame| _ = attacker.push_frame_to_all(frame));
                pushed_at = Some(Instant::now());
            }
            fleet[0].document_fields(&format!("hostile/{}", changes - 1))
        };
        until("they are known", LATER, known, |fields| *fields == json!({"x": 1}));
        Self { fleet, attacker, frames }
    }

    /// Alternates between replays and honest writes, for at least `writes` writes and until the
    /// first node has received `replays` times the size of the frames. Returns the slowest write.
    fn run(&self, writes: usize, replays: usize) -> Duration {
        let Self { fleet, attacker, frames } = self;
        let rss_before = rss_bytes(fleet[0].pid());
        let noise = Bytes::from(vec![0; 60_000]);
        let (mut written, mut slowest) = (0, Duration::ZERO);
        let mut replay_and_write = || {
            let _ = attacker.try_connect_to_all();
            frames.iter().for_each(|frame| _ = attacker.push_frame_to_all(frame));
            attacker.send_to_all(StreamKind::Vitals, &noise);
            written += 1;
            let begun = Instant::now();
            fleet[written % 2].set_fields("a/b", json!({"x": written}));
            slowest = slowest.max(begun.elapsed());
            received_bytes(&fleet[0])
        };
        let flood_bytes = replays * frames.iter().map(Bytes::len).sum::<usize>();
        let target = received_bytes(&fleet[0]) + flood_bytes as u64;
        (0..writes).for_each(|_| _ = replay_and_write());
        until_count_reaches("the flood arrives", LATER, target, replay_and_write);

        fleet.wait_for_fields("a/b", &json!({"x": written}));
        let more = rss_bytes(fleet[0].pid()) - rss_before;
        assert!(more < MORE_BYTES, "it grew by {:.0} MB", more / 1e6);
        slowest
    }
}

#[test]
fn writes_replicate_during_a_replay_flood() {
    ReplayFlood::prepare(1_000).run(10, 10);
}

/// The same faults with limits on real time. `agent_sim` checks those limits in virtual time.
#[cfg(feature = "system")]
mod long {
    use serde_bytes::ByteBuf;

    use super::*;

    /// Maximum write latency while a compromised member floods the node.
    const WRITE_LATENCY_MAX: Duration = Duration::from_secs(2);

    /// Number of frames with unmet dependencies that each member pushes.
    const BLOCKED_FRAMES: usize = 2_000;

    /// Number of those frames that must have reached a node before the measurement starts.
    const BLOCKED_FRAMES_ARRIVED: usize = 500;

    /// Maximum replication latency between honest members while compromised members flood them with
    /// frames that cannot be applied.
    const REPLICATION_LATENCY_MAX: Duration = Duration::from_millis(500);

    /// If the agent verified the signatures of known changes again, its only thread would stall and
    /// honest nodes would be declared down.
    #[test]
    fn replay_flood_does_not_stall_other_members() {
        let flood = ReplayFlood::prepare(6_000);
        flood.attacker.lower_priority();

        let slowest = flood.run(50, 2);

        println!("a write took {slowest:?} at most");
        assert!(slowest < WRITE_LATENCY_MAX, "{slowest:?}");
        for (agent, other) in [(&flood.fleet[0], "pve-2"), (&flood.fleet[1], "pve-1")] {
            assert_eq!(agent.member_state(other), "alive");
            assert!(!agent.log_tail().contains(&format!("{other} down")), "{}", agent.log_tail());
        }
    }

    /// Frames that wait for their dependencies must not occupy all slots and block other members'
    /// changes.
    #[test]
    fn blocked_frames_do_not_delay_other_members_changes() {
        let mut fleet = Fleet::create(4);
        let mut taken = [fleet.take_agent(3), fleet.take_agent(2)];
        let hostile = taken
            .each_mut()
            .map(|agent| CompromisedMember::impersonate_agent(agent, DialPolicy::Accept));
        // Sign the changes before connecting, because signing takes time and a connected member that
        // answers no probes is soon declared down.
        let changes = hostile.each_ref().map(|member| member.sign_changes(BLOCKED_FRAMES));
        let flood_bytes = (BLOCKED_FRAMES_ARRIVED * changes[0][0].bytes().len()) as u64;
        hostile.iter().for_each(CompromisedMember::connect_to_all);
        let before: Vec<u64> = fleet.iter().map(received_bytes).collect();
        for (member, changes) in hostile.iter().zip(changes) {
            for change in changes {
                let changes = vec![ByteBuf::from(change.bytes().to_vec())];
                // Refer to a GC watermark ID that does not exist, so that the receiver has to hold the
                // frame back.
                let frame = PushFrame::Changes { changes, relay: false, receipt: false, floor: 7 };
                assert!(member.push_frame_to_all(&frame.encode().into()));
            }
        }
        for (agent, before) in fleet.iter().zip(before) {
            let arrived = || received_bytes(agent).saturating_sub(before);
            until("the flood arrives", LATER, arrived, |bytes| *bytes >= flood_bytes);
        }
        hostile.iter().for_each(CompromisedMember::lower_priority);

        let mut longest = Duration::ZERO;
        for n in 0..20 {
            let begun = Instant::now();
            fleet[n % 2].set_fields("a/b", json!({"x": n}));
            let other = &fleet[1 - n % 2];
            until(
                "it is heard",
                LATER,
                || other.document_fields("a/b"),
                |heard| *heard == json!({"x": n}),
            );
            longest = longest.max(begun.elapsed());
        }

        println!("a change was heard within {longest:?}");
        assert!(longest < REPLICATION_LATENCY_MAX, "{longest:?}");
    }
}
