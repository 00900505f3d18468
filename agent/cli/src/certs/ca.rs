//! `peerage ca`: the Data Center's own certificate authority.

use clap::Subcommand;
use peerage_api::certs::{Ca, GetCa, InitCa, RotateCa};

use super::show::moment;
use crate::table::Table;
use crate::text::printable;
use crate::{Client, Console, Outcome};

/// What the help ends with.
pub(crate) const EXAMPLES: &str = "\
Examples:
  peerage ca init --permit lab.example.org
  peerage ca export > root.crt
  peerage ca rotate
  peerage ca rotate --finish";

/// Manage the Data Center's own CA.
#[derive(Debug, Subcommand)]
pub enum CaCommand {
    /// Make the CA, and a certificate for the pages of each node
    ///
    /// It may sign for `internal`, `localhost`, private networks, and the present names and addresses of the
    /// nodes. Every member holds its key.
    Init {
        /// A further domain, or network as address/prefix, that it may sign for; may be repeated
        #[arg(long, value_name = "DOMAIN|NETWORK")]
        permit: Vec<String>,
        /// Let it sign for any name: each member can then pose as any site to those who trust it
        #[arg(long, conflicts_with = "permit")]
        unconstrained: bool,
    },
    /// Show its roots, what it may sign for, and what is left to do
    Show,
    /// Print the file that clients trust, in PEM
    Export,
    /// Make a new root; clients may trust the old one or the new one until --finish
    Rotate {
        /// A further domain or network that the new root may sign for; may be repeated
        #[arg(long, value_name = "DOMAIN|NETWORK", conflicts_with = "finish")]
        permit: Vec<String>,
        /// Drop the old root, since all clients trust the new one
        #[arg(long)]
        finish: bool,
        /// Finish though some nodes do not serve certificates of the new root yet
        #[arg(long, requires = "finish")]
        force: bool,
    },
}

pub(crate) async fn run(command: CaCommand, client: &Client, console: &mut Console) -> Outcome {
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
        return console.json(&ca);
    }
    if exports {
        return console.line(printable(&ca.pem).trim_end());
    }
    console.table(&table(&ca))?;
    console.say(match (ca.awaits_finish(), ca.known_to.is_empty()) {
        (true, _) => "give all clients the file of `peerage ca export`, then run `peerage ca rotate --finish`",
        (_, false) => "a node that is gone can still sign: run `peerage ca rotate`, and then --finish",
        _ if finishes => "take the old root out of all clients: its key can sign for them until then",
        _ => "`peerage ca export` prints the file that clients trust",
    });
    Ok(())
}

fn table(ca: &Ca) -> Table {
    let mut table = Table::default();
    for (root, label) in ca.roots.iter().zip(["Root", "New root"]) {
        table.row([label, &root.name]);
        table.row(["  SHA-256", &root.fingerprint]);
        table.row(["  Ends", &moment(root.until_ms)]);
    }
    if ca.permitted.is_empty() {
        table.row(["Signs for", "any name"]);
    }
    for (label, names) in
        [("Signs for", &ca.permitted), ("Not yet on", &ca.behind), ("Known to", &ca.known_to)]
    {
        if !names.is_empty() {
            table.row([label, &names.join(", ")]);
        }
    }
    table
}
