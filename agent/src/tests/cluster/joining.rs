//! Tests of the commands that join a cluster and reconnect its members.

use peerage_api::Exit;
use peerage_cli::Terminal;
use serde_json::json;

use crate::tests::agent::Agent;
use crate::tests::commands::TERMINAL;

#[tokio::test]
async fn interactive_join_shows_the_token_and_asks() {
    let seed = Agent::start_with_cluster().await;
    let agent = Agent::start().await;
    agent.run_cli_ok("status").await;
    let command_line = format!("join {} --name pve-2", create_join_token(&seed, "invite").await);
    let output = agent.run_cli_with_input(&command_line, "n\n", TERMINAL).await;
    assert_eq!(output.exit, Exit::Refused);
    let at = seed.node.addresses()[0].to_string();
    assert!(output.err.contains(&at) && output.err.contains("Join? [y/N]"), "{output:?}");
    assert_eq!(agent.run_cli("status --json").await.json()["datacenter"], json!(null));

    let output = agent.run_cli_with_input(&command_line, "y\n", TERMINAL).await;
    assert_eq!(output.exit, Exit::Done);
    assert!(
        output.err.contains("pve-2 joined lab through pve-1; the cluster now has 2 nodes"),
        "{output:?}"
    );
}

#[tokio::test]
async fn token_is_read_from_argument_stdin_or_file() {
    let seed = Agent::start_with_cluster().await;
    let agent = Agent::start().await;
    let token = create_join_token(&seed, "invite --uses any").await;
    let file = agent.folder().join("token");
    // Split the token over two lines, as a terminal would wrap it.
    std::fs::write(&file, format!("{}\n{}\n", &token[..9], &token[9..])).unwrap();
    let by_file = format!("join --file {} --name pve-7 --json", file.display());
    let output = agent.run_cli(&by_file).await;
    assert_eq!(output.json()["node"]["name"], "pve-7", "{output:?}");
    // The agent is now a member, so joining again with the same token only reconnects it to the
    // node that issued the token.
    let by_stdin =
        agent.run_cli_with_input("join -", &format!("{token}\n"), Terminal::default()).await;
    assert_eq!(by_stdin.exit, Exit::Done, "{by_stdin:?}");
    let nothing = agent.run_cli("join -").await;
    assert_eq!(nothing.exit, Exit::Usage, "{nothing:?}");
    let nobody = agent.run_cli_with_input("join", &format!("{token}\n"), Terminal::default()).await;
    assert_eq!(
        nobody.exit,
        Exit::Usage,
        "stdin is read where it is named, or a terminal: {nobody:?}"
    );
    let asked = agent.run_cli_with_input("join --yes", &format!("{token}\n"), TERMINAL).await;
    assert_eq!(asked.exit, Exit::Done, "{asked:?}");
    assert!(asked.err.starts_with("Paste the Join Information"), "{asked:?}");
}

#[tokio::test]
async fn revoked_token_is_rejected_with_the_reason() {
    let seed = Agent::start_with_cluster().await;
    let agent = Agent::start().await;
    let invitation = seed.run_cli("invite --json").await.json();
    seed.run_cli_ok(&format!("invite revoke {}", invitation["id"].as_str().unwrap())).await;
    let command_line = format!("join {} --name pve-2", invitation["token"].as_str().unwrap());
    let revoked = agent.run_cli(&command_line).await;
    assert_eq!(revoked.exit, Exit::Refused, "{revoked:?}");
    assert!(revoked.err.contains("revoked"), "{revoked:?}");
    let broken = agent.run_cli("join peerage1-other").await;
    assert_eq!(broken.exit, Exit::Usage, "{broken:?}");
}

#[tokio::test]
async fn a_token_without_its_secret_needs_the_password() {
    let seed = Agent::start_with_cluster().await;
    let invited = seed.run_cli("invite --no-secret --uses any").await;
    let token = invited.out.trim();
    let (_, password) = invited.err.split_once("it will ask for this password: ").expect("it");
    let password = password.lines().next().unwrap();
    assert!(!token.contains(password), "{invited:?}");
    let command_line = format!("join {token} --name pve-2");
    let without = Agent::start().await.run_cli(&command_line).await;
    assert_eq!(without.exit, Exit::Usage);
    assert!(without.err.contains("as a line on stdin"), "{without:?}");

    for (number, input) in [
        format!("{password}\n"),
        format!("\u{feff}{password}\r\n"),
        format!("{token}\n{password}\n"),
        format!("\u{feff}{token}\r\n\r\n# the password\r\n{password}\r\n"),
    ]
    .into_iter()
    .enumerate()
    {
        let given = if input.contains(token) { "-" } else { token };
        let command_line = format!("join {given} --name pve-1{number}");
        let joined = Agent::start()
            .await
            .run_cli_with_input(&command_line, &input, Terminal::default())
            .await;
        assert_eq!(joined.exit, Exit::Done, "{input:?}: {joined:?}");
    }
}

#[tokio::test]
async fn wrapped_token_is_read_until_complete() {
    let seed = Agent::start_with_cluster().await;
    let token = create_join_token(&seed, "invite --uses any").await;
    let wrapped = |end: &str| -> String {
        let lines = token.as_bytes().chunks(80).map(|line| String::from_utf8_lossy(line) + end);
        lines.collect()
    };
    for (number, input) in [
        wrapped("\n"),
        wrapped("\r\n"),
        format!("\u{feff}# from pve-2\r\n\r\n{}", wrapped("\r\n\r\n# and\r\n")),
        token.clone(),
    ]
    .into_iter()
    .enumerate()
    {
        let agent = Agent::start().await;
        let command_line = format!("join - --name pve-1{number}");
        let output = agent.run_cli_with_input(&command_line, &input, Terminal::default()).await;
        assert_eq!(output.exit, Exit::Done, "{input:?}: {output:?}");
        let file = agent.folder().join("token");
        std::fs::write(&file, &input).unwrap();
        let output = agent.run_cli(&format!("join --file {}", file.display())).await;
        assert_eq!(output.exit, Exit::Done, "{input:?}: {output:?}");
    }

    // On a terminal, the line after the token answers the confirmation prompt. If only part of the
    // token is pasted, an empty line cancels the command.
    let agent = Agent::start().await;
    let command_line = "join - --name pve-2";
    let output =
        agent.run_cli_with_input(command_line, &format!("{}y\n", wrapped("\n")), TERMINAL).await;
    assert_eq!(output.exit, Exit::Done, "{output:?}");
    let agent = Agent::start().await;
    let output =
        agent.run_cli_with_input(command_line, &format!("{}\n\ny\n", &token[..99]), TERMINAL).await;
    assert_ne!(output.exit, Exit::Done, "{output:?}");
    assert!(output.err.contains("paste the rest"), "{output:?}");
}

#[tokio::test]
async fn reconnect_reports_reached_and_missed_members() {
    let (agent, second) = Agent::start_pair().await;
    let third = agent.add_member("pve-3").await;
    second.wait_for_members(3, "alive").await;
    // The token lists as contact nodes the member that created it and the other live members, so it
    // includes pve-3.
    let token = create_join_token(&second, "invite").await;
    third.stop().await;
    let output = agent.run_cli(&format!("reconnect {token}")).await;
    assert_eq!(output.exit, Exit::Done, "{output:?}");
    let (met, missed) = output.err.split_once('\n').unwrap();
    assert_eq!(met, "reconnected to pve-2 of lab");
    assert!(missed.starts_with("peerage: not reached: pve-3"), "{output:?}");
    let by_stdin = agent
        .run_cli_with_input("reconnect - --json", &format!("{token}\n"), Terminal::default())
        .await;
    assert_eq!(by_stdin.json()["met"][0]["name"], "pve-2", "{by_stdin:?}");

    let foreign = Agent::start_with_cluster().await;
    let other = create_join_token(&foreign, "invite").await;
    assert_eq!(agent.run_cli(&format!("reconnect {other}")).await.exit, Exit::Refused);
    assert_eq!(agent.run_cli("reconnect").await.exit, Exit::Usage, "nobody can be asked");
}

async fn create_join_token(agent: &Agent, command_line: &str) -> String {
    agent.run_cli_ok(command_line).await.out.trim().to_owned()
}
