//! Relaying: two nodes that reach each other only through a third stay alive, are shown as relayed,
//! and exchange writes.

use peerage_tests::netlab::NetworkFault;
use peerage_tests::wait::{LATER, eventually};
use peerage_tests::{Agent, Fleet, Lab, Layout, StateReports};
use serde_json::{Value, json};

#[test]
fn write_crosses_a_relay() {
    assert_relayed(3, NetworkFault::PairCut(0, 1), &[(0, 1), (1, 0)], |fleet| {
        fleet[0].set_fields("a/b", json!({"x": 1}));
        fleet.wait_for_fields("a/b", &json!({"x": 1}));
    });
}

/// Injects a network fault and asserts that the given pairs use a relay until it is healed. Calls
/// `while_relayed` in between. Returns the reports since before the fault.
#[track_caller]
fn assert_relayed(
    nodes: usize,
    fault: NetworkFault,
    pair: &[(usize, usize)],
    while_relayed: impl FnOnce(&Fleet),
) -> Option<StateReports> {
    let mut lab = Lab::build_or_skip(Layout::with_hosts(nodes))?;
    let fleet = Fleet::create_in_lab(&lab);
    let verdicts = StateReports::from_now(&fleet);

    lab.inject(fault);

    let name = |at: usize| fleet[at].name().to_owned();
    for &(from, to) in pair {
        let what = format!("{} reaches {} through another", name(from), name(to));
        let member = eventually(&what, LATER, || {
            let member = member_row(&fleet[from], &name(to));
            let path = member["path"].as_str().unwrap_or_default();
            if path.starts_with("via pve-") && member["state"] == "alive" {
                Ok(member)
            } else {
                Err(member)
            }
        });
        let message = member["message"].as_str().unwrap_or_default();
        assert!(message.contains("direct path is broken"), "{member}");
    }
    while_relayed(&fleet);

    lab.heal();

    for &(from, to) in pair {
        let what = format!("{} reaches {} directly again", name(from), name(to));
        eventually(&what, LATER, || {
            let member = member_row(&fleet[from], &name(to));
            if member["path"] == "direct" { Ok(()) } else { Err(member) }
        });
    }
    fleet.wait_converged();
    Some(verdicts.finish(&fleet))
}

/// Returns the agent's member list entry for `name`.
fn member_row(agent: &Agent, name: &str) -> Value {
    let members = agent.members();
    members.into_iter().find(|member| member["name"] == name).unwrap_or_default()
}

/// More nodes, and limits on real time. `agent_sim` checks the same in virtual time.
mod long {
    use std::thread;
    use std::time::{Duration, Instant};

    use super::*;

    /// How long a broken path is observed. Covers dozens of probes between each pair of nodes.
    const OBSERVATION_TIME: Duration = Duration::from_secs(20);

    /// Maximum latency of a relayed write, well below the anti-entropy interval.
    const RELAY_LATENCY_MAX: Duration = Duration::from_secs(2);

    #[test]
    fn disconnected_pair_is_relayed() {
        assert_relayed_promptly(3, NetworkFault::PairCut(0, 1), &[(0, 1), (1, 0)]);
    }

    #[test]
    fn disconnected_pair_of_five_is_relayed() {
        assert_relayed_promptly(5, NetworkFault::PairCut(0, 4), &[(0, 4), (4, 0)]);
    }

    /// Blocking one direction must make both nodes use a relay, because a connection needs packets in
    /// both directions.
    #[test]
    fn one_way_path_is_relayed_in_both_directions() {
        assert_relayed_promptly(3, NetworkFault::OneWay { from: 0, to: 1 }, &[(0, 1), (1, 0)]);
    }

    #[track_caller]
    fn assert_relayed_promptly(nodes: usize, fault: NetworkFault, pair: &[(usize, usize)]) {
        let reports = assert_relayed(nodes, fault, pair, |fleet| {
            let broken = Instant::now();
            for round in 0.. {
                for &(from, to) in pair {
                    let path = format!("round/{round}/{from}");
                    fleet[from].set_fields(&path, json!({ "round": round }));
                    eventually(
                        &format!("{} reads {path}", fleet[to].name()),
                        RELAY_LATENCY_MAX,
                        || {
                            let found = fleet[to].document_fields(&path);
                            if found["round"] == round { Ok(()) } else { Err(found) }
                        },
                    );
                }
                thread::sleep(Duration::from_secs(1));
                if broken.elapsed() > OBSERVATION_TIME {
                    break;
                }
            }
        });
        if let Some(reports) = reports {
            assert!(reports.of_kind("down").is_empty(), "{reports:#?}");
        }
    }
}
