use super::*;

const START: u64 = 1_000_000;
const NODES: [NodeId; 3] = [NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32])];

fn started() -> RolloutRecords {
    let plan = Plan { number: 1, nodes: NODES.to_vec(), started_ms: START, ..Plan::default() };
    let control = Control { since_ms: START, ..Control::default() };
    let rollout = Rollout { id: "a".into(), plan, control, cancelled_by: None };
    RolloutRecords { latest: Some(rollout), ..RolloutRecords::default() }
}

fn set_step(records: &mut RolloutRecords, index: usize, phase: StepPhase, since_ms: u64) {
    let step = Step {
        rollout: "a".into(),
        phase,
        since_ms,
        lease_until_ms: since_ms + 1000,
        ..Step::default()
    };
    records.steps.insert(NODES[index], step);
}

fn rollout(records: &mut RolloutRecords) -> &mut Rollout {
    records.latest.as_mut().unwrap()
}

/// Returns the state, and the indices of the nodes that would begin.
fn outcome(records: &RolloutRecords, now_ms: u64) -> (&'static str, Vec<usize>) {
    let turns = (0..3).filter(|index| records.is_turn_of(&NODES[*index], |_| true, now_ms));
    (records.progress(|_| true, now_ms).unwrap().state.as_str(), turns.collect())
}

#[test]
fn nodes_take_turns_in_order() {
    let mut records = started();
    for index in 0..3 {
        let now_ms = START + index as u64 * 10 * TURN_MS;
        assert_eq!(outcome(&records, now_ms), ("running", vec![index]));
        set_step(&mut records, index, StepPhase::Running, now_ms);
        assert_eq!(outcome(&records, now_ms), ("running", vec![]));
        set_step(&mut records, index, StepPhase::Done, now_ms + 10 * TURN_MS);
    }
    assert_eq!(outcome(&records, START), ("done", vec![]));
    assert!(!records.blocks_start("b", |_| true, START));
}

#[test]
fn failure_stops_the_rollout_until_it_is_continued() {
    let mut records = started();
    set_step(&mut records, 0, StepPhase::Failed, START);
    assert_eq!(outcome(&records, START), ("failed", vec![]));
    rollout(&mut records).control.attempt = 1;
    assert_eq!(outcome(&records, START), ("running", vec![0]));
    rollout(&mut records).control.skipped.insert(NODES[0]);
    assert_eq!(outcome(&records, START), ("running", vec![1]));
}

#[test]
fn old_turn_is_not_taken_whichever_way_the_clock_is_off() {
    let records = started();
    assert_eq!(outcome(&records, START + TURN_MS + 1), ("running", vec![]));
    assert_eq!(outcome(&records, START + MISSED_TURN_MS + 1), ("failed", vec![]));
    assert_eq!(outcome(&records, START - TURN_MS - 1), ("running", vec![]));
}

#[test]
fn expired_lease_is_a_failure() {
    let mut records = started();
    set_step(&mut records, 0, StepPhase::Rebooting, START);
    assert!(records.blocks_start("b", |_| true, START + 1000));
    assert_eq!(outcome(&records, START + 1001), ("failed", vec![]));
    let failure = records.progress(|_| true, START + 1001).unwrap().failure.unwrap();
    assert!(failure.contains("did not come back"), "{failure}");
}

#[test]
fn pause_and_cancellation_wait_for_the_current_node() {
    for (state, is_cancelled) in [("paused", false), ("cancelled", true)] {
        let mut records = started();
        set_step(&mut records, 0, StepPhase::Running, START);
        rollout(&mut records).control.paused = !is_cancelled;
        rollout(&mut records).cancelled_by = is_cancelled.then(String::new);
        assert_eq!(outcome(&records, START), ("running", vec![]));
        set_step(&mut records, 0, StepPhase::Done, START);
        assert_eq!(outcome(&records, START), (state, vec![]));
        assert_eq!(outcome(&records, START + 9 * TURN_MS), (state, vec![]));
        assert_eq!(records.blocks_start("b", |_| true, START), !is_cancelled);
    }
}

#[test]
fn lost_record_of_an_earlier_step_does_not_repeat_it() {
    let mut records = started();
    set_step(&mut records, 1, StepPhase::Done, START);
    assert_eq!(outcome(&records, START), ("running", vec![2]));
}

#[test]
fn step_of_a_superseded_rollout_delays_the_next_turn() {
    let mut records = started();
    set_step(&mut records, 2, StepPhase::Running, START);
    rollout(&mut records).id = "b".into();
    assert_eq!(outcome(&records, START), ("running", vec![]));
    assert_eq!(outcome(&records, START + 1001), ("running", vec![0]));
}

#[test]
fn removed_member_is_passed_over() {
    let mut records = started();
    set_step(&mut records, 0, StepPhase::Running, START);
    assert!(records.is_turn_of(&NODES[1], |node| *node != NODES[0], START));
}

#[test]
fn only_a_recent_proposal_of_another_start_blocks() {
    let plan = Plan { started_ms: START, ..Plan::default() };
    let records = RolloutRecords { proposals: [("a".into(), plan)].into(), ..Default::default() };
    assert!(records.blocks_start("b", |_| true, START));
    assert!(!records.blocks_start("a", |_| true, START));
    assert!(!records.blocks_start("b", |_| true, START + PROPOSAL_MS));
}

#[test]
fn only_a_member_that_was_given_up_is_not_needed() {
    let mut control =
        Control { skipped: [NODES[0]].into(), watched: [NODES[0]].into(), ..Control::default() };
    assert!(NODES.iter().all(|node| control.needs(node)));
    control.give_up(&[NODES[0], NODES[1]].into());
    assert_eq!(NODES.map(|node| control.needs(&node)), [false, false, true]);
}

#[test]
fn member_that_is_powering_off_is_unavailable_although_it_answers() {
    let mut records = started();
    set_step(&mut records, 0, StepPhase::Done, START);
    records.steps.get_mut(&NODES[0]).unwrap().is_shut_down = true;
    let at = |now_ms| records.unavailable(NODES.into_iter(), &[NODES[0], NODES[1]].into(), now_ms);
    assert_eq!(at(START), [NODES[0], NODES[2]].into());
    assert_eq!(at(START + REBOOT_MS), [NODES[2]].into());
}

#[test]
fn claim_falls_to_a_cancellation_another_step_or_a_proposal() {
    let mut claimed = started();
    set_step(&mut claimed, 0, StepPhase::Starting, START);
    let upholds = |change: &dyn Fn(&mut RolloutRecords)| {
        let mut records = claimed.clone();
        change(&mut records);
        records.upholds_claim(claimed.latest.as_ref().unwrap(), &NODES[0], |_| true, START)
    };
    assert!(upholds(&|_| {}));
    assert!(!upholds(&|records| rollout(records).cancelled_by = Some("root".into())));
    assert!(!upholds(&|records| set_step(records, 2, StepPhase::Starting, START)));
    let plan = Plan { started_ms: START, ..Plan::default() };
    assert!(!upholds(&|records| drop(records.proposals.insert("b".into(), plan.clone()))));
}

#[test]
fn step_that_ended_in_the_future_does_not_postpone_the_next_turn() {
    let mut records = started();
    set_step(&mut records, 0, StepPhase::Done, 1000 * START);
    assert_eq!(outcome(&records, 2 * START), ("failed", vec![]));
    rollout(&mut records).control.since_ms = 2 * START;
    assert_eq!(outcome(&records, 2 * START), ("running", vec![1]));
}

#[test]
fn lease_from_the_future_blocks_only_until_the_cancellation() {
    let mut records = started();
    set_step(&mut records, 0, StepPhase::Rebooting, 1000 * START);
    assert!(records.blocks_start("b", |_| true, START));
    rollout(&mut records).cancelled_by = Some("root".into());
    assert!(!records.blocks_start("b", |_| true, START));
}
