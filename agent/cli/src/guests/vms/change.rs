//! `peerage guest set`, which changes the hardware and options of guests.

use clap::Args;
use clap::builder::BoolishValueParser;
use peerage_api::guests::Guest;
use peerage_api::guests::devices::{DeviceName, DeviceOptions};
use peerage_api::guests::vms::container::HostMount;
use peerage_api::guests::vms::{
    CdChange, CdOptions, ChangeVm, DiskChange, DiskGrowth, DiskMove, DiskOptions, GetVm, ImageRef,
    NicChange, NicOptions, Startup, VmChanges, VmDetails, VmName,
};
use peerage_api::{ApiError, Span};

use super::cloud_init::CloudInitChangeArgs;
use super::devices::{
    OrNone, parse_cd, parse_cd_change, parse_disk, parse_disk_change, parse_growth,
    parse_iso_or_none, parse_move, parse_net, parse_net_change,
};
use super::hardware_flags::HardwareFlags;
use super::job::{JobArgs, VmAction};
use super::remove::{disk_loss_error, require_terminal};
use crate::completion::{guest_completer, image_completer, network_completer, object_completer};
use crate::guests::batch::{Batch, BatchArgs, JobCost};
use crate::guests::selector::{GUESTS_HELP, only_name, select_vm, usage_error, vm_id};
use crate::guests::unique_name::Risk;
use crate::output::confirm::Confirmation;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct SetArgs {
    #[arg(help = GUESTS_HELP, required = true, add = guest_completer())]
    guests: Vec<String>,
    /// Rename the guest; its own host name stays
    #[arg(long)]
    name: Option<VmName>,
    /// Give it another VMID, if another guest has the same one
    #[arg(long, value_name = "NUMBER")]
    vmid: Option<u32>,
    /// Replace its notes; an empty text removes them
    #[arg(long, value_name = "TEXT", alias = "description")]
    notes: Option<String>,
    /// Discard the changes that are pending until its next start
    #[arg(long)]
    revert: bool,
    /// Leave added, removed and reconnected disks and cards pending until its next start
    #[arg(long)]
    no_hotplug: bool,
    #[command(flatten)]
    hardware: HardwareFlags<VmChanges>,
    /// Give a VM of hardware revision 1 the tuning and the devices of a new VM
    #[arg(long)]
    upgrade_hardware: bool,
    /// Add a disk, as STORAGE:SIZE, SIZE or STORAGE, followed by any ,KEY=VALUE of --set-disk
    #[arg(long, value_name = "DISK", value_parser = parse_disk, add = object_completer("storage"))]
    add_disk: Vec<DiskOptions>,
    /// Change a disk, such as disk0,bus=scsi,ssd=true; the keys are bus, port, cache, discard, ssd,
    /// backup, serial and address
    #[arg(long, value_name = "DISK,KEY=VALUE", value_parser = parse_disk_change)]
    set_disk: Vec<DiskChange>,
    /// Grow a disk to a size, or with + by a size, such as disk0=+10G
    #[arg(long, value_name = "DISK=[+]SIZE", value_parser = parse_growth)]
    grow_disk: Vec<DiskGrowth>,
    /// Move a disk to another storage, also while the VM runs, such as disk0=nas1
    #[arg(long, value_name = "DISK=STORAGE", value_parser = parse_move)]
    move_disk: Vec<DiskMove>,
    /// Delete a disk with its data; one that the running VM uses is only detached
    #[arg(long, value_name = "DISK", value_delimiter = ',')]
    remove_disk: Vec<String>,
    /// Leave the volumes of --remove-disk where they are
    #[arg(long, requires = "remove_disk")]
    keep_disks: bool,
    /// Detach a disk, which keeps its data
    #[arg(long, value_name = "DISK", value_delimiter = ',')]
    detach_disk: Vec<String>,
    /// Attach a detached disk again
    #[arg(long, value_name = "DISK", value_delimiter = ',')]
    attach_disk: Vec<String>,
    /// Add a network card, as NETWORK[,KEY=VALUE]; the keys are tag, mac, model, queues and address
    #[arg(long, value_name = "NET", value_parser = parse_net, add = network_completer())]
    add_net: Vec<NicOptions>,
    /// Change a network card, such as net0=vmbr0,tag=20; without a tag it becomes untagged
    #[arg(long, value_name = "CARD=NET", value_parser = parse_net_change)]
    set_net: Vec<NicChange>,
    /// Remove a network card, such as net1
    #[arg(long, value_name = "CARD", value_delimiter = ',')]
    remove_net: Vec<String>,
    /// Add a device by its name in `peerage device list`, or change its options; the keys are pcie,
    /// rombar and x-vga, each with =0 or =1, and for a container gid
    #[arg(long, value_name = "NAME[,KEY=VALUE]", alias = "set-device")]
    add_device: Vec<DeviceOptions>,
    /// Remove a device of the host
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    remove_device: Vec<DeviceName>,
    /// The image in the CD drive, or none
    #[arg(
        long,
        value_name = "STORAGE/NAME",
        alias = "cdrom",
        value_parser = parse_iso_or_none,
        add = image_completer(|name| name.is_iso())
    )]
    iso: Option<OrNone<ImageRef>>,
    /// Add a CD drive with an image or none, optionally with ,bus=BUS and ,port=N
    #[arg(long, value_name = "CD", value_parser = parse_cd, add = image_completer(|name| name.is_iso()))]
    add_cd: Vec<CdOptions>,
    /// Change a CD drive, such as cdrom1=nas1/drivers.iso, cdrom1=none or cdrom,bus=scsi
    #[arg(long, value_name = "DRIVE=CD", value_parser = parse_cd_change)]
    set_cd: Vec<CdChange>,
    /// Remove a CD drive, such as cdrom1
    #[arg(long, value_name = "DRIVE", value_delimiter = ',')]
    remove_cd: Vec<String>,
    /// The boot order, such as disk0,cdrom
    #[arg(long, value_name = "DEVICES", value_delimiter = ',')]
    boot: Option<Vec<String>>,
    /// Whether it starts when its host boots
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    onboot: Option<bool>,
    /// Its place among the VMs that start at boot, such as order=1,up=30,down=60, or none; up is the
    /// delay until the next VM, and down the timeout of its shutdown, in seconds
    #[arg(long, value_name = "ORDER")]
    startup: Option<Startup>,
    /// Whether it starts on another node when its host fails; see `peerage guide failover`
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    failover: Option<bool>,
    /// The nodes that try first to take it over, such as pve-2,pve-3, or none
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    preferred_nodes: Option<Vec<String>>,
    /// Fail over from a replica that is at most this old, such as 5m; for a VM with local disks
    #[arg(long, value_name = "DURATION")]
    max_replica_age: Option<Span>,
    /// The NFS 4 storage for the lease of a VM that fails over from a replica [default: the only one]
    #[arg(long, value_name = "ID")]
    lease_storage: Option<String>,
    /// Whether its firewall drops all that comes in and that no rule allows; see `peerage firewall`
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    firewall: Option<bool>,
    /// Whether it is kept from using the addresses of others while its firewall is off
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    anti_spoofing: Option<bool>,
    /// Whether it may send from any address, and serve DHCP and router advertisements
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    router: Option<bool>,
    /// Whether it and its disks are protected from removal
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    protection: Option<bool>,
    /// Whether its UEFI variables, TPM state and cloud-init login are also kept beside its disks,
    /// so that `guest recover` brings them back
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    store_secrets: Option<bool>,
    /// Whether it is a template, which cannot start, and can have linked clones
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    template: Option<bool>,
    /// Whether a container may run containers itself
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    nesting: Option<bool>,
    /// Give a container a directory of the host that root has listed
    #[arg(long, value_name = "DIRECTORY:PATH[:ro]")]
    add_mount: Vec<HostMount>,
    /// Take the directory of the host at this path from a container
    #[arg(long, value_name = "PATH")]
    remove_mount: Vec<String>,
    /// Discard changes that were made with virsh, incus or lxc; with --failover false, ignore a lost lease storage
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    batch: BatchArgs,
    #[command(flatten)]
    job: JobArgs,
    #[command(flatten)]
    cloud_init: CloudInitChangeArgs,
}

/// Returns no names for `none`, or for an empty argument.
fn without_none(names: Vec<String>) -> Vec<String> {
    if names == ["none"] || names == [""] { Vec::new() } else { names }
}

pub(super) async fn change_vm(args: SetArgs, client: &Client, console: &mut Console) -> CliResult {
    let (cloud_init, clear_cloud_init) = args.cloud_init.read(console)?;
    let changes = VmChanges {
        name: args.name,
        vmid: args.vmid,
        detach_disks: args.detach_disk,
        notes: args.notes,
        revert: args.revert,
        no_hotplug: args.no_hotplug,
        startup: args.startup,
        failover: args.failover,
        preferred_nodes: args.preferred_nodes.map(without_none),
        max_replica_age_s: args.max_replica_age.map(Span::saturating_seconds),
        lease_storage: args.lease_storage,
        move_disks: args.move_disk,
        upgrade_hardware: args.upgrade_hardware,
        add_disks: args.add_disk,
        set_disks: args.set_disk,
        grow_disks: args.grow_disk,
        remove_disks: args.remove_disk,
        keep_disks: args.keep_disks,
        attach_disks: args.attach_disk,
        add_nets: args.add_net,
        set_nets: args.set_net,
        remove_nets: args.remove_net,
        add_devices: args.add_device,
        remove_devices: args.remove_device,
        eject: args.iso == Some(OrNone::None),
        iso: args.iso.and_then(OrNone::into_value),
        add_cds: args.add_cd,
        set_cds: args.set_cd,
        remove_cds: args.remove_cd,
        boot: args.boot,
        onboot: args.onboot,
        firewall: args.firewall,
        anti_spoofing: args.anti_spoofing,
        router: args.router,
        protection: args.protection,
        store_secrets: args.store_secrets,
        template: args.template,
        nesting: args.nesting,
        add_mounts: args.add_mount,
        remove_mounts: args.remove_mount,
        force: args.force,
        cloud_init,
        clear_cloud_init,
        // Flags such as `--memory` and `--cores` have already been parsed into this value.
        ..args.hardware.request
    };
    if changes == VmChanges::default() {
        let error = usage_error("no change was given");
        return Err(error.hint("`peerage guest set --help` lists the options").into());
    }

    let Some(guest) = only_name(&args.guests) else {
        return change_selection(&args.guests, changes, args.batch, args.job, client, console)
            .await;
    };
    let (node, uuid) = select_vm(guest, client).await?;
    let request = ChangeVm { node, uuid, changes, dry_run: args.job.dry_run };
    if !request.dry_run && !args.batch.confirmation.yes {
        confirm_losses(guest, &request, args.batch.confirmation, client, console).await?;
    }

    let accepted = console.with_progress("checking", client.call(&request)).await?;
    args.job.follow_and_report(VmAction::Change, &accepted, client, console).await
}

async fn change_selection(
    selectors: &[String],
    changes: VmChanges,
    args: BatchArgs,
    job: JobArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let batch = Batch::select_vms(selectors, Risk::Destructive, args, client, console).await?;
    if let Some(option) = option_for_one_guest(&changes).filter(|_| batch.guests().len() > 1) {
        let message =
            format!("{option} is for one guest, and this selects {}", batch.format_count());
        return Err(usage_error(message).hint("run the command once for each guest").into());
    }
    if !job.dry_run && !batch.guests().is_empty() {
        let guests = batch.describe();
        let deletes_disks = !changes.remove_disks.is_empty() && !changes.keep_disks;
        if deletes_disks {
            let disks = changes.remove_disks.join(", ");
            args.confirmation.require(&format!("this deletes {disks} of {guests}"), console)?;
        }
        if changes_firmware(&changes) {
            let loss = format!("this can discard the UEFI variables or the TPM state of {guests}");
            args.confirmation.require(&loss, console)?;
        } else if !deletes_disks {
            batch.confirm_filter("change", console)?;
        }
    }

    let submit = async |guest: &Guest, client: &Client| {
        let node = guest.node_id.clone();
        let uuid = vm_id(guest, &guest.full_name())?;
        let request = ChangeVm { node, uuid, changes: changes.clone(), dry_run: job.dry_run };
        Ok(VmAction::Change.submission(guest, client.call(&request).await?))
    };
    let cost = if changes.move_disks.is_empty() { JobCost::Light } else { JobCost::Heavy };
    batch.run(cost, job.detach && !job.dry_run, submit, client, console).await
}

/// Returns an option whose value no two guests may share.
fn option_for_one_guest(changes: &VmChanges) -> Option<&'static str> {
    let mut cards = changes.add_nets.iter().chain(changes.set_nets.iter().map(|net| &net.to));
    let options = [
        ("--name", changes.name.is_some()),
        ("--vmid", changes.vmid.is_some()),
        ("--hostname", changes.cloud_init.hostname.is_some()),
        ("--ip", !changes.cloud_init.addresses.is_empty()),
        ("mac=", cards.any(|card| card.mac.is_some())),
    ];
    options.into_iter().find(|(_, is_given)| *is_given).map(|(option, _)| option)
}

fn changes_firmware(changes: &VmChanges) -> bool {
    let hardware = &changes.hardware;
    changes.firmware.is_some() || hardware.firmware_size.is_some() || hardware.tpm.is_some()
}

/// Has the user confirm a change that deletes disks, UEFI variables or a TPM.
async fn confirm_losses(
    guest: &str,
    request: &ChangeVm,
    confirmation: Confirmation,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let changes = &request.changes;
    if !changes.remove_disks.is_empty() && !changes.keep_disks {
        let vm = check_and_fetch_vm(request, client).await?;
        let loss = loss_of_disks(vm, &changes.remove_disks);
        require_terminal(&loss, console)?;
        console.warn(loss.message);
        confirmation.ask(&format!("Remove them from {}?", guest), console)?;
    }

    if changes_firmware(changes) {
        let vm = check_and_fetch_vm(request, client).await?;
        if let Some(loss) = vm.loss_of_firmware_state(changes) {
            confirmation.require(loss, console)?;
        }
    }
    Ok(())
}

/// Returns the VM as it is now. A dry run comes first, so that the user is not asked about a change
/// that would fail.
async fn check_and_fetch_vm(request: &ChangeVm, client: &Client) -> Result<VmDetails, ApiError> {
    client.call(&ChangeVm { dry_run: true, ..request.clone() }).await?;
    client.call(&GetVm { node: request.node.clone(), uuid: request.uuid.clone() }).await
}

/// Describes what removing these disks does. On a terminal the description is shown as a warning.
/// Without one, it is the error with which the command fails.
fn loss_of_disks(vm: VmDetails, disk_names: &[String]) -> ApiError {
    let mut disks = vm.disks;
    disks.retain(|disk| disk_names.contains(&disk.name));
    let summary = if vm.running {
        "this detaches these disks if the VM uses them, and otherwise deletes them"
    } else {
        "this deletes these disks and their data"
    };
    disk_loss_error(summary, &disks)
}
