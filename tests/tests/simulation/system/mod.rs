//! More seeds than the first tier runs.

mod long;

use super::{SEEDS, run_seeds};

#[test]
fn invariants_hold_for_24_seeds() {
    run_seeds(SEEDS..24);
}
