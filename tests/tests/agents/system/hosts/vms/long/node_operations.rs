//! Every operation on a node or the cluster, with a running and a stopped VM on pve-2.
//!
//! Each VM has a tag, a grant, a deny rule and a token scope, and three jobs select it. They follow
//! an operation, or the operation names what is affected. No command has a terminal.

use peerage_tests::hosts::Site;

use self::Step::{Call, Prints, Run, Wait};
use crate::long::rollouts::{boot_until, in_browser};
use crate::system::hosts::vms::backup_site::backup_site;
use crate::system::hosts::vms::site::{run, wait_for};

/// The number of a step's host is that in its name.
enum Step {
    Run(usize, &'static str),
    /// Runs a script, which must print all of these texts.
    Prints(usize, &'static str, &'static [&'static str]),
    /// Repeats a script until it prints this text.
    Wait(usize, &'static str, &'static str),
    Call(fn(&mut Site)),
}

/// Defines `$web` and `$db` as the UUIDs. The hosts exchange files through their shared storage.
const PRELUDE: &str = "cd /mnt/san; touch uuids; . ./uuids";

const SETUP: &[Step] = &[
    Run(2, "for vm in web db; do
            peerage guest create pve-2/$vm --image san/counter.raw --disk san:8M --memory 64M --net none
            echo $vm=$(virsh domuuid $vm) >>uuids
        done
        peerage guest start pve-2/web; peerage helper allow updates --yes"),
    Run(1, "for user in ada bob cy; do peerage user add $user; done
        peerage grant add --user bob --role GuestOperator /
        add() { peerage guest backup-job add $1 --target $2 --storage san --schedule 2-29; }
        add by-node node:pve-2; add by-rack node-tag:rack1; add by-tag tag:prod"),
    INVITE,
    TAG_NODE,
    LISTED,
    ADD_RULES,
    ADD_TOKEN,
    INTACT,
];

const INVITE: Step = Run(1, "peerage invite --uses any >invitation");
const JOIN: &str = "peerage join --file invitation";
const REPLACE: &str = "peerage join --replace --file invitation";
/// Kills the agent, because one that was stopped cleanly cannot be replaced for five minutes.
const RESET_STOPPED: &str = "systemctl kill --signal=KILL peerage; systemctl stop peerage
    peerage reset --identity --data-dir /var/lib/peerage; systemctl start peerage";
const TAG_NODE: Step = Run(1, "peerage node tag pve-2 --add rack1");
const LISTED: Step = Wait(1, "echo $(peerage guest backup status | grep -c ^pve-2/) VMs", "2 VMs");
const ADD_RULES: Step = Run(
    1,
    "peerage guest tag pve-2/web pve-2/db --add prod
    for vm in $web $db; do
        peerage grant add --user ada --role GuestOperator /nodes/pve-2/guests/libvirt/$vm
        peerage grant add --user bob --role GuestOperator /nodes/pve-2/guests/libvirt/$vm --deny
    done",
);
const ADD_TOKEN: Step = Run(
    1,
    "on=GuestOperator@/nodes/pve-2/guests/libvirt
    peerage token add ada ci$(date +%s) --scope $on/$web --scope $on/$db >token",
);
const ALL_ALIVE: Step = Call(|site| site.wait_all_alive());
const INTACT: Step = Call(wait_until_intact);

const DEPARTURE: &[&str] = &[
    "leave the cluster with pve-2, and are neither stopped nor deleted: db, web",
    "by-tag stops backing up these VMs: db, web",
    "token:ci",
    "user:ada, user:bob",
    "peerage guest recover",
];
const ARRIVAL: &[&str] = &["these VMs have joined with pve-2: db, web"];
const SKIPPED: &str = "by-tag skips these VMs while they are on pve-2: db, web";

/// The rows run in order on one cluster. After each, everything refers to the VMs again.
const OPERATIONS: &[(&str, &[Step])] = &[
    (
        "node rename",
        &[
            Run(1, "peerage node rename pve-2 other"),
            INTACT,
            Run(1, "peerage guest backup-job run by-node"),
            Wait(1, "echo $(peerage guest backup status | grep -c 'on san') backups", "2 backups"),
            Run(2, "peerage node rename other pve-2"),
        ],
    ),
    ("cluster rename", &[Run(1, "peerage node rename --datacenter renamed")]),
    (
        "node tag",
        &[
            Prints(
                1,
                "peerage node tag pve-2 --remove rack1",
                &["by-rack no longer selects these VMs: db, web"],
            ),
            Prints(
                1,
                "peerage node tag pve-2 --add rack1",
                &["by-rack now selects these VMs: db, web"],
            ),
        ],
    ),
    ("web UI", &[Call(check_pages), TAG_NODE]),
    (
        "drain and resume",
        &[
            Prints(
                1,
                "peerage node drain pve-2 --migrate",
                &[SKIPPED, "by-node selects by node", "by-rack selects by node"],
            ),
            Run(1, "peerage node resume pve-2 --migrate"),
        ],
    ),
    (
        "shutdown",
        &[Prints(
            1,
            "peerage node shutdown pve-2 --dry-run",
            &["go down with the host: web", SKIPPED],
        )],
    ),
    (
        "rollout and reboot",
        &[
            Prints(
                1,
                "peerage rollout reboot --on pve-2 --dry-run",
                &["go down with the host: web"],
            ),
            Run(1, "peerage node reboot pve-2 --migrate --detach"),
            Call(|site| assert_eq!(boot_until(site, "done done"), ["pve-2"])),
        ],
    ),
    (
        "helper deny",
        &[
            Prints(
                2,
                "peerage helper deny backups",
                &["by-tag stops backing up these VMs: db, web"],
            ),
            Prints(2, "peerage helper deny vms", &["or remove these VMs: db, web"]),
            Run(2, "peerage helper allow vms backups"),
        ],
    ),
    (
        "leave, create and join",
        &[
            Prints(2, "peerage leave", DEPARTURE),
            Wait(1, "peerage grant list", "so the permission has no effect"),
            Run(2, "peerage create own"),
            Prints(2, "peerage leave --force", &["nor deleted: db, web"]),
            INVITE,
            Run(2, "peerage join --file invitation --name other"),
            INTACT,
            Run(1, "peerage node rename other pve-2"),
        ],
    ),
    (
        "purge, and restore of the identity",
        &[
            Run(
                2,
                "peerage backup /srv/identity --with-identity; cp /etc/peerage/helper.toml /srv",
            ),
            Prints(
                2,
                "dpkg --purge peerage",
                &["covers them any more: db web", "by-node,by-rack,by-tag"],
            ),
            Call(|site| site[1].install()),
            Run(
                2,
                "systemctl stop peerage; cp /srv/helper.toml /etc/peerage
            peerage restore /srv/identity --identity; systemctl start peerage",
            ),
        ],
    ),
    (
        "join --replace of a VM's former host",
        &[
            Run(
                1,
                "peerage guest migrate pve-2/db pve-3
            peerage grant add --user cy --role GuestOperator /nodes/pve-3/guests/libvirt/$db
            peerage guest migrate pve-3/db pve-2",
            ),
            Run(3, RESET_STOPPED),
            Wait(3, REPLACE, "pve-3 joined"),
            ALL_ALIVE,
            Prints(3, "peerage user can cy guest.power /nodes/pve-2/guests/libvirt/$db", &["yes"]),
        ],
    ),
    (
        "reset of a member, and join --replace",
        &[Prints(2, RESET_STOPPED, &["no backup job covers them"]), Wait(2, REPLACE, ARRIVAL[0])],
    ),
    (
        "node confirm",
        &[
            Call(exhaust_removals),
            Prints(1, "! peerage node remove pve-2", &["peerage node confirm pve-2"]),
            Prints(3, "peerage node confirm pve-2", DEPARTURE),
            Wait(2, "peerage reset --identity", "it can join as a new node"),
            Prints(2, JOIN, ARRIVAL),
            ALL_ALIVE,
            TAG_NODE,
            LISTED,
            ADD_RULES,
            ADD_TOKEN,
        ],
    ),
    (
        "restore of the cluster",
        &[
            Run(1, "peerage backup /srv/cluster"),
            Run(3, "peerage leave --force"),
            Run(2, "peerage leave --force"),
            Prints(
                1,
                "peerage leave --force; peerage restore /srv/cluster",
                &["by-tag is disabled", "API tokens"],
            ),
            Run(
                1,
                "for job in by-node by-rack by-tag; do peerage guest backup-job set $job --enable; done",
            ),
            INVITE,
            Prints(2, JOIN, ARRIVAL),
            Run(3, JOIN),
            ADD_TOKEN,
        ],
    ),
    (
        "node remove, reset and join",
        &[
            Run(1, "peerage grant add --user cy --role GuestOperator /nodes/pve-2"),
            Run(2, "systemctl stop peerage"),
            Prints(1, "peerage node remove pve-2", DEPARTURE),
            Run(2, "systemctl start peerage"),
            Wait(2, "peerage reset --identity", "it can join as a new node"),
            Prints(
                2,
                REPLACE,
                &[
                    ARRIVAL[0],
                    "by-rack selects by the ID or the tags",
                    "user:cy on the former member",
                ],
            ),
            ALL_ALIVE,
            Prints(1, "peerage grant list", &["/nodes/pve-2 names a former member"]),
            TAG_NODE,
        ],
    ),
];

/// LXD 5434: a node left with its instances unnoticed. 15909 and 17047: records of a removed member
/// stood in the way of its return.
#[test]
fn every_operation_accounts_for_the_vms() {
    let Some(mut site) = backup_site(3) else { return };
    run_steps(&mut site, SETUP);
    for (operation, steps) in OPERATIONS {
        eprintln!("operation: {operation}");
        run_steps(&mut site, steps);
        wait_until_intact(&mut site);
    }
}

fn run_steps(site: &mut Site, steps: &[Step]) {
    let with_prelude = |script: &str| format!("{PRELUDE}; {script}");
    for step in steps {
        match *step {
            Run(host, script) => drop(run(&site[host - 1], &with_prelude(script))),
            Prints(host, script, texts) => {
                let output = run(&site[host - 1], &with_prelude(script));
                for text in texts {
                    assert!(output.contains(text), "{script} does not print {text:?}: {output}");
                }
            }
            Wait(host, script, text) => wait_for(&site[host - 1], &with_prelude(script), text),
            Call(action) => action(site),
        }
    }
}

/// Waits until both VMs are in their first state, and their jobs and permissions are in effect.
fn wait_until_intact(site: &mut Site) {
    site.wait_all_alive();
    wait_for(&site[1], "echo $(virsh domstate web), $(virsh domstate db)", "running, shut off");

    let status = site[1].client().get("status").unwrap();
    let node = status["node"]["name"].as_str().unwrap();
    let port = &site[0].client().get("status").unwrap()["web"]["port"];
    for vm in ["web", "db"] {
        let script = format!(
            r#"{PRELUDE}
            can() {{ peerage user can $1 guest.power /nodes/{node}/guests/libvirt/${vm} 2>&1 | grep -oE '^(yes|no)'; }}
            echo jobs=$(peerage guest backup status | awk '$1 == "{node}/{vm}" {{ print $3 }}') \
                ada=$(can ada) bob=$(can bob) \
                token=$(printf '%s\r\n' "GET /api/v1/guests/{node}/libvirt/${vm} HTTP/1.0" \
                    "Host: 127.0.0.1:{port}" "Authorization: Bearer $(cat token)" '' |
                    openssl s_client -quiet 127.0.0.1:{port} 2>/dev/null | awk 'NR == 1 {{ print $2 }}')"#
        );
        wait_for(&site[0], &script, "jobs=by-node,by-rack,by-tag ada=yes bob=no token=200");
    }
}

/// Has pve-1 remove so many members that its next removal needs a second vote.
fn exhaust_removals(site: &mut Site) {
    for _ in 0..3 {
        // Replacing a member may have counted as a removal already.
        if site[0].cli(&["node", "remove", "pve-3"]).code != 0 {
            wait_for(&site[1], "peerage node confirm pve-3", "pve-3 is removed");
        }
        run_steps(
            site,
            &[Wait(3, "peerage reset --identity", "it can join as a new node"), Run(3, JOIN)],
        );
        site.wait_all_alive();
    }
}

fn check_pages(site: &mut Site) {
    in_browser(&site[1], |browser| {
        for (page, text) in [
            ("/remove?node=pve-2", DEPARTURE[1]),
            ("/leave", DEPARTURE[1]),
            ("/nodes/pve-2/drain", SKIPPED),
        ] {
            browser.open_page(page);
            browser.wait_for_text("#vm-warnings", text);
        }
        browser.open_page("/nodes/pve-2");
        browser.fill_input("#tags", "rack2");
        browser.click("#tagging button");
        browser.wait_for_text("#vm-warnings", "by-rack no longer selects these VMs: db, web");
        browser.inspect_page("vm-warnings");
    });
    wait_for(&site[0], "peerage node show pve-2", "rack2");
}
