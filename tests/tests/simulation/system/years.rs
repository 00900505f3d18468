//! State that must not grow over years of operation. The `scale` benchmark measures the same over
//! ten years (`--years 10`).

use peerage_tests::sim::years::Years;

/// Writes one field after each restart of one agent. If each change listed all past writers of the
/// field, it would grow by 54 bytes per restart.
#[test]
fn ten_thousand_restarts_leave_nothing_behind() {
    let mut years = Years::new(3, 1);
    let mut held = Vec::new();
    for round in 0..10_000 {
        years.restart(1);
        years.write_field(1, round);
        if round % 10 == 9 {
            years.agree();
        }
        if round % 1000 == 999 {
            held.push(years.held());
        }
    }
    println!("{held:#?}");
    assert!(years.are_equal());
    for one in &held {
        assert!(one.largest_change <= 2_000, "{one:?}");
        assert!(one.writers <= 2 * years.members(), "{one:?}");
        assert!(one.bytes <= held[0].bytes + 500, "{one:?} after {:?}", held[0]);
    }
}

/// Simulates twenty nodes for a year, with weekly restarts of each node, ten writes per day, one
/// member replaced per month, and one offline for three months.
#[test]
fn a_year_of_twenty_nodes_stays_as_large_as_its_first_weeks() {
    let mut years = Years::new(20, 2);
    let mut held = Vec::new();
    years.pass(365, |day, years| {
        if day % 30 == 0 {
            held.push((day, years.held()));
        }
    });
    held.iter().for_each(|(day, held)| println!("{day:>4} {held:?}"));
    assert!(years.are_equal());
    let (_, last) = held[held.len() - 1];
    let (_, early) = held[2];
    assert!(last.writers <= 2 * years.members(), "{last:?}");
    assert!(last.session <= early.session * 12 / 10, "{last:?} after {early:?}");
    assert!(last.bytes <= early.bytes * 13 / 10, "{last:?} after {early:?}");
}
