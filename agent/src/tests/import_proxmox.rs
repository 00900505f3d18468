//! Tests of `peerage import proxmox`. Every server in the fixtures is a listener of the test itself,
//! because imported targets are live.

use std::fs;
use std::net::TcpListener;

use data_encoding::BASE64;
use peerage_api::Exit;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::agent::Agent;

/// Part of every secret in the fixtures.
const SECRET: &str = "hush";

/// A directory like /etc/pve.
struct PveDir {
    dir: TempDir,
    server: TcpListener,
}

impl PveDir {
    fn new() -> Self {
        Self { dir: TempDir::new().unwrap(), server: TcpListener::bind("127.0.0.1:0").unwrap() }
    }

    /// Writes a file. `PORT` becomes the listener's port, and `<TEXT>` becomes TEXT in base64.
    fn write(&self, name: &str, text: &str) -> &Self {
        let text = text.replace("PORT", &self.server.local_addr().unwrap().port().to_string());
        let encode = |(at, part): (usize, &str)| match at % 2 {
            0 => part.to_owned(),
            _ => BASE64.encode(part.as_bytes()),
        };
        let path = self.dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, String::from_iter(text.split(['<', '>']).enumerate().map(encode))).unwrap();
        self
    }

    fn command(&self, options: &str) -> String {
        format!("import proxmox {} {options}", self.dir.path().display())
    }

    async fn import(&self, agent: &Agent, options: &str) -> Value {
        let output = agent.run_cli_ok(&self.command(&format!("--json {options}"))).await;
        assert!(!output.out.contains(SECRET) && !output.err.contains(SECRET), "{output:?}");
        output.json()
    }
}

#[track_caller]
fn assert_outcome(report: &Value, outcome: &str, item: &str) {
    let mut items = report["items"].as_array().unwrap().iter();
    let is_listed = items.any(|entry| entry["outcome"] == outcome && entry["item"] == item);
    assert!(is_listed, "{item} is not {outcome}: {report:#}");
}

async fn fields_of(agent: &Agent, path: &str) -> Value {
    let reply = agent.request(&format!("GET /api/v1/settings/{path}?reveal=true"), "").await;
    reply.json()["fields"].take()
}

/// Returns the imported grants, sorted, as `TO ROLE PATH`.
async fn imported_grants(agent: &Agent) -> Vec<String> {
    let grants = agent.run_cli_ok("grant list --json").await.json();
    let grants = grants.as_array().unwrap().iter().filter(|grant| grant["reason"].is_string());
    let describe =
        |grant: &Value| ["to", "role", "path"].map(|key| grant[key].as_str().unwrap()).join(" ");
    let mut grants = Vec::from_iter(grants.map(describe));
    grants.sort();
    grants
}

async fn can(agent: &Agent, question: &str) -> bool {
    agent.run_cli(&format!("user can {question} --json")).await.json()["allowed"] == true
}

fn settings_fixture() -> PveDir {
    let pve = PveDir::new();
    pve.write(
        "storage.cfg",
        "cifs: scans\n\tserver 127.0.0.1\n\tshare Scan Inbox\n\tusername scanner\n\
         \tpath /mnt/pve/scans\n\tcontent iso,backup\n\tbwlimit default=500,move=900\n\
         \tmaxfiles 4\n\tpreallocation full\n\tsmbversion 1.0\n\tnodes pve-1,pve-9\n\n\
         rbd: blocks\n\tmonhost 127.0.0.1:6789\n\tkrbd\n\n\
         pbs: vault\n\tserver 127.0.0.1\n\tdatastore main\n\tencryption-key 00:11\n\n\
         dir: remote\n\tpath /srv/remote\n\tnodes pve-9\n\n\
         nfs: partial\n\tserver 127.0.0.1\n\n\
         esxi: legacy\n\tserver 127.0.0.1\n\nhush stray line\n",
    )
    .write("priv/storage/scans.pw", "password=hush smb\n")
    .write("priv/storage/vault.enc", "{\"data\":\"hush\"}")
    .write("priv/ceph/blocks.keyring", "[client.admin]\n\tkey = hush\n")
    .write(
        "datacenter.cfg",
        "#Rack 4%3A caf%C3%A9\nlanguage: kr\nkeyboard: klingon\nfencing: watchdog\n\
         migration: insecure,network=10.9.0.0/24\nconsent-text: <Staff only>\n\
         tag-style: color-map=db:112233:ffffff;web:445566,shape=dense\n\
         location: name=Cellar,latitude=1\nhttp_proxy: http://me:hush@127.0.0.1:PORT\n",
    )
    .write("user.cfg", "user:ida@pve:1:0:Ida::ida@example.test:::\n")
    .write(
        "notifications.cfg",
        "matcher: urgent\n\tmatch-severity error\n\tmatch-field exact:hostname=pve-1\n\
         \ttarget post\n\ttarget push\n\n\
         matcher: nightly\n\tmatch-calendar 0-6\n\ttarget hook\n\n\
         smtp: post\n\tserver 127.0.0.1\n\tport PORT\n\tusername bot\n\tmailto-user ida@pve\n\
         \tfrom-address bot@example.test\n\n\
         gotify: push\n\tserver http://127.0.0.1:PORT\n\n\
         webhook: hook\n\turl http://127.0.0.1:PORT/{{ secrets.key }}\n\tmethod put\n\
         \tbody <{{ escape message }} at {{ fields.hostname }}>\n\
         \theader name=X-Kind,value=<pve>\n\n\
         webhook: odd\n\turl http://127.0.0.1:PORT/\n\tmethod post\n\tbody <{{#if title}}x{{/if}}>\n\n\
         webhook: login\n\turl http://me:hush@127.0.0.1:PORT/\n\tmethod post\n",
    )
    .write(
        "priv/notifications.cfg",
        "smtp: post\n\tpassword hush mail\n\nwebhook: hook\n\tsecret name=key,value=<hush-key>\n",
    )
    .write(
        "status.cfg",
        "influxdb: flux\n\tserver 127.0.0.1\n\tport PORT\n\tinfluxdbproto http\n\n\
         opentelemetry: traces\n\tdisable\n\tserver 127.0.0.1\n\tport PORT\n\
         \totel-headers <{\"X-Key\":\"hush\"}>\n",
    )
    .write("priv/metricserver/flux.pw", "hush-flux\n")
    .write(
        "priv/acme/plugins.cfg",
        "standalone: standalone\n\ndns: flare\n\tdisable\n\tapi cf\n\tdata <CF_Token=hush-cf\n>\n",
    )
    .write("sdn/zones.cfg", "simple: lab\n\tdhcp dnsmasq\n\tipam pve\n\nevpn: far\n\tcontroller bgp1\n\tvrf-vxlan 70\n\nvxlan: wide\n")
    .write("sdn/controllers.cfg", "evpn: bgp1\n\tasn 65001\n\tpeers 127.0.0.1\n")
    .write("sdn/vnets.cfg", "vnet: lab\n\tzone lab\n\nvnet: lost\n\tzone gone\n\nvnet: span\n\tzone wide\n\ttag 9\n")
    .write(
        "sdn/subnets.cfg",
        "subnet: lab-10.8.0.0-24\n\tvnet lab\n\tgateway 10.8.0.1\n\tsnat 1\n\
         \tdhcp-range start-address=10.8.0.10,end-address=10.8.0.20\n\n\
         subnet: lab-fd00:8::-64\n\tvnet lab\n\n\
         subnet: wide-10.7.0.0-24\n\tvnet span\n\tgateway 10.7.0.1\n",
    );
    pve
}

#[tokio::test]
async fn import_maps_settings_with_their_secrets() {
    let agent = Agent::start_with_cluster().await;
    let pve = settings_fixture();
    let report = pve.import(&agent, "").await;
    for (path, field, expected) in [
        ("storage/scans", "disable", json!(true)),
        ("storage/scans", "password", json!("hush smb")),
        ("storage/scans", "share", json!("Scan Inbox")),
        ("storage/scans", "bwlimit", json!(500)),
        ("storage/scans", "prune-backups", json!({"keep-last": 4})),
        ("storage/scans", "nodes", json!(["pve-1"])),
        ("storage/blocks", "monhost", json!(["127.0.0.1"])),
        ("storage/blocks", "krbd", json!(true)),
        ("storage/blocks", "keyring", json!("[client.admin]\n\tkey = hush\n")),
        ("storage/vault", "encryption-key", json!("{\"data\":\"hush\"}")),
        ("storage/local", "disable", json!(true)),
        ("options", "description", json!("Rack 4: café")),
        ("options", "language", json!("ko")),
        ("options", "consent-text", json!("Staff only")),
        ("options", "migration", json!({"type": "insecure", "network": "10.9.0.0/24"})),
        ("options", "location", json!({"name": "Cellar"})),
        (
            "options",
            "tag-style",
            json!({"shape": "dense", "color-map": {"db": "112233:ffffff", "web": "445566"}}),
        ),
        ("notify/post", "mailto", json!(["ida@example.test"])),
        ("notify/post", "password", json!("hush mail")),
        ("notify/hook", "body", json!("{{message}} at {{node}}")),
        ("notify/hook", "secret", json!({"key": "hush-key", "x-kind-1": "pve"})),
        ("notify/login", "secret", json!({"login-1": "Basic bWU6aHVzaA=="})),
        ("notify/login", "body", json!("")),
        ("options", "http_proxy_password", json!("hush")),
        ("notify/odd", "disable", json!(true)),
        ("notify/urgent", "target", json!(["post"])),
        ("notify/urgent", "match-field", json!(["exact:node=pve-1"])),
        ("notify/urgent", "disable", Value::Null),
        ("notify/nightly", "disable", json!(true)),
        ("metrics/flux", "token", json!("hush-flux")),
        ("metrics/flux", "bucket", json!("proxmox")),
        ("metrics/traces", "otel-headers", json!({"X-Key": "hush"})),
        ("acme/plugins/flare", "data", json!({"CF_Token": "hush-cf"})),
        ("network/lab-zone", "dhcp", json!(true)),
        ("network/far", "asn", json!(65001)),
        ("network/lab", "zone", json!("lab-zone")),
        ("network/lab", "disable", json!(true)),
        (
            "network/lab-10.8.0.0-24",
            "dhcp-range",
            json!([{"start": "10.8.0.10", "end": "10.8.0.20"}]),
        ),
        ("network/lab-fd00.8..-64", "cidr", json!("fd00:8::/64")),
    ] {
        assert_eq!(fields_of(&agent, path).await[field], expected, "{path} {field}: {report:#}");
    }
    for item in [
        "storage.cfg:32",
        "storage/scans bwlimit.move",
        "storage/scans nodes",
        "storage/scans preallocation",
        "storage/scans smbversion",
        "storage/remote",
        "storage/partial",
        "storage/legacy",
        "options keyboard",
        "options fencing",
        "options location.latitude",
        "notify/push",
        "notify/odd body",
        "notify/nightly match-calendar",
        "network/lab-zone ipam",
        "network/lost",
        "gateway of subnet wide-10.7.0.0-24",
    ] {
        assert_outcome(&report, "skipped", item);
    }
}

#[tokio::test]
async fn dry_run_predicts_the_import_and_writes_nothing() {
    let agent = Agent::start_with_cluster().await;
    let pve = settings_fixture();
    pve.write(
        "user.cfg",
        "user:ida@pve:1:0::::::\ngroup:ops:ida@pve::\nacl:1:/storage:@ops:PVEAuditor:\n",
    );
    let lists = async || {
        let mut lists = Vec::new();
        for noun in ["settings", "user", "group", "role", "grant"] {
            lists.push(agent.run_cli_ok(&format!("{noun} list --json")).await.out);
        }
        lists
    };
    let before = lists().await;
    let planned = pve.import(&agent, "--dry-run").await;
    let table = agent.run_cli_ok(&pve.command("--dry-run")).await;
    assert!(table.out.contains("to add") && !format!("{table:?}").contains(SECRET), "{table:?}");
    assert!(table.err.contains("peerage user passwd"), "{table:?}");
    assert_eq!(lists().await, before);
    assert_eq!(planned["items"], pve.import(&agent, "").await["items"]);
}

#[tokio::test]
async fn second_import_changes_nothing_and_keeps_edits() {
    let agent = Agent::start_with_cluster().await;
    let pve = settings_fixture();
    pve.import(&agent, "").await;
    agent.run_cli_ok("settings set storage/local disable=false").await;
    let report = pve.import(&agent, "").await;
    assert_eq!(report["changed"], 0, "{report:#}");
    assert!(!report.to_string().contains("\"kept\""), "{report:#}");
    assert_outcome(&report, "unchanged", "storage/local");
    assert_eq!(fields_of(&agent, "storage/local").await["disable"], false);

    agent.run_cli_ok("settings set options language=fr").await;
    agent.run_cli_ok("settings set storage/scans bwlimit=7").await;
    let output = agent.run_cli_ok(&pve.command("")).await;
    assert!(
        output.err.starts_with("nothing changed") && output.err.contains("2 kept"),
        "{output:?}"
    );
    assert_eq!(fields_of(&agent, "options").await["language"], "fr");
    assert_eq!(fields_of(&agent, "storage/scans").await["bwlimit"], 7);
}

/// Returns a directory with the guests 100 to 102 on `pve-1`, and these users and other records.
fn access_fixture(users: &[&str], records: &str) -> PveDir {
    let pve = PveDir::new();
    let users = String::from_iter(users.iter().map(|name| format!("user:{name}:1:0::::::\n")));
    pve.write("user.cfg", &(users + &records.replace(' ', "\n")))
        .write("storage.cfg", "dir: local\n\tpath /var/lib/vz\n")
        .write("nodes/pve-1/qemu-server/100.conf", "")
        .write("nodes/pve-1/lxc/101.conf", "")
        .write(".vmlist", r#"{"ids": {"102": {"node": "pve-1"}, "900": {"node": "pve-9"}}}"#);
    pve
}

#[tokio::test]
async fn grants_never_exceed_the_effective_privileges() {
    let agent = Agent::start_with_cluster().await;
    let users =
        ["root@pam", "al@pve", "bo@pve", "cy@pve", "di@pve", "ed@pve", "fay@pve", "gus@pve"];
    let pve = access_fixture(
        &users,
        "user:off@pve:0:0:::::: user:old@pve:1:1000:::::: token:al@pve!ci:0:0:: \
         group:admins:al@pve,bo@pve,off@pve,old@pve:: group:dev:cy@pve,di@pve:: \
         group:watch:gus@pve:: pool:test::101,102:: role:Switch:VM.PowerMgmt,VM.Console: \
         acl:1:/:@admins:Administrator: acl:1:/vms/100:bo@pve:NoAccess: \
         acl:1:/pool/test:@dev:PVEVMUser: acl:1:/pool/test:di@pve:PVETemplateUser: \
         acl:1:/nodes/pve-1:ed@pve:Administrator: acl:0:/vms:ed@pve:PVEVMAdmin: \
         acl:1:/storage/local:ed@pve:PVEDatastoreAdmin: acl:1:/vms/900:ed@pve:PVEVMUser: \
         acl:1:/vms:fay@pve:Switch: acl:1:/vms/101:fay@pve:Future: \
         acl:1:/:@watch,al@pve!ci:PVEAuditor:",
    );
    let report = pve.import(&agent, "").await;
    let expected = [
        "group:admins PVEClusterAuditor /",
        "group:admins PVENodeAuditor /nodes/pve-1",
        "group:admins SettingsEditor /settings/storage",
        "group:admins GuestOperator /nodes/pve-1/guests/pve/101",
        "group:admins GuestOperator /nodes/pve-1/guests/pve/102",
        "group:watch Auditor /",
        "user:al@pve Administrator /",
        "user:cy@pve GuestOperator /pools/test",
        "user:di@pve PVEGuestAuditor /pools/test",
        "user:ed@pve PVENodeAuditor /nodes/pve-1",
        "user:ed@pve PVESettingsAuditor /settings/storage/local",
        "user:fay@pve PVEGuestPower /nodes/pve-1/guests/pve/100",
        "user:fay@pve PVEGuestPower /nodes/pve-1/guests/pve/102",
        "user:root@pam Administrator /",
    ];
    let mut expected = expected.to_vec();
    expected.sort_unstable();
    assert_eq!(imported_grants(&agent).await, expected, "{report:#}");
    for (question, is_allowed) in [
        ("bo@pve guest.power /nodes/pve-1/guests/pve/101", true),
        ("bo@pve guest.audit /nodes/pve-1/guests/pve/100", false),
        ("bo@pve access.modify /", false),
        ("cy@pve guest.power /nodes/pve-1/guests/pve/101", true),
        ("cy@pve guest.audit /nodes/pve-1/guests/pve/100", false),
        ("di@pve guest.power /nodes/pve-1/guests/pve/101", false),
        ("ed@pve node.audit /nodes/pve-1", true),
        ("ed@pve guest.audit /nodes/pve-1/guests/pve/100", false),
        ("off@pve dc.audit /", false),
        ("old@pve dc.audit /", false),
    ] {
        assert_eq!(can(&agent, question).await, is_allowed, "{question}");
    }
    for item in ["token al@pve!ci", "acl / al@pve!ci", "acl /vms ed@pve", "acl /vms/900 ed@pve"] {
        assert_outcome(&report, "skipped", item);
    }
    let again = pve.import(&agent, "").await;
    assert!(again["changed"] == 0 && !again.to_string().contains("\"kept\""), "{again:#}");
}

#[tokio::test]
async fn pools_keep_their_guests_and_only_the_permissions_that_held_on_all_of_them() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("pool add taken").await;
    let pve = PveDir::new();
    pve.write("storage.cfg", "dir: vault\n\tpath /mnt/vault\n\tcontent backup,images\n")
        .write("jobs.cfg", "vzdump: old\n\tschedule 02:00\n\tpool taken\n\tstorage vault\n")
        .write("nodes/pve-1/lxc/104.conf", "hostname: box\n")
        .write(
            "user.cfg",
            "user:al@pve:1:0::::::\nuser:bo@pve:1:0::::::\nuser:cy@pve:1:0::::::\n\
             pool:dev:the team:100,101:vault:\npool:dev/ci::102::\npool:taken::103::\npool:boxes::104::\n\
             acl:1:/pool/dev:al@pve:PVEVMAdmin,PVEDatastoreUser:\nacl:0:/pool/dev:bo@pve,cy@pve:PVEVMUser:\n\
             acl:1:/vms/101:cy@pve:NoAccess:\nacl:1:/pool/taken:bo@pve:PVEVMUser:\n\
             acl:1:/pool/boxes:bo@pve:PVEVMUser:\n",
        );
    for id in 100..104 {
        pve.write(&format!("nodes/pve-1/qemu-server/{id}.conf"), "cores: 1\n");
    }
    assert_outcome(&pve.import(&agent, "--dry-run").await, "added", "guest 100 in pool dev");
    assert_eq!(agent.run_cli_ok("pool list --json").await.json().as_array().unwrap().len(), 1);

    let report = pve.import(&agent, "").await;
    assert_outcome(&report, "kept", "pool taken");
    let expected = [
        "user:al@pve PVESettingsAuditor /settings/storage/vault",
        "user:al@pve ResourceUser /settings/storage/vault",
        "user:al@pve VmAdministrator /pools/dev",
        "user:al@pve VmAdministrator /pools/dev.ci",
        "user:bo@pve GuestOperator /nodes/pve-1/guests/pve/103",
        "user:bo@pve GuestOperator /pools/boxes",
        "user:bo@pve VmUser /pools/dev",
        "user:cy@pve GuestOperator /nodes/pve-1/guests/pve/100",
    ];
    assert_eq!(imported_grants(&agent).await, expected, "{report:#}");
    assert!(can(&agent, "bo@pve guest.console /nodes/pve-1/guests/pve/101").await);
    assert!(!can(&agent, "bo@pve guest.audit /nodes/pve-1/guests/pve/102").await);
    assert!(!can(&agent, "cy@pve guest.audit /nodes/pve-1/guests/pve/101").await);

    let jobs = agent.run_cli_ok("guest backup-job list --json").await.json();
    assert_eq!(jobs[0]["target"], "tag:vmid-103");
    assert_eq!(pve.import(&agent, "").await["changed"], 0);
}

#[tokio::test]
async fn unrelated_objects_of_the_same_name_gain_nothing() {
    let agent = Agent::start_with_cluster().await;
    agent.request("POST /api/v1/access/users", r#"{"name": "AL@pve"}"#).await;
    for command in [
        "group add ops",
        "grant add --to group:ops --role Operator --path /",
        "role add PVEGuestAuditor access.modify",
        "settings set storage/local type=dir path=/srv/other",
    ] {
        agent.run_cli_ok(command).await;
    }
    let pve = access_fixture(
        &["al@pve", "bo@pve"],
        "group:ops:al@pve,bo@pve:: acl:1:/:al@pve:Administrator: acl:1:/vms/100:@ops:PVEVMUser: \
         acl:1:/vms/101:bo@pve:PVETemplateUser: acl:1:/storage/local:bo@pve:PVEDatastoreUser:",
    );
    let report = pve.import(&agent, "").await;
    for item in ["user al@pve", "group ops", "role PVEGuestAuditor", "storage/local"] {
        assert_outcome(&report, "kept", item);
    }
    let expected = ["user:bo@pve GuestOperator /nodes/pve-1/guests/pve/100"];
    assert_eq!(imported_grants(&agent).await, expected);
    assert!(!can(&agent, "bo@pve settings.audit /settings/options").await);
    assert_eq!(fields_of(&agent, "storage/local").await["path"], "/srv/other");
}

#[tokio::test]
async fn later_import_does_not_widen_an_edited_group() {
    let agent = Agent::start_with_cluster().await;
    access_fixture(&["al@pve"], "group:ops:al@pve:: acl:1:/vms/100:@ops:PVEVMUser:")
        .import(&agent, "")
        .await;
    // Proxmox VE has since replaced both the member and the permission.
    let pve = access_fixture(&["al@pve", "bo@pve"], "group:ops:bo@pve:: acl:1:/:@ops:PVEAuditor:");
    let report = pve.import(&agent, "").await;
    assert_outcome(&report, "skipped", "member bo@pve of ops");
    assert_outcome(&report, "skipped", "grant group:ops Auditor /");
    assert_outcome(&report, "kept", "grant group:ops GuestOperator /nodes/pve-1/guests/pve/100");
    assert!(!can(&agent, "al@pve dc.audit /").await);
    assert!(!can(&agent, "bo@pve guest.power /nodes/pve-1/guests/pve/100").await);
}

#[tokio::test]
async fn later_import_does_not_give_back_access_that_was_removed() {
    let agent = Agent::start_with_cluster().await;
    let pve = access_fixture(
        &["al@pve", "bo@pve", "cy@pve"],
        "group:ops:cy@pve:: acl:1:/vms/100:al@pve,bo@pve,@ops:PVEVMUser:",
    );
    pve.import(&agent, "").await;
    let grants = imported_grants(&agent).await;
    agent.run_cli_ok("user remove bo@pve --yes").await;
    agent.run_cli_ok("group remove ops --yes").await;
    for grant in agent.run_cli_ok("grant list --json").await.json().as_array().unwrap() {
        if grant["to"] == "user:al@pve" {
            agent
                .run_cli_ok(&format!("grant remove {} --yes", grant["id"].as_str().unwrap()))
                .await;
        }
    }

    let report = pve.import(&agent, "").await;
    assert_eq!(report["changed"], 0, "{report:#}");
    assert_outcome(&report, "skipped", "user bo@pve");

    agent.run_cli_ok("settings remove imports/proxmox --yes").await;
    pve.import(&agent, "").await;
    assert_eq!(imported_grants(&agent).await, grants);
}

#[tokio::test]
async fn later_import_leaves_a_guest_outside_the_pool_that_it_was_taken_from() {
    let agent = Agent::start_with_cluster().await;
    let pve = PveDir::new();
    pve.write("nodes/pve-1/qemu-server/100.conf", "cores: 1\n").write(
        "user.cfg",
        "user:al@pve:1:0::::::\npool:dev::100::\nacl:1:/pool/dev:al@pve:PVEVMUser:\n",
    );
    let question = "al@pve guest.console /nodes/pve-1/guests/pve/100";
    pve.import(&agent, "").await;
    assert!(can(&agent, question).await);
    agent.request("DELETE /api/v1/pools/dev/guests/pve-1/pve/100", "").await;
    assert!(!can(&agent, question).await);

    let report = pve.import(&agent, "").await;
    assert!(!can(&agent, question).await, "{report:#}");
    assert_outcome(&report, "skipped", "guest 100 in pool dev");
}

#[tokio::test]
async fn later_import_follows_a_renamed_pool() {
    let agent = Agent::start_with_cluster().await;
    let pve = PveDir::new();
    let users = "user:al@pve:1:0::::::\nacl:1:/pool/dev:al@pve:PVEVMUser:\n";
    pve.write("nodes/pve-1/qemu-server/100.conf", "cores: 1\n")
        .write("user.cfg", &format!("{users}pool:dev::100::\n"));
    pve.import(&agent, "").await;
    agent.run_cli_ok("pool set dev --name ci").await;

    pve.write("nodes/pve-1/qemu-server/101.conf", "cores: 1\n")
        .write("user.cfg", &format!("{users}pool:ci::::\npool:dev::100,101::\n"));
    let report = pve.import(&agent, "").await;
    let pools = agent.run_cli_ok("pool list --json").await.json();
    assert_eq!(pools.as_array().unwrap().len(), 1, "{pools:#}");
    assert_outcome(&report, "unchanged", "pool dev");
    assert_outcome(&report, "kept", "pool ci");
    assert_outcome(&report, "added", "guest 101 in pool dev");
    assert!(can(&agent, "al@pve guest.console /nodes/pve-1/guests/pve/101").await);
}

#[tokio::test]
async fn later_import_does_not_add_a_removed_setting_that_takes_effect_at_once() {
    let agent = Agent::start_with_cluster().await;
    let pve = PveDir::new();
    pve.write("status.cfg", "graphite: graphs\n\tserver 127.0.0.1\n\tport PORT\n")
        .write("notifications.cfg", "webhook: hook\n\turl http://127.0.0.1:PORT\n\tmethod post\n")
        .write("datacenter.cfg", "http_proxy: http://127.0.0.1:PORT\n");
    pve.import(&agent, "").await;
    for path in ["metrics/graphs", "notify/hook", "options"] {
        agent.run_cli_ok(&format!("settings remove {path} --yes")).await;
    }

    let report = pve.import(&agent, "").await;
    for item in ["metrics/graphs", "notify/hook", "options http_proxy"] {
        assert_outcome(&report, "skipped", item);
    }
    assert_eq!(report["changed"], 0, "{report:#}");
}

#[tokio::test]
async fn unreadable_input_is_an_error() {
    let agent = Agent::start_with_cluster().await;
    let pve = PveDir::new();
    let output = agent.run_cli(&pve.command("")).await;
    assert!(output.exit == Exit::NotFound && output.err.contains("no configuration"), "{output:?}");
    let output = agent.run_cli(&format!("import proxmox {}/none", pve.dir.path().display())).await;
    assert!(output.exit == Exit::NotFound && output.err.contains("/none"), "{output:?}");

    // A directory in place of a file is unreadable even for root.
    pve.write("storage.cfg", "cifs: scans\n\tserver 127.0.0.1\n\tshare scans\n")
        .write("priv/storage/scans.pw/file", "");
    let output = agent.run_cli(&pve.command("--json")).await;
    assert_eq!(output.exit, Exit::Failed, "{output:?}");
    assert_outcome(&output.json(), "failed", "storage/scans");
    assert_outcome(&output.json(), "added", "storage/local");
}

#[tokio::test]
async fn what_proxmox_accepts_is_imported_and_the_rest_is_listed() {
    let agent = Agent::start_with_cluster().await;
    let pve = PveDir::new();
    pve.write("datacenter.cfg", "migration: network=192.0.2.11/24,type=insecure\nbwlimit: clone=fast,move=7\n")
        .write("status.cfg", "influxdb:\n\tserver 127.0.0.1\n\tport PORT\n\tdisable\n")
        .write("sdn/zones.cfg", "simple: out\n")
        .write("sdn/vnets.cfg", "vnet: pub\n\tzone out\n")
        .write("sdn/subnets.cfg", "subnet: out-203.0.113.9-32\n\tvnet pub\n\tgateway 198.51.100.1\n")
        .write(
            "notifications.cfg",
            "webhook: 1chat\n\turl http://127.0.0.1:PORT/api/hush0?t={{ title }}&k=hush\n\tmethod post\n\
             \theader name=Authorization,value=<Bearer hush>\n\theader name=Accept,value=<text/plain>\n\
             \tbody <[{{{ timestamp }}}, {{ json fields }}, {{ json fields.job-id }}]>\n\n\
             matcher: all\n\ttarget 1chat\n",
        )
        .write("user.cfg", "user:ada@pve:1:4102488000::::::\nrole:Watch:Sys.Audit,VM.Audit,Datastore.Audit,SDN.Audit:\nacl:1:/:ada@pve:Watch:\n");
    let files =
        ["vzdump.cron", "ha/resources.cfg", "replication.cfg", "nodes/a/config", "nodes/a/host.fw"];
    files.iter().for_each(|file| _ = pve.write(file, "acme: account=default\n"));
    let report = pve.import(&agent, "").await;
    for (path, field, expected) in [
        ("options", "migration", json!({"type": "insecure", "network": "192.0.2.0/24"})),
        ("options", "bwlimit", json!({"move": 7})),
        ("metrics/influxdb", "type", json!("influxdb")),
        ("network/out-203.0.113.9-32", "gateway", json!("198.51.100.1")),
        ("notify/pve-1chat", "disable", Value::Null),
        (
            "notify/pve-1chat",
            "header",
            json!({"Accept": "text/plain", "Authorization": "{{secrets.authorization-1}}"}),
        ),
        ("notify/all", "target", json!(["pve-1chat"])),
    ] {
        assert_eq!(fields_of(&agent, path).await[field], expected, "{path} {field}: {report:#}");
    }
    assert_outcome(&report, "skipped", "notify/1chat fields.job-id");
    files.iter().for_each(|file| assert_outcome(&report, "skipped", file));
    assert!(!agent.run_cli_ok("settings export").await.out.contains(SECRET));
    let expires = agent.run_cli_ok("user show ada@pve --json").await.json()["expires"].to_string();
    assert!(expires.starts_with("\"2100-"), "{expires}");
    assert!(!can(&agent, "ada@pve settings.audit /settings/notify/all").await);
}

#[tokio::test]
async fn backup_jobs_are_imported_disabled_with_tags_for_vmids() {
    let agent = Agent::start_with_cluster().await;
    let pve = PveDir::new();
    pve.write("storage.cfg", "dir: vault\n\tpath /mnt/vault\n\tcontent backup\n\tprune-backups keep-last=2\n")
        .write("nodes/a/qemu-server/100.conf", "cores: 1\nname: web\n")
        .write("nodes/b/qemu-server/102.conf", "name: web\n")
        .write("user.cfg", "pool:lab::102::\n")
        .write("nodes/a/lxc/101.conf", "hostname: box\n")
        .write(
            "jobs.cfg",
            "vzdump: backup-1\n\tcomment all%3A nightly\n\tschedule mon..fri 21:00\n\tall 1\n\texclude 100\n\tenabled 1\n\tstorage vault\n\n\
             vzdump: 6f1c:2\n\tschedule sun 01:00\n\tvmid 100,101,102\n\tnode a\n\tmode stop\n\tprune-backups keep-monthly=6,keep-daily=7\n\n\
             vzdump: pooled\n\tschedule 02:00\n\tpool lab\n\tstorage vault\n\n\
             vzdump: boxes\n\tschedule daily\n\tvmid 101\n\nrealm-sync: corp\n\tschedule daily\n",
        );
    let jobs = async || {
        let all = agent.run_cli_ok("guest backup-job list --json").await.json();
        let fields =
            ["enabled", "schedule", "target", "exclude", "storage", "retention", "comment"];
        Value::from_iter(
            all.as_array().unwrap().iter().map(|job| json!(fields.map(|field| &job[field]))),
        )
    };
    assert_outcome(&pve.import(&agent, "--dry-run").await, "added", "backup job backup-1");
    assert_eq!(jobs().await, json!([]));
    let report = pve.import(&agent, "").await;
    for item in ["backup job 6f1c-2 mode", "jobs.cfg corp"] {
        assert_outcome(&report, "skipped", item);
    }
    assert_eq!(
        jobs().await,
        json!([
            [
                false,
                "sun 01:00 UTC",
                "tag:vmid-100,vmid-101",
                "",
                "local",
                "keep-daily=7,keep-monthly=6",
                ""
            ],
            [
                false,
                "mon..fri 21:00 UTC",
                "all",
                "tag:vmid-100",
                "vault",
                "keep-last=2",
                "all: nightly"
            ],
            [false, "daily UTC", "tag:vmid-101", "", "local", "keep-all", ""],
            [false, "02:00 UTC", "pool:lab", "", "vault", "keep-last=2", ""],
        ])
    );
    assert_eq!(pve.import(&agent, "").await["changed"], 0);
}

#[tokio::test]
async fn realms_are_imported_disabled_with_rules_for_imported_groups_only() {
    let agent = Agent::start_with_cluster().await;
    let pve = PveDir::new();
    agent.run_cli_ok("group add own-Corp").await;
    pve.write("user.cfg", "group:admins-Corp:::\ngroup:own-Corp:::\n").write("priv/realm/Corp.pw", "hush\n").write(
        "domains.cfg",
        "pve: pve\n\nad: Corp\n\tdomain lab.test\n\tserver1 127.0.0.1\n\tserver2 ::1\n\tport PORT\n\tsecure 1\n\tbind_dn search@lab.test\n\
         \tfilter memberOf=cn=x\n\tuser_classes user\n\ttfa type=oath\n\n\
         openid: sso\n\tissuer-url https://127.0.0.1:PORT/\n\tclient-id pve\n\tclient-key hush\n\tautocreate 1\n\nldap: broken\n\tuser_attr uid\n",
    );
    for options in ["--dry-run", ""] {
        let report = pve.import(&agent, options).await;
        for (outcome, item) in [
            ("added", "realm corp"),
            ("added", "realm sso"),
            ("skipped", "realm corp tfa"),
            ("skipped", "realm broken"),
        ] {
            assert_outcome(&report, outcome, item);
        }
    }
    assert_eq!(pve.import(&agent, "").await["changed"], 0);
    let realms = agent.run_cli_ok("realm list --json").await.json();
    let corp = &realms[0]["options"];
    let port = pve.server.local_addr().unwrap().port();
    assert_eq!(
        json!([corp["fallback_server"], corp["base_dn"], corp["user_filter"]]),
        json!([
            format!("ldaps://[::1]:{port}"),
            "dc=lab,dc=test",
            "(&(|(objectClass=user))(memberOf=cn=x))"
        ])
    );
    assert_eq!(realms[0]["rules"], json!([{"from": "admins", "group": "admins-Corp"}]));
    assert!((0..2).all(|at| realms[at]["has_secret"] == true && realms[at]["options"]["enabled"] == false));
    assert_eq!(
        agent.run_cli_ok("realm link sso 5f1c@sso --json").await.json()[0]["realm"]["subject"],
        "5f1c"
    );
}

#[tokio::test]
async fn backup_job_with_more_vms_than_one_filter_can_name_is_split() {
    let agent = Agent::start_with_cluster().await;
    let pve = PveDir::new();
    let vmids: Vec<String> = (1000..1150).map(|vmid| vmid.to_string()).collect();
    pve.write("storage.cfg", "dir: vault\n\tpath /mnt/vault\n\tcontent backup\n").write(
        "jobs.cfg",
        &format!("vzdump: many\n\tschedule daily\n\tstorage vault\n\tvmid {}\n", vmids.join(",")),
    );

    assert_outcome(&pve.import(&agent, "").await, "added", "backup job many-3");
    let jobs = agent.run_cli_ok("guest backup-job list --json").await.out;
    for vmid in vmids {
        assert_eq!(jobs.matches(&format!("vmid-{vmid}")).count(), 1, "{vmid}");
    }
    assert_eq!(pve.import(&agent, "").await["changed"], 0);

    // With these, a fourth part would have VMs that the third has already.
    let lower: Vec<String> = (1..60).map(|number| format!("100{number:02}")).collect();
    let jobs_cfg = fs::read_to_string(pve.dir.path().join("jobs.cfg")).unwrap();
    pve.write("jobs.cfg", &jobs_cfg.replace("vmid ", &format!("vmid {},", lower.join(","))));
    assert_eq!(pve.import(&agent, "").await["changed"], 0);
}
