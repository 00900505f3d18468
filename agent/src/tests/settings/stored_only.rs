//! Tests the warnings about settings that have no effect.

use crate::tests::agent::Agent;

#[tokio::test]
async fn schema_and_form_mark_stored_only_fields_and_types() {
    let agent = Agent::start_with_cluster().await;
    for (section, name, is_marked) in [
        ("options", "keyboard", true),
        ("options", "language", false),
        ("network", "evpn", true),
        ("network", "vxlan", false),
        ("storage lvm", "saferemove", true),
    ] {
        let schema = agent.run_cli_ok(&format!("settings schema {section}")).await.out;
        let line = schema.lines().find(|line| line.trim_start().starts_with(name)).unwrap();
        assert_eq!(line.contains("stored only"), is_marked, "{line}");
    }
    let who = agent.sign_in_as_root().await;
    let form = agent.request_https("GET /settings/options", &[&who], "").await.body;
    assert!(form.contains("keyboard layout of consoles. <b>Stored only"), "{form}");
    let chinese = [who.as_str(), "accept-language: zh-TW"];
    assert!(
        agent.request_https("GET /settings/network/a", &chinese, "").await.body.contains("僅儲存")
    );
}

#[tokio::test]
async fn write_of_a_stored_only_field_says_so_and_is_not_called_applied() {
    let agent = Agent::start_with_cluster().await;
    let output = agent.run_cli_ok("settings set options keyboard=de").await;
    assert!(output.err.contains("options: keyboard is stored only"), "{output:?}");
    let status = agent.run_cli_ok("settings status options").await;
    assert!(
        status.out.contains("does not apply it") && status.err.contains("on 0 of 1"),
        "{status:?}"
    );
    assert!(!agent.run_cli_ok("settings set options language=en").await.err.contains("stored"));
    let status = agent.run_cli_ok("settings status options").await;
    assert!(
        !status.out.contains("does not apply it") && status.err.contains("keyboard is stored only")
    );

    let output = agent.run_cli_ok("settings set network/eno1 type=eth nodes=pve-1").await;
    assert!(output.err.contains("the type eth is stored only"), "{output:?}");
    assert!(agent.run_cli_ok("settings status network/eno1").await.err.contains("on 0 of 1"));

    let who = agent.sign_in_as_root().await;
    let headers = ["content-type: application/x-www-form-urlencoded", &who];
    let filled = "field=console&was=&value=vv&seen=true";
    let saved = agent.request_https("POST /settings/options", &headers, filled).await;
    let url = saved.head.lines().find_map(|line| line.strip_prefix("location: ")).unwrap();
    let page = agent.request_https(&format!("GET {url}"), &[&who], "").await.body;
    assert!(page.contains("Stored only, without any effect: console"), "{page}");
}

#[tokio::test]
async fn storage_write_warns_for_each_named_node_that_does_not_apply_it() {
    let (agent, _other) = Agent::start_pair().await;
    let set = "settings set storage/x1 type=dir path=/mnt/x1 nodes=pve-2 --json";
    let output = agent.run_cli_ok(set).await;
    assert_eq!(output.json()["changed"], true);
    assert!(output.err.contains("storage/x1 is not in effect on pve-2: "), "{output:?}");
    assert_eq!(agent.run_cli_ok("settings set storage/x1 disable=true --json").await.err, "");
}
