//! State that must not grow over years of operation. The `scale` benchmark measures the same over
//! ten years (`--years 10`).

use peerage_tests::sim::years::LongTermSim;

/// Writes one field after each restart of one agent. If each change listed all past writers of the
/// field, it would grow by 54 bytes per restart.
#[test]
fn state_stays_bounded_over_10000_restarts() {
    let mut years = LongTermSim::new(3, 1);
    let mut held = Vec::new();
    for round in 0..10_000 {
        years.restart_agent(1);
        years.write_field(1, round);
        if round % 10 == 9 {
            years.run_gc_round();
        }
        if round % 1000 == 999 {
            held.push(years.state_sizes());
        }
    }
    println!("{held:#?}");
    assert!(years.is_converged());
    for one in &held {
        assert!(one.largest_change <= 2_000, "{one:?}");
        assert!(one.writers <= 2 * years.member_count(), "{one:?}");
        assert!(one.bytes <= held[0].bytes + 500, "{one:?} after {:?}", held[0]);
    }
}

/// Simulates twenty nodes for a year, with weekly restarts of each node, ten writes per day, one
/// member replaced per month, and one offline for three months.
#[test]
fn state_stays_bounded_over_a_year() {
    let mut years = LongTermSim::new(20, 2);
    let mut held = Vec::new();
    years.run_days(365, |day, years| {
        if day % 30 == 0 {
            held.push((day, years.state_sizes()));
        }
    });
    held.iter().for_each(|(day, held)| println!("{day:>4} {held:?}"));
    assert!(years.is_converged());
    let (_, last) = held[held.len() - 1];
    let (_, early) = held[2];
    assert!(last.writers <= 2 * years.member_count(), "{last:?}");
    assert!(last.session <= early.session * 12 / 10, "{last:?} after {early:?}");
    assert!(last.bytes <= early.bytes * 13 / 10, "{last:?} after {early:?}");
}
