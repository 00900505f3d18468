//! The commands that act on the machine where they are typed. Over HTTPS, they would mix its files
//! with another host's agent, or change that host in its place.

use peerage_api::ApiError;

use crate::guests::devices::DeviceCommand;
use crate::guests::guest::GuestCommand;
use crate::guests::vms::VmCommand;
use crate::{Client, Command};

/// Refuses such a command if `client` goes to a server.
pub(crate) fn check_command(command: &Command, client: &Client) -> Result<(), ApiError> {
    let Some(server) = client.server() else { return Ok(()) };
    let (name, place) = match command {
        Command::Setup(_) => ("setup", "the host that is to run VMs"),
        Command::Device(DeviceCommand::Add(_)) => ("device add", "the host with the device"),
        Command::Device(DeviceCommand::Remove { .. }) => {
            ("device remove", "the host with the device")
        }
        Command::Allowlist(_) => ("helper", "the host whose allowlist you mean"),
        Command::Create(_) => ("create", "the first host of the new cluster"),
        Command::Join(_) => ("join", "the host that is to join"),
        Command::Leave(_) => ("leave", "the node that is to leave"),
        Command::Reset(_) => ("reset", "the host that needs a new identity"),
        Command::Reconnect(_) if !client.is_forwarding() => {
            ("reconnect", "the node that has lost the others")
        }
        Command::Restore(args) if !args.dry_run => ("restore", "the first host of the new cluster"),
        Command::Guest(GuestCommand::Vm(VmCommand::Adopt(_))) => ("guest adopt", "the VM's host"),
        _ => return Ok(()),
    };
    Err(server.local_only_error(&format!("`peerage {name}`"), place))
}
