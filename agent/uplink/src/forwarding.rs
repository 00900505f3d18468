//! Lets the traffic within a bridge pass the host's firewall.
//!
//! With `br_netfilter`, which Docker loads, bridged frames traverse iptables' `FORWARD` chain, whose
//! policy Docker and ufw set to `DROP`. An nftables table of our own could not override that. So a unit
//! appends a rule at boot and whenever Docker starts. Rules that are loaded before it come first.

use std::path::Path;

use tracing::info;

use crate::UplinkError;
use crate::command::{has_systemd, run};
use crate::devices::is_plain_name;
use crate::files::{self, HEADER, PUBLIC};

const UNIT_DIR: &str = "/etc/systemd/system";
const UNIT_PREFIX: &str = "peerage-forward-";
const PROGRAMS: [&str; 2] = ["iptables", "ip6tables"];

/// A plan to let the traffic within a bridge pass.
#[derive(Debug, Clone)]
pub struct ForwardingPlan {
    bridge: String,
}

impl ForwardingPlan {
    /// Returns the plan as lines for the user.
    pub fn describe(&self) -> Vec<String> {
        vec![format!(
            "pass the traffic within {}, which Docker and ufw would drop ({})",
            self.bridge,
            unit_name(&self.bridge)
        )]
    }
}

/// Plans the rules for a bridge, which need not exist yet. Returns `None` if they are in place, or
/// if the host does not run systemd.
///
/// # Errors
/// If the name is invalid, or the unit cannot be read.
pub fn plan_forwarding(bridge: &str) -> Result<Option<ForwardingPlan>, UplinkError> {
    if !is_plain_name(bridge) {
        return Err(UplinkError::InvalidName(bridge.to_owned()));
    }
    let name = unit_name(bridge);
    let is_done = files::read_optional(Path::new(UNIT_DIR).join(&name))?.is_some()
        && run(&["systemctl", "is-enabled", "--quiet", &name]).is_ok()
        && program_without_rule(bridge).is_none();
    Ok((has_systemd() && !is_done).then(|| ForwardingPlan { bridge: bridge.to_owned() }))
}

/// Installs and starts the unit that adds the rules.
///
/// # Errors
/// If that fails, or a rule is missing afterwards.
pub fn apply_forwarding(plan: &ForwardingPlan) -> Result<(), UplinkError> {
    let name = unit_name(&plan.bridge);
    info!("installing and starting {name}");
    files::write(Path::new(UNIT_DIR).join(&name), &unit(&plan.bridge), PUBLIC)?;
    run(&["systemctl", "enable", "--now", "--quiet", &name])?;
    match program_without_rule(&plan.bridge) {
        Some(program) => Err(UplinkError::Command {
            command: format!("{program} -A {}", rule(&plan.bridge)),
            reason: format!("see `journalctl -u {name}`"),
        }),
        None => Ok(()),
    }
}

/// Returns the bridges that have a unit.
pub(crate) fn bridges() -> Vec<String> {
    let units = files::list(UNIT_DIR);
    let names = units.iter().map(|path| files::file_name(path));
    let bridges = names.filter_map(|name| name.strip_prefix(UNIT_PREFIX)?.strip_suffix(".service"));
    bridges.map(str::to_owned).collect()
}

pub(crate) fn remove(bridge: &str) -> Result<(), UplinkError> {
    let name = unit_name(bridge);
    info!("removing {name} and its firewall rules");
    run(&["systemctl", "disable", "--quiet", "--no-reload", &name])?;
    let rule = rule(bridge);
    for program in PROGRAMS.into_iter().filter(|program| has_rule(program, bridge) == Some(true)) {
        run(&Vec::from_iter([program, "-w", "-D"].into_iter().chain(rule.split(' '))))?;
    }
    files::remove(Path::new(UNIT_DIR).join(name))?;
    run(&["systemctl", "daemon-reload"]).map(drop)
}

fn unit_name(bridge: &str) -> String {
    format!("{UNIT_PREFIX}{bridge}.service")
}

/// Returns the rule as `iptables -S` prints it.
fn rule(bridge: &str) -> String {
    format!("FORWARD -i {bridge} -o {bridge} -m comment --comment peerage -j ACCEPT")
}

/// Returns `None` if the program is missing, or the kernel does not support it.
fn has_rule(program: &str, bridge: &str) -> Option<bool> {
    let listing = run(&[program, "-w", "-S", "FORWARD"]).ok()?;
    Some(listing.contains(&rule(bridge)))
}

fn program_without_rule(bridge: &str) -> Option<&'static str> {
    PROGRAMS.into_iter().find(|program| has_rule(program, bridge) == Some(false))
}

fn unit(bridge: &str) -> String {
    let rule = rule(bridge);
    let commands = String::from_iter(PROGRAMS.map(|program| {
        format!(
            "ExecStart=-/bin/sh -c '! command -v {program} >/dev/null || \
             {program} -w -C {rule} 2>/dev/null || {program} -w -A {rule}'\n"
        )
    }));
    format!(
        "{HEADER}[Unit]\n\
         Description=Pass the traffic of VMs within {bridge}\n\
         After=nftables.service netfilter-persistent.service iptables.service ip6tables.service\n\
         After=ufw.service firewalld.service pve-firewall.service\n\
         Before=docker.service libvirtd.service virtqemud.service libvirt-guests.service\n\
         StartLimitIntervalSec=0\n\
         \n\
         [Service]\n\
         Type=oneshot\n\
         {commands}\
         \n\
         [Install]\n\
         WantedBy=multi-user.target docker.service netfilter-persistent.service\n"
    )
}
