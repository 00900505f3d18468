//! Long-running simulations.

mod self_checks;
mod years;

#[test]
fn invariants_hold_for_1000_seeds() {
    crate::run_seeds(24..1000);
}
