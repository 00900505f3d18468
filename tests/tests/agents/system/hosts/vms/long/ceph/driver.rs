//! The operations that every driver must pass, with a crash at each step. `tests/vm/driver.sh` has them.

use super::site::ceph_site;

fn run_cases(cases: &[&str]) {
    let Some(site) = ceph_site(1) else { return };
    let mut command = site[0].command(&[&["bash", "/srv/driver.sh", "rbd"], cases].concat());
    assert!(command.status().unwrap().success());
}

#[test]
fn creation_import_and_removal_are_atomic() {
    run_cases(&["create", "import"]);
}

#[test]
fn clones_are_atomic() {
    run_cases(&["clone", "linked_clone"]);
}

#[test]
fn growth_and_moves_are_atomic() {
    run_cases(&["grow", "move", "live_move"]);
}

#[test]
fn snapshots_and_rollbacks_are_atomic() {
    run_cases(&["snapshot", "rollback"]);
}

#[test]
fn restores_and_recoveries_are_atomic() {
    run_cases(&["backup", "recover"]);
}
