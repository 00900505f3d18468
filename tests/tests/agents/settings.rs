//! Settings replication: writes on any node are readable on every node.

use std::fs;
use std::process::Command;
use std::thread;

use peerage_tests::patience::{LATER, SOON, eventually, until};
use peerage_tests::{Agent, Fleet, Ran, binary};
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
fn what_is_set_on_one_node_is_read_on_every_node() {
    let fleet = Fleet::found(3);
    for (i, agent) in fleet.iter().enumerate() {
        agent.cli(&["settings", "set", &format!("docs/{i}"), &format!("from={i}")]).exits(0);
    }
    for i in 0..fleet.len() {
        fleet.all_read(&format!("docs/{i}"), &json!({ "from": i }));
    }
    fleet.converged();
}

#[test]
fn a_value_is_json_where_it_reads_as_json_and_else_a_string() {
    let node = founder();
    let given = ["n=7", "flag=true", "list=[1,2]", "text=plain", "quoted=\"7\"", "with=a=b"];
    node.cli(&[&["settings", "set", "a/b"], &given[..]].concat()).exits(0);
    assert_eq!(
        node.fields("a/b"),
        json!({"n": 7, "flag": true, "list": [1, 2], "text": "plain", "quoted": "7", "with": "a=b"})
    );
    // A single field is printed as a bare value, for use in scripts.
    assert_eq!(node.cli(&["settings", "get", "a/b", "text"]).exits(0).stdout, "plain\n");
    assert_eq!(node.cli(&["settings", "get", "a/b", "n"]).exits(0).stdout, "7\n");
}

/// The editor works on a copy while another client writes to the document.
#[test]
fn a_document_is_changed_in_an_editor_and_what_others_write_meanwhile_stays() {
    let node = founder();
    let set = ["settings", "set", "storage/x1"];
    node.cli(&[&set[..], &["type=dir", "path=/x", "comment=old"]].concat()).exits(0);
    let edit = |editor: &str| {
        let mut command = node.cli_command(&["settings", "edit", "storage/x1"]);
        Ran::run(command.env_remove("VISUAL").env("EDITOR", editor), "")
    };
    let other = format!(
        "{} --socket {} settings set storage/x1",
        binary::peerage().display(),
        node.socket().display()
    );
    let also = format!("sh -c '{other} disable=true && sed -i s/old/new/ $0'");
    edit(&also).exits(0).says(&["written"]);
    let fields = node.fields("storage/x1");
    assert_eq!(fields, json!({"type": "dir", "path": "/x", "comment": "new", "disable": true}));

    edit("true").exits(0).says(&["nothing was changed"]);
    // There is no terminal to prompt on, so the edited text is saved to a file.
    let refused = edit("sed -i s/true/17/").exits(2);
    refused.says(&["disable is 17, but must be true or false", "what you wrote is in"]);
    let kept =
        refused.stderr.split("what you wrote is in ").nth(1).expect("a file is named").trim();
    assert!(fs::read_to_string(kept).expect("it is there").contains("disable = 17"));
    fs::remove_file(kept).expect("it can be removed");
    let also = format!("sh -c '{other} comment=theirs && sed -i s/new/mine/ $0'");
    let refused = edit(&also).exits(4);
    refused.says(&["the same fields were changed concurrently", "comment is \"theirs\" by now"]);
    let kept =
        refused.stderr.split("what you wrote is in ").nth(1).expect("a file is named").trim();
    fs::remove_file(kept).expect("it can be removed");
}

#[test]
fn a_shell_is_offered_paths_fields_and_nodes() {
    let node = founder();
    node.set("shop/web", json!({"port": 80}));
    let offered_to = |shell: &str, words: &[&str]| {
        let mut command = node.cli_command(&[]);
        command.env("PEERAGE_SOCKET", node.socket()).env("COMPLETE", shell);
        command.env("_CLAP_COMPLETE_INDEX", (words.len() - 1).to_string()).env("_CLAP_IFS", "\n");
        // The shell passes only the words to complete.
        let mut asking = Command::new(command.get_program());
        asking.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        Ran::run(asking.arg("--").args(words), "").exits(0).stdout
    };
    for shell in ["bash", "zsh", "fish"] {
        assert!(
            offered_to(shell, &["peerage", "settings", "get", "sh"]).contains("shop/web"),
            "{shell}"
        );
    }
    let offered = |words: &[&str]| offered_to("bash", words);
    assert!(node.cli(&["settings", "set", "--help"]).exits(0).stdout.contains("storage/ID"));
    assert!(offered(&["peerage", "settings", "get", "sto"]).contains("storage/"));
    assert!(offered(&["peerage", "settings", "get", "shop/web", ""]).contains("port"));
    let offered_fields = offered(&["peerage", "settings", "set", "storage/x1", "type=nfs", "exp"]);
    assert!(offered_fields.contains("export="), "{offered_fields}");
    assert!(offered(&["peerage", "remove", ""]).contains(node.name()));
}

#[test]
fn what_is_not_there_ends_with_three() {
    let node = founder();
    node.set("a/b", json!({"x": 1}));
    node.cli(&["settings", "get", "a/c"]).exits(NOT_FOUND).says(&["a/c"]);
    node.cli(&["settings", "get", "a/b", "y"]).exits(NOT_FOUND).says(&["y"]);
    node.cli(&["settings", "get", "a/b", "x"]).exits(0);
}

#[test]
fn a_list_is_in_order_and_can_be_cut_to_a_prefix() {
    let node = founder();
    for path in ["storages/nas2", "networks/lan", "storages/nas1"] {
        node.set(path, json!({"of": path}));
    }
    let paths = |prefix: &[&str]| {
        let listed = node.cli(&[&["--json", "settings", "list"], prefix].concat()).exits(0).json();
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
    let mut watch = node.events("watch?prefix=sto");
    node.set("networks/lan", json!({"of": 1}));
    node.set("storages/nas2", json!({"of": 2}));
    assert_eq!(watch.next(SOON).expect("it begins so").data["path"], "storages/nas2");
    let full = node.cli(&["settings", "list", "--full", "--json"]).exits(0).json();
    assert_eq!(full[0]["meta"]["of"]["writer"], "pve-1");
}

#[test]
fn a_name_is_the_same_however_it_was_typed_and_may_be_of_any_script() {
    let fleet = Fleet::found(2);
    let (whole, apart) = ("caf\u{e9}/t\u{ea}te", "cafe\u{301}/te\u{302}te");
    fleet[0].cli(&["settings", "set", apart, "cle\u{301}=1"]).exits(0);
    fleet.all_read(whole, &json!({"cl\u{e9}": 1}));
    fleet[1].cli(&["settings", "set", whole, "cl\u{e9}=2"]).exits(0);
    fleet.all_read(whole, &json!({"cl\u{e9}": 2}));
    let get = fleet[0].cli(&["settings", "get", apart, "cle\u{301}"]).exits(0);
    assert_eq!(get.stdout, "2\n");
    let listed = fleet[0].cli(&["--json", "settings", "list", "cafe\u{301}"]).exits(0).json();
    assert_eq!(listed.as_array().unwrap().len(), 1);

    // Like the CLI, the HTTP API treats two Unicode spellings of a field name as one field.
    let twice = fleet[0].try_set("a/b", json!({"cl\u{e9}": 1, "cle\u{301}": 2})).unwrap_err();
    assert!(format!("{twice:?}").contains("twice"), "{twice:?}");
    for path in ["ห้องเซิร์ฟเวอร์/ตู้1", "सर्वर/दिल्ली"]
    {
        fleet[0].cli(&["settings", "set", path, "x=1"]).exits(0);
        fleet.all_read(path, &json!({"x": 1}));
    }
    for invisible in ["a\u{200b}b", "a\u{202e}b", "a\u{ad}b", "a\u{200d}b", "a\u{3164}b"] {
        let refused = fleet[0].cli(&["settings", "set", invisible, "x=1"]).exits(2);
        refused.says(&["invisible", "U+"]);
    }
}

#[test]
fn fields_and_documents_are_taken_away_everywhere() {
    let fleet = Fleet::found(2);
    fleet[0].set("a/b", json!({"x": 1, "y": 2}));
    fleet.all_read("a/b", &json!({"x": 1, "y": 2}));

    fleet[1].cli(&["settings", "unset", "a/b", "x"]).exits(0);
    fleet.all_read("a/b", &json!({"y": 2}));

    fleet[0].cli(&["settings", "unset", "a/b"]).exits(0);
    fleet.all_read("a/b", &Value::Null);
    fleet.converged();
    fleet[1].cli(&["settings", "get", "a/b"]).exits(NOT_FOUND);
}

#[test]
fn watching_tells_each_change_once_and_in_order() {
    let fleet = Fleet::found(2);
    let mut watch = fleet[1].events("watch?prefix=w/");
    for i in 0..30 {
        fleet[0].set("w/a", json!({ "i": i }));
        fleet[0].set("other/a", json!({ "i": i }));
    }
    let mut ids = Vec::new();
    for i in 0..30 {
        let event = watch.next(SOON).unwrap_or_else(|| panic!("change {i} was not reported"));
        assert_eq!(event.data["path"], "w/a");
        assert_eq!(event.data["set"], json!({ "i": i }));
        assert_eq!(event.data["writer"], "pve-1");
        ids.push(event.id);
    }

    let mut resumed = fleet[1].client().events("watch?prefix=w/", Some(&ids[24])).unwrap();

    for (i, id) in ids.iter().enumerate().skip(25) {
        let event = resumed.next(SOON).unwrap_or_else(|| panic!("change {i} was not replayed"));
        assert_eq!((&event.id, &event.data["set"]), (id, &json!({ "i": i })));
    }
}

#[test]
fn an_export_applied_elsewhere_makes_the_same_documents() {
    let (here, there) = (founder(), founder());
    for i in 0..5 {
        here.set(&format!("docs/{i}"), json!({"i": i, "text": "ä\n\"", "deep": {"a": [1, null]}}));
    }
    let export = here.cli(&["settings", "export"]).exits(0).stdout;
    let file = there.file("export.json");
    fs::write(&file, &export).unwrap();

    there.cli(&["settings", "apply", "-f", file.to_str().unwrap()]).exits(0);

    assert_eq!(there.documents(), here.documents());
    let before = there.status()["settings"]["digest"].clone();
    there.cli(&["settings", "apply", "-f", file.to_str().unwrap()]).exits(0);
    assert_eq!(there.status()["settings"]["digest"], before, "nothing was to be done");
}

/// Documents applied by one command must become visible atomically on other nodes, or watchers
/// would act on a partial batch.
#[test]
fn what_is_applied_is_told_on_another_node_when_all_of_it_is_there() {
    let fleet = Fleet::found(2);
    let mut watch = fleet[1].events("watch?prefix=many/");
    for round in 0..3 {
        let document = |i| json!({"path": format!("many/{i}"), "fields": {"n": round, "text": "x".repeat(1000)}});
        let all = json!((0..MANY).map(document).collect::<Vec<_>>()).to_string();
        let said =
            fleet[0].cli_with(&["settings", "apply", "-f", "-", "--json"], &all).exits(0).json();
        assert_eq!(said["changed"], MANY);
        for i in 0..MANY {
            let event =
                watch.next(SOON).unwrap_or_else(|| panic!("{i} of round {round} was not reported"));
            assert_eq!(event.data["set"]["n"], round);
            if i == 0 {
                let there = fleet[1].documents();
                assert!(
                    there.as_array().unwrap().iter().all(|d| d["fields"]["n"] == round),
                    "{event:?}"
                );
                assert_eq!(there.as_array().unwrap().len(), MANY);
            }
        }
    }
}

#[test]
fn history_tells_who_wrote_what_and_an_earlier_state_can_be_had_back() {
    let fleet = Fleet::found(2);
    fleet[0].set("a/b", json!({"x": 1}));
    fleet.all_read("a/b", &json!({"x": 1}));
    fleet[1].set("a/b", json!({"x": 2, "y": 3}));
    fleet.all_read("a/b", &json!({"x": 2, "y": 3}));
    let history = fleet[0].cli(&["settings", "history", "a/b", "--json"]).exits(0).json();
    let said: Vec<_> = (0..2).map(|i| (&history[i]["writer"], &history[i]["set"]["x"])).collect();
    assert_eq!(said, [(&json!("pve-2"), &json!(2)), (&json!("pve-1"), &json!(1))]);

    let first = history[1]["stamp"].as_str().unwrap();
    fleet[0].cli(&["settings", "revert", "a/b", first]).exits(0);

    fleet.all_read("a/b", &json!({"x": 1}));
}

#[test]
fn a_write_that_waits_tells_on_how_many_nodes_it_is() {
    let mut fleet = Fleet::found(3);
    for (wait, reached) in [("local", 1), ("2", 2), ("majority", 2), ("all", 3)] {
        let set = ["settings", "set", "w/a", &format!("x={wait}"), "--wait", wait, "--json"];
        let answer = fleet[0].cli(&set).exits(0).json();
        assert!(answer["wait"]["reached"].as_u64() >= Some(reached), "{wait}: {answer}");
        assert_eq!(answer["wait"]["of"], 3);
    }
    for agent in fleet.iter() {
        assert_eq!(agent.fields("w/a"), json!({"x": "all"}), "all means all, now");
    }
    fleet.kill(&[2]);

    let set = ["settings", "set", "w/a", "x=late", "--json", "--wait"];
    let all = [&set[..], &["all", "--timeout", "5s"]].concat();
    let answer = fleet[0].cli(&all).exits(NOT_REACHED).json();

    assert_eq!(answer["wait"]["missing"], json!(["pve-3"]));
    assert_eq!(fleet[0].fields("w/a"), json!({"x": "late"}), "it is done here");
    fleet[0].cli(&[&set[..], &["majority"]].concat()).exits(0);
    fleet[2].restart();
    fleet.all_read("w/a", &json!({"x": "late"}));
}

#[test]
fn a_write_on_what_has_changed_since_is_refused() {
    let node = founder();
    let etag = node.set("a/b", json!({"x": 1}))["etag"].as_str().unwrap().to_owned();
    let write = |x: u64| {
        let (body, quoted) = (json!({"set": {"x": x}}), format!("\"{etag}\""));
        let headers = [("If-Match", quoted.as_str())];
        node.client().ask_with("PATCH", "settings/a/b", Some(&body), &headers).unwrap()
    };
    let read = node.client().ask("GET", "settings/a/b", None).unwrap();
    assert_eq!(read.headers["etag"].trim_matches('"'), etag);
    assert_eq!(write(2).status, 200);
    let answer = write(3);
    assert_eq!((answer.status, &answer.body["code"]), (412, &json!("changed")));
    assert_eq!(node.fields("a/b"), json!({"x": 2}));
}

#[test]
fn a_document_that_is_too_large_is_refused_whole() {
    let node = founder();
    node.set("a/b", json!({"x": 1}));
    let failure = node.try_set("a/b", json!({"y": "x".repeat(TOO_LARGE)})).unwrap_err();
    assert_eq!(failure.code(), "too_large", "{failure}");
    assert_eq!(node.fields("a/b"), json!({"x": 1}));
    for path in ["", "/a", "a//b", "a/../b"] {
        assert!(node.try_set(path, json!({"x": 1})).is_err(), "{path:?} is no path");
    }
}

#[test]
fn edits_to_different_fields_both_survive() {
    let mut fleet = Fleet::found(2);
    fleet[0].set("a/b", json!({"x": 0, "y": 0}));
    fleet.all_read("a/b", &json!({"x": 0, "y": 0}));
    apart(
        &mut fleet,
        |here| here.set("a/b", json!({"x": 1})),
        |there| there.set("a/b", json!({"y": 2})),
    );
    fleet.all_read("a/b", &json!({"x": 1, "y": 2}));
    fleet.converged();
    assert_eq!(fleet[0].client().get("conflicts").unwrap(), json!([]));
}

#[test]
fn edits_to_one_field_leave_a_conflict_that_all_see_until_it_is_settled() {
    let mut fleet = Fleet::found(3);
    fleet[0].set("a/b", json!({"x": 0}));
    fleet.all_read("a/b", &json!({"x": 0}));
    apart(
        &mut fleet,
        |here| here.set("a/b", json!({"x": "here"})),
        |there| there.set("a/b", json!({"x": "there", "y": 1})),
    );
    fleet.converged();
    // The edits are sequential in time, so the later timestamp wins on every node.
    fleet.all_read("a/b", &json!({"x": "there", "y": 1}));
    for agent in fleet.iter() {
        let listed = agent.cli(&["settings", "conflicts", "--json"]).exits(0).json();
        assert_eq!(listed[0]["path"], "a/b");
        assert_eq!(listed[0]["field"], "x");
        assert_eq!(listed[0]["winner"]["value"], "there");
        assert_eq!(listed[0]["losers"][0]["value"], "here");
        assert_eq!(listed[0]["losers"][0]["writer"], "pve-1");
        assert_eq!(agent.status()["settings"]["conflicts"], 1);
    }

    fleet[2].set("a/b", json!({"x": "settled"}));

    fleet.all_read("a/b", &json!({"x": "settled", "y": 1}));
    for agent in fleet.iter() {
        let conflicts = || agent.client().get("conflicts").unwrap();
        until("nobody sees a conflict", LATER, conflicts, |listed| *listed == json!([]));
    }
}

#[test]
fn many_writers_on_all_nodes_end_with_the_same_everywhere() {
    let fleet = Fleet::found(3);
    thread::scope(|scope| {
        for (i, agent) in fleet.iter().enumerate() {
            scope.spawn(move || {
                for round in 0..60 {
                    agent.set("shared/a", json!({format!("of-{i}"): round, "all": i}));
                    agent.set(&format!("own/{i}"), json!({ "round": round }));
                }
            });
        }
    });
    fleet.converged();
    for i in 0..3 {
        fleet.all_read(&format!("own/{i}"), &json!({"round": 59}));
        assert_eq!(fleet[0].fields("shared/a")[format!("of-{i}")], 59);
    }
}

#[test]
fn what_one_side_removes_and_the_other_refers_to_is_shown_as_a_fault_everywhere() {
    let mut fleet = Fleet::found(3);
    fleet[0].cli(&["settings", "set", "network/office", "type=simple", "--wait", "all"]).exits(0);
    let remove = |agent: &Agent| agent.cli(&["settings", "unset", "network/office"]).exits(0).code;
    let vnet = ["settings", "set", "network/lan", "type=vnet", "zone=office"];
    apart(&mut fleet, remove, |agent| agent.cli(&vnet).exits(0).code);
    for agent in fleet.iter() {
        let faults =
            || agent.cli(&["settings", "get", "network/lan", "--json"]).json()["faults"].clone();
        let names = |faults: &Value| faults.to_string().contains("zone names network/office");
        until("it reports the missing document", LATER, faults, names);
    }
    fleet[2].cli(&["settings", "set", "network/office", "type=simple", "--wait", "all"]).exits(0);
    assert!(fleet[1].cli(&["settings", "get", "network/lan", "--json"]).json()["faults"].is_null());
}

/// A merge must not expose a document with one side's type and both sides' fields.
#[test]
fn of_two_documents_that_do_not_fit_together_the_later_is_in_force_everywhere() {
    let mut fleet = Fleet::found(3);
    let nfs = json!({"type": "nfs", "server": "nas", "export": "/srv", "path": "/mnt/nfs"});
    let dir = json!({"type": "dir", "path": "/mnt/dir"});
    apart(
        &mut fleet,
        |agent| agent.set("storage/x1", nfs.clone()),
        |agent| agent.set("storage/x1", dir.clone()),
    );
    fleet.converged();
    for agent in fleet.iter() {
        let shown = agent.cli(&["settings", "get", "storage/x1", "--json"]).json();
        assert_eq!(shown["in_force"], dir, "{shown}");
    }
}

/// Both remaining nodes are killed after each step: the removal, the first secret after it, and a join.
#[test]
fn a_new_key_outlives_kills_at_each_step_and_the_removed_node_has_nothing_in_plain() {
    let mut fleet = Fleet::found(3);
    let set = |agent: &Agent, secret| {
        agent.cli_with(&["settings", "set", "app/db", "key=-", "--secret"], secret).exits(0)
    };
    let all_read = |fleet: &Fleet, secret: &str| {
        for agent in fleet.iter() {
            let shown = || agent.cli(&["settings", "get", "app/db", "key", "--reveal"]).stdout;
            until("it opens", LATER, shown, |shown| shown.trim() == secret);
        }
    };
    let crash = |fleet: &mut Fleet| {
        fleet.kill(&[0, 1]);
        (0..2).for_each(|n| fleet[n].restart());
    };
    set(&fleet[0], "hunter-old");
    all_read(&fleet, "hunter-old");
    let removed = fleet.take(2);
    let export = removed.cli(&["settings", "export"]).exits(0).stdout;

    fleet[0].cli(&["remove", "pve-3"]).exits(0);
    crash(&mut fleet);
    set(&fleet[0], "hunter-new");
    crash(&mut fleet);
    let newcomer = Agent::start("pve-4");
    newcomer.join(&fleet[1].invite(json!({}))).expect("it joins");
    crash(&mut fleet);
    fleet.push(newcomer);

    all_read(&fleet, "hunter-new");
    assert_eq!(fleet[1].cli(&["settings", "secrets", "--json"]).exits(0).json(), json!([]));
    assert!(export.contains("app/db") && !export.contains("hunter-"), "{export}");
    let search =
        |text| Ran::run(Command::new("grep").args(["-rqs", text]).arg(removed.data()), "").code;
    assert!(search("app/db") == 0 && search("hunter-") != 0);
}

#[test]
fn a_node_that_is_alone_reads_and_writes() {
    let mut fleet = Fleet::found(3);
    fleet[0].set("a/b", json!({"x": 1}));
    fleet.all_read("a/b", &json!({"x": 1}));
    fleet.kill(&[0, 1]);
    assert_eq!(fleet[2].fields("a/b"), json!({"x": 1}));
    fleet[2].set("a/b", json!({"y": 2}));
    fleet[0].restart();
    fleet[1].restart();
    fleet.all_read("a/b", &json!({"x": 1, "y": 2}));
}

/// Starts a one-node cluster.
fn founder() -> Agent {
    let node = Agent::start("pve-1");
    node.create("north");
    node
}

/// Makes two concurrent edits: one on the first node while all others are stopped, then one on the
/// second while the first is stopped. Finally restarts the first node.
fn apart<T>(fleet: &mut Fleet, here: impl Fn(&Agent) -> T, there: impl Fn(&Agent) -> T) {
    for i in 1..fleet.len() {
        fleet[i].stop();
    }
    here(&fleet[0]);
    fleet[0].stop();
    for i in 1..fleet.len() {
        fleet[i].restart();
    }
    there(&fleet[1]);
    eventually("the others have the second edit", LATER, || {
        let wrong = fleet[2..].iter().find(|agent| agent.digest() != fleet[1].digest());
        wrong.map_or(Ok(()), |agent| Err(agent.name().to_owned()))
    });
    fleet[0].restart();
    fleet.all_see_all();
}

#[cfg(feature = "system")]
mod system {
    use std::time::{Duration, Instant};

    use peerage_tests::soak::lasting;
    use peerage_tests::{Lab, Layout};

    use super::*;

    /// Three mutually partitioned nodes write the same field repeatedly.
    #[test]
    fn writers_that_hammer_one_field_across_a_partition_leave_one_value_and_few_conflicts() {
        let Some(mut lab) = Lab::built(Layout::of(3)) else { return };
        let fleet = Fleet::found_in(&lab);
        fleet[0].cli(&["settings", "set", "app/counter", "n=0", "--wait", "all"]).exits(0);
        lab.partition(&[&[0], &[1], &[2]]);
        let lasts = lasting(Duration::from_secs(8), Duration::from_secs(60));
        let written: Vec<usize> = thread::scope(|scope| {
            let hammer = |agent: &Agent| {
                let begun = Instant::now();
                let mut count = 0;
                while begun.elapsed() < lasts {
                    agent.set("app/counter", json!({"n": format!("{} {count}", agent.name())}));
                    count += 1;
                }
                count
            };
            let writers: Vec<_> =
                fleet.iter().map(|agent| scope.spawn(move || hammer(agent))).collect();
            writers.into_iter().map(|writer| writer.join().expect("it writes")).collect()
        });
        lab.heal();
        fleet.all_see_all();
        fleet.converged();
        let last: Vec<String> =
            fleet.iter().zip(&written).map(|(a, n)| format!("{} {}", a.name(), n - 1)).collect();
        let shown = fleet[0].cli(&["settings", "get", "app/counter", "n"]).stdout;
        assert!(last.iter().any(|value| value == shown.trim()), "{shown} is none of {last:?}");
        let conflicts = fleet[1].cli(&["settings", "conflicts", "--json"]).json();
        // Only the last value of each losing side is kept.
        assert_eq!(conflicts[0]["losers"].as_array().map(Vec::len), Some(2), "{conflicts:#}");
    }
}
