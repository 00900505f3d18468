//! The hardware options on real libvirt and QEMU. Run these under each Debian release, with
//! `PEERAGE_HOST_RELEASE`.

mod ballooning;
mod copies;
mod definitions;
mod options;
mod pages;
mod virt_install;

use peerage_tests::hosts::Host;
use serde_json::Value;

use crate::system::hosts::vms::site::run;

/// Returns the arguments of a VM's QEMU, without the quotes of their JSON.
fn qemu_arguments(host: &Host, name: &str) -> String {
    run(host, &format!("tr '\\0' ' ' </proc/$(cat /run/libvirt/qemu/{name}.pid)/cmdline"))
        .replace('"', "")
}

/// Returns the details of a VM, and checks that libvirt has exactly the hardware of its spec.
#[track_caller]
fn settled_details(host: &Host, name: &str) -> Value {
    let guest = format!("{}/{name}", host.name());
    let details = host.cli(&["guest", "hardware", &guest, "--json"]).assert_exit(0).json();
    assert_eq!(details["pending"].to_string(), "[]", "{name}");
    assert!(!details["warnings"].to_string().contains("outside of peerage"), "{details}");
    details
}
