//! Finds the guests that Proxmox HA manages, as `service_is_ha_managed` in pve-ha-manager's
//! `Config.pm` does.

use serde_json::Value;

/// Returns the ids of the managed guests, given the files `resources.cfg` and `manager_status`.
pub(super) fn managed_guests(resources: &str, manager_status: &str) -> Vec<String> {
    if resources.is_empty()
        || serde_json::from_str::<Value>(manager_status)
            .is_ok_and(|status| status["disarm"]["mode"] == "ignore")
    {
        return Vec::new();
    }
    let mut sections: Vec<(&str, bool)> = Vec::new();
    for line in resources.lines() {
        if let Some(id) = line.strip_prefix("vm:").or(line.strip_prefix("ct:")) {
            sections.push((id.trim(), true));
        } else if line.split_whitespace().eq(["state", "ignored"])
            && let Some((_, is_managed)) = sections.last_mut()
        {
            *is_managed = false;
        }
    }
    sections.retain(|(_, is_managed)| *is_managed);
    sections.into_iter().map(|(id, _)| id.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::managed_guests;

    #[test]
    fn ignored_resources_and_a_disarmed_cluster_are_not_managed() {
        let resources = "vm: 100\n\tcomment see: 103\n\nct: 101\n\tstate ignored\n\n#vm: 104\nvm:102\n\tstate stopped\n";
        assert_eq!(managed_guests(resources, ""), ["100", "102"]);
        assert_eq!(managed_guests(resources, r#"{"disarm": {"mode": "freeze"}}"#), ["100", "102"]);
        assert_eq!(managed_guests(resources, r#"{"disarm": {"mode": "ignore"}}"#), [""; 0]);
    }
}
