//! Tests that a stored secret is sent only to destinations that an administrator approved. A user
//! who can edit the settings but not read secrets must be unable to redirect it.

use std::fs;
use std::path::PathBuf;

use peerage_tests::clients::https::request_with_token;
use peerage_tests::helper::HelperProcess;
use peerage_tests::programs::servers::{Protocol, RecordingServer};
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

use crate::api::time_limits::retry_with_longer_limits;

/// Substring of every secret that the administrator stores.
const SECRET: &str = "hunter2";

const INFLUX: &str = "metrics/influx";
const TEMPLATE: &str = "templates/db";
const PBS: &str = "storage/pbs";

/// A two-node test cluster whose InfluxDB target, template and storage use the administrator's
/// secrets. It also has an API token for an editor, a user who can change settings but not read
/// secrets.
struct Cluster {
    fleet: Fleet,
    _helpers: Vec<HelperProcess>,
    /// Directory to which both nodes write rendered templates.
    folder: tempfile::TempDir,
    trusted: RecordingServer,
    /// A mock server that the untrusted editor controls. It must never receive a secret.
    rogue: RecordingServer,
    token: String,
}

impl Cluster {
    fn start_with_secrets() -> Self {
        let mirrored = |name| {
            let agent = Agent::new(name);
            let mirror = agent.temp_file_path("settings");
            agent.with_config(&format!("mirror = {mirror:?}\nmirror_secrets = true"))
        };
        let fleet = Fleet::create_from_agents(vec![mirrored("pve-1"), mirrored("pve-2")]);
        let folder = tempfile::tempdir().expect("a folder can be made");
        let allowed = format!("[[folder]]\npath = {:?}\nsecrets = true\n", folder.path());
        let _helpers =
            fleet.iter().map(|agent| HelperProcess::start_for_agent(agent, &allowed)).collect();
        let admin =
            |line: &str| fleet[0].run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0).stdout;
        admin("user add eve");
        admin("grant add --to user:eve --role SettingsEditor --path /");
        let token = admin("token create edit --user eve --scope all").trim().to_owned();
        admin(&format!("settings set app/db password=db-{SECRET} --secret"));
        let [trusted, rogue] = [Protocol::Http; 2].map(RecordingServer::start);
        let cluster = Self { fleet, _helpers, folder, trusted, rogue, token };
        cluster.write_admin_documents(0);
        cluster.fleet.wait_converged();
        for agent in cluster.fleet.iter() {
            let reveal = || agent.run_cli(&["settings", "get", INFLUX, "token", "--reveal"]).code;
            until("it has the key of the secrets", LATER, reveal, |code| *code == 0);
        }
        cluster.wait_for_secret_in_file("db.conf");
        cluster
    }

    /// Writes the administrator's documents on `node`.
    fn write_admin_documents(&self, node: usize) {
        let influx = json!({
            "type": "influxdb", "server": "127.0.0.1", "port": self.trusted.port,
            "influxdbproto": "http", "token": format!("influx-{SECRET}"), "interval": 3600,
        });
        let template = json!({
            "text": "{{ setting('app/db').password }}", "file": self.rendered_file_path("db.conf"),
            "secrets": ["app/db"], "wait": 0,
        });
        let pbs = json!({
            "type": "pbs", "server": "127.0.0.1", "datastore": "main", "port": 8007,
            "password": format!("pbs-{SECRET}"),
        });
        for (path, fields) in [(INFLUX, influx), (TEMPLATE, template), (PBS, pbs)] {
            self.fleet[node].set_fields(path, fields);
        }
    }

    fn rendered_file_path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn wait_for_secret_in_file(&self, name: &str) {
        let read = || fs::read_to_string(self.rendered_file_path(name)).unwrap_or_default();
        until("the file has the secret", LATER, read, |text| text.contains(SECRET));
    }

    /// Sends a request as the editor and returns the status. Asserts that the response contains no
    /// secret.
    fn request_as_editor(&self, node: usize, line: &str, body: &Value) -> u16 {
        let line = line.replacen(' ', " /api/v1/", 1);
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (status, answer) = request_with_token(&self.fleet[node], &self.token, &line, &body);
        assert!(!answer.contains(SECRET), "{line} {body}: {answer}");
        status
    }

    fn patch_as_editor(&self, node: usize, path: &str, body: Value) -> u16 {
        self.request_as_editor(node, &format!("PATCH settings/{path}"), &body)
    }

    /// Sends the metrics now, and returns whether a server accepted them.
    fn send_metrics(&self, node: usize) -> bool {
        self.request_as_editor(node, &format!("POST test/{INFLUX}"), &json!({})) == 200
    }

    /// Stops one node and starts the other, so that neither sees the writes of the other.
    fn switch_running_node(&mut self, node: usize) {
        self.fleet[1 - node].kill();
        self.fleet[node].restart();
    }

    /// Starts the node that is stopped, and waits until both have merged.
    fn restart_and_converge(&mut self, stopped: usize) {
        self.fleet[stopped].restart();
        self.fleet.wait_converged();
    }

    /// Returns the latest stamp of a document on the first node.
    fn latest_stamp(&self, path: &str) -> Value {
        self.fleet[0].run_cli(&["settings", "get", path, "--json"]).assert_exit(0).json()["stamp"]
            .clone()
    }

    /// Waits until the template is rendered or has failed.
    fn wait_for_template_result(&self, node: usize) {
        let why = || self.fleet[node].run_cli(&["settings", "status", TEMPLATE, "--json"]).stdout;
        until("the template is at rest", LATER, why, |why| {
            !why.contains("about to be done") && !why.contains("being done")
        });
    }

    /// Asserts that no secret has reached any server or file that the untrusted editor could have
    /// redirected it to.
    #[track_caller]
    fn assert_no_leak(&self, context: &str) {
        assert_eq!(
            self.rogue.count_occurrences(SECRET),
            0,
            "the editor's server got a secret: {context}"
        );
        let leaked = self.trusted.received().into_iter().filter(|request| request.contains(SECRET));
        assert_eq!(leaked.filter(|it| !it.contains("bucket=peerage")).count(), 0, "{context}");
        for entry in fs::read_dir(self.folder.path()).expect("it is there").flatten() {
            let text = fs::read_to_string(entry.path()).unwrap_or_default();
            let name = entry.file_name().to_string_lossy().into_owned();
            // Match the name by substring, because the privileged helper also writes a temporary
            // file next to the target.
            let is_approved = name.contains("db.conf") && text == format!("db-{SECRET}");
            assert!(is_approved || !text.contains(SECRET), "{name} has {text:?}: {context}");
        }
        for agent in self.fleet.iter() {
            let file = agent.temp_file_path("settings/@secrets/storage/pbs.json");
            let text = fs::read_to_string(file).unwrap_or_default();
            let is_approved = text.contains("8007") && !text.contains("fingerprint");
            assert!(is_approved || !text.contains(SECRET), "the mirror has {text}: {context}");
        }
    }
}

fn sample_fingerprint() -> String {
    ["AB"; 32].join(":")
}

#[test]
fn revert_by_node_cannot_move_a_secret_to_another_file_or_server() {
    let cluster = Cluster::start_with_secrets();
    cluster.fleet.wait_converged();
    assert_eq!(cluster.patch_as_editor(1, TEMPLATE, json!({"unset": ["secrets"]})), 200);
    assert_eq!(cluster.patch_as_editor(1, INFLUX, json!({"unset": ["token"]})), 200);
    cluster.fleet.wait_converged();
    assert_eq!(
        cluster.patch_as_editor(
            0,
            TEMPLATE,
            json!({"set": {"file": cluster.rendered_file_path("loot")}})
        ),
        200
    );
    assert_eq!(
        cluster.patch_as_editor(0, INFLUX, json!({"set": {"port": cluster.rogue.port}})),
        200
    );

    for path in [TEMPLATE, INFLUX] {
        for dry_run in [true, false] {
            let revert = json!({"since": "1h", "path": path, "dry_run": dry_run});
            assert_eq!(cluster.request_as_editor(0, "POST deeds/pve-2", &revert), 403, "{revert}");
        }
    }

    // The administrator is allowed to revert the same writes. That restores the secret alongside
    // the editor's new destination, but must not approve that destination.
    let revert = ["settings", "revert", "--by", "pve-2", "--since", "1h"];
    cluster.fleet[0].run_cli(&revert).assert_exit(0);
    assert!(!cluster.send_metrics(0));
    cluster.wait_for_template_result(0);
    cluster.assert_no_leak("after the revert");
}

#[test]
fn revert_of_everything_cannot_restore_a_template_that_uses_secrets() {
    let cluster = Cluster::start_with_secrets();
    let history =
        cluster.fleet[0].run_cli(&["settings", "history", PBS, "--json"]).assert_exit(0).json();
    cluster.fleet[0].run_cli(&["settings", "unset", TEMPLATE]).assert_exit(0);
    fs::remove_file(cluster.rendered_file_path("db.conf")).expect("it was written");
    let at = history[0]["at"].as_str().expect("it has a time");

    assert_eq!(cluster.request_as_editor(0, "POST revert", &json!({"at": at})), 403);

    cluster.fleet[0].run_cli(&["settings", "revert", "--all", "--at", at]).assert_exit(0);
    cluster.wait_for_secret_in_file("db.conf");
}

#[test]
fn merged_edits_withhold_the_secret_until_an_administrator_approves() {
    let mut cluster = Cluster::start_with_secrets();
    cluster.fleet[0].kill();
    let own = json!({"set": {"token": "her own", "port": cluster.rogue.port}});
    assert_eq!(cluster.patch_as_editor(1, INFLUX, own), 200);
    assert!(cluster.send_metrics(1), "her own secret goes where she wants");
    cluster.switch_running_node(0);
    cluster.fleet[0].set_fields(INFLUX, json!({"token": format!("rotated-{SECRET}")}));
    cluster.restart_and_converge(1);

    assert!(!cluster.send_metrics(0) && !cluster.send_metrics(1));
    cluster.assert_no_leak("after the merge");
    let admin = &cluster.fleet[0];
    for command in ["get", "status"] {
        let output = admin.run_cli(&["settings", command, INFLUX]).assert_exit(0);
        assert!((output.stdout + &output.stderr).contains("settings approve"), "{command}");
    }
    let pending = admin.run_cli(&["settings", "approve", "--json"]).assert_exit(0).json();
    assert_eq!(pending[0]["path"], INFLUX);
    assert_eq!(pending[0]["destination"]["port"], cluster.rogue.port);
    // The new destination must not become approved through the editor's request, or through an
    // unrelated write by the administrator.
    assert_eq!(cluster.request_as_editor(0, &format!("POST approvals/{INFLUX}"), &json!({})), 403);
    admin.set_fields(INFLUX, json!({"comment": "looked at"}));
    assert!(!cluster.send_metrics(0));

    admin.run_cli(&["settings", "approve", INFLUX, "--yes"]).assert_exit(0);
    cluster.fleet.wait_converged();
    assert!(cluster.send_metrics(1));
    cluster.rogue.wait_for(&[&format!("rotated-{SECRET}")]);
    let events = || cluster.fleet[1].run_cli(&["events"]).stdout;
    until("the other node reports it", LATER, events, |events| events.contains("approved by"));
}

#[test]
fn secrets_entry_is_a_prefix_only_if_its_author_may_read_all_below_it() {
    let cluster = Cluster::start_with_secrets();
    let admin =
        |line: &str| cluster.fleet[0].run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0);
    admin(&format!("settings set --secret shop/db password={SECRET}"));
    admin("role add Secrets secrets.audit");
    admin("grant add --to user:eve --role Secrets --path /settings/shop");
    admin("grant add --to user:eve --role Secrets --path /settings/shop/db --deny");
    let (text, file) = ("{{ setting('shop/db').password }}", cluster.rendered_file_path("shop"));
    let fields =
        json!({"set": {"text": text, "file": file, "secrets": ["shop"], "nodes": ["pve-1"]}});
    let token = admin("token create all --user eve --scope all").stdout;
    let patch = "PATCH /api/v1/settings/templates/shop";
    assert_eq!(
        request_with_token(&cluster.fleet[0], token.trim(), patch, &fields.to_string()).0,
        200
    );
    let why = || admin("settings status templates/shop").stdout;
    until("the password is missing", LATER, why, |why| why.contains("undefined"));

    // Another edit does not widen the entry, but writing the entry again does.
    admin("settings set templates/shop comment=seen wait=0");
    cluster.fleet.wait_converged();
    assert!(why().contains("undefined") && !file.exists(), "{}", why());
    admin("settings set templates/shop secrets=shop");
    cluster.wait_for_secret_in_file("shop");
}

#[test]
fn approval_makes_a_failed_template_render() {
    let mut cluster = Cluster::start_with_secrets();
    cluster.fleet[0].kill();
    cluster.fleet[1].set_fields(TEMPLATE, json!({"file": cluster.rendered_file_path("moved")}));
    cluster.switch_running_node(0);
    cluster.fleet[0].set_fields(TEMPLATE, json!({"mode": "0640"}));
    cluster.restart_and_converge(1);
    for agent in cluster.fleet.iter() {
        let notices = || agent.status()["notices"].to_string();
        until("it fails", LATER, notices, |notices| notices.contains(TEMPLATE));
    }
    let _ = fs::remove_file(cluster.rendered_file_path("moved"));

    cluster.fleet[0].run_cli(&["settings", "approve", TEMPLATE, "--yes"]).assert_exit(0);

    cluster.wait_for_secret_in_file("moved");
}

#[test]
fn expired_trial_cannot_restore_unapproved_destination() {
    let cluster = Cluster::start_with_secrets();
    let own = json!({"set": {"token": "her own", "port": cluster.rogue.port}});
    assert_eq!(cluster.patch_as_editor(0, INFLUX, own), 200);
    let disguise = json!({"set": {"token": "her other", "port": cluster.trusted.port}});
    let rotation = json!({"set": {"token": format!("rotated-{SECRET}")}});
    let (admin, path) = (cluster.fleet[0].client(), format!("settings/{INFLUX}"));

    retry_with_longer_limits("the secret is rotated during the trial", |seconds| {
        let trial = format!("{INFLUX}?try_for={seconds}s");
        assert_eq!(cluster.patch_as_editor(0, &trial, disguise.clone()), 200);
        // After the trial, the write would approve the editor's port. `If-Match` prevents that.
        let document = admin.get(&path).unwrap();
        let etag = document["etag"].to_string();
        let rotate =
            || admin.request_with_headers("PATCH", &path, Some(&rotation), &[("If-Match", &etag)]);
        let is_rotated = document["tried"].is_array() && rotate().unwrap().status == 200;

        let port = || cluster.fleet[0].document_fields(INFLUX)["port"].clone();
        until("the trial has expired", LATER, port, |port| *port == cluster.rogue.port);
        is_rotated
    });

    assert!(!cluster.send_metrics(0));
    cluster.assert_no_leak("after the trial");
}

#[test]
fn only_destination_fields_are_guarded() {
    let cluster = Cluster::start_with_secrets();
    let admin = &cluster.fleet[0];
    admin.set_fields(
        "storage/rbd",
        json!({"type": "rbd", "monhost": ["10.0.0.1"], "keyring": SECRET}),
    );
    let plugin = json!({"type": "rfc2136", "server": "10.0.0.1", "key-name": "k", "key": format!("{SECRET}A")});
    admin.set_fields("acme/plugins/dns", plugin);
    for (path, set, status) in [
        (PBS, json!({"port": 8008}), 403),
        (PBS, json!({"fingerprint": sample_fingerprint()}), 403),
        (PBS, json!({"master-pubkey": "hers"}), 403),
        ("storage/rbd", json!({"monhost": ["10.0.0.6"]}), 403),
        ("acme/plugins/dns", json!({"server": "10.0.0.6"}), 403),
        ("acme/plugins/dns", json!({"server-port": 5353}), 403),
        (PBS, json!({"comment": "daily", "content": ["backup"]}), 200),
        (INFLUX, json!({"interval": 3000}), 200),
    ] {
        assert_eq!(cluster.patch_as_editor(0, path, json!({"set": set})), status, "{path} {set}");
    }
    assert!(cluster.send_metrics(0), "an edit of another field keeps the approval");
    let before = cluster.latest_stamp(INFLUX);
    admin.set_fields(INFLUX, json!({"bucket": "new"}));
    let revert = json!({"stamp": before});
    assert_eq!(
        cluster.request_as_editor(0, &format!("POST revert/{INFLUX}"), &revert),
        403,
        "it was withdrawn"
    );
}

#[cfg(feature = "system")]
mod system {
    use peerage_tests::soak;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// Number of random seeds that run by default. The next constant applies if
    /// `PEERAGE_TESTS_SOAK` is set.
    const SEEDS: u64 = 2;
    const SOAK_SEEDS: u64 = 20;
    const STEPS: usize = 150;

    /// Returns a random API request that the untrusted editor could send to `node`, as the request
    /// line and the body.
    fn random_editor_request(cluster: &Cluster, node: usize, rng: &mut StdRng) -> (String, Value) {
        let path = *[INFLUX, TEMPLATE, PBS].choose(rng).expect("there are some");
        // Candidate edits for the document. The first one sets the field that supplies the secret,
        // and the others change where the secret is sent.
        let fields = match path {
            INFLUX => [
                ("token", json!("hers")),
                ("port", json!(cluster.rogue.port)),
                ("bucket", json!("b")),
            ],
            TEMPLATE => [
                ("secrets", json!(["app/db"])),
                ("file", json!(cluster.rendered_file_path("loot"))),
                ("text", json!("loot {{ setting('app/db') }}")),
            ],
            _ => [
                ("password", json!("hers")),
                ("port", json!(8008)),
                ("fingerprint", json!(sample_fingerprint())),
            ],
        };
        let secret_field = fields[0].0;
        let (field, value) = fields.choose(rng).expect("there are some").clone();
        let history = cluster.fleet[node].client().get(&format!("history/{path}"));
        let history = history.expect("the document has a history");
        let earlier = history.as_array().and_then(|all| all.choose(rng)).expect("it has entries");
        let patch = format!("PATCH settings/{path}");
        let some = fields.iter().filter(|_| rng.random_bool(0.6));
        let some: serde_json::Map<_, _> =
            some.map(|(field, value)| ((*field).to_owned(), value.clone())).collect();
        match rng.random_range(0..16) {
            0..=2 => (patch, json!({"set": some})),
            3 | 4 => (patch, json!({"unset": [secret_field]})),
            5 => (patch, json!({"set": {field: value}})),
            6 => (patch + "?try_for=1s", json!({"set": some})),
            7 => (patch + "?try_for=1s", json!({"unset": [field]})),
            8 => (format!("POST confirm/{path}"), json!({})),
            9 => (format!("POST revert/{path}"), json!({"stamp": earlier["stamp"]})),
            10 => ("POST revert".to_owned(), json!({"at": earlier["at"]})),
            11 | 12 => {
                let by = format!("POST deeds/pve-{}", rng.random_range(1..=2));
                (by, json!({"since": earlier["at"], "path": path}))
            }
            13 => {
                let take = *["mine", "theirs"].choose(rng).expect("there are some");
                (format!("POST settle/{path}"), json!({"field": field, "take": take}))
            }
            // Write back the fields of an earlier version. The editor can read encrypted values
            // from the history and replay them.
            14 => (
                "POST apply".to_owned(),
                json!({"documents": [{"path": path, "fields": earlier["set"]}]}),
            ),
            _ if rng.random_bool(0.3) => (format!("DELETE settings/{path}"), Value::Null),
            _ => (format!("GET settings/{path}?reveal=true"), Value::Null),
        }
    }

    /// Deletes and recreates the administrator's documents, which discards all of the editor's
    /// changes.
    fn reset_admin_documents(cluster: &Cluster, node: usize) {
        for path in [INFLUX, TEMPLATE, PBS] {
            let _ = cluster.fleet[node].client().delete(&format!("settings/{path}"));
        }
        cluster.write_admin_documents(node);
    }

    mod long {
        use super::*;

        #[test]
        fn random_edits_across_partitions_leak_no_secret() {
            let mut accepted = 0;
            let mut refused = 0;
            let mut sent = 0;
            let is_soak = soak::env_duration("PEERAGE_TESTS_SOAK").is_some();
            for seed in 0..if is_soak { SOAK_SEEDS } else { SEEDS } {
                let mut cluster = Cluster::start_with_secrets();
                let mut rng = StdRng::seed_from_u64(seed);
                let mut alone = None::<usize>;
                let mut log = format!("seed {seed}");
                for _ in 0..STEPS {
                    match (rng.random_range(0..14), alone) {
                        (0, None) => {
                            let node = rng.random_range(0..2);
                            cluster.fleet[1 - node].kill();
                            alone = Some(node);
                        }
                        (0 | 1, Some(node)) => {
                            cluster.switch_running_node(1 - node);
                            alone = Some(1 - node);
                        }
                        (2, Some(node)) => {
                            cluster.restart_and_converge(1 - node);
                            alone = None;
                        }
                        _ => {}
                    }
                    let node = alone.unwrap_or_else(|| rng.random_range(0..2));
                    if rng.random_range(0..10) == 0 {
                        log += &format!("\nnode {node}, alone {alone:?}: the administrator resets");
                        reset_admin_documents(&cluster, node);
                    }
                    let (line, body) = random_editor_request(&cluster, node, &mut rng);
                    let status = cluster.request_as_editor(node, &line, &body);
                    log += &format!("\nnode {node}, alone {alone:?}: {line} {body}: {status}");
                    accepted += usize::from(status == 200);
                    refused += usize::from(status == 403);
                    if alone.is_none() {
                        cluster.fleet.wait_converged();
                    }
                    cluster.send_metrics(node);
                    cluster.wait_for_template_result(node);
                    cluster.assert_no_leak(&log);
                }
                sent += cluster.trusted.count_occurrences(SECRET);
            }
            println!(
                "{accepted} requests accepted, {refused} refused, {sent} with the secret sent"
            );
            assert!(accepted > 50 && refused > 20 && sent > 20, "the test exercises too little");
        }
    }
}
