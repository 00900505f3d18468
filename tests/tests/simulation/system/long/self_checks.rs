//! Checks the simulation itself: that it injects every kind of fault, and notices bugs.

use peerage_tests::sim::{InjectedBug, Invariant, Simulation};

/// Number of runs within which an injected bug must be caught.
const SEEDS_PER_INJECTED_BUG: u64 = 600;

#[test]
fn every_fault_kind_is_injected() {
    let mut missing = vec![
        "parted from the others",
        "not heard by the others",
        "is killed",
        "is rolled back",
        "is destroyed",
        "cannot store",
        "ms ahead",
        "removes h",
        "has left",
        "refusal",
        "all agreed to",
        "returns",
        "is full: the settings are full",
    ];
    for seed in 0..60 {
        let log = Simulation::run_with_seed(seed, None).log.tail(usize::MAX);
        missing.retain(|fault| !log.contains(fault));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no run has these faults: {missing:?}");
}

/// Verifies the invariant checkers by injecting bugs that they must detect.
#[test]
fn every_injected_bug_violates_its_invariant() {
    let of_forgetting =
        vec![Invariant::AlwaysWritable, Invariant::AcknowledgedMeansKept, Invariant::Equality];
    let caught = [
        (InjectedBug::PushesBeforeCommit, vec![Invariant::CommitBeforeSend]),
        (InjectedBug::AcknowledgesBeforeCommit, vec![Invariant::AcknowledgedMeansKept]),
        (InjectedBug::ShowsBeforeCommit, vec![Invariant::CommitBeforeSend]),
        (
            InjectedBug::DiskLies,
            vec![Invariant::AcknowledgedMeansKept, Invariant::CommitBeforeSend],
        ),
        (InjectedBug::ReusesIncarnation, vec![Invariant::DotsAreUnique]),
        // This bug loses a change, which can be a setting or a member removal, so either invariant
        // can fail.
        (
            InjectedBug::AcceptsTruncatedSessions,
            vec![Invariant::AlwaysWritable, Invariant::RemovedStaysRemoved],
        ),
        (InjectedBug::AdmitsRemovedNodes, vec![Invariant::RemovedStaysRemoved]),
        (InjectedBug::CollectsWithoutAllAcks, of_forgetting.clone()),
        (InjectedBug::IgnoresWatermarks, of_forgetting.clone()),
        (InjectedBug::ResyncsByMerging, of_forgetting),
    ];
    for (bug, invariants) in caught {
        let broken = (0..SEEDS_PER_INJECTED_BUG)
            .find_map(|seed| Some((seed, Simulation::run_with_seed(seed, Some(bug)).violation?)));
        let (seed, broken) = broken.unwrap_or_else(|| panic!("{bug:?} is not caught"));
        println!("{bug:?}: seed {seed}: {broken}");
        assert!(invariants.contains(&broken.invariant), "{bug:?}, seed {seed}: {broken}");
    }
}
