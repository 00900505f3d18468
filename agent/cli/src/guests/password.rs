//! `peerage guest passwd`.

use clap::Args;
use peerage_api::guests::consoles::guest_agent_error;
use peerage_api::guests::guest_agent::{GuestAgentError, SetGuestPassword, uses_guest_agent};

use super::selector::{GUEST_HELP, select_guest};
use crate::access::user::read_new_password;
use crate::completion::guest_completer;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct PasswordArgs {
    #[arg(help = GUEST_HELP, add = guest_completer())]
    guest: String,
    /// The account in the VM
    user: String,
    /// Read the password from stdin instead of asking for it
    #[arg(long)]
    password_stdin: bool,
}

pub(super) async fn set_password(
    args: PasswordArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let guest = select_guest(&args.guest, client).await?;
    if !uses_guest_agent(guest.engine) {
        return Err(guest_agent_error(GuestAgentError::OtherEngine).into());
    }
    let name = guest.full_name();
    let request = SetGuestPassword {
        node: guest.node_id,
        engine: guest.engine,
        key: guest.key,
        user: args.user,
        password: read_new_password(args.password_stdin, console)?,
    };
    // The request names its node, so `--node` has nothing to add.
    let task = client.clone().through(None).call(&request).await?;
    console.print_result(&task, format_args!("{name}: the password of {} was set", request.user))
}
