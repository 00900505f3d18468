//! A revocation is reported as done only once it would outlast its node.

use peerage_tests::Fleet;

#[test]
fn revocation_takes_effect_at_once_and_succeeds_only_with_a_second_node() {
    let fleet = Fleet::create(2);
    let node = &fleet[0];
    for name in ["first", "second"] {
        node.run_cli(&["group", "add", name]).assert_exit(0);
    }
    node.run_cli(&["group", "remove", "first"]).assert_exit(0);

    fleet[1].pause();
    node.run_cli(&["group", "add", "third"]).assert_exit(0);
    let grant = ["grant", "add", "--to", "group:third", "--role", "VmUser", "--path", "/"];
    node.run_cli(&grant).assert_exit(0);
    node.run_cli(&[&grant[..], &["--deny"]].concat()).assert_exit(6);
    node.run_cli(&["group", "remove", "second"])
        .assert_exit(6)
        .assert_stderr_contains(&["no other node has it yet"]);
    let groups = node.client().get("access/groups").unwrap().to_string();
    assert!(groups.contains("third") && !groups.contains("second"), "{groups}");
    fleet[1].resume();
}
