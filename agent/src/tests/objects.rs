//! Tests of the verbs that the CLI's objects share, and of its hints for habits from other tools.

use peerage_api::Exit;
use peerage_cli::Terminal;

use super::agent::Agent;
use super::commands::TERMINAL;

/// A command that adds each kind of object, with its noun and name.
const OBJECTS: [(&str, &str, &str); 7] = [
    ("user", "ada", ""),
    ("group", "list", ""),
    ("role", "Viewer", " settings.audit"),
    ("token", "ci", " --user ada"),
    ("storage", "nas1", " type=nfs server=nas.invalid export=/srv disable=true"),
    ("network", "vmbr9", " type=bridge disable=true"),
    ("notification", "ops", " type=sendmail mailto=ops@example.org disable=true"),
];

#[tokio::test]
async fn every_object_is_added_listed_shown_and_removed_alike() {
    let agent = Agent::start_with_cluster().await;
    for (noun, name, more) in OBJECTS {
        let missing = agent.run_cli(&format!("{noun} show {name}")).await;
        assert_eq!(missing.exit, Exit::NotFound, "{missing:?}");
        assert!(missing.err.contains(&format!("peerage {noun} list")), "{missing:?}");
        agent.run_cli_ok(&format!("{noun} add {name}{more}")).await;
        let again = agent.run_cli(&format!("{noun} add {name}{more}")).await;
        assert!(again.exit == Exit::Refused && again.err.contains("already"), "{again:?}");
        assert!(agent.run_cli_ok(&format!("{noun} ls --json")).await.out.contains(name), "{noun}");
        assert!(agent.run_cli_ok(&format!("{noun} show {name} --json")).await.json().is_object());
    }
    let networks = agent.run_cli_ok("network list").await.out;
    assert!(networks.ends_with("vmbr9  bridge  disable=true\n"), "{networks}");
    let kept = agent.run_cli_with_input("settings rm storage/nas1", "n\n", TERMINAL).await;
    assert_eq!(kept.exit, Exit::Refused, "{kept:?}");
    agent.run_cli_ok("storage set nas1 comment=/other").await;
    assert!(agent.run_cli_ok("storage show storage/nas1").await.out.contains("/other"));
    assert_eq!(agent.run_cli("storage set nas2 comment=/other").await.exit, Exit::NotFound);

    for (at, (noun, name, _)) in OBJECTS.into_iter().rev().enumerate() {
        let remove = format!("{noun} rm {name}");
        // An empty input is the end of the file, which must not count as consent.
        for answer in ["n\n", ""] {
            let kept = agent.run_cli_with_input(&remove, answer, TERMINAL).await;
            assert_eq!((kept.exit, &*kept.out), (Exit::Refused, ""), "{kept:?}");
            assert!(kept.err.contains(name) && kept.err.contains("[y/N]"), "{kept:?}");
        }
        let removed = match at % 3 {
            0 => agent.run_cli_with_input(&remove, "y\n", TERMINAL).await,
            1 => agent.run_cli_with_input(&format!("{remove} -y"), "", TERMINAL).await,
            // Piped data is not an answer.
            _ => {
                agent
                    .run_cli_with_input(&remove, "n\n", Terminal { input: false, ..TERMINAL })
                    .await
            }
        };
        assert!(removed.exit == Exit::Done && !removed.err.contains("written"), "{removed:?}");
        assert_eq!(agent.run_cli(&format!("{noun} show {name}")).await.exit, Exit::NotFound);
    }
}

#[tokio::test]
async fn grants_and_tokens_take_their_arguments_like_pveum() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("user add ada").await;
    let grant = agent.run_cli_ok("grant add /nodes --user ada --role Auditor --json").await.json();
    assert_eq!((&grant["to"], &grant["path"]), (&"user:ada".into(), &"/nodes".into()));
    let shown =
        agent.run_cli_ok(&format!("grant show {}", &grant["id"].as_str().unwrap()[..8])).await;
    assert!(shown.out.contains("Auditor"), "{shown:?}");
    for wrong in ["token add ci", "token add ada ci --user ada"] {
        assert_eq!(agent.run_cli(wrong).await.exit, Exit::Usage, "{wrong}");
    }
    agent.run_cli_ok("token add ada ci").await;
    assert_eq!(agent.run_cli("token remove bob ci").await.exit, Exit::NotFound);
    agent.run_cli_ok("token remove ada ci").await;
    let id = agent.run_cli_ok("invite --json").await.json()["id"].clone();
    let invite = agent.run_cli_ok(&format!("invite show {} --json", id.as_str().unwrap())).await;
    assert_eq!(invite.json()["id"], id);
}

#[tokio::test]
async fn node_commands_list_show_rename_and_remove() {
    let (first, _second) = Agent::start_pair().await;
    let names = async |line: &str| {
        let members = first.run_cli_ok(line).await.json();
        Vec::from_iter(members.as_array().unwrap().iter().map(|member| member["name"].clone()))
    };
    assert_eq!(names("node list --json").await, names("members --json").await);
    first.run_cli_ok("node rename pve-2 db").await;
    assert_eq!(first.run_cli_ok("node show DB --json").await.json()["name"], "db");
    assert!(first.run_cli_ok("node add").await.out.starts_with("peerage1-"));
    assert!(first.run_cli_ok("task list").await.out.contains("db"));
    assert_eq!(first.run_cli_ok("guest list --json").await.out.trim(), "[]");
    let kept = first.run_cli_with_input("node remove db", "n\n", TERMINAL).await;
    assert_eq!(kept.exit, Exit::Refused, "{kept:?}");
}

#[tokio::test]
async fn verb_in_place_of_an_argument_and_misspelt_section_get_a_hint() {
    let agent = Agent::start_with_cluster().await;
    for (line, hint) in [
        ("updates list", "`peerage updates`"),
        ("links show", "`peerage links`"),
        ("rollout list --dry-run", "`peerage rollout status`"),
        ("settings set storages/nas server=a", "did you mean storage/nas?"),
    ] {
        let output = agent.run_cli(line).await;
        assert!(output.err.contains(hint), "{output:?}");
    }
    assert_eq!(agent.run_cli_ok("guest list list --json").await.err, "");
    assert!(!agent.run_cli_ok("settings set app/nas a=1").await.err.contains("did you mean"));
}
