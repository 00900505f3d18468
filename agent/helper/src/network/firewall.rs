//! Sets up forwarding, NAT and packet filters.

use std::fs;

use peerage_model::network::{Plan, forward_rules, nft_tables};

use super::{Problems, report};
use crate::program::{is_installed, run, run_with};

const IPV4_FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
const IPV6_FORWARDING: &str = "/proc/sys/net/ipv6/conf/all/forwarding";

const CHAIN: &str = "PEERAGE-FORWARD";

pub(super) fn reconcile(plan: &Plan, previous: &Plan, problems: &mut Problems) {
    for (table, before) in nft_tables(plan).into_iter().zip(nft_tables(previous)) {
        if !table.documents.is_empty() || !before.documents.is_empty() {
            let loaded = run_with(&["nft", "-f", "-"], &table.script, &[]).map(drop);
            table.documents.iter().for_each(|id| report(problems, id, loaded.clone()));
        }
    }
    let is_on = |file| fs::read_to_string(file).is_ok_and(|text| text.trim() != "0");
    for subnet in plan.links.iter().flat_map(|link| &link.subnets) {
        let outcome = match subnet.gateway.address().is_ipv6() {
            false if !is_on(IPV4_FORWARDING) => fs::write(IPV4_FORWARDING, "1")
                .map_err(|error| format!("IPv4 forwarding cannot be turned on: {error}")),
            // Turning it on would make the host ignore router advertisements, and lose its own route.
            true if subnet.snat && !is_on(IPV6_FORWARDING) => {
                Err("IPv6 forwarding is off on this \
                host: set net.ipv6.conf.all.forwarding=1, and accept_ra=2 on its uplink"
                    .to_owned())
            }
            _ => Ok(()),
        };
        report(problems, &subnet.document, outcome);
    }
    for program in ["iptables", "ip6tables"].into_iter().filter(|it| is_installed(it)) {
        // At boot this runs before Docker has created its chains.
        let has_docker = program == "iptables" && is_installed("dockerd")
            || run(&format!("{program} --wait --list-rules DOCKER-USER")).is_ok();
        if has_docker {
            let outcome = allow_forwarding(program, &forward_rules(plan));
            let vnets = plan.links.iter().filter(|link| link.is_of_vnet);
            vnets.for_each(|link| report(problems, &link.document, outcome.clone()));
        }
    }
}

/// Accepts the bridges' traffic at the end of `FORWARD`, whose policy Docker sets to `DROP`. A table of
/// our own could not override that. Docker's and the administrator's rules still come first.
fn allow_forwarding(program: &str, rules: &[String]) -> Result<(), String> {
    let jump = |action| run(&format!("{program} --wait {action} FORWARD -j {CHAIN}"));
    let is_linked = jump("--check").is_ok();
    if rules.is_empty() && !is_linked {
        return Ok(());
    }
    let mut script = format!("*filter\n:{CHAIN} - [0:0]\n");
    script.extend(rules.iter().map(|rule| format!("-A {CHAIN} {rule}\n")));
    if rules.is_empty() {
        script += &format!("-D FORWARD -j {CHAIN}\n-X {CHAIN}\n");
    } else if !is_linked {
        script += &format!("-A FORWARD -j {CHAIN}\n");
    }
    let restore = format!("{program}-restore");
    run_with(&[&restore, "--wait", "--noflush"], &(script + "COMMIT\n"), &[]).map(drop)
}
