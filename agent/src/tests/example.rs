//! Builds an example request for each operation, from the names of its fields.

use std::net::UdpSocket;

use data_encoding::BASE64;
use peerage_api::Operation;
use peerage_api::cluster_backups::MakeBackup;
use peerage_api::settings::GetDocument;
use peerage_cli::Client;
use serde_json::{Map, Value, json};

use super::agent::Agent;
use super::certs::generate_self_signed_cert;

/// Values for the fields of the requests.
#[derive(Debug, Default)]
pub(super) struct Examples {
    /// Join Information.
    token: String,
    /// The id of an invitation.
    invite: String,
    /// The stamp (version id) of a change to the document `storages/nas1`.
    stamp: String,
    /// The id of a task.
    task: String,
    /// The id of a grant.
    grant: String,
    /// The id of a session.
    session: String,
    /// A backup, in Base64.
    backup: String,
    /// A certificate chain and its private key, in PEM.
    cert_and_key: (String, String),
    /// A UDP socket that acts as the Graphite server for the target `metrics/graphite`.
    _graphite: Option<UdpSocket>,
}

impl Examples {
    /// Creates the users, grants, documents and other objects that the example requests refer to,
    /// in a cluster of two members.
    pub(super) async fn create_in_cluster(first: &Agent, second: &Agent) -> Self {
        let token = second.run_cli_ok("invite --uses any").await.out.trim().to_owned();
        let invite = first.run_cli_ok("invite --json").await.json();
        first.run_cli_ok("settings set storages/nas1 size=1").await;
        let get = GetDocument { path: "storages/nas1".into(), ..GetDocument::default() };
        let stamp = first.call_as_root(get).await.make().stamp;
        for words in [
            "settings try storages/nas1 tier=b --for 1h",
            "links set 127.0.0.1 --for 1h",
            "user add alice",
            "group add ops",
            "pool add dev",
            "role add reader settings.audit",
            "token create ci --user alice",
        ] {
            first.run_cli_ok(words).await;
        }
        let grant =
            first.run_cli_ok("grant add --to user:alice --role reader --path / --json").await;
        let session = first.sign_in_as_root().await;
        let sessions =
            first.request_with_auth("GET /api/v1/access/sessions", &session, "").await.json();
        first.inject_conflict(second, "storages/nas1", "size", json!(7)).await;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let grant = text(&grant.json()["id"]);
        let session = text(&sessions[0]["id"]);
        let mut backup = Vec::new();
        let keep = |piece: &[u8]| {
            backup.extend_from_slice(piece);
            Ok(())
        };
        Client::new(&first.socket).save(&MakeBackup::default(), keep).await.unwrap();
        let backup = BASE64.encode(&backup);
        let graphite = UdpSocket::bind("127.0.0.1:0").unwrap();
        let port = graphite.local_addr().unwrap().port();
        first
            .run_cli_ok(&format!(
                "settings set metrics/graphite type=graphite server=127.0.0.1 port={port}"
            ))
            .await;
        Self {
            token,
            invite: text(&invite["id"]),
            stamp,
            task: text(&first.run_cli_ok("task list --json").await.json()[0]["id"]),
            grant,
            session,
            backup,
            cert_and_key: generate_self_signed_cert(),
            _graphite: Some(graphite),
        }
    }

    /// Returns an example value for a field of an operation, or `None` if its default will do.
    fn value_for_field(&self, operation: &str, name: &str) -> Option<Value> {
        let is_access = operation.starts_with("access/");
        let is_new = !operation.contains('{');
        Some(match name {
            "user" if operation == "access/sessions/{id}" || operation == "access/sessions" => {
                return None;
            }
            "kind" if operation.starts_with("firewall/") => json!("set"),
            "group" if operation == "firewall/rules" => return None,
            "change" if operation.contains("firewall") => json!({}),
            "from" | "to" if operation == "firewall/test" => json!("shop"),
            "service" if operation == "firewall/test" => json!("tcp/22"),
            "protocol" if operation.starts_with("forwards") => json!("tcp"),
            "port" | "guest_port" if operation.starts_with("forwards") => json!(8080),
            "guest" if operation.starts_with("forwards") => json!("web"),
            "user" => json!("alice"),
            "realm" => json!("corp"),
            "type" if is_access => json!("oidc"),
            "options" if is_access => {
                json!({"issuer": "https://127.0.0.1:0", "client_id": "peerage"})
            }
            "group" => json!("ops"),
            "pool" if operation.starts_with("pools") => json!("dev"),
            "section" => json!("network"),
            "role" if operation == "access/grants" => json!("Auditor"),
            "role" => json!("reader"),
            "rights" => json!(["settings.audit", "settings.modify"]),
            "right" => json!("settings.modify"),
            "to" => json!("user:alice"),
            "password" if is_access || operation.starts_with("guests/") => {
                json!("violet tram under cheese")
            }
            "path" if is_access => json!("/settings/storages/nas1"),
            "id" if operation.starts_with("tasks") => json!(self.task),
            "id" if operation.contains("grants") => json!(self.grant),
            "id" if operation.contains("sessions") => json!(self.session),
            "token" if is_access => json!("ci"),
            "name" if is_access && is_new => json!("dora"),
            "name" if is_access => json!("other"),
            "name" if operation.ends_with("/import") => json!("shop"),
            "name" if operation.starts_with("archives/") => json!("mail.ova"),
            "storage" if operation.starts_with("archives/") => json!("isos"),
            "source" if operation == "vms/import" => {
                json!({"archive": {"storage": "isos", "name": "mail.ova"}})
            }
            "vms" if operation == "vms/origins" => json!([]),
            "name" if operation.starts_with("images/") => json!("debian.iso"),
            "storage" if operation.starts_with("images/") => json!("isos"),
            "url" if operation.starts_with("images/") => json!("https://images.invalid/a.iso"),
            "chain" => json!(self.cert_and_key.0),
            "key" if operation.ends_with("/import") => json!(self.cert_and_key.1),
            "alert" => json!("/dev/sda"),
            "command" => json!("upgrade"),
            "storage" if operation.contains("backup") => json!("vault"),
            "options" if operation.starts_with("backup-jobs") => json!({"storage": "vault"}),
            "options" if operation.starts_with("replication-jobs") => json!({"nodes": ["pve-2"]}),
            "rule" if operation.starts_with("affinity") => json!("db"),
            "options" if operation.starts_with("affinity") => {
                json!({"kind": "apart", "guests": "tag:db"})
            }
            "fingerprint" if operation.starts_with("backup/") => json!("00"),
            "owner" => json!("pve-2"),
            "job" => json!("nightly"),
            "snapshot" => json!("before"),
            "backup" if operation.starts_with("vm-backups") => json!("2027-01-31T020000Z-1a2b3c4d"),
            "passphrase" if operation == "backup-schedule" => json!("violet tram under cheese"),
            "uuid" => json!("00000000-0000-4000-8000-000000000001"),
            "changes" if operation.starts_with("vms") => json!({"cores": 2}),
            "engine" => json!("lxc"),
            "key" if operation.starts_with("guests/") || operation.starts_with("pools/") => {
                json!("web")
            }
            "action" => json!("stop"),
            "what" => json!("web"),
            "domain" => json!("127.0.0.1"),
            "node" => json!("pve-2"),
            "name" => json!("pve-7"),
            "path" if operation.starts_with("move/") => json!("storage/vault"),
            "storage" if operation.ends_with("/relocate") => json!("vault"),
            "directory" if operation.starts_with("move/") || operation.ends_with("/relocate") => {
                json!("/mnt/bigger")
            }
            "path" if operation.starts_with("test/") => json!("metrics/graphite"),
            "path" if operation.starts_with("hosts/") => json!("storage/nas1"),
            "path" => json!("storages/nas1"),
            "field" => json!("size"),
            "since" => json!("1h"),
            "take" => json!("mine"),
            "set" => json!({"size": 2}),
            "stamp" => json!(self.stamp),
            "token" => json!(self.token),
            "id" => json!(self.invite),
            "links" => json!([{"address": "127.0.0.1"}]),
            "documents" => json!([{"path": "storages/nas1", "fields": {"size": 3}}]),
            "identity" => json!(true),
            "part" => json!(self.backup),
            "passphrase" => json!("violet tram under cheese"),
            "at" if operation.starts_with("restore") => json!(0),
            // A time in the future, so that nothing is reverted.
            "at" if operation == "revert" => json!("2099-01-02T03:04:05Z"),
            "follow" => json!(false),
            "resolution" => json!("keep"),
            _ => return None,
        })
    }
}

/// Builds an example request for an operation.
pub(super) fn example_request<O: Operation>(examples: &Examples) -> O {
    let mut fields = Map::new();
    let least: O = loop {
        match serde_json::from_value(Value::Object(fields.clone())) {
            Ok(operation) => break operation,
            Err(error) => {
                let words = error.to_string();
                let name = words.strip_prefix("missing field `").and_then(|w| w.split('`').next());
                let name = name.unwrap_or_else(|| panic!("{}: {words}", O::PATH));
                let value = examples.value_for_field(O::PATH, name);
                let value = value.unwrap_or_else(|| panic!("no example of the field {name} yet"));
                fields.insert(name.to_owned(), value);
            }
        }
    };
    let mut all = serde_json::to_value(&least).unwrap();
    for (name, value) in all.as_object_mut().unwrap() {
        if let Some(example) = examples.value_for_field(O::PATH, name) {
            *value = example;
        }
    }
    serde_json::from_value(all).unwrap_or_else(|error| panic!("{}: {error}", O::PATH))
}
