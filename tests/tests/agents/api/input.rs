//! What a user writes is taken as it was meant, or refused at once.

use std::fs;
use std::process::Command;

use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet, ProcessOutput, binary};
use serde_json::{Value, json};

fn cluster_of_one() -> Agent {
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    agent
}

fn apply(agent: &Agent, text: &str) -> ProcessOutput {
    agent.run_cli_with_stdin(&["settings", "apply", "-f", "-"], text)
}

/// Runs `settings set` with arguments that are separated by `|`.
fn set(agent: &Agent, arguments: &str) -> ProcessOutput {
    agent.run_cli(&Vec::from_iter(["settings", "set"].into_iter().chain(arguments.split(" | "))))
}

fn revealed(agent: &Agent, path: &str) -> Value {
    agent.run_cli(&["settings", "get", path, "--reveal", "--json"]).assert_exit(0).json()["fields"]
        .take()
}

/// Runs a shell line in the agent's directory, in which `p` is the CLI.
fn shell(agent: &Agent, line: &str) -> ProcessOutput {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("p() {{ \"$0\" --socket {:?} \"$@\"; }}; {line}", agent.socket()));
    ProcessOutput::run(
        shell.arg(binary::peerage_binary()).current_dir(agent.temp_file_path("")),
        "",
    )
}

#[test]
fn literals_in_files_keep_their_meaning() {
    let agent = cluster_of_one();
    apply(&agent, "['templates/one']\ntext = 'x'\nfile = '/etc/a'\nmode = 0o640\nwait = 0x10")
        .assert_exit(0);
    apply(
        &agent,
        "templates/two: {text: x, file: /etc/b, mode: 0o640}\ncredentials/db: {value: 0x1F}",
    )
    .assert_exit(0);
    assert_eq!(agent.document_fields("templates/one")["mode"], "0640");
    assert_eq!(agent.document_fields("templates/one")["wait"], 16);
    assert_eq!(agent.document_fields("templates/two")["mode"], "0640");
    assert_eq!(revealed(&agent, "credentials/db")["value"], "0x1F");
    apply(&agent, r#"{"templates/two": {"mode": 416}}"#)
        .assert_exit(2)
        .assert_stderr_contains(&["\"0640\""]);
    apply(&agent, "a/b: {token: !secret db_pw}")
        .assert_exit(2)
        .assert_stderr_contains(&["line 1", "!secret"]);
    apply(&agent, r#"{"custom/p": {"json_schema": {"properties": {"v": {"enum": [1]}}}}, "custom/p/x": {"v": 1.0}}"#).assert_exit(0);
}

#[test]
fn time_without_a_zone_is_local() {
    let agent = cluster_of_one();
    agent.set_fields("a/b", json!({"x": 1}));
    let list_at = |zone: &str| {
        // An hour from now in UTC is long past in a zone that is five hours ahead.
        shell(
            &agent,
            &format!(
                "at=$(date -u -d '1 hour' '+%F %T'); export TZ={zone}; p settings list --at \"$at\""
            ),
        )
    };
    assert!(list_at("UTC0").assert_exit(0).stdout.contains("a/b"));
    let ahead = list_at("PKT-5");
    ahead.assert_stderr_contains(&["local time (UTC+05:00)"]);
    assert!(!ahead.stdout.contains("a/b"), "{}", ahead.stdout);
}

#[test]
fn expiry_may_be_a_date_and_a_name_may_have_spaces_around_it() {
    let agent = cluster_of_one();
    let add = "day=$(date -d '30 days' +%F); export TZ=PKT-5; p user add ' bob ' --expires \"$day 12:00\"";
    let added = shell(&agent, &format!("{add} && p user show 'bob ' --json")).assert_exit(0);
    added.assert_stderr_contains(&["local time (UTC+05:00)"]);
    assert!(added.stdout.contains("T07:0") || added.stdout.contains("T06:59"), "{}", added.stdout);
    agent
        .run_cli(&["user", "set", "bob", "--expires", "2001-01-01"])
        .assert_exit(2)
        .assert_stderr_contains(&["has passed"]);
}

#[test]
fn prune_keeps_what_subdirectories_define() {
    let agent = cluster_of_one();
    agent.set_fields("web/b", json!({"x": 0}));
    agent.set_fields("web/c", json!({"x": 0}));
    let files = "mkdir -p d/sub d/.git && echo 'web/a: {x: 1}' >d/a.yaml && echo 'web/b: {x: 1}' >d/sub/b.yaml \
                 && echo 'not: settings' >d/.git/c.yaml && ln -s .. d/sub/loop";
    shell(&agent, &format!("{files} && p settings apply -f d --prune web")).assert_exit(0);
    assert_eq!(agent.document_fields("web/b"), json!({"x": 1}));
    assert_eq!(agent.document_fields("web/c"), Value::Null);
}

#[test]
fn ordinary_spellings_are_stored_in_canonical_form() {
    let agent = cluster_of_one();
    for (arguments, expected) in [
        (
            "time | disable=yes | servers=a.example  [::1] | zone=europe/zurich",
            json!({"disable": true, "servers": ["a.example", "::1"], "zone": "Europe/Zurich"}),
        ),
        (
            r#"hosts | entries={"git.example.org git": "10.0.0.9", "drucker-büro": ["10.0.0.7"]}"#,
            json!({"entries": {"git": ["10.0.0.9"], "git.example.org": ["10.0.0.9"], "xn--drucker-bro-1hb": ["10.0.0.7"]}}),
        ),
        (
            "storage/nas | type=CIFS | server= nas  | path=/mnt/nas  | share=R&D (old) | username= bob | disable=1 | prune-backups=keep-last=3",
            json!({"type": "cifs", "server": "nas", "path": "/mnt/nas", "share": "R&D (old)", "username": "bob", "disable": true, "prune-backups": {"keep-last": 3}}),
        ),
        (
            "notify/mail | type=sendmail | mailto=a@x.example;Bo B <b@x.example> | from-address=Ops <o@x.example>",
            json!({"type": "sendmail", "mailto": ["a@x.example", "b@x.example"], "from-address": "o@x.example", "author": "Ops"}),
        ),
        (
            r#"notify/hook | type=webhook | method=POST | url=https://x.example/{{ title }} | body={"t": {{ title|tojson }}}"#,
            json!({"type": "webhook", "method": "post", "url": "https://x.example/{{title}}", "body": r#"{"t": {{ title|tojson }}}"#}),
        ),
        (
            "notify/rule | type=matcher | target=mail | match-field=exact:kind=down,alive | disable=on",
            json!({"type": "matcher", "target": ["mail"], "match-field": ["exact:kind=down,alive"], "disable": true}),
        ),
        (
            "certs/www | type=internal | names=bücher.example | lifetime=90 days | disable=on",
            json!({"type": "internal", "names": ["xn--bcher-kva.example"], "lifetime": 7_776_000, "disable": true}),
        ),
    ] {
        set(&agent, arguments).assert_exit(0);
        assert_eq!(agent.document_fields(arguments.split(' ').next().unwrap()), expected);
    }
    agent.run_cli(&["invite", "--ttl", "1 week"]).assert_exit(0);
}

#[test]
fn unusable_values_are_refused_at_the_write() {
    let agent = cluster_of_one();
    set(&agent, "notify/mail | type=sendmail | mailto=a@x.example").assert_exit(0);
    set(
        &agent,
        r#"notify/web | type=webhook | method=get | url=http://x.example | secret={"key": "a"}"#,
    )
    .assert_exit(0);
    set(&agent, "notify/web | url=http://x.example/{{ secrets.key }}").assert_exit(0);
    let before = agent.documents();
    let cut_off = "certificates=-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----";
    for (arguments, expected) in [
        ("time | zone=Europe/Zuerich", "did you mean Europe/Zurich"),
        ("options | mac_prefix=BC:ZZ:QQ", "hexadecimal"),
        ("network/eth0 | type=eth | cidr6=10.0.0.5/24", "must be IPv6"),
        ("network/eth0 | type=eth | gateway=fd00::1", "must be IPv4"),
        (
            "notify/rule | type=matcher | target=mail | match-field=exact:kind=dwon",
            "did you mean down",
        ),
        ("notify/rule | type=matcher | target=mail | match-field=exact:host=a", "no field host"),
        (
            "notify/hook | type=webhook | method=post | url=http://x.example | body={{ titel }}",
            "unknown value titel",
        ),
        (r"storage/smb | type=cifs | server=nas | path=/mnt/a | share=\\nas\share", "share alone"),
        ("storage/nas | type=nfs | server=nas | path=/mnt/a | export=/a | options=suid", "suid"),
        (r#"hosts | entries={"a/b": ["10.0.0.1"]}"#, "DNS name"),
        (&format!("trust/corp | {cut_off}"), "truncated"),
        ("templates/app | file=/etc/a | text=a\n{% if x %}", "line 2 of text"),
        ("templates/app | file=/etc/a | text=a | secrets=app | mode=0644", "use 0600"),
        ("notify/web | body={{ secrets.kye }}", "unknown value secrets.kye"),
        ("hooks/app | run=reload | nodes=", "nodes is empty"),
    ] {
        set(&agent, arguments).assert_exit(2).assert_stderr_contains(&[expected]);
    }
    apply(&agent, "templates/app: {file: /etc/a, text: '{{ a'}").assert_exit(2);
    assert_eq!(agent.documents(), before);
}

#[test]
fn certificate_may_follow_a_bom_and_text() {
    let agent = cluster_of_one();
    let pem = rcgen::generate_simple_self_signed(["corp".to_owned()]).unwrap().cert.pem();
    let file = format!("\u{feff}# Corp Root CA\n{pem}\n").replace('\n', "\r\n");
    agent
        .run_cli_with_stdin(&["settings", "set", "trust/corp", "certificates=-"], &file)
        .assert_exit(0);
    assert_eq!(agent.document_fields("trust/corp")["certificates"], pem);
}

#[test]
fn only_passwords_lose_their_final_newline() {
    let agent = cluster_of_one();
    for (arguments, field, expected) in [
        ("notify/mail type=smtp server=mx mailto=a@x.example", "password", " pw "),
        ("credentials/db", "value", " pw \n"),
        ("--secret app/db", "password", " pw \n"),
    ] {
        shell(&agent, &format!("echo ' pw ' | p settings set {arguments} {field}=-"))
            .assert_exit(0);
        let path = arguments.split(' ').find(|word| word.contains('/')).unwrap();
        assert_eq!(revealed(&agent, path)[field], expected, "{path}");
    }
}

#[test]
fn reference_to_a_replaced_node_is_reported_until_it_is_written_again() {
    let mut fleet = Fleet::create(2);
    set(&fleet[0], "credentials/db | value=x | nodes=pve-2").assert_exit(0);
    fleet[1].kill();
    until("it is down", LATER, || fleet[0].member_state("pve-2"), |state| state == "down");
    let (successor, token) = (Agent::start("pve-2"), fleet[0].create_join_token(json!({})));
    successor.run_cli(&["join", &token, "--replace", "--yes"]).assert_exit(0);
    fleet[0].run_cli(&["node", "show", "pve-2"]).assert_exit(0);

    let status = || fleet[0].run_cli(&["settings", "status", "credentials/db"]).stdout;
    assert!(
        status().contains("no longer a member; another node now has that name"),
        "{}",
        status()
    );
    set(&fleet[0], "credentials/db | nodes=pve-2").assert_exit(0);
    until("both nodes have it", LATER, status, |status| !status.contains("no longer a member"));
}

#[test]
fn backup_travels_through_pipes() {
    let (agent, other) = (cluster_of_one(), Agent::start("pve-2"));
    agent.set_fields("a/b", json!({"x": 1}));
    let listed =
        shell(&agent, "p backup - | p settings list --in - && ! test -e ./-").assert_exit(0);
    assert!(listed.stdout.contains("a/b"), "{}", listed.stdout);
    shell(&agent, "echo junk | p restore -").assert_stderr_contains(&["stdin"]);
    let restore = format!("\"$0\" --socket {:?} restore /dev/stdin", other.socket());
    shell(&agent, &format!("p backup /dev/stdout | {restore}")).assert_exit(0);
    assert_eq!(other.document_fields("a/b"), json!({"x": 1}));
}

#[test]
fn each_export_format_is_applied_without_a_change() {
    let agent = cluster_of_one();
    agent.set_fields(
        "a/b",
        json!({"zip": "01234", "no": "no", "f": 1.5, "text": "a\n b\n", "l": [{"k": 1}]}),
    );
    agent.set_fields("credentials/db", json!({"value": "x", "nodes": ["pve-1"]}));
    agent.set_fields("templates/app", json!({"text": "x", "file": "/etc/a", "mode": "0640"}));
    for format in ["json", "toml", "yaml"] {
        let exported = agent.run_cli(&["settings", "export", "--format", format]).assert_exit(0);
        apply(&agent, &exported.stdout)
            .assert_exit(0)
            .assert_stderr_contains(&["nothing to change: 3"]);
    }
}

#[test]
fn oversized_input_is_refused_within_a_memory_limit() {
    let agent = cluster_of_one();
    fs::write(
        agent.temp_file_path("big.toml"),
        format!("['t/x']\na=[{}1]", "1,".repeat(10_000_000)),
    )
    .unwrap();
    for (line, expected) in [
        ("p settings apply -f big.toml", "it is too large"),
        ("p settings apply -f - </dev/zero", "stdin is larger than"),
        ("p settings set a/b c=- </dev/zero", "has more than"),
        ("p settings set a/b c=@/dev/zero", "has more than"),
        ("p join - </dev/zero", "has more than"),
    ] {
        shell(&agent, &format!("ulimit -v 2000000; {line}")).assert_stderr_contains(&[expected]);
    }
}

#[test]
fn diff_escapes_control_characters() {
    let agent = cluster_of_one();
    let file = r#"{"app/x": {"note": "a\nb\u202e\u009b2J", "list": ["\u202e"]}}"#;
    let diff =
        agent.run_cli_with_stdin(&["settings", "diff", "-f", "-"], file).assert_exit(0).stdout;
    assert!(diff.is_ascii() && diff.contains(r"\u202e\u009b"), "{diff:?}");
}

#[test]
fn config_show_agrees_with_the_agent() {
    let agent = Agent::start("pve-1");
    let show = |text: &str| {
        shell(&agent, &format!("echo '{text}' >c.toml; p config show --config c.toml"))
    };
    let shown = show("connections = 20").assert_exit(0).stdout;
    assert!(
        shown.lines().any(|line| line.starts_with("connections") && line.contains(" 20 ")),
        "{shown}"
    );
    show("log = \"warning\"")
        .assert_exit(2)
        .assert_stderr_contains(&["\"warning\" is not a log level"]);
}
