//! Encrypted backups: what they bring back, what they must not contain, and their errors.

use std::fs;
use std::path::{Path, PathBuf};

use peerage_base::age;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet, ProcessOutput};
use serde_json::{Value, json};

const PASSPHRASE: &str = "violet tram under cheese";
const USAGE: i32 = 2;
const REFUSED: i32 = 4;

/// Runs a command whose last argument is `file`, with the passphrase on stdin.
fn run_with(agent: &Agent, words: &str, file: &Path, passphrase: &str) -> ProcessOutput {
    let mut args = Vec::from_iter(words.split(' '));
    args.extend([file.to_str().unwrap(), "--passphrase-stdin"]);
    agent.run_cli_with_stdin(&args, &format!("{passphrase}\n"))
}

fn run(agent: &Agent, words: &str) -> ProcessOutput {
    agent.run_cli(&Vec::from_iter(words.split(' ')))
}

fn back_up(agent: &Agent) -> (PathBuf, ProcessOutput) {
    let file = agent.temp_file_path("lab.age");
    let output = run_with(agent, "backup --force", &file, PASSPHRASE).assert_exit(0);
    (file, output)
}

fn decrypt(file: &Path) -> Vec<u8> {
    let mut plain = Vec::new();
    age::decrypt(PASSPHRASE, fs::File::open(file).unwrap(), &mut plain).unwrap();
    plain
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Returns the files below `folder` that contain `text`.
fn files_with(folder: &Path, text: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let matches = |path: PathBuf| match path.is_dir() {
        true => files_with(&path, text),
        false => {
            Vec::from_iter(fs::read(&path).is_ok_and(|it| contains(&it, text)).then_some(path))
        }
    };
    paths.flat_map(matches).collect()
}

/// Imports a certificate, and returns its private key.
fn import_certificate(agent: &Agent, name: &str, fields: Value) -> String {
    let generated = rcgen::generate_simple_self_signed(["shop.example.org".to_owned()]).unwrap();
    let key = generated.signing_key.serialize_pem();
    let request = json!({"chain": generated.cert.pem(), "key": key, "fields": fields});
    agent.client().post(&format!("certs/{name}/import"), &request).unwrap();
    key
}

fn cluster_with_a_secret() -> Agent {
    let agent = Agent::start("pve-1");
    agent.create_cluster("lab");
    run(&agent, "settings set app/db password=hunter2-db --secret").assert_exit(0);
    agent
}

fn pending_approvals(agent: &Agent) -> Vec<Value> {
    let pending = agent.client().get("approvals").unwrap();
    pending.as_array().unwrap().iter().map(|it| it["path"].clone()).collect()
}

#[test]
fn restore_brings_back_secrets_keys_the_ca_and_approvals() {
    let mut fleet = Fleet::create(2);
    run(&fleet[0], "settings set app/db password=hunter2-db --secret").assert_exit(0);
    run(&fleet[0], "ca init").assert_exit(0);
    let cert_key = import_certificate(&fleet[0], "shop", json!({"shape": "shared"}));
    import_certificate(&fleet[0], "own", json!({"shape": "node"}));
    let pbs = json!({"type": "pbs", "server": "127.0.0.1", "datastore": "a", "password": "pbs-1"});
    fleet[0].set_fields("storage/approved", pbs.clone());
    fleet[0].set_fields("storage/merged", pbs);
    let reveal = |agent: &Agent, what: &str| run(agent, &format!("settings get {what} --reveal"));
    until("it has the key", LATER, || reveal(&fleet[1], "storage/merged").code, |it| *it == 0);
    // Nobody has approved the combination of a password and a port that are set concurrently.
    fleet[1].stop();
    fleet[0].set_fields("storage/merged", json!({"password": "pbs-2"}));
    fleet[0].stop();
    fleet[1].restart();
    fleet[1].set_fields("storage/merged", json!({"port": 8008}));
    fleet[0].restart();
    until("it is pending", LATER, || pending_approvals(&fleet[0]), |it| *it == ["storage/merged"]);

    let (file, made) = back_up(&fleet[0]);

    made.assert_stderr_contains(&["certs/own: the imported certificate of pve-1"]);
    assert!(!made.stderr.contains("certs/shop"), "{made:?}");
    assert!(!contains(&fs::read(&file).unwrap(), "app/db"));
    let key_file = fs::read_to_string(fleet[0].data().join("node.key")).unwrap();
    let seed = key_file.lines().find_map(|line| line.strip_prefix("seed ")).unwrap();
    assert!(!contains(&decrypt(&file), seed));
    assert!(files_with(fleet[0].data(), PASSPHRASE).is_empty());
    assert!(!fleet[0].log_tail().contains(PASSPHRASE));
    assert!(run(&fleet[0], "task list --json").stdout.contains("cluster.backup"));

    let new = Agent::start("new-1");
    let report = run_with(&new, "restore --json", &file, PASSPHRASE).assert_exit(0).json();

    assert_eq!(report["backup"]["identity"], false);
    let left_out = report["left_out"].as_array().unwrap();
    assert!(
        left_out.iter().all(|it| it.to_string().contains("certs/own")) && !left_out.is_empty(),
        "{report}"
    );
    assert_eq!(pending_approvals(&new), ["storage/merged"]);
    assert!(files_with(new.data(), "hunter2-db").is_empty());
    let second = Agent::start("new-2");
    second.join(&new.create_join_token(json!({}))).unwrap();
    for what in ["app/db password", "storage/approved password", "ca key"] {
        let old = reveal(&fleet[0], what).assert_exit(0).stdout;
        until("it is decrypted", LATER, || reveal(&second, what).stdout, |it| *it == old);
    }
    assert_eq!(run(&second, "ca export").stdout, run(&fleet[0], "ca export").stdout);
    let certificate =
        |name: &str| second.client().get(&format!("certs/{name}")).unwrap_or_default();
    let is_valid = |cert: &Value| cert["state"] == "valid";
    until("the restored CA signs", LATER, || certificate("pages"), is_valid);
    let has_key = || contains(&decrypt(&back_up(&second).0), cert_key.lines().nth(1).unwrap());
    until("the key is shared with the new member", LATER, has_key, |it| *it);
}

#[test]
fn encrypted_backup_is_read_offline_and_its_errors_say_what_to_do() {
    let agent = cluster_with_a_secret();
    let (file, _) = back_up(&agent);
    let name = file.to_str().unwrap();

    let got = run_with(&agent, "settings get app/db password --reveal --in", &file, PASSPHRASE);
    assert_eq!(got.assert_exit(0).stdout, "hunter2-db\n");
    let dry_run = run_with(&agent, "restore --dry-run --json", &file, PASSPHRASE);
    assert_eq!(dry_run.assert_exit(0).json()["documents"], 1);

    let restore = |file: &Path, passphrase| run_with(&agent, "restore", file, passphrase);
    restore(&file, "other").assert_exit(REFUSED).assert_stderr_contains(&["passphrase is wrong"]);
    restore(&file, "").assert_exit(USAGE).assert_stderr_contains(&["passphrase is empty"]);
    restore(Path::new("-"), PASSPHRASE).assert_exit(USAGE).assert_stderr_contains(&["both"]);
    for words in ["restore", "settings list --in", "settings history app/db --in"] {
        run(&agent, &format!("{words} {name}"))
            .assert_exit(USAGE)
            .assert_stderr_contains(&["is encrypted", "--passphrase-stdin"]);
    }
    let (bytes, other) = (fs::read(&file).unwrap(), agent.temp_file_path("other.age"));
    fs::write(&other, &bytes[..bytes.len() - 1]).unwrap();
    restore(&other, PASSPHRASE).assert_exit(REFUSED).assert_stderr_contains(&["truncated"]);
    fs::remove_file(&other).unwrap();
    run_with(&agent, "backup", &other, "").assert_exit(USAGE).assert_stderr_contains(&["empty"]);
    run_with(&agent, "backup --with-identity", &other, PASSPHRASE).assert_exit(USAGE);
    assert!(!other.exists());

    let part = data_encoding::BASE64.encode(&bytes);
    let uploaded = Agent::start("new-1").client().post("restore", &json!({"part": part}));
    uploaded.unwrap_err().assert_contains(&["it is encrypted", "age --decrypt"]);
}

#[cfg(feature = "system")]
mod system {
    use std::process::Command;

    use peerage_tests::skip::require_programs;

    use super::*;

    /// Runs a shell command on a terminal, and types the passphrase at each of its prompts.
    fn run_on_terminal(command: &str, prompts: usize, typescript: &Path) -> String {
        let script = format!(
            r#"for n in $(seq {prompts}); do
                   until [ "$(sed 1d "$2" | grep -ci 'passphrase.*: ')" -ge $n ]; do
                       [ $((waited += 1)) -lt 600 ] || exit; sleep 0.1
                   done
                   sleep 0.3; echo '{PASSPHRASE}'
               done | script --quiet --flush --return --command "$1" "$2""#
        );
        fs::write(typescript, "").unwrap();
        let mut shell = Command::new("bash");
        shell.args(["-c", &script, "-", command]).arg(typescript);
        ProcessOutput::run(&mut shell, "").assert_exit(0).stdout
    }

    #[test]
    fn backup_on_a_terminal_asks_for_a_passphrase_and_has_the_secrets() {
        require_programs(&["script"]);
        let agent = cluster_with_a_secret();
        let [backup, typescript] = ["backup", "typescript"].map(|name| agent.temp_file_path(name));
        let peerage = agent.cli_command(&[]).get_program().to_owned();

        let socket = agent.socket();
        run_on_terminal(
            &format!("{peerage:?} --socket {socket:?} backup {backup:?}"),
            2,
            &typescript,
        );
        assert!(String::from_utf8_lossy(&decrypt(&backup)).contains("hunter2-db"));

        let scripted = agent.temp_file_path("scripted");
        let output = agent.run_cli(&["backup", scripted.to_str().unwrap()]).assert_exit(0);
        output.assert_stderr_contains(&["would leave out", "app/db"]);
    }

    #[test]
    fn age_program_and_peerage_read_each_others_files() {
        require_programs(&["age", "script"]);
        let agent = cluster_with_a_secret();
        agent.set_fields("several/chunks", json!({"text": "x".repeat(200_000)}));
        let (ours, _) = back_up(&agent);
        let [plain, theirs, typescript] =
            ["plain", "theirs.age", "typescript"].map(|name| agent.temp_file_path(name));
        let peerage = agent.cli_command(&[]).get_program().to_owned();

        run_on_terminal(&format!("age --decrypt -o {plain:?} {ours:?}"), 1, &typescript);
        run_on_terminal(&format!("age --passphrase -o {theirs:?} {plain:?}"), 2, &typescript);
        let get = format!("{peerage:?} settings get app/db password --reveal --in {theirs:?}");
        let shown = run_on_terminal(&get, 1, &typescript);

        assert!(fs::read(&plain).unwrap() == decrypt(&ours));
        assert!(shown.contains("hunter2-db") && !shown.contains(PASSPHRASE), "{shown}");
    }
}
