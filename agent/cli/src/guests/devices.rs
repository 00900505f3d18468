//! The `peerage device` commands, which list a host's devices and name them for guests.
//!
//! `add` and `remove` edit the helper's allowlist in this process, so only root on the host can
//! name a device.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use peerage_api::cluster::node::GetStatus;
use peerage_api::guests::devices::{
    DeviceName, DeviceSelector, DeviceUser, HostDevices, ListHostDevices, NamedDevice,
};
use peerage_api::guests::vms::{ChangeVm, VmChanges, VmResult};
use peerage_api::{ApiError, ErrorCode};
use serde_json::json;

use crate::host::allowlist::open_allowlist;
use crate::jobs::follow_job;
use crate::output::table::Table;
use crate::{CliError, CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum DeviceCommand {
    /// List the PCI and USB devices of a node, and what it lacks for passthrough
    List {
        /// The node [default: this one]
        #[arg(value_name = "NODE")]
        host: Option<String>,
    },
    /// Name a device of this host, so that guests can have it
    ///
    /// Run it as root on that host. A disk or network card that the host uses is refused, and so
    /// is a character device that controls the host. Give the
    /// same name to equivalent devices of other hosts, and a stopped VM can move there. See
    /// `peerage guide passthrough`.
    Add(AddArgs),
    /// Remove the name of a device of this host
    ///
    /// Run it as root on that host. A running VM loses a USB device at once, and keeps a PCI device
    /// until it stops. A VM that still has the name in its hardware does not start. A container
    /// loses the device at once.
    Remove {
        /// The name
        name: DeviceName,
        /// The helper's allowlist [default: /etc/peerage/helper.toml]
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub struct AddArgs {
    /// The name by which guests refer to it
    name: DeviceName,
    /// For VMs: a PCI function (0000:01:00.0), a PCI card with all its functions (0000:01:00), a USB
    /// vendor and product (046d:c52b), or a USB port (3-1.2). For containers: a character device
    /// (/dev/dri/renderD128)
    #[arg(value_name = "DEVICE")]
    selector: DeviceSelector,
    /// A file that replaces the option ROM of a PCI device
    #[arg(long, value_name = "FILE")]
    rom: Option<PathBuf>,
    /// Give an existing name to this device, also in the guests that have the name
    #[arg(long)]
    replace: bool,
    /// The helper's allowlist [default: /etc/peerage/helper.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

pub(crate) async fn run_device_command(
    command: DeviceCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        DeviceCommand::List { host } => {
            let node = match host.or(client.forwarded_to().map(str::to_owned)) {
                Some(node) => node,
                None => local_node(client).await?,
            };
            // The request names its node, and the local agent forwards it.
            let devices = client.clone().through(None).call(&ListHostDevices { node }).await?;
            print_devices(&devices, console)
        }
        DeviceCommand::Add(args) => add_device(args, client, console).await,
        DeviceCommand::Remove { name, config } => {
            remove_device(&name, config, client, console).await
        }
    }
}

async fn local_node(client: &Client) -> Result<String, ApiError> {
    Ok(client.call(&GetStatus {}).await?.node.name)
}

async fn add_device(args: AddArgs, client: &Client, console: &mut Console) -> CliResult {
    let AddArgs { name, selector, rom, replace, config } = args;
    let mut allowlist = open_allowlist(config.as_deref(), client)?;
    let previous = allowlist.device(&name)?;
    let warnings = allowlist.add_device(&name, &selector, rom.as_deref())?;
    let is_changed = !allowlist.changed_paths().is_empty();
    if let Some(previous) = previous
        && is_changed
        && !replace
    {
        let message = format!("{name} is already the name of {}", previous.selector());
        let error = ApiError::new(ErrorCode::Refused, message);
        return Err(error.hint("choose another name, or add --replace").into());
    }
    allowlist.save()?;

    for warning in &warnings {
        console.warn(warning);
    }
    if is_changed {
        console.warn(
            "every member of the cluster can now give this device to a guest, and so read and change \
             what is on it",
        );
    }
    update_vms(&name, client, console).await?;
    if console.wants_json() {
        return console
            .print_json(&json!({"name": name, "changed": is_changed, "warnings": warnings}));
    }
    console.print_info(format_args!(
        "give it to a guest with `peerage guest set GUEST --add-device {name}`"
    ));
    Ok(())
}

/// Defines the VMs that have the name again, because a definition holds the device's address.
async fn update_vms(name: &DeviceName, client: &Client, console: &mut Console) -> CliResult {
    let (node, device) = match find_named(name, client).await {
        Ok(found) => found,
        Err(error) => {
            console.warn(format_args!(
                "the name is saved, but no VM that has it was updated: {}",
                error.message
            ));
            return Ok(());
        }
    };
    for vm in device.into_iter().flat_map(|device| device.vms) {
        update_guest(&node, &vm, client, console).await?;
    }
    Ok(())
}

/// Has a guest's devices resolved again. Returns whether that has worked, and otherwise warns.
async fn update_guest(
    node: &str,
    vm: &DeviceUser,
    client: &Client,
    console: &mut Console,
) -> Result<bool, CliError> {
    let changes = VmChanges::default();
    let request = ChangeVm { node: node.to_owned(), uuid: vm.id.clone(), changes, dry_run: false };
    let update = async {
        let task = client.call(&request).await?.task.unwrap_or_default();
        follow_job::<VmResult>(&task, client, console).await
    };
    match update.await {
        Ok(_) => Ok(true),
        Err(CliError::Failed(error)) => {
            console.warn(format_args!("{} was not updated: {}", vm.name, error.message));
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// Returns the name of this node, and its device with this name.
async fn find_named(
    name: &DeviceName,
    client: &Client,
) -> Result<(String, Option<NamedDevice>), ApiError> {
    let node = local_node(client).await?;
    let devices = client.call(&ListHostDevices { node: node.clone() }).await?;
    Ok((node, devices.named.into_iter().find(|device| device.name == *name)))
}

async fn remove_device(
    name: &DeviceName,
    config: Option<PathBuf>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut allowlist = open_allowlist(config.as_deref(), client)?;
    if allowlist.device(name)?.is_none() {
        let message = format!("this host has no device named {name}");
        let error = ApiError::new(ErrorCode::NotFound, message);
        return Err(error.hint("`peerage device list` shows the names").into());
    }
    // Root must be able to withdraw a device while the agent is down, so this may fail.
    let listed = find_named(name, client).await;
    allowlist.remove_device(name)?;
    allowlist.save()?;

    if let Err(error) = &listed {
        console.warn(format_args!("it is unknown which guests have the device: {}", error.message));
    }
    let mut keepers = Vec::new();
    let (node, device) = listed.unwrap_or_default();
    for vm in device.into_iter().flat_map(|device| device.vms) {
        // The engine of a container would go on attaching the device.
        if !vm.id.capabilities().has_virtual_hardware {
            if !update_guest(&node, &vm, client, console).await? {
                keepers.push(vm.name);
            }
            continue;
        }
        console.warn(format_args!(
            "{0} does not start again until you run `peerage guest set {0} --remove-device {name}`",
            vm.name
        ));
    }
    if !keepers.is_empty() {
        let keepers = keepers.join(" ");
        let message =
            format!("the name is removed, but these containers still have the device: {keepers}");
        let hint = format!("take it away with `peerage guest set {keepers} --force`");
        return Err(ApiError::new(ErrorCode::Failed, message).hint(hint).into());
    }
    if console.wants_json() {
        return console.print_json(&json!({"name": name, "changed": true}));
    }
    console.print_info(format_args!("{}: written", allowlist.path().display()));
    Ok(())
}

fn print_devices(devices: &HostDevices, console: &mut Console) -> CliResult {
    for problem in &devices.missing {
        console.warn(problem);
    }
    if console.wants_json() {
        return console.print_json(devices);
    }

    if devices.named.is_empty() {
        console.print_info(
            "no device has a name; as root on that host, `peerage device add` gives one",
        );
    } else {
        console.print_table(&named_table(devices))?;
    }
    if !devices.pci.is_empty() {
        console.print_line("")?;
        console.print_table(&pci_table(devices))?;
    }
    if !devices.usb.is_empty() {
        console.print_line("")?;
        console.print_table(&usb_table(devices))?;
    }
    Ok(())
}

fn named_table(devices: &HostDevices) -> Table {
    let mut table = Table::new(&["NAME", "BUS", "DEVICE", "VMS", "STATUS"]);
    for device in &devices.named {
        let mut vms = Vec::new();
        for vm in &device.vms {
            vms.push(if vm.attached { format!("{} (attached)", vm.name) } else { vm.name.clone() });
        }
        let status = match &device.problem {
            Some(problem) => problem,
            None if device.in_use => "in use",
            None => "available",
        };
        let vms = list_or_dash(&vms);
        table.add_row([device.name.as_str(), device.kind.label(), &device.selector, &vms, status]);
    }
    table
}

fn pci_table(devices: &HostDevices) -> Table {
    let headings =
        ["PCI", "ID", "IOMMU GROUP", "DRIVER", "NAME", "DESCRIPTION", "USED BY THE HOST"];
    let mut table = Table::new(&headings);
    for function in &devices.pci {
        table.add_row([
            function.address.as_str(),
            &function.id,
            &list_or_dash(function.iommu_group.as_slice()),
            function.driver.as_deref().unwrap_or("-"),
            &list_or_dash(&function.names),
            &function.description,
            function.host_use.as_deref().unwrap_or("-"),
        ]);
    }
    table
}

fn usb_table(devices: &HostDevices) -> Table {
    let mut table = Table::new(&["USB PORT", "ID", "NAME", "DESCRIPTION", "USED BY THE HOST"]);
    for device in &devices.usb {
        table.add_row([
            device.port.as_str(),
            &device.id,
            &list_or_dash(&device.names),
            &device.description,
            device.host_use.as_deref().unwrap_or("-"),
        ]);
    }
    table
}

fn list_or_dash(items: &[impl ToString]) -> String {
    let texts: Vec<String> = items.iter().map(ToString::to_string).collect();
    if texts.is_empty() { "-".to_owned() } else { texts.join(", ") }
}
