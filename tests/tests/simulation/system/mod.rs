//! Long-running simulations.

mod years;

use super::{SEEDS, run_seeds};

#[test]
fn invariants_hold_for_1000_seeds() {
    run_seeds(SEEDS..1000);
}
