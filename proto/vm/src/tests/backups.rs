//! Pruning, the plan of a restore, and the stored format of backups.

use std::collections::{BTreeMap, BTreeSet};

use peerage_backups::jobs::Retention;
use peerage_guest::vm::{BackupName, BackupOrigin, ByteSize, JobOrder};
use peerage_settings::zone::Zone;
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, from_value, json};

use super::backup_order::job;
use super::fixtures::{TestHost, assert_refused};
use crate::Result;
use crate::backup::{CHAIN_LENGTH_MAX, Catalog, CatalogEntry, Manifest, backup_name};
use crate::plan::{Plan, RestoreSource, plan_restore};
use crate::spec::{FirmwareFile, VmSpec};

const GOLDEN: &str = include_str!("../backup/manifest-1.json");
const OWN: &str = "00000000";

#[test]
fn manifest_of_format_1_is_read_whole() {
    let golden: Value = serde_json::from_str(GOLDEN).unwrap();
    assert_eq!(json!(from_value::<Manifest>(golden.clone()).unwrap()), golden);
}

fn restorable(catalog: &Catalog) -> BTreeSet<BackupName> {
    catalog.0.keys().filter(|name| catalog.check(name).is_ok()).cloned().collect()
}

fn can_be_parent(catalog: &Catalog, name: &BackupName) -> bool {
    catalog.check(name).is_ok() && catalog.lineage(name).count() < CHAIN_LENGTH_MAX
}

/// Returns whether another backup is based on `name`, or is newer and has no readable manifest.
fn may_have_child(catalog: &Catalog, name: &BackupName) -> bool {
    catalog.0.iter().any(|(other, entry)| match &entry.manifest {
        Some(manifest) => manifest.origin.parent.as_ref() == Some(name),
        None => other > name,
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// Each step is a backup, described by four numbers:
    /// - `hours` since the last backup, which a wrong clock makes negative;
    /// - `maker`: another cluster (0), a user (1), another job (2), or else the job under test;
    /// - `kind`: full (0), or else incremental where possible;
    /// - `fate`: unreadable (0), damaged (1 to 3), or else good.
    #[test]
    fn pruning_keeps_chains_the_last_good_backup_and_all_of_others(
        counts in proptest::array::uniform6(0..3_u16),
        steps in vec((-20..400_i64, 0..10_usize, 0..3, 0..40), 1..40),
    ) {
        let job = JobOrder { retention: Retention(counts), ..job(0) };
        let template: Manifest = serde_json::from_str(GOLDEN).unwrap();
        let mut catalog = Catalog::default();
        let mut time_ms = 1_u64 << 40;
        let mut last = None;
        for (hours, maker, kind, fate) in steps {
            time_ms = time_ms.saturating_add_signed(hours * 3_600_000 + 1000);
            let (cluster, id) = match maker {
                0 => ("11111111", Some("job")),
                1 => (OWN, None),
                2 => (OWN, Some("other")),
                _ => (OWN, Some("job")),
            };
            let name = backup_name(cluster, time_ms).unwrap();
            let parent = match last.replace(name.clone()) {
                Some(previous) if kind > 0 && can_be_parent(&catalog, &previous) => Some(previous),
                _ => None,
            };
            let origin = BackupOrigin {
                time_ms,
                cluster: cluster.into(),
                job: id.map(Into::into),
                parent,
                ..BackupOrigin::default()
            };
            let manifest = (fate > 0).then(|| Manifest { origin, ..template.clone() });
            let damage = (fate < 4).then(|| "damaged".into());
            catalog.0.insert(name.clone(), CatalogEntry { manifest, damage, verified_ms: None });
            if maker < 3 {
                continue;
            }

            let mut good = restorable(&catalog);
            let expired = catalog.expired(&job, &name);
            prop_assert!(!expired.contains(&name) && (good.contains(&name) || expired.is_empty()));

            let mut job_backups: BTreeMap<BackupName, u64> = BTreeMap::new();
            for (backup, manifest) in catalog.of_cluster(OWN) {
                if *backup <= name && manifest.origin.job.as_deref() == id {
                    job_backups.insert(backup.clone(), manifest.origin.time_ms);
                }
            }
            let (names, times): (Vec<_>, Vec<u64>) =
                job_backups.iter().rev().filter(|(backup, _)| good.contains(*backup)).unzip();
            let verdicts = job.retention.select(&times, &Zone::default());
            let keep_last = usize::from(counts[0].max(1));
            prop_assert!(verdicts.iter().take(keep_last).all(|is_kept| *is_kept));
            let kept = verdicts.iter().filter(|is_kept| **is_kept).count();
            prop_assert!(counts == [0; 6] || kept <= usize::from(counts.iter().sum::<u16>()));

            // A crash can follow any deletion.
            for gone in &expired {
                prop_assert!(job_backups.contains_key(gone));
                catalog.0.remove(gone);
                good.remove(gone);
                prop_assert_eq!(&restorable(&catalog), &good);
            }
            if good.contains(&name) {
                for (backup, is_kept) in names.into_iter().zip(verdicts) {
                    let should_remain = is_kept || may_have_child(&catalog, backup);
                    prop_assert_eq!(good.contains(backup), should_remain);
                }
            }
        }
    }
}

#[test]
fn yearly_backup_outlasts_an_error_while_it_is_read() {
    let template = serde_json::from_str::<Manifest>(GOLDEN).unwrap();
    let mut catalog = Catalog::default();
    let [_, surplus, new] = [1, 400, 401].map(|day| {
        let time_ms = day * 86_400_000;
        let origin = BackupOrigin {
            time_ms,
            cluster: OWN.into(),
            job: Some("job".into()),
            ..BackupOrigin::default()
        };
        let name = backup_name(OWN, time_ms).unwrap();
        let manifest = Some(Manifest { origin, ..template.clone() });
        let damage = (day == 1).then(|| "Stale file handle".into());
        catalog.0.insert(name.clone(), CatalogEntry { manifest, damage, verified_ms: None });
        name
    });
    assert_eq!(catalog.expired(&job(0), &new), [surplus]);
}

#[test]
fn another_network_drops_the_vlan_tag_with_a_warning() {
    let host = TestHost::new();
    let mut saved = host.spec(json!({}));
    saved.nics[0].tag = Some(20);
    let plan = restore(&host, &saved, json!({"network": saved.nics[0].network})).unwrap();
    assert!(plan.spec.nics[0].tag.is_none() && plan.warnings.concat().contains("VLAN tag 20"));
}

#[test]
fn vm_with_the_saved_uuid_keeps_its_addresses_and_its_start_settings() {
    let mut host = TestHost::new();
    let saved = VmSpec { protection: true, ..host.spec(json!({"onboot": true})) };
    let copy = restore(&host, &saved, json!({})).unwrap().spec;
    assert!(copy.id != saved.id && copy.nics[0].mac != saved.nics[0].mac);
    assert!(!copy.onboot && !copy.protection);

    host.new_id = Some(saved.id.clone());
    let Plan { spec, warnings, .. } = restore(&host, &saved, json!({})).unwrap();
    assert_eq!((&spec.id, &spec.nics), (&saved.id, &saved.nics));
    assert_eq!(spec.cloud_init, saved.cloud_init);
    assert!(spec.onboot && spec.protection && !warnings.concat().contains("MAC"));
}

pub(super) fn restore(host: &TestHost, saved: &VmSpec, options: Value) -> Result<Plan> {
    let chains = saved.disks.iter().map(|disk| (disk.index, disk.chain.clone())).collect();
    let source = RestoreSource { spec: saved, chains: &chains };
    plan_restore(host, &source, None, &from_value(options).unwrap())
}

#[test]
fn restored_vm_has_its_own_identity_and_fits_a_smaller_host() {
    let mut host = TestHost::new();
    let mut saved = host.spec(json!({"onboot": true, "cpu": "host", "iso": "nas/a.iso"}));
    saved.platform.memory = ByteSize::gib(64);
    saved.platform.machine = "pc-q35-99.0".into();
    host.capabilities.kvm = false;
    host.capabilities.cpus = vec!["Nehalem".into()];
    let Plan { spec, warnings, .. } = restore(&host, &saved, json!({})).unwrap();
    assert_ne!(spec.id, saved.id);
    assert_ne!(spec.nics[0].mac, saved.nics[0].mac);
    assert_ne!(spec.disks[0].path(), saved.disks[0].path());
    assert!(!spec.onboot && spec.cd.is_none() && !spec.platform.kvm);
    assert_eq!(spec.platform.memory, ByteSize::gib(8));
    assert_eq!(spec.platform.cpu.as_str(), "Nehalem");
    assert_eq!(spec.platform.machine, "pc-q35-7.2");
    assert_eq!(warnings.iter().filter(|warning| warning.contains("cannot provide")).count(), 4);
}

#[test]
fn forged_manifest_reaches_no_file_or_bridge_of_the_host() {
    let host = TestHost::new();
    let mut saved = host.spec(json!({"firmware": "uefi"}));
    let file = |path: &str| Some(FirmwareFile { path: path.into(), format: None });
    saved.platform.loader = file("/usr/share/OVMF/../../../etc/shadow");
    saved.platform.nvram = file("/etc/shadow");
    assert!(!json!(restore(&host, &saved, json!({})).unwrap().spec).to_string().contains("shadow"));
    saved.nics[0].network = "secret".into();
    saved.nics[0].is_libvirt_network = true;
    assert_refused(restore(&host, &saved, json!({})), "--net");
    assert_eq!(restore(&host, &saved, json!({"network": "none"})).unwrap().spec.nics, []);
    saved.name = "../x".into();
    assert_refused(restore(&host, &saved, json!({})), "has an invalid name");
    saved.disks[0].index = 200;
    assert_refused(restore(&host, &saved, json!({})), "does not support");
}
