//! Pruning, the plan of a restore, and the stored format of backups.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::{BackupName, BackupOrigin, ByteSize, JobOrder};
use peerage_model::vm_backups::{Retention, Zone};
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, from_value, json};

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
    catalog.0.keys().filter(|it| catalog.check(it).is_ok()).cloned().collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// Each step is a backup: the hours since the last, which a wrong clock makes negative, who makes
    /// it, whether it is full, and what becomes of it.
    #[test]
    fn pruning_keeps_chains_the_last_good_backup_and_all_of_others(
        counts in proptest::array::uniform6(0..3_u16),
        steps in vec((-20..400_i64, 0..10_usize, 0..3, 0..40), 1..40),
    ) {
        let job = JobOrder { id: "job".into(), run_ms: 0, retention: Retention(counts), zone: "UTC".into(), verify_days: 0 };
        let template: Manifest = serde_json::from_str(GOLDEN).unwrap();
        let mut catalog = Catalog::default();
        let mut time_ms = 1_u64 << 40;
        let mut last = None;
        for (hours, maker, kind, fate) in steps {
            time_ms = time_ms.saturating_add_signed(hours * 3_600_000 + 1000);
            let (cluster, id) = [("11111111", Some("job")), (OWN, None), (OWN, Some("other")), (OWN, Some("job"))][maker.min(3)];
            let name = backup_name(cluster, time_ms).unwrap();
            let parent = last.replace(name.clone()).filter(|it| kind > 0 && catalog.check(it).is_ok() && catalog.lineage(it).count() < CHAIN_LENGTH_MAX);
            let origin = BackupOrigin { time_ms, cluster: cluster.into(), job: id.map(Into::into), parent, ..BackupOrigin::default() };
            let manifest = (fate > 0).then(|| Manifest { origin, ..template.clone() });
            catalog.0.insert(name.clone(), CatalogEntry { manifest, damage: (fate < 4).then(|| "damaged".into()), verified_ms: None });
            if maker < 3 {
                continue;
            }
            let mut good = restorable(&catalog);
            let expired = catalog.expired(&job, &name);
            prop_assert!(!expired.contains(&name) && (good.contains(&name) || expired.is_empty()));
            let own = catalog.of_cluster(OWN).filter(|it| *it.0 <= name && it.1.origin.job.as_deref() == id);
            let own = BTreeMap::from_iter(own.map(|it| (it.0.clone(), it.1.origin.time_ms)));
            let (names, times): (Vec<_>, Vec<u64>) = own.iter().rev().filter(|it| good.contains(it.0)).unzip();
            let verdicts = job.retention.select(&times, &Zone::default());
            prop_assert!(verdicts.iter().take(counts[0].max(1).into()).all(|it| *it));
            prop_assert!(counts == [0; 6] || verdicts.iter().filter(|it| **it).count() <= counts.iter().sum::<u16>().into());
            // A crash can follow any deletion.
            for gone in &expired {
                prop_assert!(own.contains_key(gone));
                catalog.0.remove(gone);
                good.remove(gone);
                prop_assert_eq!(&restorable(&catalog), &good);
            }
            for (own, is_kept) in names.into_iter().zip(verdicts).filter(|_| good.contains(&name)) {
                let needs_it = |(other, it): (&BackupName, &CatalogEntry)| it.manifest.as_ref().map_or(other > own, |it| it.origin.parent.as_ref() == Some(own));
                prop_assert_eq!(good.contains(own), is_kept || catalog.0.iter().any(needs_it));
            }
        }
    }
}

#[test]
fn yearly_backup_outlasts_an_error_while_it_is_read() {
    let retention = "keep-last=1,keep-yearly=2".parse().unwrap();
    let job =
        JobOrder { id: "job".into(), run_ms: 0, retention, zone: "UTC".into(), verify_days: 0 };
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
    assert_eq!(catalog.expired(&job, &new), [surplus]);
}

#[test]
fn another_network_drops_the_vlan_tag_with_a_warning() {
    let host = TestHost::new();
    let mut saved = host.spec(json!({}));
    saved.nics[0].tag = Some(20);
    let plan = restore(&host, &saved, json!({"network": saved.nics[0].network})).unwrap();
    assert!(plan.spec.nics[0].tag.is_none() && plan.warnings.concat().contains("VLAN tag 20"));
}

fn restore(host: &TestHost, saved: &VmSpec, options: Value) -> Result<Plan> {
    let chains = saved.disks.iter().map(|it| (it.index, it.chain.clone())).collect();
    plan_restore(
        host,
        &RestoreSource { spec: saved, chains: &chains, has_file: &|_| true },
        None,
        &from_value(options).unwrap(),
    )
}

#[test]
fn restored_vm_has_its_own_identity_and_fits_a_smaller_host() {
    let mut host = TestHost::new();
    let mut saved = host.spec(json!({"onboot": true, "cpu": "host", "iso": "nas/a.iso"}));
    (saved.platform.memory, saved.platform.machine) = (ByteSize::gib(64), "pc-q35-99.0".into());
    (host.0.kvm, host.0.cpus) = (false, vec!["Nehalem".into()]);
    let Plan { spec, warnings, .. } = restore(&host, &saved, json!({})).unwrap();
    assert!(
        spec.id != saved.id
            && spec.nics[0].mac != saved.nics[0].mac
            && spec.disks[0].path() != saved.disks[0].path()
    );
    assert!(!spec.onboot && spec.cd.is_none() && !spec.platform.kvm);
    assert_eq!(
        (spec.platform.memory, &*spec.platform.cpu, &*spec.platform.machine),
        (ByteSize::gib(8), "Nehalem", "pc-q35-7.2")
    );
    assert_eq!(warnings.iter().filter(|it| it.contains("cannot provide")).count(), 4);
}

#[test]
fn forged_manifest_reaches_no_file_or_bridge_of_the_host() {
    let host = TestHost::new();
    let mut saved = host.spec(json!({"firmware": "uefi"}));
    let file = |path: &str| Some(FirmwareFile { path: path.into(), format: None });
    (saved.platform.loader, saved.platform.nvram) =
        (file("/usr/share/OVMF/../../../etc/shadow"), file("/etc/shadow"));
    assert!(!json!(restore(&host, &saved, json!({})).unwrap().spec).to_string().contains("shadow"));
    (saved.nics[0].network, saved.nics[0].is_libvirt_network) = ("secret".into(), true);
    assert_refused(restore(&host, &saved, json!({})), "--net");
    assert_eq!(restore(&host, &saved, json!({"network": "none"})).unwrap().spec.nics, []);
    saved.name = "../x".into();
    assert_refused(restore(&host, &saved, json!({})), "not a valid VM name");
    saved.disks[0].index = 200;
    assert_refused(restore(&host, &saved, json!({})), "does not support");
}
