//! Floods by a compromised member must not delay the other members.
//!
//! The attacker uses the connections of the member's running agent. That agent answers probes, so
//! the victims never declare it down and drop its frames.

use std::time::Duration;

use bytes::Bytes;
use peerage_cluster::wire::StreamKind;
use peerage_crdt::sync::{FRAME_BYTES_MAX, PushFrame, chunks};
use peerage_crdt::{Actor, Edit, Limits, Replica, SignedChange};
use peerage_mesh::{Totals, read_frame};
use serde_json::{Value, json};

use super::harness::{Cluster, TIMEOUT, simulate};

/// Maximum replication latency between the honest hosts, 0 and 1, during a flood.
const REPLICATION_LATENCY_MAX: Duration = Duration::from_millis(500);

/// Number of writes between the honest hosts during a flood.
const WRITES: usize = 20;

/// Number of changes that are replayed before each honest write.
const REPLAYED_CHANGES: usize = 500;

/// Size of the invalid message that accompanies each replay.
const NOISE_BYTES: usize = 60_000;

/// Number of frames with unmet dependencies that each attacker pushes.
const BLOCKED_FRAMES: usize = 2_000;

/// The ID of a GC watermark that does not exist. A receiver holds back a frame that refers to it.
const UNKNOWN_WATERMARK: u64 = 7;

/// Number of sync sessions that the attacker tries to hold open.
const IDLE_SESSIONS: usize = 20;

#[test]
fn replay_flood_does_not_delay_other_members() {
    simulate(|cluster| {
        cluster.form(3);
        let frames = push_frames(&sign_changes(cluster, 2, REPLAYED_CHANGES), 0);
        push_to_honest_hosts(cluster, 2, frames.clone());
        let last = format!("hostile/{}", REPLAYED_CHANGES - 1);
        cluster.wait_until("the changes are known", TIMEOUT, |cluster| {
            [0, 1].iter().all(|host| cluster.fields(*host, &last) != Value::Null)
        });
        let before = honest_totals(cluster);

        assert_honest_writes_are_fast(cluster, |cluster| {
            push_to_honest_hosts(cluster, 2, frames.clone());
            let victims = [0, 1].map(|host| cluster.host(host).id());
            cluster.run_on(2, move |_, node| async move {
                for victim in victims {
                    node.mesh().send_message(
                        victim,
                        StreamKind::Vitals,
                        vec![0; NOISE_BYTES].into(),
                    );
                }
            });
        });

        let sent = WRITES * (frames.iter().map(Bytes::len).sum::<usize>() + NOISE_BYTES);
        for (before, after) in before.iter().zip(honest_totals(cluster)) {
            let received = after.bytes_in - before.bytes_in;
            assert!(received * 10 >= sent as u64 * 9, "only {received} of {sent} bytes arrived");
        }
    });
}

/// Frames that wait for their dependencies must not occupy all slots of the receiver.
#[test]
fn blocked_frames_do_not_delay_other_members() {
    simulate(|cluster| {
        cluster.form(4);
        let before = honest_totals(cluster);
        let mut sent = 0;
        for attacker in [2, 3] {
            // A blocked change is never stored, so every copy of it is held back again.
            let frame =
                push_frames(&sign_changes(cluster, attacker, 1), UNKNOWN_WATERMARK).remove(0);
            sent += (frame.len() * BLOCKED_FRAMES) as u64;
            push_to_honest_hosts(cluster, attacker, vec![frame; BLOCKED_FRAMES]);
        }
        cluster.wait_until("the flood arrives", TIMEOUT, |cluster| {
            let mut totals = before.iter().zip(honest_totals(cluster));
            totals.all(|(before, after)| after.bytes_in - before.bytes_in >= sent / 2)
        });

        assert_honest_writes_are_fast(cluster, |_| {});

        for (host, (before, after)) in before.iter().zip(honest_totals(cluster)).enumerate() {
            let read = (after.frames_in - before.frames_in) as usize;
            println!("h{host} has read {read} frames");
            assert!(read < BLOCKED_FRAMES, "h{host} has read {read} frames without blocking");
            assert_eq!(cluster.fields(host, "hostile/0"), Value::Null);
        }
    });
}

#[test]
fn idle_sync_sessions_do_not_starve_other_members() {
    simulate(|cluster| {
        cluster.form(3);
        let before = cluster.node(0).mesh().totals().sessions_in;

        let held = hold_sync_sessions(cluster, 2, IDLE_SESSIONS);

        let arrived = cluster.node(0).mesh().totals().sessions_in - before;
        println!("{held} of {arrived} sessions were accepted");
        assert!((1..8).contains(&held), "the attacker holds {held} sessions");
        assert!(arrived > held as u64, "no session arrived beyond the limit");
        let start = cluster.now();
        assert_eq!(hold_sync_sessions(cluster, 1, 1), 1, "an honest session was refused");
        let latency = cluster.now() - start;
        assert!(latency <= REPLICATION_LATENCY_MAX, "an honest session took {latency:?} to begin");
    });
}

/// Writes on hosts 0 and 1 in turn, calling `flood` before each write.
fn assert_honest_writes_are_fast(cluster: &mut Cluster, flood: impl Fn(&mut Cluster)) {
    let mut longest = Duration::ZERO;
    for n in 0..WRITES {
        flood(cluster);
        let (writer, reader, fields) = (n % 2, 1 - n % 2, json!({"x": n}));
        let latency = cluster.replicate(writer, &[reader], "a/b", &fields, REPLICATION_LATENCY_MAX);
        longest = longest.max(latency);
    }
    println!("the slowest write was replicated in {longest:?}");
    cluster.assert_none_down();
}

fn honest_totals(cluster: &Cluster) -> [Totals; 2] {
    [0, 1].map(|host| cluster.node(host).mesh().totals())
}

/// Returns `count` changes that are validly signed with the key of `host`, without sending them.
fn sign_changes(cluster: &mut Cluster, host: usize, count: usize) -> Vec<SignedChange> {
    cluster.run_on(host, move |_, node| async move {
        let datacenter = node.membership().expect("it is a member").datacenter;
        let mut replica = Replica::new(datacenter, node.key().clone(), Limits::default());
        let write = |n| {
            let path = format!("hostile/{n}").parse().expect("a path");
            let set = [("x".parse().expect("a field"), 1.into())].into();
            let actor = Actor { who: "root".into(), via: "socket".into() };
            let written =
                replica.write(&path, Edit { set, ..Edit::default() }, actor, 1, node.now());
            let (written, outputs) = written.expect("the quota is not exceeded");
            replica.committed(&outputs.commit);
            written.change.expect("the write changes a field")
        };
        (0..count).map(write).collect()
    })
}

fn push_frames(changes: &[SignedChange], watermark: u64) -> Vec<Bytes> {
    let frame =
        |changes| PushFrame::Changes { changes, relay: false, receipt: false, floor: watermark };
    chunks(changes).map(|changes| frame(changes).encode().into()).collect()
}

fn push_to_honest_hosts(cluster: &mut Cluster, attacker: usize, frames: Vec<Bytes>) {
    let victims = [0, 1].map(|host| cluster.host(host).id());
    let is_queued = cluster.run_on(attacker, move |_, node| async move {
        victims.iter().all(|to| frames.iter().all(|frame| node.mesh().push(*to, frame.clone())))
    });
    assert!(is_queued, "the attacker's outbox has dropped a frame");
}

/// Opens up to `count` sync sessions from `host` to host 0 and leaves them idle. Stops at the first
/// refusal, and returns the number of open sessions.
fn hold_sync_sessions(cluster: &mut Cluster, host: usize, count: usize) -> usize {
    let victim = cluster.host(0).id();
    cluster.run_on(host, move |_, node| async move {
        for held in 0..count {
            let session = node.mesh().open(victim, StreamKind::Sync).await;
            let (send, mut recv) = session.expect("the members are connected");
            // The victim sends the first frame, unless it refuses the session.
            let Ok(Some(_)) = read_frame(&mut recv, FRAME_BYTES_MAX).await else { return held };
            tokio::spawn(async move {
                let _streams = (send, recv);
                std::future::pending::<()>().await;
            });
        }
        count
    })
}
