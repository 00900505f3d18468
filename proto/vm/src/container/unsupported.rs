//! Refuses the options that only a VM takes.
//!
//! A plan clears the options that it applies, and passes the rest here. So an option that a later
//! version adds for VMs cannot be ignored silently.

use serde::Serialize;
use serde_json::{Value, json};

use crate::{Result, fail_at};

/// Fails unless `rest` has only default values.
pub(super) fn refuse_rest<T: Serialize + Default>(rest: &T) -> Result<()> {
    let Some(field) = first_difference(&json!(rest), &json!(T::default())) else { return Ok(()) };
    // The command line ejects a CD with `--iso none`.
    let option = if field == "eject" { "iso".to_owned() } else { field.replace('_', "-") };
    match field.as_str() {
        "failover" | "preferred_nodes" | "max_replica_age_s" | "lease_storage" => fail_at!(
            &field,
            Invalid,
            "a container has no failover: give it a backup job, and restore it on another node \
             if its host dies"
        ),
        "add_disks" | "remove_disks" | "attach_disks" | "detach_disks" | "diskless" => fail_at!(
            &field,
            Invalid,
            "a container has exactly one disk: grow that, or add a directory of the host with \
             --add-mount"
        ),
        "user" | "user_data" | "raw_user_data" => fail_at!(
            &field,
            Invalid,
            "a container does not run cloud-init, and its SSH keys and password are root's: leave \
             out --{option}"
        ),
        "revert" => fail_at!(
            &field,
            Invalid,
            "the pending changes of a container are already in its files: set the old values again"
        ),
        _ => fail_at!(&field, Invalid, "the option {option} is only for VMs: leave it out"),
    }
}

/// Returns the name of the first innermost field of `value` that differs from `default`.
fn first_difference(value: &Value, default: &Value) -> Option<String> {
    let (name, field) =
        value.as_object()?.iter().find(|(name, field)| default[*name] != **field)?;
    Some(first_difference(field, &default[name]).unwrap_or_else(|| name.clone()))
}
