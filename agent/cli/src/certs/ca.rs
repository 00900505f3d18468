//! `peerage ca`: the cluster's internal certificate authority.

use clap::Subcommand;
use peerage_api::certs::{Ca, GetCa, InitCa, RotateCa};

use super::show::format_time;
use crate::output::table::Table;
use crate::output::text::escape_controls;
use crate::{CliResult, Client, Console};

/// Manage the cluster's internal CA.
#[derive(Debug, Subcommand)]
pub enum CaCommand {
    /// Create the CA, and a certificate for each node's web UI
    ///
    /// The CA may sign for `internal`, `localhost`, private networks, and the current names and
    /// addresses of the nodes. Every member holds its key.
    Init {
        /// An additional domain, or network as address/prefix, that the CA may sign for; may be
        /// repeated
        #[arg(long, value_name = "DOMAIN|NETWORK")]
        permit: Vec<String>,
        /// Allow any name: any member can then impersonate any site to clients that trust the CA
        #[arg(long, conflicts_with = "permit")]
        unconstrained: bool,
    },
    /// Show the CA's roots, its permitted names and any pending steps
    Show,
    /// Print the root certificates for clients to trust, in PEM
    Export,
    /// Create a new root certificate; the old root stays in use alongside it until you run --finish
    Rotate {
        /// An additional domain or network that the new root may sign for; may be repeated
        #[arg(long, value_name = "DOMAIN|NETWORK", conflicts_with = "finish")]
        permit: Vec<String>,
        /// Drop the old root, once all clients trust the new one
        #[arg(long)]
        finish: bool,
        /// Finish even if some nodes do not serve certificates from the new root yet
        #[arg(long, requires = "finish")]
        force: bool,
    },
}

pub(crate) async fn run_ca_command(
    command: CaCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let exports = matches!(command, CaCommand::Export);
    let finishes = matches!(command, CaCommand::Rotate { finish: true, .. });
    let ca = match command {
        CaCommand::Init { permit, unconstrained } => {
            client.call(&InitCa { permit, unconstrained }).await?
        }
        CaCommand::Show | CaCommand::Export => client.call(&GetCa {}).await?,
        CaCommand::Rotate { permit, finish, force } => {
            client.call(&RotateCa { permit, finish, force }).await?
        }
    };
    if console.wants_json() {
        return console.print_json(&ca);
    }
    if exports {
        return console.print_line(escape_controls(&ca.pem).trim_end());
    }
    console.print_table(&ca_table(&ca))?;
    let is_known_to_former_member = !ca.known_to.is_empty();
    console.print_info(if ca.awaits_finish() {
        "install the output of `peerage ca export` on all clients, then run `peerage ca rotate \
         --finish`"
    } else if is_known_to_former_member {
        "a former member can still sign: run `peerage ca rotate`, and then --finish"
    } else if finishes {
        "remove the old root from all clients: until then they trust its key"
    } else {
        "`peerage ca export` prints the file that clients trust"
    });
    Ok(())
}

fn ca_table(ca: &Ca) -> Table {
    let mut table = Table::default();
    for (root, label) in ca.roots.iter().zip(["Root", "New root"]) {
        table.add_row([label, &root.name]);
        table.add_row(["  SHA-256", &root.fingerprint]);
        table.add_row(["  Expires", &format_time(root.until_ms)]);
    }
    if ca.permitted.is_empty() {
        table.add_row(["Signs for", "any name"]);
    }
    for (label, names) in
        [("Signs for", &ca.permitted), ("Not yet on", &ca.behind), ("Known to", &ca.known_to)]
    {
        if !names.is_empty() {
            table.add_row([label, &names.join(", ")]);
        }
    }
    table
}
