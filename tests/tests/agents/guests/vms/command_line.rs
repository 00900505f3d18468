//! All commands take the same names and filters, and print the same JSON and warnings.

use std::collections::BTreeSet;

use clap::{Arg, Command};
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Fleet, ProcessOutput};
use serde_json::{Value, json};

use self::Takes::{Nothing, One, OneAsRoot, Reports, Rule, Search, Selection};
use super::mock::MockHost;
use super::permissions::{TokenClient, grant};
use super::{fleet_with_hosts, run, wait_for_end};
use crate::guests::list_guests;

/// How a command takes guests. In its arguments, `{}` stands for them.
#[derive(Debug, Clone, Copy)]
enum Takes {
    /// Any number, with a report for each.
    Reports(&'static str),
    /// Any number, which a dry run lists.
    Selection(&'static str),
    One(&'static str),
    /// One, but it would write to this host, so only its refusals are tested.
    OneAsRoot(&'static str),
    /// Names, or a filter that is stored. The result lists the guests that it selects.
    Rule(&'static str),
    /// A list, for which a bare word is a part of a name.
    Search,
    /// No existing guest, for this reason.
    Nothing(#[expect(dead_code, reason = "it is for the reader")] &'static str),
}

const STORED_FILTER: Takes = Nothing("it stores a filter, which also selects future guests");
const BACKUP: Takes = Nothing("it takes a backup, whose guest may be gone");
const NO_ARGUMENT: Takes = Nothing("it has no such argument");

const COMMANDS: &[(&str, Takes)] = &[
    ("tree", Search),
    ("guest list", Search),
    ("guest show", One("{}")),
    ("guest health", NO_ARGUMENT),
    ("guest ack", Reports("{}")),
    ("guest logs", One("{}")),
    ("guest console", One("{}")),
    ("guest exec", One("{} true")),
    ("guest copy", One("{}:/etc/hostname /dev/null")),
    ("guest passwd", One("{} root --password-stdin")),
    ("guest copy", One("{}:/etc/hosts /nonexistent/")),
    ("guest passwd", One("{} root --password-stdin")),
    ("guest balance", NO_ARGUMENT),
    ("guest start", Selection("{} --dry-run")),
    ("guest stop", Reports("{}")),
    ("guest restart", Selection("{} --dry-run")),
    ("guest reset", Selection("{} --dry-run")),
    ("guest kill", Selection("{} --dry-run")),
    ("guest pause", Selection("{} --dry-run")),
    ("guest resume", Selection("{} --dry-run")),
    ("guest migrate", Reports("{} pve-2 --dry-run")),
    ("guest balance", NO_ARGUMENT),
    ("guest migration list", NO_ARGUMENT),
    ("guest migration resolve", One("{} --keep")),
    ("guest snapshot add", Selection("{} first --dry-run")),
    ("guest snapshot list", One("{}")),
    ("guest snapshot rollback", Selection("{} first --dry-run")),
    ("guest snapshot remove", Selection("{} first --dry-run")),
    ("guest tag", Reports("{} --add seen")),
    ("guest create", Nothing("it names a new guest")),
    ("guest import", Nothing("it names a new guest")),
    ("guest hardware", One("{}")),
    ("guest set", Reports("{} --cores 2 --dry-run")),
    ("guest clone", One("{} copy --dry-run")),
    ("guest remove", Reports("{} --dry-run")),
    ("guest adopt", OneAsRoot("{} --dry-run")),
    ("guest recover", One("{} --dry-run")),
    ("guest backup", Selection("{} --dry-run")),
    ("guest backup list", One("{}")),
    ("guest backup status", NO_ARGUMENT),
    ("guest backup files", BACKUP),
    ("guest backup verify", BACKUP),
    ("guest backup remove", BACKUP),
    ("guest restore", One("nas1/web --disk disk0 --to {} --dry-run")),
    ("guest backup-job add", STORED_FILTER),
    ("guest backup-job set", STORED_FILTER),
    ("guest replicate", One("{}")),
    ("guest replication-job add", STORED_FILTER),
    ("guest replication-job set", STORED_FILTER),
    ("affinity add", STORED_FILTER),
    ("affinity set", STORED_FILTER),
    ("device add", Nothing("it takes a device")),
    ("pool add-guest", Reports("dev {}")),
    ("pool remove-guest", Reports("dev {}")),
    ("firewall show", One("{}")),
    ("firewall test", One("192.0.2.1 {} tcp/22")),
    ("firewall allow", One("{} tcp/22")),
    ("firewall drop", One("{} tcp/23")),
    ("firewall include", One("{} admins")),
    ("firewall move", One("{} 9 1")),
    ("firewall remove", One("{} 9")),
    ("network forward add", One("pve-1 tcp/8080 {}:80")),
    ("affinity add", Rule("rule --together {} --json")),
    ("affinity set", Rule("rule --together {} --json")),
    ("helper allow", Nothing("it takes capabilities")),
    ("helper deny", Nothing("it takes capabilities")),
    ("realm add", Nothing("its filters are those of LDAP")),
    ("realm set", Nothing("its filters are those of LDAP")),
];

/// What a command says if it has not understood which guest is meant.
const SELECTION_ERRORS: [&str; 6] = [
    "does not exist, or you have no permission",
    "no guest matches",
    "is not a guest",
    "there is no VM or container",
    "is not in the pool",
    "unexpected argument",
];

/// Returns whether an argument looks as if it took guests.
fn mentions_guests(argument: &Arg) -> bool {
    let mut text = argument.get_id().to_string();
    for name in argument.get_value_names().unwrap_or_default() {
        text += &format!(" {name}");
    }
    if argument.is_positional() {
        text += &format!(" {}", argument.get_help().map(ToString::to_string).unwrap_or_default());
    }
    let text = text.to_lowercase();
    let mut words = text.split(|c: char| !c.is_ascii_alphabetic());
    argument.get_action().takes_values()
        && words.any(|word| ["guest", "guests", "vm", "vms", "filter"].contains(&word))
}

/// Collects the path of each command, and whether it needs a row.
fn collect_commands(command: &Command, path: &str, found: &mut Vec<(String, bool)>) {
    for child in command.get_subcommands() {
        let path = format!("{path} {}", child.get_name()).trim().to_owned();
        let is_about_nodes = path.starts_with("node ") || path == "members";
        let is_action_on_guests = command.get_name() == "guest" && !child.has_subcommands();
        let takes_guests = !is_about_nodes && child.get_arguments().any(mentions_guests);
        found.push((path.clone(), is_action_on_guests || takes_guests));
        collect_commands(child, &path, found);
    }
}

#[test]
fn every_command_that_takes_guests_has_a_row() {
    let mut commands = Vec::new();
    collect_commands(&peerage_cli::command_tree(), "", &mut commands);
    let rows = BTreeSet::from_iter(COMMANDS.iter().map(|(path, _)| *path));

    let mut missing = commands.clone();
    missing.retain(|(path, needs_row)| *needs_row && !rows.contains(path.as_str()));
    let mut stale = rows.clone();
    stale.retain(|row| !commands.iter().any(|(path, _)| path == row));
    assert!(missing.is_empty() && stale.is_empty(), "missing: {missing:?}, stale: {stale:?}");
}

fn cli(fleet: &Fleet, line: &str) -> ProcessOutput {
    fleet[0].run_cli(&Vec::from_iter(line.split(' ')))
}

/// Returns a cluster with the stopped VMs `pve-1/web` and `db`, which have the tag `prod`.
fn fleet_with_guests(db_node: &str) -> (Fleet, Vec<MockHost>) {
    let (fleet, hosts) = fleet_with_hosts(2);
    run(&fleet, "guest create pve-1/web --tag prod,shop");
    run(&fleet, &format!("guest create {db_node}/db --tag prod"));
    run(&fleet, "pool add dev");
    let listed = || list_guests(&fleet[0], "tag:prod state:stopped");
    until("both are listed", LATER, listed, |guests| guests.len() == 2);
    (fleet, hosts)
}

fn has_fields(list: &Value, fields: &[&str]) -> bool {
    let items = list.as_array().map_or(&[][..], Vec::as_slice);
    items.len() == 2
        && items.iter().all(|item| fields.iter().all(|field| item.get(field).is_some()))
}

/// Runs a command with each kind of selection, and returns what is wrong. `vmid` is that of web.
fn check_command(fleet: &Fleet, path: &str, takes: Takes, vmid: &str) -> Vec<String> {
    let arguments = match takes {
        Reports(line) | Selection(line) | One(line) | OneAsRoot(line) | Rule(line) => line,
        Search => "{} --json",
        Nothing(_) => return Vec::new(),
    };
    let mut faults = Vec::new();
    let mut check = |guests: &str, is_right: &dyn Fn(&ProcessOutput) -> bool| {
        if path == "pool remove-guest" {
            cli(fleet, "pool add-guest dev web db").assert_exit(0);
        } else if path == "affinity add" {
            // The first time, there is nothing to remove.
            cli(fleet, "affinity remove rule");
        }
        let line = format!("{path} {}", arguments.replace("{}", guests));
        let output = cli(fleet, &line);
        if !is_right(&output) {
            faults.push(format!("{line}: {output:?}"));
        }
    };

    if matches!(takes, Search | Rule(_)) {
        for guests in ["pve-1/web", "libvirt:web", vmid, "tag:shop"] {
            check(guests, &|output| {
                output.stdout.contains(r#""web""#) && !output.stdout.contains(r#""db""#)
            });
        }
        return faults;
    }
    check("name:none", &|output| output.code != 0 && output.stderr.contains("no guest matches"));
    let selections: &[&str] = match takes {
        One(_) => &[vmid, "name:w*"],
        OneAsRoot(_) => &[],
        _ => &["name:w*"],
    };
    for &guests in selections {
        check(guests, &|output| {
            let text = format!("{}{}", output.stdout, output.stderr);
            let names_db = text
                .split(['/', ' ', '\n', '"'])
                .any(|word| word.trim_start_matches("libvirt:").trim_end_matches(':') == "db");
            !names_db && !SELECTION_ERRORS.iter().any(|error| text.contains(error))
        });
    }
    let fields: &[&str] = match takes {
        Reports(_) => {
            &["guest", "status", "message", "task", "result", "error", "warnings", "notes"]
        }
        Selection(_) => &["node", "name", "engine", "id", "state", "tags", "pool"],
        _ => {
            check("name:web,db", &|output| output.stderr.contains("matches 2 guests"));
            return faults;
        }
    };
    // These are two names of one guest.
    check(&format!("{vmid} web --json"), &|output| {
        serde_json::from_str(&output.stdout).is_ok_and(|list: Vec<Value>| {
            list.len() == 1 && (list[0]["name"] == "web" || list[0]["guest"] == "pve-1/libvirt:web")
        })
    });
    check("web pve-1/libvirt:db --json", &|output| {
        serde_json::from_str(&output.stdout).is_ok_and(|list: Value| has_fields(&list, fields))
    });
    faults
}

#[test]
fn commands_take_the_same_names_and_filters() {
    let (fleet, _hosts) = fleet_with_guests("pve-1");
    let web = cli(&fleet, "guest show web --json").assert_exit(0).json();
    assert_eq!(web["tags"], json!(["prod", "shop"]));
    let vmid = web["vmid"].as_u64().unwrap().to_string();
    let with_node = format!("pve-1/{vmid}");
    let with_engine = format!("libvirt:{vmid}");
    let id = web["id"].as_str().unwrap();
    for name in [id, &id[..8], with_node.as_str(), with_engine.as_str(), "tag:prod name:web"] {
        for command in ["show", "hardware"] {
            let output = fleet[0].run_cli(&["guest", command, name]).assert_exit(0);
            assert!(output.stdout.contains(id), "{command} {name}: {output:?}");
        }
    }

    assert!(cli(&fleet, &format!("guest list {} --json", &id[..9])).stdout.contains(id));

    let faults =
        COMMANDS.iter().flat_map(|(path, takes)| check_command(&fleet, path, *takes, &vmid));
    let faults = Vec::from_iter(faults);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Returns each guest of a command's reports with its status, sorted.
fn statuses(output: &ProcessOutput) -> Vec<String> {
    let reports = output.json();
    let lines = reports.as_array().unwrap().iter().map(|report| {
        format!("{} {}", report["guest"].as_str().unwrap(), report["status"].as_str().unwrap())
    });
    Vec::from_iter(BTreeSet::from_iter(lines))
}

#[test]
fn selection_is_changed_and_removed_with_its_warnings_and_failures() {
    let (fleet, hosts) = fleet_with_guests("pve-2");

    // A warning of the job is on stderr and in the JSON, and one of the plan on stderr.
    hosts[0].state().warning = Some("the host is short of memory");
    let one = cli(&fleet, "guest set web --cores 2 --json").assert_exit(0);
    one.assert_stderr_contains(&["warning: the host is short of memory"]);
    assert_eq!(one.json()["warnings"], json!(["the host is short of memory"]));
    assert_eq!(one.json()["guest"], "pve-1/libvirt:web");
    let both = cli(&fleet, "guest set tag:prod --onboot true --json").assert_exit(0);
    both.assert_stderr_contains(&["pve-1/libvirt:web: warning: the host is short of memory"]);
    assert_eq!(statuses(&both), ["pve-1/libvirt:web ok", "pve-2/libvirt:db ok"]);
    for host in &hosts {
        for vm in host.state().vms.values_mut() {
            assert_eq!(vm["onboot"], true);
            vm["warnings"] = json!(["its disk is slow"]);
        }
    }
    for line in ["hardware web", "set web --cores 2 --dry-run", "remove tag:prod --dry-run"] {
        let output = cli(&fleet, &format!("guest {line} --json")).assert_exit(0);
        output.assert_stderr_contains(&["warning: its disk is slow"]);
    }

    let detached = cli(&fleet, "guest set web db --cores 2 --detach --json").assert_exit(0).json();
    for report in detached.as_array().unwrap() {
        assert_eq!(report["warnings"], json!(["its disk is slow"]), "{report}");
        wait_for_end(&fleet[0], report, "ok");
    }

    for option in
        ["--name shop", "--vmid 500", "--ip 10.0.0.5/24", "--add-net br0,mac=02:00:00:00:00:01"]
    {
        let refusal = cli(&fleet, &format!("guest set tag:prod {option}")).assert_exit(2);
        refusal.assert_stderr_contains(&["is for one guest"]);
    }
    let loss = cli(&fleet, "guest set tag:prod --remove-disk disk0").assert_exit(4);
    loss.assert_stderr_contains(&["deletes disk0 of 2 guests", "--yes"]);
    let loss = cli(&fleet, "guest remove tag:prod").assert_exit(4);
    loss.assert_stderr_contains(&["deletes pve-1/web", "deletes pve-2/db", "disk0", "--yes"]);
    cli(&fleet, "guest remove web typo --yes").assert_exit(3);

    // A bad tag is refused before anything is created.
    let refusal = cli(&fleet, "guest create mail --tag Prod").assert_exit(2);
    refusal.assert_stderr_contains(&["not a valid tag"]);
    assert_eq!(hosts.iter().map(|host| host.state().vms.len()).sum::<usize>(), 2);
    run(&fleet, "guest clone web mail --tag test");
    assert_eq!(list_guests(&fleet[0], "tag:test")[0]["name"], "mail");

    // One guest's failure does not hide the other's result.
    let outcome = ["pve-1/libvirt:web ok", "pve-2/libvirt:db failed"];
    run(&fleet, "pool add other");
    run(&fleet, "pool add-guest other db");
    assert_eq!(statuses(&cli(&fleet, "pool add-guest dev db web --json").assert_exit(1)), outcome);
    hosts[1].state().capabilities = Some(Vec::new());
    assert_eq!(statuses(&cli(&fleet, "guest remove tag:prod -y --json").assert_exit(1)), outcome);
    let names = Vec::from_iter(hosts[0].state().vms.values().map(|vm| vm["name"].clone()));
    assert_eq!(names, ["mail"]);
}

#[test]
fn tags_of_a_new_guest_need_the_privileges_of_tagging() {
    let (fleet, _hosts) = fleet_with_hosts(1);
    fleet[0].set_fields("options", json!({"registered-tags": ["gold"]}));
    for line in ["user add ada", "pool add dev", "role add tagger node.modify"] {
        run(&fleet, line);
    }
    grant(&fleet, "VmAdministrator", "/");
    let ada = TokenClient::new(&fleet, "ci", "VmAdministrator@/ --scope all");
    let create = |tag: &str, pool: &str| json!({"name": "web", "node": "pve-1", "tags": [tag], "pool": pool});

    ada.expect(
        "POST vms",
        create("prod", "dev"),
        403,
        "may not tag the new guest: that needs node.modify",
    );
    grant(&fleet, "tagger", "/pools/dev");
    ada.expect("POST vms", create("prod", "dev"), 200, "web");
    ada.expect("POST vms", create("prod", ""), 403, "node.modify");
    ada.expect("POST vms", create("gold", "dev"), 403, "dc.modify");
}

#[test]
fn invite_says_how_many_nodes_it_admits() {
    let fleet = Fleet::create(1);
    cli(&fleet, "invite").assert_exit(0).assert_stderr_contains(&["admits one node", "--uses"]);
    assert!(!cli(&fleet, "invite --uses 3").assert_exit(0).stderr.contains("admits one node"));
}
