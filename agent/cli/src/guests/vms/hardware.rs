//! `peerage guest hardware`. A dry run of another command prints the same table for its plan.
//!
//! `VM_FIELDS`, `DISK_FIELDS` and `NIC_FIELDS` list the hardware fields, such as the memory. Each
//! has a function `get`, which returns its value as text if it is set.

use peerage_api::Span;
use peerage_api::guests::vms::container::ContainerDetails;
use peerage_api::guests::vms::fields::{
    CD_FIELDS, DISK_FIELDS, DISK_SIZE, DeviceField, NIC_FIELDS, VM_FIELDS,
};
use peerage_api::guests::vms::{
    CloudInitDetails, DiskDetails, GetVm, HardwareItem, NicDetails, PendingChange, VmDetails,
};

use crate::guests::selector::{select_vm_at_risk, with_node};
use crate::guests::unique_name::Risk;
use crate::output::table::Table;
use crate::output::text::format_count;
use crate::{CliResult, Client, Console};

pub(super) async fn show_hardware(name: &str, client: &Client, console: &mut Console) -> CliResult {
    let name = with_node(name, Risk::Harmless, client).await?;
    let (node, uuid) = select_vm_at_risk(&name, Risk::Harmless, client).await?;
    let vm = client.call(&GetVm { node, uuid }).await?;
    if console.wants_json() {
        print_warnings(&vm, console);
        return console.print_json(&vm);
    }
    let node_name = name.split('/').next().unwrap_or_default();
    print_hardware(node_name, &vm, console)
}

pub(super) fn print_hardware(node: &str, vm: &VmDetails, console: &mut Console) -> CliResult {
    let mut table = Table::default();
    table.add_row(["name", &format!("{node}/{}", vm.name)]);
    table.add_row(["uuid", vm.id.as_str()]);
    if let Some(vmid) = vm.vmid {
        table.add_row(["vmid", &vmid.to_string()]);
    }
    match &vm.container {
        Some(container) => add_container_rows(&mut table, vm, container),
        None => add_vm_rows(&mut table, vm),
    }
    add_remarks(&mut table, vm);
    console.print_table(&table)?;

    if !vm.pending.is_empty() {
        let guest = if vm.container.is_some() { "container" } else { "VM" };
        console.print_info(format_args!(
            "pending changes take effect once the {guest} is stopped and started"
        ));
    }
    print_warnings(vm, console);
    Ok(())
}

fn add_container_rows(table: &mut Table, vm: &VmDetails, container: &ContainerDetails) {
    table.add_field("type", "unprivileged container");
    if let Some(image) = &container.image {
        table.add_field("image", image);
    }
    table.add_field("memory", &vm.memory.to_string());
    table.add_field("cores", &vm.cores.to_string());
    for disk in &vm.disks {
        table.add_field(&disk.name, &format_disk(disk));
    }
    for mount in &container.mounts {
        table.add_field("mount", &mount.to_string());
    }
    for net in &vm.nets {
        table.add_field(&net.name, &format_net(net));
    }
    for device in &vm.devices {
        table.add_field(&device.name.item(), &device.to_string());
    }

    table.add_field("nesting", &container.nesting.to_string());
    if let Some(uid) = container.root_uid {
        table.add_field("root", &format!("user ID {uid} on the host"));
    }
    add_startup_rows(table, vm);
    table.add_field("firewall", &vm.firewall.to_string());
    table.add_field("protection", &vm.protection.to_string());
    table.add_field("template", &vm.template.to_string());
    if let Some(settings) = &vm.cloud_init {
        table.add_field("settings", &format_cloud_init(settings));
    }
}

fn add_vm_rows(table: &mut Table, vm: &VmDetails) {
    // The machine type, KVM and the TPM have rows of their own.
    let own_rows = [HardwareItem::Machine, HardwareItem::Kvm, HardwareItem::Tpm];
    for field in VM_FIELDS.iter().filter(|field| !own_rows.contains(&field.item)) {
        if let Some(value) = field.control.notable((field.get)(vm)) {
            table.add_field(field.flag, &value);
        }
        if field.item == HardwareItem::Cpu {
            let mode = if vm.kvm { "KVM" } else { "emulated" };
            table.add_field("machine", &format!("{}, {}", vm.machine, mode));
        }
    }
    match vm.hardware.tpm {
        Some(model) if vm.tpm => table.add_field("tpm", &format!("true, {model}")),
        _ => table.add_field("tpm", &vm.tpm.to_string()),
    }
    if let Some(port) = &vm.spice_port {
        table.add_field("spice-port", port);
    }

    for disk in &vm.disks {
        table.add_field(&disk.name, &format_disk_with_settings(disk));
    }
    if vm.cds.is_empty() {
        table.add_field("cdrom", vm.iso.as_deref().unwrap_or("none"));
    }
    for cd in &vm.cds {
        let mut parts = vec![cd.iso.as_deref().unwrap_or("none").to_owned()];
        parts.extend(notable_settings(CD_FIELDS, cd));
        table.add_field(&cd.name, &parts.join(", "));
    }
    for net in &vm.nets {
        table.add_field(&net.name, &format_net(net));
    }
    for device in &vm.devices {
        table.add_field(&device.name.item(), &device.to_string());
    }

    table.add_field("boot", &vm.boot.join(","));
    add_startup_rows(table, vm);
    match vm.failover.as_ref().map(|policy| policy.preferred_nodes.join(",")) {
        Some(nodes) if nodes.is_empty() => table.add_field("failover", "true"),
        Some(nodes) => table.add_field("failover", &format!("true, prefers {nodes}")),
        None => {}
    }
    if let Some(replica) = vm.failover.as_ref().and_then(|policy| policy.replica.as_ref()) {
        table.add_field("max-replica-age", &Span::seconds(replica.max_age_s.into()).to_string());
        table.add_field("lease-storage", &replica.lease_storage);
    }
    table.add_field("firewall", &vm.firewall.to_string());
    table.add_field("protection", &vm.protection.to_string());
    let secrets = if vm.store_secrets { "also on the storage" } else { "only on the host" };
    table.add_field("secrets", secrets);
    table.add_field("template", &vm.template.to_string());
    if let Some(cloud_init) = &vm.cloud_init {
        table.add_field("cloud-init", &format_cloud_init(cloud_init));
    }
}

fn add_startup_rows(table: &mut Table, vm: &VmDetails) {
    table.add_field("onboot", &vm.onboot.to_string());
    if !vm.startup.is_empty() {
        table.add_field("startup", &vm.startup.to_string());
    }
}

fn add_remarks(table: &mut Table, vm: &VmDetails) {
    let notes = vm.notes.as_deref().unwrap_or_default();
    for line in notes.lines().filter(|line| !line.trim().is_empty()) {
        table.add_field("notes", line);
    }
    if !vm.quirks.is_empty() {
        table.add_field("quirks", &vm.quirks.join(", "));
    }
    for difference in &vm.differences {
        let label = if difference.needs_consent { "needs consent" } else { "difference" };
        table.add_field(label, &difference.to_string());
    }
    for change in &vm.pending {
        table.add_field("pending", &format_pending(change));
    }
}

pub(super) fn print_warnings(vm: &VmDetails, console: &mut Console) {
    for warning in &vm.warnings {
        console.warn(format_args!("warning: {warning}"));
    }
}

/// Returns `KEY=VALUE` for each field of a device that does not have its usual value.
fn notable_settings<Options, Details>(
    fields: &[DeviceField<Options, Details>],
    device: &Details,
) -> Vec<String> {
    let mut settings = Vec::new();
    for field in fields.iter().filter(|field| field.key != DISK_SIZE) {
        if let Some(value) = field.control.notable((field.get)(device)) {
            settings.push(format!("{}={value}", field.key));
        }
    }
    settings
}

fn format_disk_with_settings(disk: &DiskDetails) -> String {
    let mut parts = vec![format_disk(disk)];
    parts.extend(notable_settings(DISK_FIELDS, disk));
    parts.join(", ")
}

/// Formats the size and the volume of a disk.
pub(super) fn format_disk(disk: &DiskDetails) -> String {
    let storage = disk.storage.as_ref().map(|id| format!(" on {id}")).unwrap_or_default();
    let mut parts = vec![format!("{}{storage}", disk.size)];
    if disk.detached {
        parts.push("detached".to_owned());
    }
    parts.push(disk.path.clone());
    if let Some(base) = &disk.base {
        parts.push(format!("linked to {base}"));
    }
    parts.join(", ")
}

/// Formats a network card in the syntax of `--set-net`, followed by its MTU if it has one.
fn format_net(net: &NicDetails) -> String {
    let mut text = net.network.clone();
    for setting in notable_settings(NIC_FIELDS, net) {
        text += &format!(",{setting}");
    }
    if let Some(mtu) = net.mtu {
        text += &format!(" (MTU {mtu})");
    }
    text
}

fn format_cloud_init(init: &CloudInitDetails) -> String {
    let mut parts = vec![format!("host name {}", init.hostname)];
    if let Some(user) = &init.user {
        parts.push(format!("user {user}"));
    }
    if init.ssh_keys > 0 {
        parts.push(format_count(init.ssh_keys as u64, "SSH key"));
    }
    if init.has_password {
        parts.push("a password".to_owned());
    }
    if init.has_user_data {
        parts.push("a user-data file".to_owned());
    }
    if init.addresses.is_empty() {
        parts.push("DHCP".to_owned());
    }
    parts.extend(init.addresses.iter().cloned());
    parts.extend(init.gateways.iter().map(|gateway| format!("gateway {gateway}")));
    parts.extend(init.dns.iter().map(|server| format!("DNS {server}")));
    parts.join(", ")
}

fn format_pending(PendingChange { item, current, next }: &PendingChange) -> String {
    match (current, next) {
        (Some(current), Some(next)) => format!("{item}: {current} -> {next}"),
        // The first drive always exists. It has no value while it is empty and in its usual place.
        _ if *item == HardwareItem::Cdrom => {
            let [current, next] = [current, next].map(|value| value.as_deref().unwrap_or("none"));
            format!("{item}: {current} -> {next}")
        }
        (None, Some(next)) => format!("{item} will be added: {next}"),
        (_, None) => format!("{item} will be removed"),
    }
}
