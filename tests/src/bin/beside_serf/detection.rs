//! Measures how soon all agents detect that one has left or failed.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::Lab;
use peerage_tests::fleet::rest;

use crate::side::{Side, all_present, others, until_present, victims};
use peerage_tests::comparison::{Figures, Unit};

/// Duration of a link cut. In a large cluster an isolated Serf agent keeps lengthening its timeouts
/// and needs minutes to declare the last member failed, so the benchmark does not wait for that.
const CABLE_OUT: Duration = Duration::from_secs(30);

/// Measures a graceful leave, of a different agent in each run.
pub(crate) fn goodbye(side: &mut impl Side, runs: usize, figures: &mut Figures) {
    let hosts = side.hosts();
    let mut measured = Vec::new();
    for victim in victims(hosts, runs) {
        let started = Instant::now();
        side.stop(victim);
        let took = until_present(side, others(hosts, victim), hosts - 1, started);
        measured.push(took.as_secs_f64());
        side.ended(victim);
        side.start(victim);
        all_present(side);
    }
    figures.add("a graceful leave, until all others know", Unit::Seconds, measured);
}

/// Measures detection of a killed agent in an idle cluster, a different one in each run.
pub(crate) fn kill(side: &mut impl Side, runs: usize, figures: &mut Figures) {
    let hosts = side.hosts();
    let mut measured = Vec::new();
    for victim in victims(hosts, runs) {
        rest();
        let started = Instant::now();
        side.kill(victim);
        let took = until_present(side, others(hosts, victim), hosts - 1, started);
        measured.push(took.as_secs_f64());
        side.start(victim);
        all_present(side);
    }
    figures.add("kill -9 at rest, until all survivors say down", Unit::Seconds, measured);
}

/// Measures detection of a cut link and recovery after it, on a different host in each run.
pub(crate) fn cable(side: &mut impl Side, lab: &Lab, runs: usize, figures: &mut Figures) {
    let hosts = side.hosts();
    let (mut down, mut back) = (Vec::new(), Vec::new());
    for victim in victims(hosts, runs) {
        let started = Instant::now();
        lab.cut_link(victim, 0);
        let took = until_present(side, others(hosts, victim), hosts - 1, started);
        down.push(took.as_secs_f64());
        thread::sleep(CABLE_OUT.saturating_sub(started.elapsed()));
        let started = Instant::now();
        lab.restore_link(victim, 0);
        back.push(until_present(side, 0..hosts, hosts, started).as_secs_f64());
    }
    figures.add("cable pulled, until all survivors say down", Unit::Seconds, down);
    let row = format!("cable put back after {} s, until all see all", CABLE_OUT.as_secs());
    figures.add(&row, Unit::Seconds, back);
}
