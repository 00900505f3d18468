//! Long-running simulations.

mod years;

#[test]
fn invariants_hold_for_1000_seeds() {
    crate::run_seeds(60..1000);
}
