//! Measures broadcast latency.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::bench::comparison::{BenchResults, Unit};
use peerage_tests::bench::stats::quantile;

use crate::side::{MembershipUnderTest, wait_all_live};

/// Number of messages to broadcast. They are sent one after another, from each host in turn.
const MESSAGES: u64 = 100;

/// Payload size, in bytes.
pub(crate) const MESSAGE_BYTES: usize = 256;

/// Interval between messages, so that they do not overlap.
const PAUSE: Duration = Duration::from_millis(20);

/// After this time a message that has not reached all counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// Time without any message after which a reader thread exits. It is longer than `LOST_AFTER`, so
/// that one lost message does not stop the reader and make all later messages count as lost.
const SILENT_AFTER: Duration = Duration::from_secs(3 * LOST_AFTER.as_secs());

/// Measures the time from just before sending a message until the last agent has delivered it.
pub(crate) fn measure_broadcast(system: &mut impl MembershipUnderTest, results: &mut BenchResults) {
    wait_all_live(system);
    let hosts = system.host_count();
    let (sender, arrivals) = mpsc::channel();
    let mut inboxes: Vec<_> = (0..hosts).map(|host| system.subscribe_to_messages(host)).collect();
    let (mut took, mut lost) = (Vec::new(), 0);
    thread::scope(|scope| {
        for inbox in &mut inboxes {
            let sender = sender.clone();
            scope.spawn(move || {
                while let Some(number) = inbox.next_message_number(SILENT_AFTER) {
                    // Stop after the last message, or when the measurement has ended and dropped
                    // the receiver.
                    if sender.send((number, Instant::now())).is_err() || number + 1 == MESSAGES {
                        return;
                    }
                }
            });
        }
        for number in 0..MESSAGES {
            thread::sleep(PAUSE);
            let started = Instant::now();
            system.broadcast_message(number as usize % hosts, number);
            match wait_for_last_arrival(&arrivals, number, hosts, started) {
                Some(last) => took.push((last - started).as_secs_f64()),
                None => lost += 1,
            }
        }
    });
    assert!(!took.is_empty(), "{}: not one message arrived on all", system.name());
    let p99 = quantile(&took, 0.99);
    results.add_samples(
        "Write, until visible on all: median",
        Unit::Seconds,
        vec![quantile(&took, 0.5)],
    );
    results.add_samples("Write, until visible on all: p99", Unit::Seconds, vec![p99]);
    let row = format!("Writes of {MESSAGES} that missed a node for 10 s");
    results.add_samples(&row, Unit::Count, vec![f64::from(lost)]);
}

/// Returns when the last host received message `number`, or `None` if any host missed the deadline.
fn wait_for_last_arrival(
    arrivals: &mpsc::Receiver<(u64, Instant)>,
    number: u64,
    hosts: usize,
    started: Instant,
) -> Option<Instant> {
    let mut last = started;
    let mut missing = hosts;
    while missing > 0 {
        let left = LOST_AFTER.saturating_sub(started.elapsed());
        let (message, at) = arrivals.recv_timeout(left).ok()?;
        if message == number {
            last = last.max(at);
            missing -= 1;
        }
    }
    Some(last)
}
