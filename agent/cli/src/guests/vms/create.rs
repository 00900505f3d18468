//! `peerage guest create` and `clone`, the commands that make a new VM or container.

use std::str::FromStr;

use clap::Args;
use peerage_api::guests::devices::DeviceOptions;
use peerage_api::guests::vms::container::{ContainerOptions, HostMount};
use peerage_api::guests::vms::{
    CdOptions, CloneOptions, CloneVm, CloudInitOptions, CreateVm, DiskOptions, ImageRef,
    NicOptions, VmName, VmOptions,
};

use super::cloud_init::CloudInitArgs;
use super::devices::{OrNone, parse_cd, parse_disk, parse_net_or_none};
use super::hardware_flags::HardwareFlags;
use super::job::{JobArgs, VmAction};
use super::ready::ReadyArgs;
use crate::completion::{
    disk_image_completer, guest_completer, image_completer, network_completer,
    node_prefix_completer, object_completer, pool_completer,
};
use crate::guests::selector::{GUEST_HELP, select_vm, usage_error, with_node};
use crate::guests::unique_name::Risk;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// The new VM; without a node, peerage picks the one with the most free memory
    #[arg(value_name = "[NODE/]NAME", add = node_prefix_completer())]
    name: NewVmName,
    /// The disk image that the first disk starts from, or the image of a container, as STORAGE/NAME,
    /// or a name from `peerage image catalog` such as debian-13
    #[arg(long, value_name = "IMAGE", add = disk_image_completer())]
    image: Option<ImageRef>,
    /// Make the first disk an overlay on the image instead of a copy
    #[arg(long, requires = "image")]
    linked: bool,
    /// The image in the CD drive
    #[arg(
        long,
        value_name = "STORAGE/NAME",
        alias = "cdrom",
        add = image_completer(|name| name.is_iso())
    )]
    iso: Option<ImageRef>,
    /// The CD with the VirtIO drivers for Windows; it gets a second drive, and the disks and cards
    /// default to VirtIO
    #[arg(long, value_name = "STORAGE/NAME", add = image_completer(|name| name.is_iso()))]
    drivers: Option<ImageRef>,
    /// A further CD drive with an image or none, optionally with ,bus=BUS and ,port=N; can be repeated
    #[arg(long, value_parser = parse_cd, add = image_completer(|name| name.is_iso()))]
    cd: Vec<CdOptions>,
    /// A disk, as STORAGE:SIZE, SIZE or STORAGE, in GiB or with a unit, followed by any ,KEY=VALUE for
    /// bus, port, cache, discard, ssd, backup, serial and address; can be repeated [default: 32G, or
    /// 64G for Windows]
    #[arg(long, value_parser = parse_disk, add = object_completer("storage"))]
    disk: Vec<DiskOptions>,
    /// A network card, as NETWORK followed by any ,KEY=VALUE for tag, mac, model, queues and address,
    /// or none; can be repeated [default: one, preferably on a network that gives an address]
    #[arg(long, value_parser = parse_net_or_none, add = network_completer())]
    net: Vec<OrNone<NicOptions>>,
    /// A device by its name in `peerage device list`; the keys are pcie, rombar and x-vga, each with
    /// =0 or =1, and for a container gid; can be repeated
    #[arg(long, value_name = "NAME[,KEY=VALUE]")]
    device: Vec<DeviceOptions>,
    #[command(flatten)]
    hardware: HardwareFlags<VmOptions>,
    /// Its number in the Proxmox API [default: the next one of its node]
    #[arg(long, value_name = "NUMBER")]
    vmid: Option<u32>,
    /// The pool that it joins
    #[arg(long, add = pool_completer())]
    pool: Option<String>,
    /// Its tags, separated by commas; can be repeated
    #[arg(long, value_delimiter = ',')]
    tag: Vec<String>,
    /// Start it whenever its host boots
    #[arg(long)]
    onboot: bool,
    /// Start it now
    #[arg(long)]
    start: bool,
    #[command(flatten)]
    ready: ReadyArgs,
    #[command(flatten)]
    job: JobArgs,
    #[command(flatten)]
    cloud_init: CloudInitArgs,
    #[command(flatten)]
    container: ContainerArgs,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Containers")]
struct ContainerArgs {
    /// Create a system container instead of a VM [default: 512M of memory, and a disk of 8G]
    #[arg(long, requires = "image")]
    container: bool,
    /// Let it run containers itself, if root allows that on its host
    #[arg(long, requires = "container")]
    nesting: bool,
    /// A directory of the host that root has listed, and where the container sees it; can be repeated
    #[arg(long, value_name = "DIRECTORY:PATH[:ro]", requires = "container")]
    mount: Vec<HostMount>,
}

#[derive(Debug, Args)]
pub struct CloneArgs {
    #[arg(help = GUEST_HELP, add = guest_completer())]
    guest: String,
    /// The clone, as NAME or NODE/NAME [default node: that of the source]
    name: NewVmName,
    /// Make its disks overlays on those of the template [default for a template]
    #[arg(long, conflicts_with_all = ["full", "storage"])]
    linked: bool,
    /// Copy the disks
    #[arg(long)]
    full: bool,
    /// The storage for the copies [default: that of each disk]
    #[arg(long, add = object_completer("storage"))]
    storage: Option<String>,
    /// Its number in the Proxmox API [default: the next one of its node]
    #[arg(long, value_name = "NUMBER")]
    vmid: Option<u32>,
    /// The pool that the clone joins
    #[arg(long, add = pool_completer())]
    pool: Option<String>,
    /// Its tags, separated by commas; can be repeated
    #[arg(long, value_delimiter = ',')]
    tag: Vec<String>,
    /// Start it now
    #[arg(long)]
    start: bool,
    #[command(flatten)]
    ready: ReadyArgs,
    #[command(flatten)]
    job: JobArgs,
    #[command(flatten)]
    cloud_init: CloudInitArgs,
}

/// `[NODE/]NAME`.
#[derive(Debug, Clone)]
struct NewVmName {
    node: Option<String>,
    name: VmName,
}

impl FromStr for NewVmName {
    type Err = <VmName as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('/') {
            Some((node, name)) if !node.is_empty() => {
                Ok(Self { node: Some(node.to_owned()), name: name.parse()? })
            }
            _ => Ok(Self { node: None, name: text.parse()? }),
        }
    }
}

pub(super) async fn create_vm(
    args: CreateArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if args.net.len() > 1 && args.net.contains(&OrNone::None) {
        return Err(usage_error("--net none cannot be combined with a card").into());
    }

    // `None` asks for the default card, while `--net none` results in an empty list.
    let nets = if args.net.is_empty() {
        None
    } else {
        Some(args.net.into_iter().filter_map(OrNone::into_value).collect())
    };
    let ContainerArgs { container: is_container, nesting, mount: mounts } = args.container;
    let options = VmOptions {
        container: is_container.then_some(ContainerOptions { nesting, mounts }),
        image: args.image,
        linked: args.linked,
        iso: args.iso,
        drivers: args.drivers,
        cds: args.cd,
        disks: args.disk,
        nets,
        devices: args.device,
        cloud_init: args.cloud_init.read(console)?,
        vmid: args.vmid,
        onboot: args.onboot,
        start: args.start || args.ready.wait_ready,
        // Flags such as `--memory` and `--cores` have already been parsed into this value.
        ..args.hardware.request
    };

    // If the name has no node, `--node` chooses the VM's node.
    let node = args.name.node.or_else(|| client.forwarded_to().map(str::to_owned));
    let request = CreateVm {
        node,
        name: args.name.name,
        options,
        pool: args.pool,
        tags: args.tag,
        dry_run: args.job.dry_run,
    };
    let accepted = console.with_progress("checking", client.call(&request)).await?;
    let key = first_key(&request.options.cloud_init);
    args.job.follow_until_ready(VmAction::Create, &accepted, args.ready, key, client, console).await
}

pub(super) async fn clone_vm(args: CloneArgs, client: &Client, console: &mut Console) -> CliResult {
    let source = with_node(&args.guest, Risk::Harmless, client).await?;
    let (node, uuid) = select_vm(&source, client).await?;
    let NewVmName { node: target, name } = args.name;
    // A clone on the source's node needs no migration.
    let target = target.filter(|target| !source.starts_with(&format!("{target}/")));

    // Without either flag, the node decides whether the clone is linked.
    let linked = if args.linked {
        Some(true)
    } else if args.full {
        Some(false)
    } else {
        None
    };
    let options = CloneOptions {
        target,
        linked,
        vmid: args.vmid,
        storage: args.storage,
        cloud_init: args.cloud_init.read(console)?,
        start: args.start || args.ready.wait_ready,
    };
    let request = CloneVm {
        node,
        uuid,
        name,
        options,
        pool: args.pool,
        tags: args.tag,
        dry_run: args.job.dry_run,
    };
    let accepted = console.with_progress("checking", client.call(&request)).await?;
    let key = first_key(&request.options.cloud_init);
    args.job.follow_until_ready(VmAction::Create, &accepted, args.ready, key, client, console).await
}

/// Returns the first public SSH key. Each item of `ssh_keys` is a file with one key on each line.
fn first_key(options: &CloudInitOptions) -> Option<&str> {
    options.ssh_keys.first()?.lines().next()
}
