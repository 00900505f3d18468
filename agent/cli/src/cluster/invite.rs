//! `peerage invite`: creates, lists and revokes invitations.

use clap::{Args, Subcommand};
use peerage_api::cluster::invites::{
    CreateInvite, CreatedInvite, Invite, ListInvites, RevokeInvite, Uses,
};
use peerage_api::{ApiError, ErrorCode};

use super::inspect::{InspectArgs, inspect_join_information};
use crate::output::confirm::Confirmation;
use crate::output::details::find_named;
use crate::output::local_time::LifetimeArg;
use crate::output::qr::TerminalQr;
use crate::output::table::Table;
use crate::output::text::{abbreviate_id, or_unknown};
use crate::{CliResult, Client, Console};

/// Print Join Information for another node.
#[derive(Debug, Args)]
pub struct InviteArgs {
    #[command(subcommand)]
    command: Option<InviteCommand>,
    #[command(flatten)]
    new: NewInvitationArgs,
}

#[derive(Debug, Args)]
pub struct NewInvitationArgs {
    /// How long the invitation is valid, such as 90s, 15m, 24h or 7d, or until a date [default: 24h]
    #[arg(long = "expires", alias = "ttl", value_name = "SPAN")]
    ttl: Option<LifetimeArg>,
    /// How many nodes can join with the invitation; anyone who sees it can join until it is used up
    #[arg(long, value_name = "N|any", default_value_t)]
    uses: Uses,
    /// Allowed node names, with * and ? [default: any name]
    #[arg(long, value_name = "GLOB")]
    node_name: Option<String>,
    /// Let only this node accept joins with the invitation, so that --uses is enforced even during
    /// a network partition
    #[arg(long)]
    strict: bool,
    /// Leave the secret out of the Join Information and print it as a separate password
    #[arg(long)]
    no_secret: bool,
    /// Also show the Join Information as a QR code, on stderr
    #[arg(long)]
    qr: bool,
}

#[derive(Debug, Subcommand)]
enum InviteCommand {
    /// Print Join Information for another node, like `peerage invite` alone
    Add(NewInvitationArgs),
    /// List the invitations, without their secrets
    List,
    /// Show an invitation, without its secret
    Show {
        /// The invitation's id or id prefix
        id: String,
    },
    /// Show the contents of Join Information without using it
    Inspect(InspectArgs),
    /// Revoke an invitation
    // The Ansible role of 0.4 runs `invite revoke`.
    #[command(name = "remove", alias = "revoke")]
    Revoke {
        /// The invitation's id or id prefix
        id: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

impl NewInvitationArgs {
    fn into_request(self, console: &mut Console) -> CreateInvite {
        let Self { ttl, uses, node_name, strict, no_secret, qr: _ } = self;
        let ttl = ttl.map(|ttl| ttl.resolve(console));
        CreateInvite { ttl, uses, node_name, strict, no_secret }
    }
}

pub(crate) async fn run_invite_command(
    InviteArgs { command, new }: InviteArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let Some(command) = command else { return create_invitation(new, client, console).await };
    if new.qr || new.into_request(console) != CreateInvite::default() {
        let message = "the options of `peerage invite` only apply to a new invitation";
        let hint = "put the subcommand directly after `peerage invite`";
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint).into());
    }
    match command {
        InviteCommand::Add(new) => create_invitation(new, client, console).await,
        InviteCommand::List => list_invitations(client, console).await,
        InviteCommand::Show { id } => {
            let invites = client.call(&ListInvites {}).await?;
            let invite = find_named("invite", &id, invites, |invite| (&invite.id, &invite.id))?;
            match console.wants_json() {
                true => console.print_json(&invite),
                false => console.print_table(&invites_table(&[invite])),
            }
        }
        InviteCommand::Inspect(args) => inspect_join_information(args, client, console).await,
        InviteCommand::Revoke { id, confirmation } => {
            confirmation.ask(&format!("Revoke the invitation {id} permanently?"), console)?;
            revoke_invitation(id, client, console).await
        }
    }
}

pub(crate) async fn create_invitation(
    args: NewInvitationArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let qr = args.qr;
    let request = args.into_request(console);
    let invite = console.with_progress("querying the agent", client.call(&request)).await?;
    for warning in &invite.warnings {
        console.warn(warning);
    }
    let picture = qr.then(|| TerminalQr::encode(&invite.token));
    if console.wants_json() {
        console.print_json(&invite)?;
        if let Some(picture) = picture {
            console.print_qr_code(&picture?);
        }
        return Ok(());
    }
    console.print_line(&invite.token)?;
    if let Some(picture) = picture {
        console.print_info("");
        console.print_qr_code(&picture?);
    }
    console.print_info(format_args!(
        "\non {}, until {}:\n",
        describe_invitees(&invite),
        invite.expires
    ));
    console.print_info(format_args!("  {}\n", invite.command));
    if !invite.command.contains(&invite.token) {
        console.print_info(
            "then paste the string above at the prompt; do not pass it as an argument, which \
             other users can see",
        );
    }
    if invite.uses == Some(1) {
        console.print_info("it admits one node; for more, use `peerage invite --uses N`");
    }
    if let Some(password) = &invite.password {
        console.print_info(format_args!("it will ask for this password: {password}"));
    }
    Ok(())
}

/// Describes the nodes that the invitation is for.
fn describe_invitees(invite: &CreatedInvite) -> String {
    match invite.uses {
        Some(1) => "the new node".to_owned(),
        Some(uses) => format!("each of {uses} new nodes"),
        None => "each new node".to_owned(),
    }
}

async fn list_invitations(client: &Client, console: &mut Console) -> CliResult {
    let invites = client.call(&ListInvites {}).await?;
    if console.wants_json() {
        return console.print_json(&invites);
    }
    if invites.is_empty() {
        console.print_info("no invitations");
        return Ok(());
    }
    console.print_table(&invites_table(&invites))
}

fn invites_table(invites: &[Invite]) -> Table {
    let mut table = Table::new(&["ID", "STATE", "USED", "NAMES", "EXPIRES", "ISSUER"]);
    for invite in invites {
        table.add_row([
            abbreviate_id(&invite.id),
            &invite.state,
            &format_use_count(invite),
            invite.node_name.as_deref().unwrap_or("any"),
            or_unknown(invite.expires.as_deref()),
            &invite.issuer,
        ]);
    }
    table
}

fn format_use_count(invite: &Invite) -> String {
    match invite.uses {
        Some(uses) => format!("{} of {uses}", invite.used),
        None => invite.used.to_string(),
    }
}

async fn revoke_invitation(id: String, client: &Client, console: &mut Console) -> CliResult {
    let invite = client.call(&RevokeInvite { id }).await?;
    let message = format!("invitation {} is {}", abbreviate_id(&invite.id), invite.state);
    console.print_result(&invite, message)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invite_table_is_aligned_with_dashes_for_unknowns() {
        let invites: Vec<Invite> = serde_json::from_value(json!([
            {"id": "abcdef0123456789", "issuer": "pve-1", "created": null,
             "expires": "2026-01-02T03:04:05Z", "uses": 3, "used": 1, "node_name": null,
             "state": "open"},
            {"id": "0123456789abcdef", "issuer": "", "created": null, "expires": null,
             "uses": null, "used": 7, "node_name": "pve-*", "state": "unknown"},
        ]))
        .unwrap();
        let expected = "\
ID        STATE    USED    NAMES  EXPIRES               ISSUER
abcdef01  open     1 of 3  any    2026-01-02T03:04:05Z  pve-1
01234567  unknown  7       pve-*  -
";
        assert_eq!(invites_table(&invites).to_string(), expected);
    }
}
