//! dns-01 with a built-in provider against the real PowerDNS, and with providers that hold one value.

use std::fs;
use std::process::Command;

use peerage_tests::ProcessOutput;
use peerage_tests::acme::{AcmeSite, Daemon, Message, SiteOptions, temp_dir_with};
use peerage_tests::skip::require_programs;
use peerage_tests::wait::{SOON, until};
use serde_json::json;

const POWERDNS: &str = "launch=gsqlite3
gsqlite3-database=pdns.db
local-address=0.0.0.0
local-port=5300
socket-dir=.
api=yes
api-key=s3cret-key
webserver-address=0.0.0.0
webserver-allow-from=0.0.0.0/0
security-poll-suffix=
disable-syslog=yes
cache-ttl=0
query-cache-ttl=0
negquery-cache-ttl=0
";

fn site_with_knot(nodes: usize) -> Option<AcmeSite> {
    AcmeSite::with_options(nodes, SiteOptions { has_knot: true, ..SiteOptions::default() })
}

/// PowerDNS replaces whole record sets, and all nodes validate at one name.
#[test]
fn five_nodes_get_certificates_from_one_powerdns_plugin() {
    require_programs(&["pdns_server", "sqlite3"]);
    let Some(site) = site_with_knot(5) else { return };
    let (host, address) = (site.lab.host(5), site.ca_address());
    let folder = temp_dir_with(&[("pdns.conf", POWERDNS)]);
    let schema =
        fs::read_to_string("/usr/share/pdns-backend-sqlite3/schema/schema.sqlite3.sql").unwrap();
    ProcessOutput::run(Command::new("sqlite3").arg(folder.path().join("pdns.db")), &schema)
        .assert_exit(0);
    let mut command = Daemon::command_with_death_signal("pdns_server");
    command.arg("--config-dir=.");
    let _powerdns = Daemon::start(command, host, folder.path(), 8081);
    let api = |method, path: &str, body: &str| {
        let request =
            Message::new_request(method, &format!("/api/v1/servers/localhost/zones{path}"), body);
        let mut stream =
            host.run_inside(|| std::net::TcpStream::connect("127.0.0.1:8081")).unwrap();
        request.with_header("x-api-key", "s3cret-key").send(&mut stream).unwrap()
    };
    let alias = |n| json!({"name": format!("_acme-challenge.pve-{n}.pdns.test."), "type": "CNAME", "ttl": 1, "records": [{"content": "_acme-challenge.pdns.test."}]});
    let zone = json!({"name": "pdns.test.", "kind": "Native", "nameservers": ["ns.pdns.test."], "rrsets": Vec::from_iter((1..=5).map(alias))});
    assert_eq!(api("POST", "", &zone.to_string()).status(), 201);
    // From now on, the CA's lookups go to PowerDNS instead of Knot.
    let redirect = "table ip t { chain out { type nat hook output priority -100; meta l4proto { tcp, udp } th dport 53 redirect to :5300; }; }";
    host.run_nft(redirect).unwrap();
    let add = |token: &str| {
        let line = format!(
            "acme plugin add pdns powerdns resolvers={address}:5300 validation-delay=1 self-check=require"
        );
        site.fleet[0].run_cli_with_stdin(
            &Vec::from_iter(line.split(' ')),
            &format!("{token}\nhttp://{address}:8081\n"),
        )
    };
    add("").assert_exit(2).assert_stderr_contains(&["PDNS_Token"]);
    add("wrong-key").assert_exit(0);
    let refused =
        site.fleet[0].run_cli(&["acme", "plugin", "test", "pdns", "pdns.test"]).assert_exit(1);
    assert!(
        refused.stderr.contains("PDNS_Token") && !refused.stderr.contains("wrong-key"),
        "{refused:?}"
    );
    let data = format!("PDNS_Url=http://{address}:8081\nPDNS_Token=s3cret-key\n");
    site.fleet[0]
        .run_cli_with_stdin(&["acme", "plugin", "add", "pdns", "dns", "api=pdns", "data=-"], &data)
        .assert_exit(0);

    site.add_cert(
        "nodes",
        json!({"names": ["{node}.pdns.test"], "shape": "node", "plugin": "pdns", "retry": 600}),
    );

    assert_eq!(site.fleet[0].wait_for_valid_cert("nodes").instances.len(), 5);
    until(
        "the records are gone",
        SOON,
        || api("GET", "/pdns.test.", "").body,
        |zone| !zone.contains("TXT"),
    );
}

/// The hook stands in for DuckDNS, whose name it has: each update replaces the one value.
#[test]
fn hook_wins_over_the_provider_and_one_value_serves_several_names() {
    let Some(site) = site_with_knot(1) else { return };
    let script = format!(
        "{}update del $2. TXT; [ $1 = remove ] || update add $2. 1 TXT $3\n",
        site.knot().update_shell_function()
    );
    fs::write(site.node_file_path(0, "duck"), script).unwrap();
    site.set_helper_allowlist(&format!(
        "[dns.duckdns]\nrun = ['sh', {:?}]\n",
        site.mounted_path("duck")
    ));
    site.add_plugin("duck", json!({"type": "dns", "api": "duckdns", "validation-delay": 0}));

    site.add_cert(
        "both",
        json!({"names": ["example.test", "*.example.test"], "plugin": "duck", "retry": 600}),
    );

    site.fleet[0].wait_for_valid_cert("both");
}

#[test]
fn wildcard_cname_is_not_taken_for_a_delegation() {
    let Some(site) = site_with_knot(1) else { return };
    site.knot().add_record("*.shop.example.test", "CNAME cdn.example.test.");
    let script = format!(
        "{}echo $2 >>{:?}; [ $1 = add ] && update add $2. 1 TXT $3 || update del $2. TXT $3\n",
        site.knot().update_shell_function(),
        site.mounted_path("names")
    );
    fs::write(site.node_file_path(0, "hook"), script).unwrap();
    site.set_helper_allowlist(&format!(
        "[dns.own]\nrun = ['sh', {:?}]\n",
        site.mounted_path("hook")
    ));
    let written_at = |mut fields: serde_json::Value| {
        (fields["type"], fields["run"]) = (json!("exec"), json!("own"));
        site.add_plugin("own", fields);
        fs::write(site.node_file_path(0, "names"), "").unwrap();
        site.fleet[0]
            .run_cli(&["acme", "plugin", "test", "own", "shop.example.test"])
            .assert_exit(0);
        fs::read_to_string(site.node_file_path(0, "names")).unwrap()
    };

    assert_eq!(written_at(json!({})), "_acme-challenge.shop.example.test\n".repeat(2));
    assert_eq!(written_at(json!({"follow-cname": "always"})), "cdn.example.test\n".repeat(2));
}
