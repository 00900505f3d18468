//! Measures the time from the command to the certificate files: one new name, HTTP-01 on port 80, a
//! P-256 key.
//!
//! All three clients talk to pebble directly, with default settings. Only peerage runs a pre-flight
//! check, and only its agent is already running. Each client's first order is excluded, because
//! lego and certbot register an account during it.

use std::process::Command;
use std::time::Instant;

use peerage_tests::ProcessOutput;
use peerage_tests::acme::AcmeSite;
use peerage_tests::require_programs;

use crate::Row;

/// A function that builds the command to order a certificate, given the ACME directory URL and the
/// domain name.
type OrderCommandFn = fn(&AcmeSite, &str, &str) -> Command;

const CLIENTS: [(&str, OrderCommandFn); 3] =
    [("peerage", peerage_command), ("lego", lego_command), ("certbot", certbot_command)];

/// Times certificate orders with peerage, lego and certbot. The three take turns, because the speed
/// of a shared machine varies from minute to minute.
pub(crate) fn measure_orders(runs: usize) -> Option<Vec<Row>> {
    require_programs(&["lego", "certbot"]);
    let site = AcmeSite::with_nodes(3)?;
    let directory = site.register_account_without_proxy("direct");
    let mut rows = CLIENTS.map(|(name, _)| Row {
        name: format!("an order by {name}"),
        unit: "s",
        figures: Vec::new(),
    });
    for run in 0..=runs {
        for ((name, client), row) in CLIENTS.iter().zip(&mut rows) {
            let mut command = client(&site, &directory, &format!("{name}-{run}.example.test"));
            let started = Instant::now();
            ProcessOutput::run(&mut command, "").assert_exit(0);
            row.figures.extend((run > 0).then(|| started.elapsed().as_secs_f64()));
        }
    }
    Some(rows.into())
}

fn peerage_command(site: &AcmeSite, _: &str, name: &str) -> Command {
    let (id, folder) =
        (name.replace('.', "-"), format!("folder={}", site.mounted_path(name).display()));
    site.fleet[0].cli_command(&["cert", "add", &id, name, "nodes=pve-1", &folder, "--ca", "direct"])
}

fn lego_command(site: &AcmeSite, directory: &str, name: &str) -> Command {
    let mut command = Command::new("lego");
    command.args(["--server", directory, "--accept-tos", "--email", "ada@example.test", "--http"]);
    command.args(["--domains", name, "--path"]).arg(site.node_file_path(0, "lego")).arg("run");
    command.env("LEGO_CA_CERTIFICATES", site.pebble.certificate_file()).env("NO_PROXY", "*");
    site.lab.host(0).enter_on_spawn(&mut command);
    command
}

fn certbot_command(site: &AcmeSite, directory: &str, name: &str) -> Command {
    site.certbot_command(directory, &site.node_file_path(0, "certbot"), name)
}
