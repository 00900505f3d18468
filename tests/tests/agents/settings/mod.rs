//! Settings replication: writes on any node are readable on every node.

mod audit;
mod consumers;
mod delivery;
mod host_files;
mod large_exports;
mod mirror;
mod secret_destinations;
mod secret_leaks;
mod storage_and_network;

use std::process::Command;
use std::{fs, thread};

use peerage_tests::wait::{LATER, SOON, eventually, until};
use peerage_tests::{Agent, Fleet, ProcessOutput, binary};
use serde_json::{Value, json};

/// Exit code of a write that succeeded locally but did not reach all awaited nodes.
const NOT_REACHED: i32 = 6;

/// Exit code for "not found".
const NOT_FOUND: i32 = 3;

/// Number of 1 kB documents, enough to need more than ten frames.
const MANY: usize = 800;

/// A size above the document limit, in bytes.
const TOO_LARGE: usize = 1 << 20;

#[test]
fn write_on_any_node_is_read_on_all() {
    let fleet = Fleet::create(3);
    for (i, agent) in fleet.iter().enumerate() {
        agent
            .run_cli(&["settings", "set", &format!("docs/{i}"), &format!("from={i}")])
            .assert_exit(0);
    }
    for i in 0..fleet.len() {
        fleet.wait_for_fields(&format!("docs/{i}"), &json!({ "from": i }));
    }
    fleet.wait_converged();
}

#[test]
fn value_parses_as_json_or_falls_back_to_string() {
    let node = single_node_cluster();
    let given = ["n=7", "flag=true", "list=[1,2]", "text=plain", "quoted=\"7\"", "with=a=b"];
    node.run_cli(&[&["settings", "set", "a/b"], &given[..]].concat()).assert_exit(0);
    assert_eq!(
        node.document_fields("a/b"),
        json!({"n": 7, "flag": true, "list": [1, 2], "text": "plain", "quoted": "7", "with": "a=b"})
    );
    // A single field is printed as a bare value, for use in scripts.
    assert_eq!(node.run_cli(&["settings", "get", "a/b", "text"]).assert_exit(0).stdout, "plain\n");
    assert_eq!(node.run_cli(&["settings", "get", "a/b", "n"]).assert_exit(0).stdout, "7\n");
}

/// `settings edit` opens a copy of the document in a text editor. Saving it must not discard what
/// another client wrote in the meantime.
#[test]
fn edit_command_preserves_concurrent_writes() {
    let node = single_node_cluster();
    let set = ["settings", "set", "storage/x1"];
    node.run_cli(&[&set[..], &["type=dir", "path=/x", "comment=old"]].concat()).assert_exit(0);
    let edit = |editor: &str| {
        let mut command = node.cli_command(&["settings", "edit", "storage/x1"]);
        ProcessOutput::run(command.env_remove("VISUAL").env("EDITOR", editor), "")
    };
    let other = format!(
        "{} --socket {} settings set storage/x1",
        binary::peerage_binary().display(),
        node.socket().display()
    );
    let also = format!("sh -c '{other} disable=true && sed -i s/old/new/ $0'");
    edit(&also).assert_exit(0).assert_stderr_contains(&["written"]);
    let fields = node.document_fields("storage/x1");
    assert_eq!(fields, json!({"type": "dir", "path": "/x", "comment": "new", "disable": true}));

    edit("true").assert_exit(0).assert_stderr_contains(&["nothing was changed"]);
    // The invalid edit is refused. There is no terminal on which to offer another try, so the
    // edited text is saved to a file.
    let refused = edit("sed -i s/true/17/").assert_exit(2);
    refused.assert_stderr_contains(&[
        "disable is 17, but must be true or false",
        "your edits are saved in",
    ]);
    let kept =
        refused.stderr.split("your edits are saved in ").nth(1).expect("a file is named").trim();
    assert!(fs::read_to_string(kept).expect("it is there").contains("disable = 17"));
    fs::remove_file(kept).expect("it can be removed");
    let also = format!("sh -c '{other} comment=theirs && sed -i s/new/mine/ $0'");
    let refused = edit(&also).assert_exit(4);
    refused.assert_stderr_contains(&[
        "the same fields were changed concurrently",
        "comment is now \"theirs\"",
    ]);
    let kept =
        refused.stderr.split("your edits are saved in ").nth(1).expect("a file is named").trim();
    fs::remove_file(kept).expect("it can be removed");
}

#[test]
fn shell_completion_offers_paths_fields_and_nodes() {
    let node = single_node_cluster();
    node.set_fields("shop/web", json!({"port": 80}));
    let offered_to = |shell: &str, words: &[&str]| {
        let mut command = node.cli_command(&[]);
        command.env("PEERAGE_SOCKET", node.socket()).env("COMPLETE", shell);
        command.env("_CLAP_COMPLETE_INDEX", (words.len() - 1).to_string()).env("_CLAP_IFS", "\n");
        // Build a new command without the test's usual arguments, because a shell passes only the
        // words to complete.
        let mut asking = Command::new(command.get_program());
        asking.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        ProcessOutput::run(asking.arg("--").args(words), "").assert_exit(0).stdout
    };
    for shell in ["bash", "zsh", "fish"] {
        assert!(
            offered_to(shell, &["peerage", "settings", "get", "sh"]).contains("shop/web"),
            "{shell}"
        );
    }
    let offered = |words: &[&str]| offered_to("bash", words);
    assert!(
        node.run_cli(&["settings", "set", "--help"]).assert_exit(0).stdout.contains("storage/ID")
    );
    assert!(offered(&["peerage", "settings", "get", "sto"]).contains("storage/"));
    assert!(offered(&["peerage", "settings", "get", "shop/web", ""]).contains("port"));
    let offered_fields = offered(&["peerage", "settings", "set", "storage/x1", "type=nfs", "exp"]);
    assert!(offered_fields.contains("export="), "{offered_fields}");
    assert!(offered(&["peerage", "node", "remove", ""]).contains(node.name()));
    for line in
        ["user add ada", "group add ops", "storage add nas1 type=dir path=/srv disable=true"]
    {
        node.run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0);
    }
    for (line, candidate) in [
        ("user show a", "ada"),
        ("user rm ", "ada"),
        ("user set ada --group ", "ops"),
        ("role show Aud", "Auditor"),
        ("grant add --to group:", "group:ops"),
        ("grant add --to user:ada --role Op", "Operator"),
        ("storage set n", "nas1"),
        ("storage set nas1 exp", "export="),
        ("netw", "network"),
        ("guide first", "first-steps"),
    ] {
        let offered = offered(&Vec::from_iter(["peerage"].into_iter().chain(line.split(' '))));
        assert!(offered.lines().any(|it| it == candidate), "{line}: {offered}");
    }
}

#[test]
fn missing_document_or_field_exits_3() {
    let node = single_node_cluster();
    node.set_fields("a/b", json!({"x": 1}));
    node.run_cli(&["settings", "get", "a/c"])
        .assert_exit(NOT_FOUND)
        .assert_stderr_contains(&["a/c"]);
    node.run_cli(&["settings", "get", "a/b", "y"])
        .assert_exit(NOT_FOUND)
        .assert_stderr_contains(&["y"]);
    node.run_cli(&["settings", "get", "a/b", "x"]).assert_exit(0);
}

#[test]
fn list_is_sorted_and_filtered_by_prefix() {
    let node = single_node_cluster();
    for path in ["storages/nas2", "networks/lan", "storages/nas1"] {
        node.set_fields(path, json!({"of": path}));
    }
    let paths = |prefix: &[&str]| {
        let listed =
            node.run_cli(&[&["--json", "settings", "list"], prefix].concat()).assert_exit(0).json();
        let paths = listed.as_array().unwrap().iter().map(|document| document["path"].clone());
        paths.collect::<Vec<_>>()
    };
    assert_eq!(paths(&[]), ["networks/lan", "storages/nas1", "storages/nas2"]);
    assert_eq!(paths(&["storages/"]), ["storages/nas1", "storages/nas2"]);
    // A prefix matches characters rather than path segments, as the help says.
    assert_eq!(paths(&["s"]), ["storages/nas1", "storages/nas2"]);
    assert_eq!(paths(&["storages/nas1"]), ["storages/nas1"]);
    assert_eq!(paths(&["torage"]), Vec::<Value>::new());
    let over_http = node.client().get("settings?prefix=n").unwrap();
    assert_eq!(over_http[0]["path"], "networks/lan");
    let mut watch = node.open_event_stream("watch?prefix=sto");
    node.set_fields("networks/lan", json!({"of": 1}));
    node.set_fields("storages/nas2", json!({"of": 2}));
    assert_eq!(watch.next(SOON).expect("it begins so").data["path"], "storages/nas2");
    let full = node.run_cli(&["settings", "list", "--full", "--json"]).assert_exit(0).json();
    assert_eq!(full[0]["meta"]["of"]["writer"], "pve-1");
}

#[test]
fn names_are_unicode_normalized() {
    let fleet = Fleet::create(2);
    let (whole, apart) = ("caf\u{e9}/t\u{ea}te", "cafe\u{301}/te\u{302}te");
    fleet[0].run_cli(&["settings", "set", apart, "cle\u{301}=1"]).assert_exit(0);
    fleet.wait_for_fields(whole, &json!({"cl\u{e9}": 1}));
    fleet[1].run_cli(&["settings", "set", whole, "cl\u{e9}=2"]).assert_exit(0);
    fleet.wait_for_fields(whole, &json!({"cl\u{e9}": 2}));
    let get = fleet[0].run_cli(&["settings", "get", apart, "cle\u{301}"]).assert_exit(0);
    assert_eq!(get.stdout, "2\n");
    let listed =
        fleet[0].run_cli(&["--json", "settings", "list", "cafe\u{301}"]).assert_exit(0).json();
    assert_eq!(listed.as_array().unwrap().len(), 1);

    // Like the CLI, the HTTP API treats two Unicode spellings of a field name as one field.
    let twice =
        fleet[0].try_set_fields("a/b", json!({"cl\u{e9}": 1, "cle\u{301}": 2})).unwrap_err();
    assert!(format!("{twice:?}").contains("twice"), "{twice:?}");
    for path in ["ห้องเซิร์ฟเวอร์/ตู้1", "सर्वर/दिल्ली"]
    {
        fleet[0].run_cli(&["settings", "set", path, "x=1"]).assert_exit(0);
        fleet.wait_for_fields(path, &json!({"x": 1}));
    }
    for invisible in ["a\u{200b}b", "a\u{202e}b", "a\u{ad}b", "a\u{200d}b", "a\u{3164}b"] {
        let refused = fleet[0].run_cli(&["settings", "set", invisible, "x=1"]).assert_exit(2);
        refused.assert_stderr_contains(&["invisible", "U+"]);
    }
}

#[test]
fn unset_replicates_for_fields_and_documents() {
    let fleet = Fleet::create(2);
    fleet[0].set_fields("a/b", json!({"x": 1, "y": 2}));
    fleet.wait_for_fields("a/b", &json!({"x": 1, "y": 2}));

    fleet[1].run_cli(&["settings", "unset", "a/b", "x"]).assert_exit(0);
    fleet.wait_for_fields("a/b", &json!({"y": 2}));

    fleet[0].run_cli(&["settings", "unset", "a/b"]).assert_exit(0);
    fleet.wait_for_fields("a/b", &Value::Null);
    fleet.wait_converged();
    fleet[1].run_cli(&["settings", "get", "a/b"]).assert_exit(NOT_FOUND);
}

#[test]
fn watch_reports_each_change_once_in_order() {
    let fleet = Fleet::create(2);
    let mut watch = fleet[1].open_event_stream("watch?prefix=w/");
    for i in 0..30 {
        fleet[0].set_fields("w/a", json!({ "i": i }));
        fleet[0].set_fields("other/a", json!({ "i": i }));
    }
    let mut ids = Vec::new();
    for i in 0..30 {
        let event = watch.next(SOON).unwrap_or_else(|| panic!("change {i} was not reported"));
        assert_eq!(event.data["path"], "w/a");
        assert_eq!(event.data["set"], json!({ "i": i }));
        assert_eq!(event.data["writer"], "pve-1");
        ids.push(event.id);
    }

    let mut resumed =
        fleet[1].client().open_event_stream("watch?prefix=w/", Some(&ids[24])).unwrap();

    for (i, id) in ids.iter().enumerate().skip(25) {
        let event = resumed.next(SOON).unwrap_or_else(|| panic!("change {i} was not replayed"));
        assert_eq!((&event.id, &event.data["set"]), (id, &json!({ "i": i })));
    }
}

#[test]
fn export_and_apply_round_trip() {
    let (source, target) = (single_node_cluster(), single_node_cluster());
    for i in 0..5 {
        source.set_fields(
            &format!("docs/{i}"),
            json!({"i": i, "text": "ä\n\"", "deep": {"a": [1, null]}}),
        );
    }
    let export = source.run_cli(&["settings", "export"]).assert_exit(0).stdout;
    let file = target.temp_file_path("export.json");
    fs::write(&file, &export).unwrap();

    target.run_cli(&["settings", "apply", "-f", file.to_str().unwrap()]).assert_exit(0);

    assert_eq!(target.documents(), source.documents());
    let before = target.status()["settings"]["digest"].clone();
    target.run_cli(&["settings", "apply", "-f", file.to_str().unwrap()]).assert_exit(0);
    assert_eq!(target.status()["settings"]["digest"], before, "nothing was to be done");
}

/// Documents applied by one command must become visible atomically on other nodes, or watchers
/// would act on a partial batch.
#[test]
fn applied_batch_is_atomic_on_other_nodes() {
    let fleet = Fleet::create(2);
    let mut watch = fleet[1].open_event_stream("watch?prefix=many/");
    for round in 0..3 {
        let document = |i| json!({"path": format!("many/{i}"), "fields": {"n": round, "text": "x".repeat(1000)}});
        let all = json!((0..MANY).map(document).collect::<Vec<_>>()).to_string();
        let output = fleet[0]
            .run_cli_with_stdin(&["settings", "apply", "-f", "-", "--json"], &all)
            .assert_exit(0)
            .json();
        assert_eq!(output["changed"], MANY);
        for i in 0..MANY {
            let event =
                watch.next(SOON).unwrap_or_else(|| panic!("{i} of round {round} was not reported"));
            assert_eq!(event.data["set"]["n"], round);
            if i == 0 {
                let documents = fleet[1].documents();
                assert!(
                    documents.as_array().unwrap().iter().all(|d| d["fields"]["n"] == round),
                    "{event:?}"
                );
                assert_eq!(documents.as_array().unwrap().len(), MANY);
            }
        }
    }
}

#[test]
fn history_lists_writers_and_revert_restores() {
    let fleet = Fleet::create(2);
    fleet[0].set_fields("a/b", json!({"x": 1}));
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
    fleet[1].set_fields("a/b", json!({"x": 2, "y": 3}));
    fleet.wait_for_fields("a/b", &json!({"x": 2, "y": 3}));
    let history = fleet[0].run_cli(&["settings", "history", "a/b", "--json"]).assert_exit(0).json();
    let writes: Vec<_> = (0..2).map(|i| (&history[i]["writer"], &history[i]["set"]["x"])).collect();
    assert_eq!(writes, [(&json!("pve-2"), &json!(2)), (&json!("pve-1"), &json!(1))]);

    let first = history[1]["stamp"].as_str().unwrap();
    fleet[0].run_cli(&["settings", "revert", "a/b", first]).assert_exit(0);

    fleet.wait_for_fields("a/b", &json!({"x": 1}));
}

#[test]
fn write_with_wait_reports_nodes_reached() {
    let mut fleet = Fleet::create(3);
    for (wait, reached) in [("local", 1), ("2", 2), ("majority", 2), ("all", 3)] {
        let set = ["settings", "set", "w/a", &format!("x={wait}"), "--wait", wait, "--json"];
        let answer = fleet[0].run_cli(&set).assert_exit(0).json();
        assert!(answer["wait"]["reached"].as_u64() >= Some(reached), "{wait}: {answer}");
        assert_eq!(answer["wait"]["of"], 3);
    }
    for agent in fleet.iter() {
        assert_eq!(agent.document_fields("w/a"), json!({"x": "all"}), "all means all, now");
    }
    fleet.kill_agents(&[2]);

    let set = ["settings", "set", "w/a", "x=late", "--json", "--wait"];
    let all = [&set[..], &["all", "--timeout", "1s"]].concat();
    // Repeat the write, because on a slow host pve-2 can miss the timeout too.
    let missing =
        || fleet[0].run_cli(&all).assert_exit(NOT_REACHED).json()["wait"]["missing"].take();
    until("only pve-3 is missing", SOON, missing, |missing| *missing == json!(["pve-3"]));

    assert_eq!(fleet[0].document_fields("w/a"), json!({"x": "late"}), "it is done here");
    fleet[0].run_cli(&[&set[..], &["majority"]].concat()).assert_exit(0);
    fleet[2].restart();
    fleet.wait_for_fields("w/a", &json!({"x": "late"}));
}

#[test]
fn write_with_stale_etag_is_refused() {
    let node = single_node_cluster();
    let etag = node.set_fields("a/b", json!({"x": 1}))["etag"].as_str().unwrap().to_owned();
    let write = |x: u64| {
        let (body, quoted) = (json!({"set": {"x": x}}), format!("\"{etag}\""));
        let headers = [("If-Match", quoted.as_str())];
        node.client().request_with_headers("PATCH", "settings/a/b", Some(&body), &headers).unwrap()
    };
    let read = node.client().request("GET", "settings/a/b", None).unwrap();
    assert_eq!(read.headers["etag"].trim_matches('"'), etag);
    assert_eq!(write(2).status, 200);
    let answer = write(3);
    assert_eq!((answer.status, &answer.body["code"]), (412, &json!("changed")));
    assert_eq!(node.document_fields("a/b"), json!({"x": 2}));
}

#[test]
fn oversized_document_is_refused() {
    let node = single_node_cluster();
    node.set_fields("a/b", json!({"x": 1}));
    let failure = node.try_set_fields("a/b", json!({"y": "x".repeat(TOO_LARGE)})).unwrap_err();
    assert_eq!(failure.code(), "too_large", "{failure}");
    assert_eq!(node.document_fields("a/b"), json!({"x": 1}));
    for path in ["", "/a", "a//b", "a/../b"] {
        assert!(node.try_set_fields(path, json!({"x": 1})).is_err(), "{path:?} is no path");
    }
}

#[test]
fn edits_to_different_fields_both_survive() {
    let mut fleet = Fleet::create(2);
    fleet[0].set_fields("a/b", json!({"x": 0, "y": 0}));
    fleet.wait_for_fields("a/b", &json!({"x": 0, "y": 0}));
    edit_concurrently(
        &mut fleet,
        |agent| agent.set_fields("a/b", json!({"x": 1})),
        |agent| agent.set_fields("a/b", json!({"y": 2})),
    );
    fleet.wait_for_fields("a/b", &json!({"x": 1, "y": 2}));
    fleet.wait_converged();
    assert_eq!(fleet[0].client().get("conflicts").unwrap(), json!([]));
}

#[test]
fn conflict_is_visible_everywhere_until_resolved() {
    let mut fleet = Fleet::create(3);
    fleet[0].set_fields("a/b", json!({"x": 0}));
    fleet.wait_for_fields("a/b", &json!({"x": 0}));
    edit_concurrently(
        &mut fleet,
        |agent| agent.set_fields("a/b", json!({"x": "here"})),
        |agent| agent.set_fields("a/b", json!({"x": "there", "y": 1})),
    );
    fleet.wait_converged();
    // The edits are sequential in time, so the later timestamp wins on every node.
    fleet.wait_for_fields("a/b", &json!({"x": "there", "y": 1}));
    for agent in fleet.iter() {
        let listed = agent.run_cli(&["settings", "conflicts", "--json"]).assert_exit(0).json();
        assert_eq!(listed[0]["path"], "a/b");
        assert_eq!(listed[0]["field"], "x");
        assert_eq!(listed[0]["winner"]["value"], "there");
        assert_eq!(listed[0]["losers"][0]["value"], "here");
        assert_eq!(listed[0]["losers"][0]["writer"], "pve-1");
        assert_eq!(agent.status()["settings"]["conflicts"], 1);
    }

    fleet[2].set_fields("a/b", json!({"x": "settled"}));

    fleet.wait_for_fields("a/b", &json!({"x": "settled", "y": 1}));
    for agent in fleet.iter() {
        let conflicts = || agent.client().get("conflicts").unwrap();
        until("nobody sees a conflict", LATER, conflicts, |listed| *listed == json!([]));
    }
}

#[test]
fn concurrent_writers_converge() {
    let fleet = Fleet::create(3);
    thread::scope(|scope| {
        for (i, agent) in fleet.iter().enumerate() {
            scope.spawn(move || {
                for round in 0..60 {
                    agent.set_fields("shared/a", json!({format!("of-{i}"): round, "all": i}));
                    agent.set_fields(&format!("own/{i}"), json!({ "round": round }));
                }
            });
        }
    });
    fleet.wait_converged();
    for i in 0..3 {
        fleet.wait_for_fields(&format!("own/{i}"), &json!({"round": 59}));
        assert_eq!(fleet[0].document_fields("shared/a")[format!("of-{i}")], 59);
    }
}

#[test]
fn dangling_reference_after_merge_is_reported() {
    let mut fleet = Fleet::create(3);
    fleet[0]
        .run_cli(&["settings", "set", "network/office", "type=simple", "--wait", "all"])
        .assert_exit(0);
    let remove =
        |agent: &Agent| agent.run_cli(&["settings", "unset", "network/office"]).assert_exit(0).code;
    let vnet = ["settings", "set", "network/lan", "type=vnet", "zone=office"];
    edit_concurrently(&mut fleet, remove, |agent| agent.run_cli(&vnet).assert_exit(0).code);
    for agent in fleet.iter() {
        let faults = || {
            agent.run_cli(&["settings", "get", "network/lan", "--json"]).json()["faults"].clone()
        };
        let names = |faults: &Value| faults.to_string().contains("zone names network/office");
        until("it reports the missing document", LATER, faults, names);
    }
    fleet[2]
        .run_cli(&["settings", "set", "network/office", "type=simple", "--wait", "all"])
        .assert_exit(0);
    assert!(
        fleet[1].run_cli(&["settings", "get", "network/lan", "--json"]).json()["faults"].is_null()
    );
}

/// Two nodes concurrently create the same storage with different types. The effective document must
/// be the later one, not a mix of the fields of both.
#[test]
fn later_of_two_incompatible_documents_wins() {
    let mut fleet = Fleet::create(3);
    let nfs = json!({"type": "nfs", "server": "nas", "export": "/srv", "path": "/mnt/nfs"});
    let dir = json!({"type": "dir", "path": "/mnt/dir"});
    edit_concurrently(
        &mut fleet,
        |agent| agent.set_fields("storage/x1", nfs.clone()),
        |agent| agent.set_fields("storage/x1", dir.clone()),
    );
    fleet.wait_converged();
    for agent in fleet.iter() {
        let shown = agent.run_cli(&["settings", "get", "storage/x1", "--json"]).json();
        assert_eq!(shown["in_force"], dir, "{shown}");
    }
}

/// Removing a member rotates the encryption key for secrets. The rotation must survive killing both
/// remaining nodes after each step: the removal, the next secret, and a join.
#[test]
fn key_rotation_after_removal_survives_kills() {
    let mut fleet = Fleet::create(3);
    let set = |agent: &Agent, secret| {
        agent
            .run_cli_with_stdin(&["settings", "set", "app/db", "key=-", "--secret"], secret)
            .assert_exit(0)
    };
    let all_read = |fleet: &Fleet, secret: &str| {
        for agent in fleet.iter() {
            let shown = || agent.run_cli(&["settings", "get", "app/db", "key", "--reveal"]).stdout;
            until("it opens", LATER, shown, |shown| shown.trim() == secret);
        }
    };
    let crash = |fleet: &mut Fleet| {
        fleet.kill_agents(&[0, 1]);
        (0..2).for_each(|n| fleet[n].restart());
    };
    set(&fleet[0], "hunter-old");
    all_read(&fleet, "hunter-old");
    let removed = fleet.take_agent(2);
    let export = removed.run_cli(&["settings", "export"]).assert_exit(0).stdout;

    fleet[0].run_cli(&["node", "remove", "pve-3"]).assert_exit(0);
    crash(&mut fleet);
    set(&fleet[0], "hunter-new");
    crash(&mut fleet);
    let newcomer = Agent::start("pve-4");
    newcomer.join(&fleet[1].create_join_token(json!({}))).expect("it joins");
    crash(&mut fleet);
    fleet.push(newcomer);

    all_read(&fleet, "hunter-new");
    assert_eq!(
        fleet[1].run_cli(&["settings", "secrets", "--json"]).assert_exit(0).json(),
        json!([])
    );
    assert!(export.contains("app/db") && !export.contains("hunter-"), "{export}");
    let search = |text| {
        ProcessOutput::run(Command::new("grep").args(["-rqs", text]).arg(removed.data()), "").code
    };
    assert!(search("app/db") == 0 && search("hunter-") != 0);
}

#[test]
fn isolated_node_reads_and_writes() {
    let mut fleet = Fleet::create(3);
    fleet[0].set_fields("a/b", json!({"x": 1}));
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
    fleet.kill_agents(&[0, 1]);
    assert_eq!(fleet[2].document_fields("a/b"), json!({"x": 1}));
    fleet[2].set_fields("a/b", json!({"y": 2}));
    fleet[0].restart();
    fleet[1].restart();
    fleet.wait_for_fields("a/b", &json!({"x": 1, "y": 2}));
}

/// Starts a one-node cluster.
fn single_node_cluster() -> Agent {
    let node = Agent::start("pve-1");
    node.create_cluster("north");
    node
}

/// Makes two concurrent edits: one on the first node while all others are stopped, then one on the
/// second while the first is stopped. Finally restarts the first node.
fn edit_concurrently<T>(
    fleet: &mut Fleet,
    first_edit: impl Fn(&Agent) -> T,
    second_edit: impl Fn(&Agent) -> T,
) {
    for i in 1..fleet.len() {
        fleet[i].stop();
    }
    first_edit(&fleet[0]);
    fleet[0].stop();
    for i in 1..fleet.len() {
        fleet[i].restart();
    }
    second_edit(&fleet[1]);
    eventually("the others have the second edit", LATER, || {
        let wrong =
            fleet[2..].iter().find(|agent| agent.settings_digest() != fleet[1].settings_digest());
        wrong.map_or(Ok(()), |agent| Err(agent.name().to_owned()))
    });
    fleet[0].restart();
    fleet.wait_all_alive();
}

#[cfg(feature = "system")]
mod system {
    use std::time::{Duration, Instant};

    use peerage_tests::soak::soak_duration;
    use peerage_tests::{Lab, Layout};

    use super::*;

    /// Three mutually partitioned nodes write the same field repeatedly.
    #[test]
    fn partitioned_writers_leave_one_conflicting_value_per_side() {
        let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(3)) else { return };
        let fleet = Fleet::create_in_lab(&lab);
        fleet[0]
            .run_cli(&["settings", "set", "app/counter", "n=0", "--wait", "all"])
            .assert_exit(0);
        lab.partition(&[&[0], &[1], &[2]]);
        let lasts = soak_duration(Duration::from_secs(8), Duration::from_secs(60));
        let written: Vec<usize> = thread::scope(|scope| {
            let hammer = |agent: &Agent| {
                let begun = Instant::now();
                let mut count = 0;
                while begun.elapsed() < lasts {
                    agent.set_fields(
                        "app/counter",
                        json!({"n": format!("{} {count}", agent.name())}),
                    );
                    count += 1;
                }
                count
            };
            let writers: Vec<_> =
                fleet.iter().map(|agent| scope.spawn(move || hammer(agent))).collect();
            writers.into_iter().map(|writer| writer.join().expect("it writes")).collect()
        });
        lab.heal();
        fleet.wait_all_alive();
        fleet.wait_converged();
        let last: Vec<String> =
            fleet.iter().zip(&written).map(|(a, n)| format!("{} {}", a.name(), n - 1)).collect();
        let shown = fleet[0].run_cli(&["settings", "get", "app/counter", "n"]).stdout;
        assert!(last.iter().any(|value| value == shown.trim()), "{shown} is none of {last:?}");
        let conflicts = fleet[1].run_cli(&["settings", "conflicts", "--json"]).json();
        // Only the last value of each losing side is kept.
        assert_eq!(conflicts[0]["losers"].as_array().map(Vec::len), Some(2), "{conflicts:#}");
    }
}
