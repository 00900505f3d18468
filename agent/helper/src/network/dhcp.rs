//! Runs one dnsmasq for each bridge that has DHCP ranges.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use std::{fs, io, thread};

use peerage_network::{Leases, Link, Plan, dnsmasq_options, parse_leases};
use rustix::process::{Pid, Signal, kill_process};
use tracing::info;

use super::error::NetworkError;
use super::pass::{NO_DOCUMENT, Pass};
use crate::files::error_at;
use crate::program::{ProgramError, require_installed, run_daemon};

/// The extension of a server's configuration file.
const CONFIG: &str = "conf";

/// How often, and at which interval, a server that was told to stop is checked for having exited.
const STOP_POLLS_MAX: usize = 100;
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts the servers that the plan needs, and stops the others.
pub(super) fn reconcile(plan: &Plan, pass: &mut Pass<'_>) -> Result<(), NetworkError> {
    pass.report.leases = Some(read_leases(plan, pass.state_dir));
    let mut served = BTreeSet::new();
    for link in plan.links.iter().filter(|link| dnsmasq_options(link).is_some()) {
        let config = pass.state_dir.join(format!("{}.{CONFIG}", link.name));
        let subnets = Vec::from_iter(link.subnets.iter().filter(|subnet| subnet.serves_dhcp()));
        let outcome = start(link, &subnets[0].document, &config, pass);
        pass.report_all(subnets.iter().map(|subnet| &subnet.document), &outcome);
        served.insert(config);
    }

    let files = fs::read_dir(pass.state_dir)?.flatten();
    for config in files.map(|entry| entry.path()) {
        if config.extension().is_none_or(|extension| extension != CONFIG)
            || served.contains(&config)
        {
            continue;
        }
        if !pass.needs(NO_DOCUMENT, "kill dnsmasq") {
            break;
        }
        stop(&config);
        // The leases stay, in case the ranges come back.
        let _ = fs::remove_file(config.with_extension("pid"));
        let _ = fs::remove_file(config);
    }
    Ok(())
}

/// Returns the leases of each subnet, by its ID. A file that cannot be read gives no answer.
fn read_leases(plan: &Plan, state_dir: &Path) -> BTreeMap<String, Leases> {
    let mut by_subnet = BTreeMap::new();
    for link in plan.links.iter().filter(|link| !link.subnets.is_empty()) {
        let file = match fs::read_to_string(state_dir.join(format!("{}.leases", link.name))) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(_) => continue,
        };
        for subnet in &link.subnets {
            let mut leases = parse_leases(&file);
            leases.retain(|address, _| subnet.gateway.contains(*address));
            by_subnet.insert(subnet.document.clone(), leases);
        }
    }
    by_subnet
}

fn start(
    link: &Link,
    document: &str,
    config: &Path,
    pass: &mut Pass<'_>,
) -> Result<(), NetworkError> {
    require_installed("dnsmasq")?;
    let device = pass.host.owned(&link.name).ok_or(NetworkError::VnetNotApplied)?;
    let options =
        dnsmasq_options(&Link { mtu: Some(device.mtu), ..link.clone() }).unwrap_or_default();
    // The index is included so that dnsmasq restarts when the bridge is recreated.
    let text = format!(
        "# device index {}\npid-file={}\ndhcp-leasefile={}\n{}\n",
        device.ifindex,
        config.with_extension("pid").display(),
        config.with_extension("leases").display(),
        options.join("\n")
    );
    let is_current = fs::read_to_string(config).is_ok_and(|old| old == text);
    let runs_current_config = is_current && running_pid(config).is_some();
    if runs_current_config || !pass.needs(document, "dnsmasq") {
        return Ok(());
    }

    stop(config);
    fs::write(config, text).map_err(|error| error_at(config, error))?;
    let description = format!("peerage DHCP server for {}", link.name);
    let started = run_daemon(&description, &["dnsmasq", &config_argument(config)]);
    started.map_err(explain_port_conflict)?;
    info!("started the DHCP server of {}", link.name);
    Ok(())
}

/// Names the port in dnsmasq's errors, which do not (`dhcp.c`, `dhcp6.c` and `network.c`).
fn explain_port_conflict(error: ProgramError) -> NetworkError {
    let ProgramError::AddressInUse(output) = &error else { return error.into() };
    let remedy = if output.contains("DHCP") {
        "another DHCP server on this host uses port 67 or 547 on all interfaces: restrict it to its \
         own interfaces"
    } else {
        "a DNS server on this host uses port 53 on all addresses, so DHCP cannot start: restrict it \
         to its own addresses, or set `dhcp-dns-server`"
    };
    NetworkError::Conflict(remedy.to_owned())
}

fn stop(config: &Path) {
    if let Some(pid) = running_pid(config) {
        info!("stopping the DHCP server of {}", config.display());
        let _ = kill_process(pid, Signal::TERM);
        // Its successor needs its ports.
        for _ in (0..STOP_POLLS_MAX).take_while(|_| running_pid(config).is_some()) {
            thread::sleep(STOP_POLL_INTERVAL);
        }
    }
}

/// Returns the process in the pid file, if it is the dnsmasq for this configuration.
fn running_pid(config: &Path) -> Option<Pid> {
    let pid: i32 = fs::read_to_string(config.with_extension("pid")).ok()?.trim().parse().ok()?;
    let command_line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let is_ours = command_line.split('\0').any(|argument| argument == config_argument(config));
    if is_ours { Pid::from_raw(pid) } else { None }
}

fn config_argument(config: &Path) -> String {
    format!("--conf-file={}", config.display())
}
