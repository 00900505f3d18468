//! Formats certificates, plans and pre-flight results as tables.

use std::time::Duration;

use peerage_api::certs::{Cert, CertInstance, Cost, Deployment, Finding, Plan, Step};
use peerage_api::settings::Fields;
use peerage_api::{HumanDuration, Since};
use serde::Serialize;

use crate::output::table::Table;
use crate::output::text::{format_count, format_unquoted, format_value, or_unknown};
use crate::{CliResult, Console};

/// Maximum number of per-node certificates that `cert show` prints in detail, those in the worst
/// state first. The deployment table still lists every node.
const INSTANCES_MAX: usize = 5;

pub(super) fn print_certs(certs: &[Cert], console: &mut Console) -> CliResult {
    if console.wants_json() || certs.is_empty() {
        return console
            .print_result(&certs, "no certificates: `peerage cert add NAME DOMAIN` adds one");
    }
    let mut table = Table::new(&["NAME", "STATE", "EXPIRES", "DEPLOYED", "CA", "NAMES", "MESSAGE"]);
    for cert in certs {
        let issuer = cert.fields.get("account").or(cert.fields.get("type")).map(format_unquoted);
        let names = cert.fields.get("names").and_then(|names| names.as_array());
        let names =
            names.and_then(|names| names.split_first()).map(|(first, rest)| match rest.len() {
                0 => format_unquoted(first),
                more => format!("{} +{more}", format_unquoted(first)),
            });
        table.add_row([
            cert.name.as_str(),
            &state_name(cert.state),
            or_unknown(cert.until_ms.map(format_time).as_deref()),
            &if cert.is_unused() {
                "issued, not in use".to_owned()
            } else {
                format!("{}/{}", cert.deployed, cert.nodes)
            },
            or_unknown(issuer.as_deref()),
            or_unknown(names.as_deref()),
            cert.why.as_deref().unwrap_or_default(),
        ]);
    }
    console.print_table(&table)
}

pub(super) fn print_cert(cert: &Cert, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(cert);
    }
    let mut head = Table::default();
    head.add_row(["Certificate", &cert.name]);
    head.add_row(["State", &state_name(cert.state)]);
    if let Some(why) = &cert.why {
        head.add_row(["Reason", why]);
    }
    head.add_row(["Fields", &format_fields(&cert.fields)]);
    let steps: &[Step] = match cert.fields.contains_key("account") {
        true => &Step::ALL,
        false => &[Step::Key, Step::Issued, Step::Deployed],
    };
    let mut tables = vec![head];
    for instance in cert.instances.iter().take(INSTANCES_MAX) {
        tables.push(instance_table(instance, steps));
        if !instance.findings.is_empty() {
            tables.push(findings_table(&instance.findings).indented(2));
        }
    }
    tables.push(deployments_table(&cert.instances));
    console.print_line(Vec::from_iter(tables.iter().map(Table::to_string)).join("\n").trim_end())
}

fn instance_table(instance: &CertInstance, steps: &[Step]) -> Table {
    let mut table = Table::default();
    table.add_row([instance.node.as_deref().unwrap_or("shared"), &state_name(instance.state)]);
    table.add_row(["  Names", &instance.names.join(", ")]);
    if let Some(leaf) = &instance.leaf {
        table.add_row(["  Issuer", &leaf.issuer]);
        table.add_row(["  Serial", &leaf.serial]);
        table.add_row([
            "  Valid",
            &format!("{} to {}", format_time(leaf.from_ms), format_time(leaf.until_ms)),
        ]);
    }
    if let Some(next) = instance.next_ms.map(format_time) {
        let next = match instance.failures {
            0 if instance.has_window => format!("{next}, in the CA's window"),
            0 => next,
            failures => format!("{next}, after {}", format_count(failures.into(), "failure")),
        };
        table.add_row(["  Next renewal", &next]);
    }
    if let Some(holder) = &instance.holder {
        table.add_row(["  Ordered by", holder]);
    }
    if instance.step == Some(Step::Deployed) {
        table.add_row(["  Steps", "all done"]);
        return table;
    }
    for &step in steps {
        let mark = if Some(step) <= instance.step { 'x' } else { ' ' };
        let label = if step == Step::Key { "  Steps" } else { "" };
        table.add_row([label, &format!("[{mark}] {}", step_description(step))]);
    }
    table
}

fn deployments_table(instances: &[CertInstance]) -> Table {
    let mut table = Table::new(&["NODE", "DEPLOYED", "SERIAL", "MESSAGE"]);
    for instance in instances {
        let is_per_node = instance.node.is_some();
        let own_why = if is_per_node { instance.why.as_deref() } else { None };
        for Deployment { node, done, serial, fault } in &instance.deployments {
            let done = if *done { "yes" } else { "no" };
            let why = fault.as_deref().or(own_why);
            table.add_row([
                node.as_str(),
                done,
                or_unknown(serial.as_deref()),
                why.unwrap_or_default(),
            ]);
        }
    }
    table
}

/// Renders the results of the pre-flight challenge checks as a table, with one row per node.
pub(super) fn findings_table(findings: &[Finding]) -> Table {
    let mut table = Table::new(&["CHECKED FROM", "NAME", "TARGET", "PRE-FLIGHT"]);
    for Finding { from, name, target, fault } in findings {
        table.add_row([from.as_str(), name, target, fault.as_deref().unwrap_or("passes")]);
    }
    table
}

pub(super) fn plan_table(plan: &Plan) -> Table {
    let mut table = Table::default();
    table.add_row([
        "Certificates",
        &format!("{}, of which {} to order", plan.certificates, plan.orders),
    ]);
    table.add_row(["Names (example)", &plan.example.join(", ")]);
    for Cost { limit, subject, needed, left, .. } in &plan.costs {
        table.add_row([
            "Limit",
            &format!("{}: {subject} needs {needed}, and has {left} left", limit.description()),
        ]);
    }
    let takes = match (plan.seconds, plan.days) {
        (0, _) => "no wait: within all known limits".to_owned(),
        (seconds, 0 | 1) => HumanDuration(Duration::from_secs(seconds)).to_string(),
        (_, days) => format_count(days, "day"),
    };
    table.add_row(["Takes", &takes]);
    if let Some(cheaper) = &plan.cheaper {
        table.add_row(["Alternative", cheaper]);
    }
    table
}

pub(super) fn step_description(step: Step) -> &'static str {
    match step {
        Step::Key => "the key is generated",
        Step::Queued => "the order is queued",
        Step::Permitted => "the limits allow it",
        Step::Ordered => "the CA has opened the order",
        Step::Challenged => "the challenges are known",
        Step::Checked => "the pre-flight is complete",
        Step::Validated => "the CA has validated all names",
        Step::Issued => "the certificate is issued",
        Step::Deployed => "its nodes have deployed it",
    }
}

pub(super) fn format_fields(fields: &Fields) -> String {
    Vec::from_iter(fields.iter().map(|(field, set)| format!("{field}={}", format_value(set))))
        .join(" ")
}

/// Returns the string that a state enum serializes to in the API.
pub(super) fn state_name(state: impl Serialize) -> String {
    format_unquoted(&serde_json::to_value(state).unwrap_or_default())
}

/// Formats milliseconds since the Unix epoch as RFC 3339, to the second.
pub(super) fn format_time(at_ms: u64) -> String {
    Since::At(at_ms / 1000 * 1000).to_string().replace(".000", "")
}
