//! Tests of the commands that rename, accept and remove members.

use peerage_api::Exit;
use serde_json::Value;

use crate::tests::agent::Agent;
use crate::tests::commands::TERMINAL;

#[tokio::test]
async fn nodes_are_renamed_and_removed_and_a_node_leaves() {
    let (agent, _other) = Agent::start_pair().await;
    let output = agent.run_cli_ok("node rename pve-2 db-1").await;
    assert!(output.err.contains("pve-2 was renamed to db-1"), "{output:?}");
    assert_eq!(agent.run_cli("node rename pve-9 c").await.exit, Exit::NotFound);
    assert!(agent.run_cli("node accept db-1").await.err.contains("accepted already"));
    assert_eq!(agent.run_cli("node accept pve-9").await.exit, Exit::NotFound);
    assert_eq!(agent.run_cli("members --follow accept pve-1").await.exit, Exit::Usage);
    let whole = agent.run_cli_ok("node rename --datacenter home").await;
    assert!(whole.err.contains("lab was renamed to home"), "{whole:?}");
    let long = format!("node rename --datacenter {}", "x".repeat(70_000));
    assert_eq!(agent.run_cli(&long).await.exit, Exit::Usage);
    let nobody = agent.run_cli("node confirm db-1").await;
    assert!(
        nobody.exit == Exit::Refused && nobody.err.contains("no pending request"),
        "{nobody:?}"
    );
    assert!(agent.run_cli("node remove db-1").await.err.contains("db-1 is removed"));
    let invite = agent.run_cli("invite --json").await.json()["id"].as_str().unwrap().to_owned();
    let revoked = agent.run_cli(&format!("invite revoke {}", &invite[..8])).await;
    assert!(revoked.err.contains("revoked"), "{revoked:?}");
    assert_eq!(agent.run_cli("invite --uses 3 revoke abc").await.exit, Exit::Usage);
    let left = agent.run_cli_ok("leave --force").await;
    let backup = agent.folder().join("backup");
    assert!(left.err.contains(&format!("archived in {}", backup.display())), "{left:?}");
    assert_eq!(agent.run_cli("leave").await.exit, Exit::Refused);
}

#[tokio::test]
async fn interactive_leave_requires_typing_the_cluster_name_to_lose_data() {
    let (_other, agent) = Agent::start_pair().await;
    let no = agent.run_cli_with_input("leave", "n\n", TERMINAL).await;
    assert_eq!(no.exit, Exit::Refused, "{no:?}");
    assert!(no.err.contains("lab (") && no.err.contains("Leave? [y/N]"), "{no:?}");
    assert_eq!(agent.run_cli_with_input("leave", "y\n", TERMINAL).await.exit, Exit::Done);

    agent.run_cli_ok("create lab").await;
    let script = agent.run_cli("leave").await;
    assert_eq!(script.exit, Exit::Refused);
    assert!(script.err.contains("--force"), "{script:?}");
    let json: Value = serde_json::from_str(&agent.run_cli("leave --json").await.err).unwrap();
    assert_eq!(json["code"], "needs_force");
    let lost = json["message"].as_str().unwrap();
    for (command_line, input) in [("leave", "y\ny\n"), ("leave", "y\n"), ("leave --yes", "yes\n")] {
        let output = agent.run_cli_with_input(command_line, input, TERMINAL).await;
        assert_eq!(output.exit, Exit::Refused, "{command_line}: {output:?}");
        assert!(output.err.contains(lost), "{output:?}");
        assert!(output.err.contains("To continue anyway, type lab: "), "{output:?}");
    }
    let named = agent.run_cli_with_input("leave --yes", "lab\n", TERMINAL).await;
    assert_eq!(named.exit, Exit::Done, "{named:?}");
    agent.run_cli_ok("create lab").await;
    let forced = agent.run_cli_with_input("leave --force", "", TERMINAL).await;
    assert!(forced.exit == Exit::Done && !forced.err.contains('?'), "{forced:?}");
}

#[tokio::test]
async fn removing_a_member_asks_only_on_a_terminal() {
    let (agent, second) = Agent::start_pair().await;
    let id = second.node.id().to_string();
    let start = &id[..8];
    let at = second.node.addresses()[0].to_string();
    for (command_line, input, exit) in [
        ("node remove pve-2".to_owned(), "n\n", Exit::Refused),
        (format!("node remove {start}"), "\n", Exit::Refused),
        // Names and ids match case-insensitively.
        ("node remove PVE-2".to_owned(), "n\n", Exit::Refused),
        (format!("node remove {}", start.to_uppercase()), "n\n", Exit::Refused),
        ("node remove pve-9".to_owned(), "", Exit::NotFound),
        ("node remove pve-2".to_owned(), "y\n", Exit::Done),
    ] {
        let output = agent.run_cli_with_input(&command_line, input, TERMINAL).await;
        assert_eq!(output.exit, exit, "{command_line}: {output:?}");
        let asks = output.err.contains(&at) && output.err.contains("permanently? [y/N]");
        assert_eq!(asks, exit != Exit::NotFound, "{command_line}: {output:?}");
    }
    for command_line in ["node remove pve-3 --yes", "node remove pve-3 --force"] {
        let _third = agent.add_member("pve-3").await;
        assert_eq!(
            agent.run_cli_with_input(command_line, "", TERMINAL).await.exit,
            Exit::Done,
            "{command_line}"
        );
    }
    let _fourth = agent.add_member("pve-4").await;
    // Without a terminal there is no prompt. The removal is still refused until another node
    // confirms it, because it is this node's fourth removal and the member is alive.
    let fourth = agent.run_cli("node remove pve-4").await;
    assert!(fourth.exit == Exit::Refused && fourth.err.contains("node confirm"), "{fourth:?}");

    let fifth = agent.add_member("pve-5").await;
    fifth.stop().await;
    agent.wait_for_members(1, "down").await;
    let down = agent.run_cli_with_input("node remove pve-5", "y\n", TERMINAL).await;
    assert!(down.exit == Exit::Done && down.err.contains("\nRemove it permanently?"), "{down:?}");
}
