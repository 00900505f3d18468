//! Reads the health of a disk from the JSON output of smartctl.
//!
//! Vendors use the same attribute IDs for different things, so attributes are matched by the names
//! that smartmontools gives them in `drivedb.h`.

use serde_json::Value;

use super::disks::{Counters, Disk, Health};

/// The IDs and names of the attributes that count bad sectors. A drive can pass its own assessment
/// despite them. The ID matters too: as 183, `Runtime_Bad_Block` often counts link downshifts.
const BAD_SECTOR_IDS: [u64; 3] = [5, 197, 198];
const BAD_SECTOR_NAMES: [&str; 14] = [
    "Current_Pending_Sector",
    "Later_Bad_Block",
    "New_Bad_Blk_Count",
    "New_Bad_Block_Count",
    "Offline_UErr_Media_Scan",
    "Offline_Uncorrectable",
    "Pending_Sector_Count",
    "Realloc_Flash_Blocks_Ct",
    "Reallocate_NAND_Blk_Cnt",
    "Reallocated_Block_Count",
    "Reallocated_Sector_Ct",
    "Retired_Block_Count",
    "Runtime_Bad_Block",
    "Uncorrectable_Sector_Ct",
];

/// The attributes whose normalized value counts down from 100 as an SSD wears, most reliable first.
const LIFE_LEFT_NAMES: [&str; 9] = [
    "SSD_Life_Left",
    "SSD_Life_Left_Perc",
    "Percent_Lifetime_Remain",
    "Percent_Lifetime_Used",
    "Perc_Rated_Life_Used",
    "Remaining_Lifetime_Perc",
    "Lifetime_Left",
    "Wear_Leveling_Count",
    "Media_Wearout_Indicator",
];

/// With this ID, WD and SanDisk count `Media_Wearout_Indicator` up from 0.
const RISING_WEAR_ID: u64 = 230;

/// Parses the report of one disk into its health and its counters.
pub fn parse_smartctl(device: &str, output: &Value) -> (Disk, Counters) {
    let mut messages =
        items(&output["smartctl"]["messages"]).filter_map(|message| message["string"].as_str());
    // smartctl also says SLEEP if the disk does not answer the question about its power mode.
    let asleep =
        messages.any(|message| message.starts_with("Device is in") && !message.contains(" SLEEP "));
    let mut counters = bad_sectors(output);
    let wear = wear_percent(output);
    let has_bad_sectors = counters.values().any(|count| *count > 0);
    let uncorrected = ["read", "write", "verify"]
        .map(|operation| &output["scsi_error_counter_log"][operation]["total_uncorrected_errors"]);
    let nvme = &output["nvme_smart_health_information_log"]["media_errors"];
    let media_errors = uncorrected.into_iter().chain([nvme]).filter_map(Value::as_u64);
    let media_errors = media_errors.fold(0, u64::saturating_add);
    let is_worn_out = wear >= Some(100);
    counters.insert("media_errors".to_owned(), media_errors);
    counters.insert("worn_out".to_owned(), is_worn_out.into());

    let passed = output["smart_status"]["passed"].as_bool();
    let problems = [
        (passed == Some(false), "it failed its SMART self-assessment"),
        (has_bad_sectors, "it has reallocated or unreadable sectors"),
        (media_errors > 0, "it has media errors"),
        (is_worn_out, "it has reached its rated endurance"),
    ];
    let present = problems.into_iter().filter(|(is_present, _)| *is_present);
    let problems = Vec::from_iter(present.map(|(_, text)| text.to_owned()));
    let health = match passed {
        Some(false) => Health::Failed,
        _ if !problems.is_empty() => Health::Warning,
        Some(true) => Health::Ok,
        None => Health::Unknown,
    };
    let disk = Disk {
        device: device.to_owned(),
        model: output["model_name"].as_str().unwrap_or_default().to_owned(),
        health,
        problems,
        asleep,
        temperature: output["temperature"]["current"].as_i64(),
        wear,
        ..Disk::default()
    };
    (disk, counters)
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn bad_sectors(output: &Value) -> Counters {
    let defects = output["scsi_grown_defect_list"].as_u64();
    let defects = defects.map(|count| ("grown_defects".to_owned(), count));
    items(&output["ata_smart_attributes"]["table"])
        .filter_map(bad_sector_count)
        .chain(defects)
        .collect()
}

fn bad_sector_count(attribute: &Value) -> Option<(String, u64)> {
    if !BAD_SECTOR_IDS.contains(&attribute["id"].as_u64()?) {
        return None;
    }
    let name = attribute["name"].as_str().filter(|name| BAD_SECTOR_NAMES.contains(name))?;
    // The raw value can pack several numbers. The string shows them like `0 (2000 0)`.
    let shown = attribute["raw"]["string"].as_str().unwrap_or_default();
    let first = shown.split([' ', '/']).next()?.parse().ok();
    Some((name.to_owned(), first.or(attribute["raw"]["value"].as_u64())?))
}

fn wear_percent(output: &Value) -> Option<u64> {
    let reported = [
        &output["endurance_used"]["current_percent"],
        &output["nvme_smart_health_information_log"]["percentage_used"],
        &output["scsi_percentage_used_endurance_indicator"],
    ];
    let reported = reported.into_iter().find_map(Value::as_u64);
    reported.or_else(|| LIFE_LEFT_NAMES.iter().find_map(|name| wear_of_attribute(output, name)))
}

fn wear_of_attribute(output: &Value, name: &str) -> Option<u64> {
    let mut attributes = items(&output["ata_smart_attributes"]["table"]);
    let attribute = attributes
        .find(|attribute| attribute["name"] == name && attribute["id"] != RISING_WEAR_ID)?;
    let life_left_percent = attribute["value"].as_u64()?;
    let is_ssd = output["rotation_rate"] == 0;
    if is_ssd { 100u64.checked_sub(life_left_percent) } else { None }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a passing SSD whose attributes are given as ID, name, normalized value and raw string.
    fn ssd(attributes: &[(u64, &str, u64, &str)]) -> Disk {
        let table = Value::from_iter(attributes.iter().map(|(id, name, value, shown)| {
            json!({"id": id, "name": name, "value": value, "raw": {"value": 1u64 << 40, "string": shown}})
        }));
        let output = json!({"smart_status": {"passed": true}, "rotation_rate": 0, "ata_smart_attributes": {"table": table}});
        parse_smartctl("/dev/sda", &output).0
    }

    #[test]
    fn pending_sectors_are_a_warning_although_the_disk_passes() {
        let disk = |pending| {
            ssd(&[
                (197, "Current_Pending_Sector", 100, pending),
                (177, "Wear_Leveling_Count", 91, "4"),
            ])
        };
        assert_eq!((disk("0").health, disk("0").wear), (Health::Ok, Some(9)));
        assert_eq!(disk("8").health, Health::Warning);
    }

    /// SandForce, OCZ, Fujitsu and WD, and the MX500 of
    /// <https://github.com/smartmontools/smartmontools/issues/48>.
    #[test]
    fn attributes_that_vendors_use_otherwise_are_no_problem() {
        for attribute in [
            (177, "Wear_Range_Delta", 0, "3"),
            (198, "Host_Reads_GiB", 100, "5120"),
            (5, "Reallocated_Sector_Ct", 100, "0 (2000 0)"),
            (230, "Media_Wearout_Indicator", 0, "0"),
            (183, "Runtime_Bad_Block", 100, "2"),
            (197, "Current_Pending_ECC_Cnt", 100, "1"),
        ] {
            let disk = ssd(&[attribute]);
            assert_eq!((disk.health, disk.wear), (Health::Ok, None), "{attribute:?}");
        }
    }

    /// <https://github.com/smartmontools/smartmontools/issues/646>
    #[test]
    fn sas_disk_is_judged_by_its_logs_and_not_by_the_exit_status() {
        let health = |errors: u64| {
            let log = json!({"read": {"total_uncorrected_errors": errors}});
            let output = json!({"smartctl": {"exit_status": 4}, "smart_status": {"passed": true}, "scsi_error_counter_log": log});
            parse_smartctl("/dev/sda", &output).0.health
        };
        assert_eq!([health(0), health(3)], [Health::Ok, Health::Warning]);
    }

    /// <https://github.com/AnalogJ/scrutiny/issues/436>, and 157 there.
    #[test]
    fn disk_in_standby_is_distinguished_from_one_that_does_not_answer() {
        for (message, is_asleep) in [
            ("Device is in STANDBY mode, exit(2)", true),
            ("Device is in SLEEP mode, exit(2)", false),
            ("Smartctl open device: /dev/sda [SAT] failed: No such device", false),
        ] {
            let output = json!({"smartctl": {"exit_status": 2, "messages": [{"string": message}]}});
            let disk = parse_smartctl("/dev/sda", &output).0;
            assert_eq!((disk.health, disk.asleep), (Health::Unknown, is_asleep), "{message}");
        }
    }

    /// <https://github.com/AnalogJ/scrutiny/issues/203>
    #[test]
    fn endurance_that_the_disk_reports_is_preferred_and_can_exceed_its_rating() {
        let output =
            json!({"smart_status": {"passed": false}, "endurance_used": {"current_percent": 130}});
        let disk = parse_smartctl("/dev/nvme0n1", &output).0;
        assert_eq!((disk.health, disk.wear, disk.problems.len()), (Health::Failed, Some(130), 2));
    }
}
