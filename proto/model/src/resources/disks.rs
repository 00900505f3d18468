//! The health of disks, software RAID arrays and ZFS pools, from the output of their tools.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::figures::FileSystem;

/// The ATA attributes whose raw value should be 0. A drive can pass its own assessment despite them.
const BAD_SECTOR_ATTRIBUTES: [u64; 3] = [5, 197, 198];

/// The ATA attributes whose normalized value counts down from 100 as an SSD wears.
const WEAR_ATTRIBUTES: [u64; 4] = [177, 202, 231, 233];

/// The state of a disk or pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Health {
    /// It reports no problem.
    Ok,
    /// It works, but shows signs of failure or lacks redundancy.
    Warning,
    /// It has failed, or predicts that it will.
    Failed,
    /// It was not checked, or cannot report its state.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A physical disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Disk {
    /// Its device, such as `/dev/sda`.
    pub device: String,
    /// Its model.
    pub model: String,
    /// `hdd`, `ssd`, `nvme` or `virtual`.
    pub kind: String,
    /// Its size in bytes.
    pub size: u64,
    /// Its state according to SMART.
    pub health: Health,
    /// What is wrong with it.
    pub problems: Vec<String>,
    /// Whether it was in standby. It is not woken, so its other fields are from an earlier check.
    pub asleep: bool,
    /// Its temperature in degrees Celsius.
    pub temperature: Option<i64>,
    /// How much of an SSD's rated life is used, in percent.
    pub wear: Option<u64>,
}

/// A software RAID array or a ZFS pool.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Pool {
    /// Its name.
    pub name: String,
    /// `zfs`, or a RAID level such as `raid1`.
    pub kind: String,
    /// Its state.
    pub health: Health,
    /// What is wrong with it.
    pub problems: Vec<String>,
    /// The used and the total bytes of a ZFS pool.
    pub usage: Option<(u64, u64)>,
}

/// The disks and pools of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiskReport {
    /// The physical disks.
    pub disks: Vec<Disk>,
    /// The arrays and pools.
    pub pools: Vec<Pool>,
    /// The file systems that the agent's sandbox hides from it, such as `/home`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hidden_file_systems: Vec<FileSystem>,
    /// Why the health of disks is unknown, and what to do.
    pub unchecked: Option<String>,
}

impl Disk {
    /// Reads the output of `smartctl --json --nocheck=standby --info --health --attributes`.
    pub fn from_smartctl(device: &str, output: &Value) -> Self {
        let messages = output["smartctl"]["messages"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|it| it["string"].as_str());
        let asleep = messages.into_iter().any(|text| text.starts_with("Device is in"));
        let attributes =
            || output["ata_smart_attributes"]["table"].as_array().into_iter().flatten();
        let among = |ids: &'static [u64]| {
            attributes().filter(move |it| it["id"].as_u64().is_some_and(|id| ids.contains(&id)))
        };
        let nvme = &output["nvme_smart_health_information_log"];
        let ata_wear = || {
            among(&WEAR_ATTRIBUTES)
                .find_map(|it| 100u64.checked_sub(it["value"].as_u64()?))
                .filter(|_| output["rotation_rate"] == 0)
        };
        let wear = nvme["percentage_used"].as_u64().or_else(ata_wear);
        let bad_sectors = among(&BAD_SECTOR_ATTRIBUTES)
            .map(|it| &it["raw"]["value"])
            .chain([&output["scsi_grown_defect_list"]]);
        let passed = output["smart_status"]["passed"].as_bool();
        let problems = [
            (passed == Some(false), "it failed its SMART self-assessment"),
            (
                bad_sectors.filter_map(Value::as_u64).any(|count| count > 0),
                "it has reallocated or unreadable sectors",
            ),
            (nvme["media_errors"].as_u64() > Some(0), "it has media errors"),
            (wear >= Some(100), "it has reached its rated endurance"),
        ];
        let problems =
            Vec::from_iter(problems.into_iter().filter(|it| it.0).map(|it| it.1.to_owned()));
        let health = match passed {
            Some(false) => Health::Failed,
            _ if !problems.is_empty() => Health::Warning,
            Some(true) => Health::Ok,
            None => Health::Unknown,
        };
        let (model, temperature) = (
            output["model_name"].as_str().unwrap_or_default().to_owned(),
            output["temperature"]["current"].as_i64(),
        );
        Self {
            device: device.to_owned(),
            model,
            health,
            problems,
            asleep,
            temperature,
            wear,
            ..Self::default()
        }
    }
}

/// Parses `/proc/mdstat`.
pub fn parse_mdstat(text: &str) -> Vec<Pool> {
    let lines = Vec::from_iter(text.lines());
    let array = |(at, line): (usize, &&str)| {
        let (name, rest) = line.split_once(" : ").filter(|(name, _)| name.starts_with("md"))?;
        let details = lines.get(at + 1).copied().unwrap_or_default();
        // The line after the members ends like `[2/1] [U_]`.
        let lacks_member =
            details.rsplit_once('[').is_some_and(|(_, members)| members.contains('_'));
        let (health, problem) = match rest.starts_with("inactive") {
            // The container of an Intel or DDF array is always inactive.
            true if details.contains("external:") => return None,
            true => (Health::Failed, Some("the array is inactive")),
            false if lacks_member => (Health::Warning, Some("the array is degraded")),
            false if rest.contains("(F)") => {
                (Health::Warning, Some("a disk of the array has failed"))
            }
            false => (Health::Ok, None),
        };
        let kind = rest
            .split(' ')
            .find(|word| word.starts_with("raid") || *word == "linear")
            .unwrap_or("raid")
            .to_owned();
        Some(Pool {
            name: format!("/dev/{name}"),
            kind,
            health,
            problems: problem.into_iter().map(str::to_owned).collect(),
            usage: None,
        })
    };
    lines.iter().enumerate().filter_map(array).collect()
}

/// Parses the output of `zpool list -H -p -o name,allocated,size,health`.
pub fn parse_zpool_list(text: &str) -> Vec<Pool> {
    let pool = |line: &str| {
        let [name, used, total, state] = Vec::from_iter(line.split('\t'))[..] else { return None };
        let health = match state {
            "ONLINE" => Health::Ok,
            "DEGRADED" => Health::Warning,
            _ => Health::Failed,
        };
        let problems =
            Vec::from_iter((health != Health::Ok).then(|| format!("the pool is {state}")));
        Some(Pool {
            name: name.to_owned(),
            kind: "zfs".to_owned(),
            health,
            problems,
            usage: used.parse().ok().zip(total.parse().ok()),
        })
    };
    text.lines().filter_map(pool).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pending_sectors_are_a_warning_although_the_disk_passes() {
        let ata = |pending| json!({"smart_status": {"passed": true}, "rotation_rate": 0, "temperature": {"current": 33}, "ata_smart_attributes": {"table": [{"id": 197, "raw": {"value": pending}}, {"id": 177, "value": 91, "raw": {"value": 44}}]}});
        let good = Disk::from_smartctl("/dev/sda", &ata(0));
        assert_eq!((good.health, good.temperature, good.wear), (Health::Ok, Some(33), Some(9)));
        for (output, health, is_asleep) in [
            (ata(8), Health::Warning, false),
            (
                json!({"smart_status": {"passed": false}, "nvme_smart_health_information_log": {"percentage_used": 4}}),
                Health::Failed,
                false,
            ),
            (
                json!({"smartctl": {"messages": [{"string": "Device is in STANDBY mode, exit(2)"}]}}),
                Health::Unknown,
                true,
            ),
            (Value::Null, Health::Unknown, false),
        ] {
            let disk = Disk::from_smartctl("/dev/sda", &output);
            assert_eq!((disk.health, disk.asleep), (health, is_asleep), "{output}");
        }
    }

    #[test]
    fn degraded_arrays_and_pools_are_warnings() {
        let mdstat = "Personalities : [raid1]\n\
            md0 : active raid1 sdb1[1] sda1[0]\n      1047552 blocks super 1.2 [2/2] [UU]\n\n\
            md1 : active (auto-read-only) raid1 sda2[0]\n      1047552 blocks super 1.2 [2/1] [U_]\n\n\
            md2 : inactive sdc[0](S)\n      1047552 blocks super 1.2\n\n\
            md127 : inactive sdd[0](S)\n      5201 blocks super external:imsm\n\nunused devices: <none>\n";
        let zpools = "tank\t100\t400\tONLINE\nold\t-\t-\tUNAVAIL\nrpool\t1\t2\tDEGRADED\n";
        let pools = [parse_mdstat(mdstat), parse_zpool_list(zpools)].concat();
        let states = Vec::from_iter(
            pools.iter().map(|it| format!("{} {} {:?}", it.name, it.kind, it.health)),
        );
        assert_eq!(
            states,
            [
                "/dev/md0 raid1 Ok",
                "/dev/md1 raid1 Warning",
                "/dev/md2 raid Failed",
                "tank zfs Ok",
                "old zfs Failed",
                "rpool zfs Warning"
            ]
        );
        assert_eq!(pools[3].usage, Some((100, 400)));
    }
}
