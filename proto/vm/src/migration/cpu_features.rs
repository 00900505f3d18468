//! Checks that the QEMU which receives a running VM has the CPU features of its source.
//!
//! libvirt's own check compares what the two QEMUs report. But QEMU 10.0 began to report two features
//! that earlier versions also show to a guest with several cores, and libvirt 11.3 refuses the
//! difference in either direction. So the target turns that check off, and makes this one in its place.

use std::collections::BTreeMap;

use roxmltree::Node;

use crate::xml::{parse, select};
use crate::{Result, fail};

/// The features that follow from the topology, whatever QEMU is asked for or reports.
const TOPOLOGY_FEATURES: [&str; 2] = ["ht", "cmp_legacy"];

/// The prefix of the features that libvirt has added to its released models. A cookie leaves them
/// out unless the VM names them (`qemuDomainMakeCPUMigratable`).
const ADDED_FEATURES_PREFIX: &str = "vmx-";

/// Maximum number of missing features that a message names.
const LISTED_FEATURES_MAX: usize = 8;

/// Returns the cookie of the Begin phase with libvirt's check of the CPU turned off. libvirt then
/// lists each feature that QEMU lacks as disabled, which [`check_cpu_features`] must look for.
///
/// # Errors
/// The cookie is not well-formed.
pub fn without_cpu_check(cookie: &str) -> Result<String> {
    let document = parse(cookie)?;
    let mut result = cookie.to_owned();
    let cpus = select(document.root_element(), "cpu");
    if let Some(check) = cpus.first().and_then(|cpu| cpu.attribute_node("check")) {
        result.replace_range(check.range(), "check='none'");
    }
    Ok(result)
}

/// Compares the CPU in the cookie of the Begin phase with that of the domain which Prepare has
/// started. Further features do no harm, because the guest does not use them.
///
/// # Errors
/// The guest would lose a feature, or a document is not well-formed.
pub fn check_cpu_features(cookie: &str, live_xml: &str) -> Result<()> {
    let cookie = parse(cookie)?;
    let domain = parse(live_xml)?;
    // Without a CPU in the cookie, libvirt has had nothing to compare either.
    if select(cookie.root_element(), "cpu").is_empty() {
        return Ok(());
    }

    let source = policies(cookie.root_element());
    let mut missing = Vec::new();
    for (name, policy) in policies(domain.root_element()) {
        let is_on_source = match source.get(name) {
            Some(policy) => *policy != "disable",
            // It is a feature of the model.
            None => !name.starts_with(ADDED_FEATURES_PREFIX),
        };
        if policy == "disable" && is_on_source && !TOPOLOGY_FEATURES.contains(&name) {
            missing.push(name);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    missing.truncate(LISTED_FEATURES_MAX);
    fail!(
        Refused,
        "the target lacks the CPU features {features}, which the running guest has: migrate the VM \
         while it is stopped, or choose another target",
        features = missing.join(", ")
    )
}

/// Returns the policy of each feature that the CPU of a domain or a cookie lists.
fn policies<'a>(root: Node<'a, '_>) -> BTreeMap<&'a str, &'a str> {
    let features = select(root, "cpu/feature").into_iter();
    features
        .filter_map(|feature| Some((feature.attribute("name")?, feature.attribute("policy")?)))
        .collect()
}
