//! Tests of section schemas: every write is validated, whether from the CLI, HTTP or the web UI.

use std::time::{Duration, UNIX_EPOCH};

use peerage_api::Exit;
use serde_json::{Value, json};

use crate::tests::agent::Agent;

const NFS: &str = "settings set storage/nas1 type=nfs server=10.0.0.9 export=/srv path=/mnt/nas1";

#[tokio::test]
async fn invalid_write_is_rejected_by_cli_and_api() {
    let agent = Agent::start_with_cluster().await;
    for (command_line, expected_message) in [
        ("settings set storage/nas1 type=nfs", "export is missing: an absolute path"),
        ("settings set storage/nas1 server=10.0.0.9", "type is missing: one of btrfs"),
        ("settings set time servers=a/b", r#"item 1 of servers is "a/b", but must be a host name"#),
        ("settings set time zoen=Asia/Taipei", "there is no field zoen; did you mean zone?"),
    ] {
        let output = agent.run_cli(command_line).await;
        assert_eq!(output.exit, Exit::Usage, "{output:?}");
        assert!(
            output.err.contains(expected_message) && output.err.contains("settings schema"),
            "{output:?}"
        );
    }
    let body = r#"{"set": {"zoen": "Asia/Taipei"}}"#;
    let patched = agent.request("PATCH /api/v1/settings/time", body).await;
    assert!(patched.status == 400 && patched.body.contains("did you mean zone?"), "{patched:?}");
    let body = r#"{"documents": [{"path": "free", "fields": {"x": 1}}, {"path": "time", "fields": {"zone": 3}}]}"#;
    for query in ["", "?dry_run=true"] {
        let applied = agent.request(&format!("POST /api/v1/apply{query}"), body).await;
        assert!(applied.status == 400 && applied.body.contains("time: zone is"), "{applied:?}");
    }
    assert_eq!(agent.run_cli("settings get free").await.exit, Exit::NotFound, "all or nothing");

    agent.run_cli_ok(NFS).await;
    agent.run_cli_ok("settings set storage/nas1 content=images,iso comment=2024").await;
    let shown = agent.run_cli("settings get storage/nas1 --json").await.json();
    assert_eq!(shown["fields"]["content"], json!(["images", "iso"]));
    assert_eq!(shown["fields"]["comment"], "2024");
    let output = agent.run_cli("settings set storage/nas1 path=/mnt/other").await;
    assert!(output.err.contains("path cannot be changed from \"/mnt/nas1\""), "{output:?}");
}

#[tokio::test]
async fn node_reference_is_stored_by_id_and_shown_by_name() {
    let (agent, _other) = Agent::start_pair().await;
    let output = agent.run_cli(&format!("{NFS} nodes=pve-2,pve-7")).await;
    assert!(
        output.err.contains("item 2 of nodes names the node pve-7, which does not exist"),
        "{output:?}"
    );
    agent.run_cli_ok(&format!("{NFS} nodes=pve-2")).await;
    agent.run_cli_ok("node rename pve-2 db-1").await;
    let shown = agent.run_cli("settings get storage/nas1 nodes").await;
    assert_eq!(shown.out, "[\"db-1\"]\n");
    let history = agent.run_cli("settings history storage/nas1 --json").await.json();
    assert_eq!(history[0]["set"]["nodes"], json!(["db-1"]));
    let again = agent.run_cli("settings set storage/nas1 nodes=db-1 --json").await.json();
    assert_eq!(again["changed"], false);
}

#[tokio::test]
async fn referenced_document_is_removed_only_with_force() {
    let agent = Agent::start_with_cluster().await;
    let output = agent.run_cli("settings set network/lan type=vnet zone=office").await;
    assert!(output.err.contains("zone names network/office (of type simple or vlan"), "{output:?}");
    agent.run_cli_ok("settings set network/office type=simple").await;
    agent.run_cli_ok("settings set network/lan type=vnet zone=office").await;
    agent.run_cli_ok("settings set network/lan-v4 type=subnet vnet=lan cidr=10.1.0.0/16").await;
    let output = agent.run_cli("settings unset network/office").await;
    assert_eq!(output.exit, Exit::Refused);
    assert!(output.err.contains("network/lan refers to network/office"), "{output:?}");
    agent.run_cli_ok("settings unset network/office --force").await;
    assert_eq!(agent.run_cli("settings list network/ --json").await.json(), json!([]));
}

#[tokio::test]
async fn invalid_merge_keeps_the_last_valid_state_in_effect() {
    let (agent, other) = Agent::start_pair().await;
    agent.run_cli_ok("settings set storage/x1 type=dir path=/x").await;
    agent.inject_conflict(&other, "storage/x1", "type", json!("nfs")).await;
    let shown = agent.run_cli("settings get storage/x1 --json").await.json();
    let faults = shown["faults"].to_string();
    assert!(
        faults.contains("export is missing") && faults.contains("server is missing"),
        "{shown}"
    );
    assert_eq!(shown["in_force"], json!({"path": "/x", "type": "dir"}));
    let output = agent.run_cli("settings get storage/x1").await;
    assert!(output.err.contains("the last valid state"), "{output:?}");
    agent.run_cli_ok("settings resolve storage/x1 type --take dir").await;
    let shown = agent.run_cli("settings get storage/x1 --json").await.json();
    assert!(shown.get("faults").is_none() && shown.get("in_force").is_none(), "{shown}");
}

#[tokio::test]
async fn schema_is_listed_and_generates_the_web_form() {
    let agent = Agent::start_with_cluster().await;
    let sections = agent.run_cli("settings schema").await.out;
    assert!(sections.contains("storage") && sections.contains("acme/accounts"), "{sections}");
    let fields = agent.run_cli("settings schema storage nfs").await.out;
    assert!(fields.lines().any(|line| line.contains("export") && line.contains("required fixed")));
    assert_eq!(agent.run_cli("settings schema nonsense").await.exit, Exit::NotFound);
    let schema = agent.run_cli("settings schema storage/nas1 --json").await.json();
    let nfs = schema[0]["json_schema"]["oneOf"].as_array().unwrap().iter();
    let nfs = nfs.clone().find(|one| one["properties"]["type"]["const"] == "nfs").unwrap();
    assert_eq!(nfs["required"], json!(["server", "export", "type"]));

    let who = agent.sign_in_as_root().await;
    let page = agent.request_https("GET /settings/storage/nas1", &[&who], "").await.body;
    assert!(page.contains("/add/storage?type=nfs&amp;id=nas1"), "{page}");
    assert_eq!(
        json!([&nfs["properties"]["export"]["title"], &nfs["properties"]["options"]["x-group"]]),
        json!(["Export", "advanced"])
    );
    assert_eq!(nfs["properties"]["nodes"]["x-widget"], "node-picker");
    // The form of version 0.1 is still accepted.
    let form = "content-type: application/x-www-form-urlencoded";
    let filled = "field=type&was=&value=nfs&field=path&was=&value=/mnt/x&field=server&was=&value=nas\
                  &field=export&was=&value=/srv&field=content&was=&value=images,+iso&seen=true";
    let saved = agent.request_https("POST /settings/storage/nas1", &[form, &who], filled).await;
    assert_eq!(saved.status, 303, "{saved:?}");
    let page = agent.request_https("GET /settings/storage/nas1", &[&who], "").await.body;
    assert!(
        page.contains("value=\"images\" checked") && page.contains("value=\"iso\" checked"),
        "{page}"
    );
}

#[tokio::test]
async fn toml_yaml_and_json_files_are_diffed_and_applied() {
    let agent = Agent::start_with_cluster().await;
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
    write("time.toml", "[time]\nzone = \"Asia/Taipei\"\n");
    write("storage.yaml", "storage/x1:\n  type: dir\n  path: /x\nshop/web:\n  port: 80\n");
    write("README.md", "no document");
    let place = folder.path().display();
    let diff = agent.run_cli_ok(&format!("settings diff -f {place}")).await;
    assert!(diff.out.contains("storage/x1\n  + path=/x\n  + type=dir\n"), "{diff:?}");
    assert_eq!(agent.run_cli("settings list --json").await.json(), json!([]));
    agent.run_cli_ok(&format!("settings apply -f {place}")).await;
    agent.run_cli_ok("settings set shop/web port=81 tls=true").await;
    let diff =
        agent.run_cli_ok(&format!("settings diff -f {place}/storage.yaml --prune shop")).await;
    assert_eq!(diff.out, "shop/web\n  - port=81\n  + port=80\n  - tls=true\n");
    let again = agent.run_cli_ok(&format!("settings apply -f {place} --json")).await.json();
    assert_eq!((&again["changed"], &again["unchanged"]), (&json!(1), &json!(2)));
    let diff = {
        write("none.json", "[]");
        agent
            .run_cli_ok(&format!("settings diff -f {place}/none.json --prune shop --json"))
            .await
            .json()
    };
    assert_eq!((&diff[0]["removed"], &diff[0]["was"]["tls"]), (&json!(true), &json!(true)));
}

#[tokio::test]
async fn if_match_is_checked_and_secrets_in_arguments_cause_a_warning() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("settings set a x=0").await;
    agent.run_cli_ok("settings unset a").await;
    agent.run_cli_ok("settings set a x=1 --if-match nothing").await;
    let etag = agent.run_cli_ok("settings get a --json").await.json()["etag"].clone();
    let etag = etag.as_str().unwrap();
    agent.run_cli_ok(&format!("settings set a x=2 --if-match {etag}")).await;
    for command_line in [
        format!("settings set a x=3 --if-match {etag}"),
        format!("settings unset a --if-match {etag}"),
    ] {
        assert_eq!(agent.run_cli(&command_line).await.exit, Exit::Refused, "{command_line}");
    }
    let command_line =
        "settings set storage/w1 type=cifs server=a share=b path=/w username=u password=";
    let output = agent.run_cli_ok(&format!("{command_line}hunter2")).await;
    assert!(
        output.err.contains("password is a secret") && !output.err.contains("hunter2"),
        "{output:?}"
    );
}

#[tokio::test]
async fn inventory_and_lag_list_the_members() {
    let (agent, _other) = Agent::start_pair().await;
    let inventory = agent.run_cli_ok("node inventory --ansible").await.json();
    assert_eq!(inventory["peerage"]["hosts"], json!(["pve-1", "pve-2"]));
    assert_eq!(inventory["peerage_alive"]["hosts"], json!(["pve-1", "pve-2"]));
    assert_eq!(inventory["_meta"]["hostvars"]["pve-2"]["ansible_host"], "127.0.0.1");
    assert!(agent.run_cli_ok("node inventory").await.out.contains("pve-2  127.0.0.1"));
    let lag = agent.run_cli_ok("settings lag").await;
    assert!(lag.out.contains("pve-1  the same"), "{lag:?}");
}

#[tokio::test]
async fn settings_roll_back_to_a_time_and_history_verifies() {
    let agent = Agent::start_with_cluster().await;
    for command_line in ["settings set shop/web port=80 tls=true", "settings set shop/old x=1"] {
        agent.run_cli_ok(command_line).await;
    }
    tokio::time::sleep(Duration::from_millis(5)).await;
    let then = agent.node.now().wall_ms;
    let then =
        humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(then)).to_string();
    tokio::time::sleep(Duration::from_millis(5)).await;
    let before = agent.run_cli_ok("settings export").await.out;
    for command_line in [
        "settings set shop/web port=81 name=new",
        "settings unset shop/old",
        "settings set shop/new x=1",
    ] {
        agent.run_cli_ok(command_line).await;
    }
    let listed = agent.run_cli_ok(&format!("settings list --at {then} --json")).await.json();
    assert_eq!(listed, serde_json::from_str::<Value>(&before).unwrap());
    let dry = agent.run_cli_ok(&format!("settings revert --all --at {then} --dry-run")).await;
    assert!(dry.err.contains("3 documents would be rolled back"), "{dry:?}");
    agent.run_cli_ok(&format!("settings revert --all --at {then}")).await;
    assert_eq!(agent.run_cli_ok("settings export").await.out, before);
    let early = agent.run_cli("settings revert --all --at 2020-01-02T03:04:05Z").await;
    assert!(early.exit == Exit::Refused && early.err.contains("was created at"), "{early:?}");
    let verified = agent.run_cli_ok("settings verify").await;
    assert!(verified.err.contains("all signatures are valid"), "{verified:?}");
}

#[tokio::test]
async fn custom_documents_are_validated_by_their_schema() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("settings set custom/printers/old colour=red").await;
    let apply = async |documents: Value| {
        let body = json!({ "documents": documents }).to_string();
        agent.request("POST /api/v1/apply", &body).await
    };
    let no_schema = json!([{"path": "custom/printers", "fields": {"json_schema": {"type": "x"}}}]);
    let refused = apply(no_schema).await;
    assert!(refused.status == 400 && refused.body.contains("must be a JSON type"), "{refused:?}");

    // Documents written together with the schema are validated against it too.
    let schema = json!({"properties": {"address": {"format": "ipv4"}}, "required": ["address"]});
    let both = |address| {
        json!([
            {"path": "custom/printers/hall", "fields": {"address": address}},
            {"path": "custom/printers", "fields": {"json_schema": schema}},
        ])
    };
    let refused = apply(both("hall")).await;
    assert!(refused.body.contains("must be an IPv4 address"), "{refused:?}");
    assert_eq!(apply(both("192.0.2.7")).await.status, 200);

    let output = agent.run_cli("settings set custom/printers/new colour=red").await;
    assert!(output.err.contains("address is missing"), "{output:?}");
    // A document that predates the schema and violates it is kept. It reports its violations and
    // can still be edited, so that it can be fixed step by step.
    let old = agent.run_cli("settings get custom/printers/old --json").await.json();
    assert!(old["faults"][0].as_str().unwrap_or_default().contains("address is missing"), "{old}");
    agent.run_cli_ok("settings set custom/printers/old colour=blue").await;
    agent.run_cli_ok("settings unset custom/printers json_schema").await;
    agent.run_cli_ok("settings set custom/printers/new colour=red").await;
}

#[tokio::test]
async fn fields_of_a_newer_version_are_preserved() {
    let (agent, other) = Agent::start_pair().await;
    let newer = [("beams/b1", "colour"), ("storage/x1", "type"), ("time", "smear")];
    for (path, field) in newer {
        agent.inject_conflict(&other, path, field, json!("novel")).await;
        agent.run_cli_ok(&format!("settings set {path} comment=older")).await;
    }
    let third = agent.add_member("pve-3").await;
    for (path, field) in newer {
        let shown = third.run_cli_ok(&format!("settings get {path} --json")).await.json();
        assert_eq!(shown["fields"], json!({field: "novel", "comment": "older"}));
        // No schema violation is reported for `beams/b1`, because a document in an unknown section
        // is treated as free-form.
        assert_eq!(
            shown["faults"].to_string().contains("a newer version"),
            path != "beams/b1",
            "{shown}"
        );
        assert!(shown.get("in_force").is_none(), "{shown}");
    }
}
