//! How often nodes are dialled that were never met since this agent started.
//!
//! The roster names them, and perhaps nobody is there: a member may have admitted nodes that it made
//! up, each with the addresses of somebody else. All of them together are dialled no more often than a
//! few honest ones that are down, so that each waits the longer, the more of them there are. A dial that
//! reaches its node costs nothing.

use std::time::Duration;

use peerage_types::allowance::{Allowance, Bucket};

/// How many dials may fail. The burst is for a cold start, when most members are not up yet.
const FAILURES: Allowance = Allowance { per_second: 0.2, burst: 128.0 };

/// The same for dials that a member's word about the node gives rise to. When the network is whole
/// again, there is one for each member at once.
const FAILURES_ON_NEWS: Allowance = Allowance { per_second: 0.2, burst: 64.0 };

/// The dials of such nodes that may still fail.
#[derive(Debug)]
pub(super) struct Unmet {
    left: Bucket,
    left_on_news: Bucket,
}

impl Default for Unmet {
    fn default() -> Self {
        let full = |of| Bucket::full(of, Duration::ZERO);
        Self { left: full(FAILURES), left_on_news: full(FAILURES_ON_NEWS) }
    }
}

impl Unmet {
    fn bucket(&mut self, on_news: bool) -> (Allowance, &mut Bucket) {
        match on_news {
            true => (FAILURES_ON_NEWS, &mut self.left_on_news),
            false => (FAILURES, &mut self.left),
        }
    }

    /// Takes a dial; where none is left, this tells how long until there is one.
    pub(super) fn take(&mut self, on_news: bool, now: Duration) -> Result<(), Duration> {
        let (of, bucket) = self.bucket(on_news);
        bucket.refill(of, now);
        if bucket.take() { Ok(()) } else { Err(bucket.wait(of)) }
    }

    /// The dial reached its node, or there was nowhere to send to.
    pub(super) fn give_back(&mut self, on_news: bool) {
        let (of, bucket) = self.bucket(on_news);
        bucket.give_back(of);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member had admitted nodes that it made up, and each honest node sent 1 MB/s to their
    /// addresses without end.
    #[test]
    fn however_many_are_never_met_few_dials_of_them_fail() {
        let mut unmet = Unmet::default();
        let mut failed = 0;
        for second in 1..=3_600u32 {
            for on_news in [false, true].repeat(1_000) {
                failed +=
                    u32::from(unmet.take(on_news, Duration::from_secs(second.into())).is_ok());
            }
            assert!(f64::from(failed) < 200.0 + 0.4 * f64::from(second), "{failed} in {second} s");
        }
        for round in 1..10_000 {
            let now = Duration::from_secs(3_600 + 6 * round);
            assert_eq!(unmet.take(false, now), Ok(()), "one that is reached takes nothing");
            unmet.give_back(false);
        }
    }
}
