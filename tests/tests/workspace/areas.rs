//! Checks `tests/areas`, which decides what `tests/run --long AREA` runs and which fixtures it builds.

use std::fs;
use std::process::Command;

use peerage_tests::{ProcessOutput, binary};

fn run_areas(args: &[&str], stdin: &str) -> String {
    let mut command = Command::new(binary::workspace_root().join("tests/areas"));
    ProcessOutput::run(command.args(args), stdin).assert_exit(0).stdout
}

#[test]
fn docs_list_every_area() {
    let docs = fs::read_to_string(binary::workspace_root().join("docs/testing.md")).unwrap();
    let areas = run_areas(&[], "");
    assert!(!areas.is_empty());
    for area in areas.lines() {
        assert!(docs.contains(&format!("\n| `{area}` |")), "add {area} to docs/testing.md");
    }
}

#[test]
fn similar_names_are_in_their_own_areas() {
    for (area, test) in [
        ("releases", "system::hosts::vms::released_vms::long::a"),
        ("migration", "system::hosts::vms::long::migration::source_keeps_a_released_vm"),
        ("releases", "system::hosts::vms::long::story::a"),
        ("hosts", "resources::history::a"),
        ("networks", "system::networks::a"),
        ("cluster", "system::two_networks::a"),
    ] {
        let line = format!("peerage-tests::agents {test}\n");
        assert_eq!(run_areas(&["--assign"], &line), format!("{area} {line}"));
    }
}
