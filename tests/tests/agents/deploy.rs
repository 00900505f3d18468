//! Checks of the installed units and example files that need no real host.

use std::fs;

use peerage_tests::helper::HelperProcess;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet, ProcessOutput, binary, command};
use serde_json::json;

#[test]
fn unit_restarts_the_agent_except_after_config_errors() {
    let unit = fs::read_to_string(binary::workspace_root().join("deploy/peerage.service")).unwrap();
    let value_of = |key: &str| {
        let value = unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        value.unwrap_or_else(|| panic!("no {key} in the unit")).to_owned()
    };
    assert_eq!(value_of("Restart"), "always");
    assert_eq!(value_of("StartLimitIntervalSec"), "0", "however often");
    assert!(!unit.contains("SuccessExitStatus"), "nothing else counts as an end");

    // The unit treats two exit codes as final: a bad configuration, and a data directory that needs
    // an operator.
    let exits = value_of("RestartPreventExitStatus");
    let exits: Vec<i32> = exits.split(' ').map(|exit| exit.parse().unwrap()).collect();
    let [is_final, needs_operator] = exits[..] else { panic!("{exits:?}") };
    assert_eq!(needs_operator, 4);
    for wrong in
        ["lisen = '[::]:4747'", "advertise = ['0.0.0.0']", "log = 'peerage=loud'", "group ="]
    {
        let ran = Agent::new("pve-1").with_config(wrong).run_until_exit();
        assert_eq!(ran.code, is_final, "{wrong}: {}", ran.stderr);
    }
    let ran = Agent::new("pve-1").with_data_dir("/dev/null/data".into()).run_until_exit();
    assert_ne!(ran.code, is_final, "a disk may be repaired: {}", ran.stderr);
}

#[test]
fn example_config_shows_every_key_with_its_default() {
    let example = fs::read_to_string(binary::workspace_root().join("deploy/peerage.toml")).unwrap();
    assert!(
        example.lines().all(|line| line.is_empty() || line.starts_with('#')),
        "a fresh installation runs on the defaults"
    );
    // The agent must accept every key that is commented out in the example.
    let offered: String = example
        .lines()
        .filter_map(|line| line.strip_prefix('#'))
        .filter(|line| line.starts_with(|c: char| c.is_ascii_lowercase()))
        // Leave out `join_file`, because it conflicts with the `join` key.
        .filter(|line| !line.starts_with("join_file"))
        .map(|line| format!("{line}\n"))
        .collect();
    let file = tempfile::Builder::new().prefix("peerage-test-").suffix(".toml").tempfile().unwrap();
    fs::write(file.path(), &offered).unwrap();
    let mut show = command::peerage_command();
    show.args(["config", "show", "--config"]).arg(file.path());
    let shown = ProcessOutput::run(&mut show, "").assert_exit(0).stdout;
    for key in offered.lines().filter_map(|line| line.split_once(" =")).map(|(key, _)| key) {
        assert!(shown.contains(key), "{key:?} is not in {shown}");
    }
}

#[test]
fn example_config_links_are_valid() {
    let example = fs::read_to_string(binary::workspace_root().join("deploy/peerage.toml")).unwrap();
    // The indented lines are complete example tables.
    let tables: Vec<&str> = example.lines().filter_map(|line| line.strip_prefix("#    ")).collect();
    let file = tempfile::Builder::new().prefix("peerage-test-").suffix(".toml").tempfile().unwrap();
    fs::write(file.path(), tables.join("\n")).unwrap();
    let mut show = command::peerage_command();
    show.args(["config", "show", "--json", "--config"]).arg(file.path());
    let shown = ProcessOutput::run(&mut show, "").assert_exit(0).json();
    let links = shown.as_array().unwrap().iter().find(|setting| setting["key"] == "link").unwrap();
    assert_eq!(links["value"], json!(["10.0.1.5@1 (storage)", "pve-1.example.org:4747@2"]));
}

#[test]
fn log_filter_of_the_example_config_selects_the_mesh() {
    let example = fs::read_to_string(binary::workspace_root().join("deploy/peerage.toml")).unwrap();
    let filter = "info,peerage::mesh=debug";
    assert!(example.contains(filter));
    let first = Agent::new("pve-1").with_config(&format!("log = {filter:?}"));
    let fleet = Fleet::create_from_agents(vec![first, Agent::new("pve-2")]);
    let debug_lines = || -> Vec<String> {
        fleet[0]
            .log_tail()
            .lines()
            .filter(|line| line.contains(" DEBUG "))
            .map(str::to_owned)
            .collect()
    };
    let lines = until("the mesh logs", LATER, debug_lines, |lines| !lines.is_empty());
    assert!(lines.iter().all(|line| line.contains(" peerage_mesh")), "{lines:#?}");
}

/// The systemd unit's resource limits must be above what a healthy agent needs, or systemd would
/// kill it after every start.
#[test]
fn unit_limits_exceed_the_agents_resource_use() {
    let unit = fs::read_to_string(binary::workspace_root().join("deploy/peerage.service")).unwrap();
    let value_of = |key: &str| {
        let value = unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        value.unwrap_or_else(|| panic!("no {key} in the unit")).to_owned()
    };
    let memory = value_of("MemoryMax").strip_suffix('M').unwrap().parse::<u64>().unwrap();
    // Sum the sizes listed in the unit's comment.
    let figure = |line: &str| -> Option<u64> {
        let (figure, rest) = line.strip_prefix('#')?.trim_start().split_once(' ')?;
        rest.starts_with("MB  ").then(|| figure.parse().ok())?
    };
    let all: u64 = unit.lines().filter_map(figure).sum();
    assert!(all > 1000 && memory * 1_048_576 >= all * 3 / 2 * 1_000_000, "{memory} M for {all} MB");

    let tasks: u32 = value_of("TasksMax").parse().unwrap();
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    for n in 0..20 {
        agent.set_fields(&format!("a/{n}"), json!({ "x": n }));
    }
    let status = fs::read_to_string(format!("/proc/{}/status", agent.pid())).unwrap();
    let threads = status.lines().find_map(|line| line.strip_prefix("Threads:")).unwrap();
    let threads: u32 = threads.trim().parse().unwrap();
    assert!(threads + 16 + 2 <= tasks && threads <= 18, "{threads} of {tasks}");
}

#[test]
fn example_helper_allowlist_is_valid() {
    let example = fs::read_to_string(binary::workspace_root().join("deploy/helper.toml")).unwrap();
    assert!(
        example.lines().all(|line| line.is_empty() || line.starts_with('#')),
        "a fresh installation allows nothing"
    );
    let tables: Vec<&str> = example.lines().filter_map(|line| line.strip_prefix("#    ")).collect();
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    let _helper = HelperProcess::start_for_agent(&agent, &tables.join("\n"));
    agent.set_fields("hooks/any", json!({"run": "check-nginx", "wait": 0}));
    let why =
        || agent.run_cli(&["settings", "status", "hooks/any", "--json"]).assert_exit(0).stdout;
    // Either outcome, success or a failure of the command itself, shows that the allowlist was
    // accepted. nginx need not be installed.
    let is_run =
        |why: &String| why.contains("\"why\":null") || why.contains("the command check-nginx");
    until("it is run", LATER, why, is_run);
}

#[cfg(feature = "system")]
mod system {
    use std::process::Command;

    use peerage_tests::require_programs;

    use super::*;

    /// Maximum `systemd-analyze security` exposure score of each unit, in tenths. The helper's is
    /// higher because it writes files and runs commands that root chose.
    const EXPOSURES_MAX: [(&str, &str); 2] =
        [("peerage.service", "20"), ("peerage-hands.service", "45")];

    #[test]
    fn units_are_valid_and_hardened() {
        require_programs(&["systemd-analyze"]);
        // The binary is not installed here, so build a fake root directory that contains it.
        let root = tempfile::Builder::new().prefix("peerage-test-").tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for folder in ["bin", "usr/bin", "usr/lib/systemd/system"] {
            fs::create_dir_all(at(folder)).unwrap();
        }
        for program in ["bin/sh", "usr/bin/peerage"] {
            fs::copy("/bin/true", at(program)).unwrap();
        }
        let units = [
            "peerage.service",
            "peerage-hands.service",
            "peerage-hands.socket",
            "peerage-network.service",
        ];
        for unit in units {
            let to = at("usr/lib/systemd/system").join(unit);
            fs::copy(binary::workspace_root().join("deploy").join(unit), to).unwrap();
        }
        // Create stubs for the standard systemd targets that our units refer to.
        for name in [
            "sysinit.target",
            "basic.target",
            "sockets.target",
            "network-online.target",
            "shutdown.target",
        ] {
            fs::write(at("usr/lib/systemd/system").join(name), "[Unit]\nDescription=x\n").unwrap();
        }

        let mut verify = Command::new("systemd-analyze");
        verify.args(["verify", "--man=no", "--root"]).arg(root.path()).args(units);
        let verified = ProcessOutput::run(&mut verify, "").assert_exit(0);
        assert_eq!((verified.stdout.as_str(), verified.stderr.as_str()), ("", ""), "it is clean");

        for (unit, exposure_max) in EXPOSURES_MAX {
            let mut security = Command::new("systemd-analyze");
            security.args(["security", "--offline=true", "--threshold", exposure_max]);
            let judged =
                ProcessOutput::run(security.arg(at("usr/lib/systemd/system").join(unit)), "")
                    .assert_exit(0);
            eprintln!("{}", judged.stdout.lines().last().unwrap_or_default());
        }
    }
}
