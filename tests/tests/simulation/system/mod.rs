//! Long-running simulations.

mod years;

use super::{SEEDS, run_worlds};

#[test]
fn every_promise_is_kept_in_a_thousand_worlds() {
    run_worlds(SEEDS..1000);
}
