//! `peerage doctor` names each staged fault, with a remedy.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::time::UNIX_EPOCH;

use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_tests::helper::HelperProcess;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet};
use serde_json::json;

/// Waits until `doctor` prints a line that starts with `level` and has `text`, followed by a remedy.
#[track_caller]
pub(crate) fn assert_diagnosed(agent: &Agent, options: &[&str], level: &str, text: &str) {
    let run = || {
        let output = agent.run_cli(&[&["doctor"], options].concat());
        (output.code, output.stdout)
    };
    let (code, _) = until(text, LATER, run, |(_, stdout)| {
        let lines = Vec::from_iter(stdout.lines());
        lines.windows(2).any(|pair| {
            pair[0].starts_with(level) && pair[0].contains(text) && pair[1].contains("remedy: ")
        })
    });
    assert!(level != "FAILED" || code == 1, "{text}: {code}");
}

#[test]
fn healthy_cluster_passes_and_its_faults_are_named() {
    let mut fleet = Fleet::create(3);
    let output = fleet[0].run_cli(&["doctor", "--all"]);
    let failed = Vec::from_iter(
        output.stdout.lines().filter(|it| it.starts_with("FAILED") && !it.contains("disk-space")),
    );
    assert!(
        failed.is_empty() && output.stdout.contains("pve-3 reaches the UDP port of 2 members"),
        "{}",
        output.stdout
    );
    assert_diagnosed(&fleet[0], &[], "WARNING", "the helper does not run");
    assert_diagnosed(&fleet[0], &[], "WARNING", "no backup of the cluster is recorded");

    fleet[0].run_cli(&["node", "drain", "pve-2", "--yes"]).assert_exit(0);
    assert_diagnosed(&fleet[0], &[], "WARNING", "pve-2 is in maintenance mode");
    fleet[2].kill();
    assert_diagnosed(&fleet[0], &[], "FAILED", "pve-3 is down");
    assert_diagnosed(&fleet[0], &[], "WARNING", "pve-3 refuses UDP from pve-1");
}

#[test]
fn stopped_agent_is_diagnosed_from_its_configuration() {
    let mut agent = Agent::start("pve-1");
    agent.stop();
    let (udp, tcp) =
        (UdpSocket::bind("127.0.0.1:0").unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (udp, tcp, file) = (
        udp.local_addr().map(|it| (it, udp)).unwrap(),
        tcp.local_addr().map(|it| (it, tcp)).unwrap(),
        agent.temp_file_path("doctor.toml"),
    );
    for (config, text) in [
        ("listen = \"127.0.0.1:0\"".to_owned(), "agent: "),
        ("lisen = 1".to_owned(), "lisen"),
        (format!("listen = \"{}\"", udp.0), "another program uses UDP"),
        (format!("listen = \"127.0.0.1:0\"\nweb = \"{}\"", tcp.0), "another program uses TCP"),
        ("listen = \"192.0.2.77:4747\"".to_owned(), "this host does not have the address"),
        (
            format!("listen = \"127.0.0.1:0\"\ndata_dir = {:?}", file.join("data")),
            "is not a directory",
        ),
    ] {
        fs::write(&file, config).unwrap();
        assert_diagnosed(&agent, &["--config", file.to_str().unwrap()], "FAILED", text);
    }
}

#[test]
fn settings_that_are_not_in_effect_are_named_with_their_cause() {
    let fleet = Fleet::create(2);
    let helper = HelperProcess::start_for_agent(&fleet[1], "[command.broken]\nrun = [\"false\"]\n");
    fleet[0].set_fields("storage/vg", json!({"type": "lvm", "vgname": "vg0", "nodes": ["pve-2"]}));
    assert_diagnosed(
        &fleet[0],
        &["--all"],
        "FAILED",
        "on pve-2: storage/vg is not in effect: this node does not allow lvm",
    );
    fleet[0].set_fields("hooks/hook", json!({"run": "broken", "paths": ["storage"]}));
    assert_diagnosed(&fleet[1], &[], "FAILED", "hooks/hook is not in effect");
    helper.set_allowlist("[storage");
    assert_diagnosed(&fleet[1], &[], "FAILED", "the helper refuses all requests");
}

#[test]
fn old_backup_and_expiring_certificate_are_named() {
    let mut fleet = Fleet::create(1);
    let key = rcgen::KeyPair::generate().unwrap();
    let mut certificate = rcgen::CertificateParams::new(["shop.example.org".to_owned()]).unwrap();
    let now = rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap();
    let days = |count: u64| std::time::Duration::from_secs(count * 86_400);
    (certificate.not_before, certificate.not_after) = (now - days(88), now + days(2));
    let import =
        json!({"chain": certificate.self_signed(&key).unwrap().pem(), "key": key.serialize_pem()});
    until(
        "the import",
        LATER,
        || fleet[0].client().post("certs/shop/import", &import),
        Result::is_ok,
    )
    .unwrap();
    assert_diagnosed(&fleet[0], &[], "FAILED", "the certificate shop expires within 2 days");

    let node = fleet[0].status()["node"]["id"].as_str().unwrap().parse().unwrap();
    fleet[0].stop();
    let time_ms = (UNIX_EPOCH.elapsed().unwrap() - days(40)).as_millis() as u64;
    let task = TaskRecord {
        id: TaskRecord::id_for(time_ms, &node, 0),
        status: TaskStatus::Ok,
        ..TaskRecord::new("cluster.backup", "", "cluster".to_owned())
    };
    fs::write(
        fleet[0].data().join(format!("tasks/actions.{time_ms}")),
        serde_json::to_string(&task).unwrap(),
    )
    .unwrap();
    fleet[0].restart();
    assert_diagnosed(&fleet[0], &[], "WARNING", "the last backup is 40 days old");
    fleet[0]
        .run_cli(&["backup", fleet[0].temp_file_path("backup").to_str().unwrap()])
        .assert_exit(0);
    assert!(fleet[0].run_cli(&["doctor"]).stdout.contains("the last backup was made at"));
}

#[test]
fn edited_configuration_and_unreachable_services_are_named() {
    let mut fleet = Fleet::create_from_agents(vec![
        Agent::new("pve-1").with_config("web = \"off\"\n"),
        Agent::new("pve-2"),
    ]);
    let agent = &fleet[0];
    let report = agent.run_cli(&["doctor"]).stdout;
    assert!(report.contains("ok       web on pve-1: the web UI is turned off"), "{report}");
    let config = agent.temp_file_path("peerage.toml");
    fs::write(&config, "web = \"off\"\ntask_log_days = 3\n").unwrap();
    assert_diagnosed(agent, &[], "WARNING", "this is not in effect: task_log_days");
    fs::write(&config, "web = off").unwrap();
    assert_diagnosed(agent, &[], "FAILED", "the agent would not start again");

    // The port of the mesh is reserved, and only UDP uses it on a node without a web UI.
    let closed = format!("127.0.0.1:{}", agent.port().unwrap());
    agent.set_fields(
        "notify/hook",
        json!({"type": "webhook", "method": "post", "url": format!("http://{closed}/")}),
    );
    assert_diagnosed(agent, &[], "FAILED", "notify/hook cannot be reached");
    agent.set_fields("acme/accounts/ca", json!({"directory": format!("https://{closed}/")}));
    agent.run_cli(&["acme", "plugin", "add", "http", "standalone"]).assert_exit(0);
    agent
        .run_cli(&["cert", "add", "shop", "shop.example.org", "--ca", "ca", "--detach"])
        .assert_exit(0);
    assert_diagnosed(agent, &[], "FAILED", "the account ca: no answer from the CA");

    fleet[1].kill();
    let report = fleet[0].run_cli(&["doctor", "--node", "pve-2"]).assert_exit(1).stdout;
    assert!(report.starts_with("FAILED   members: ") && report.contains("pve-2"), "{report}");
}
