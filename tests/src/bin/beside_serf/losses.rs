//! Measures false positives: how often a live agent is declared down.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::Lab;
use peerage_tests::netlab::Trouble;
use peerage_tests::process::signal;
use rustix::process::Signal;

use crate::side::{Side, all_present, victims};
use peerage_tests::comparison::{Figures, Unit};

/// Time for which a process is stopped.
const FREEZE: Duration = Duration::from_secs(1);

/// Number of processes to stop, one at a time.
const FREEZES: usize = 5;

/// Time to wait for late down reports after a process resumes.
const AFTERMATH: Duration = Duration::from_secs(5);

/// Interval between reads of the down reports, since agents keep only a limited number.
const READ_EVERY: Duration = Duration::from_secs(5);

/// Counts false downs while agents are briefly stopped, one at a time.
pub(crate) fn freeze(side: &mut impl Side, figures: &mut Figures) {
    all_present(side);
    let before = side.downs();
    for victim in victims(side.hosts(), FREEZES) {
        signal(side.pid(victim), Signal::STOP);
        thread::sleep(FREEZE);
        signal(side.pid(victim), Signal::CONT);
        thread::sleep(AFTERMATH);
    }
    let downs = side.downs() - before;
    all_present(side);
    let row = format!("false downs: {FREEZES} agents frozen for 1 s each, in turn");
    figures.add(&row, Unit::Times, vec![downs as f64]);
}

/// Counts false downs while `percent` of all packets are dropped.
pub(crate) fn loss(
    side: &mut impl Side,
    lab: &mut Lab,
    percent: u8,
    lasts: Duration,
    figures: &mut Figures,
) {
    all_present(side);
    let before = side.downs();
    lab.trouble(Trouble::Loss(percent));
    let started = Instant::now();
    let mut downs = 0;
    while started.elapsed() < lasts {
        thread::sleep(READ_EVERY.min(lasts.saturating_sub(started.elapsed())));
        downs = side.downs() - before;
    }
    lab.heal();
    all_present(side);
    let row = format!("false downs: {percent} % of all packets lost for {} s", lasts.as_secs());
    figures.add(&row, Unit::Times, vec![downs as f64]);
}
