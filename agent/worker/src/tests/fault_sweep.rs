//! Runs a request with a failure or a crash at each of its calls. After a recovery, the whole
//! machine must be as it was before the request, or as it is after a run without faults.

use std::collections::BTreeMap;
use std::fs;

use peerage_guest::vm::{VmErrorKind, VmId};
use peerage_vm::domain::Domain;
use serde_json::Value;

use super::fakes::host::TestHost;
use super::fakes::images::FakeImage;
use super::fakes::log;
use super::fakes::machine::{Call, Crash, Fault, MachineState};
use crate::container::record::Record as ContainerRecord;
use crate::state::Record;

/// The endings of the files that may remain: locks, tombstones, temporary files and verdicts. The
/// permit of an import is used up even if that fails.
const HARMLESS_FILES: [&str; 5] = ["lock", ".removed", ".new", "verified.json", ".import"];

/// The calls that destroy data.
const DESTRUCTIVE_CALLS: [&str; 5] =
    ["remove", "undefine", "edit_image", "zero_new_space", "delete_instance"];

/// The files and domains that differ from the old state, without random values.
type Changes = BTreeMap<String, String>;

struct Sweep<'a> {
    host: &'a TestHost,
    request: &'a Value,
    old: MachineState,
    /// What a run without faults changes.
    expected: Changes,
}

/// Tries every fault, and leaves the host as after a run without any, for the caller to check.
pub(super) fn sweep(host: &TestHost, request: &Value) {
    let machine = &host.machine;
    let bystander = host.create("bystander", "linux", &["dir", "thick"]);
    let old = machine.save();
    let (result, trace) = machine.inject(Fault::Crashes, || host.request(request));
    result.unwrap();
    let new = machine.save();

    let mut sweep = Sweep { host, request, old, expected: Changes::new() };
    sweep.expected = sweep.changes(&new);
    assert!(!sweep.expected.is_empty());
    assert!(!sweep.expected.keys().any(|name| name.contains(bystander.as_str())));
    sweep.assert_no_leaked_volume(&new);
    machine.load(&new, &sweep.old);

    for crash in &trace.crashes {
        sweep.recover_from(crash);
    }
    for (index, call) in trace.calls.iter().enumerate() {
        sweep.fail(Fault::Before(index), index);
        // For any other call, both faults are the same.
        if call.has_effect {
            sweep.fail(Fault::After(index), index);
        }
    }
    machine.load(&sweep.old, &new);
}

/// Returns the first file on a cloud-init disk that starts with `start`.
pub(super) fn text_in_seed(image: &[u8], start: &str) -> Option<String> {
    const SECTOR_BYTES: usize = 512;
    let mut sectors = (0..image.len()).step_by(SECTOR_BYTES).map(|offset| &image[offset..]);
    let file = sectors.find(|rest| rest.starts_with(start.as_bytes()))?;
    let text = file.split(|byte| *byte == 0).next()?;
    Some(String::from_utf8_lossy(text).into_owned())
}

/// The name of a snapshot's saved file ends with the time at which it was taken.
fn without_snapshot_time(path: &str) -> String {
    match path.rsplit_once('-') {
        Some((start, _time)) if start.contains(".snapshot-") => start.to_owned(),
        _ => path.to_owned(),
    }
}

/// Returns the UUIDs of the domains, and of the containers that have a record.
fn guest_ids(state: &MachineState) -> Vec<&str> {
    let records = state.files.keys().filter_map(|path| path.strip_suffix(".container"));
    let containers = records.filter_map(|path| path.rsplit('/').next());
    state.domains.keys().map(VmId::as_str).chain(containers).collect()
}

fn generation_ids(state: &MachineState) -> impl Iterator<Item = &str> {
    state
        .domains
        .values()
        .filter_map(|domain| domain.xml.split("<genid>").nth(1)?.split('<').next())
}

impl Sweep<'_> {
    fn recover_from(&self, crash: &Crash) {
        let machine = &self.host.machine;
        let case = format!("crash at {:?}", crash.calls.last());
        machine.load(&self.old, &crash.state);
        let calls = [crash.calls.clone(), self.recover(&case)].concat();
        self.assert_write_ahead(&calls, &case);

        let changes = self.take_changes();
        if !changes.is_empty() {
            assert_eq!(changes, self.expected, "{case}");
        }
    }

    fn fail(&self, fault: Fault, index: usize) {
        let machine = &self.host.machine;
        let ((result, log), mut trace) =
            machine.inject(fault, || log::capture(|| self.host.request(self.request)));
        let call = trace.calls[index].clone();
        let case = format!("{fault:?} at {call:?} with {:?}", result.as_ref().err());

        match &result {
            // The agent starts a recovery only after this kind of error.
            Err(error) if error.kind == VmErrorKind::Interrupted => {
                trace.calls.extend(self.recover(&case))
            }
            Err(_) => {}
            Ok(_) => {
                let message = machine.fault_message();
                let mut lines = log.iter().filter(|line| line.contains(&message));
                let is_logged =
                    lines.any(|line| line.contains("vm=") || line.contains("container="));
                assert!(is_logged, "the error is hidden: {case}");
                assert_ne!(call.name, "sync_file", "{case}");
                // A restore in place leaves an old volume that it cannot reach to the user.
                if call.name == "activate" {
                    fs::remove_file(&call.subject).unwrap();
                }
            }
        }
        self.assert_write_ahead(&trace.calls, &case);

        let changes = self.take_changes();
        if result.is_ok() || !changes.is_empty() {
            assert_eq!(changes, self.expected, "{case}");
        }
    }

    fn recover(&self, case: &str) -> Vec<Call> {
        let (problems, trace) = self.host.machine.inject(Fault::None, || self.host.recover());
        assert!(problems.is_empty(), "{case}: {problems:?}");
        trace.calls
    }

    /// Asserts that no data is destroyed while a power failure could still undo its record.
    fn assert_write_ahead(&self, calls: &[Call], case: &str) {
        let state_dir = self.host.machine.path("state");
        let mut is_synced = true;
        for call in calls.iter().filter(|call| call.has_run) {
            match call.name {
                "rename" if call.subject.starts_with(&state_dir) => is_synced = false,
                "sync_dir" if call.subject == state_dir => is_synced = true,
                name if DESTRUCTIVE_CALLS.contains(&name) => {
                    assert!(is_synced, "{name} precedes the sync: {case}")
                }
                _ => {}
            }
        }
    }

    fn assert_no_leaked_volume(&self, state: &MachineState) {
        let machine = &self.host.machine;
        let mut owned = Vec::new();
        for id in state.domains.keys() {
            let spec = self.host.worker.state.read(id).unwrap().unwrap().spec.unwrap();
            owned.extend(spec.disks.iter().map(|disk| machine.volume_file(&disk.chain.volume)));
        }
        for path in state.files.keys() {
            let name = &path[machine.root.len()..];
            let is_volume = name.contains("disk") && !name.contains("/dump/");
            assert!(!is_volume || owned.contains(path), "{path} is leaked");
        }
    }

    /// Asserts that no guest is left paused or mirrored, or with other disks than its record has.
    fn assert_running_vms_are_whole(&self) {
        for (id, domain) in self.host.machine.save().domains {
            let Some(live_xml) = &domain.live_xml else { continue };
            assert!(!domain.is_paused && domain.mirror.is_none(), "{id}");
            let spec = self.host.worker.state.read(&id).unwrap().unwrap().spec.unwrap();
            for drive in Domain::parse(live_xml).unwrap().disks {
                assert!(spec.disk_with_source(&drive.path).is_some(), "{}", drive.path);
            }
        }
    }

    /// Returns what has changed, and puts the machine back into the old state.
    fn take_changes(&self) -> Changes {
        self.assert_running_vms_are_whole();
        let state = self.host.machine.save();
        self.host.machine.load(&state, &self.old);
        self.changes(&state)
    }

    fn changes(&self, state: &MachineState) -> Changes {
        let mut changes = self.changed_files(state);
        for id in self.old.domains.keys().chain(state.domains.keys()) {
            // Whether the VM runs is left out, because a recovery starts none.
            let describe = |state: &MachineState| match state.domains.get(id) {
                Some(domain) => {
                    format!("{} {} {:?}", domain.xml, domain.autostart, domain.snapshots.keys())
                }
                None => "missing".to_owned(),
            };
            if describe(state) != describe(&self.old) {
                changes.insert(id.to_string(), describe(state));
            }
        }

        let old_generations: Vec<&str> = generation_ids(&self.old).collect();
        for generation in generation_ids(state).filter(|id| !old_generations.contains(id)) {
            for value in changes.values_mut() {
                *value = value.replace(generation, "NEW GENERATION");
            }
        }

        let old_ids = guest_ids(&self.old);
        let Some(id) = guest_ids(state).into_iter().find(|id| !old_ids.contains(id)) else {
            return changes;
        };
        changes
            .iter()
            .map(|(name, value)| (name.replace(id, "NEW"), value.replace(id, "NEW")))
            .collect()
    }

    fn changed_files(&self, state: &MachineState) -> Changes {
        let mut changes = Changes::new();
        let added = state.files.keys().filter(|path| !self.old.files.contains_key(*path));
        for path in self.old.files.keys().chain(added) {
            let old = self.old.files.get(path).and_then(Option::as_deref);
            let new = state.files.get(path).and_then(Option::as_deref);
            if old == new || HARMLESS_FILES.iter().any(|ending| path.ends_with(ending)) {
                continue;
            }
            // The periodic check completes the owner records of a VM that exists.
            let is_of_vm = |id: &VmId| path.contains(&format!("{id}.gen-"));
            if state.domains.keys().any(is_of_vm) {
                continue;
            }
            let description = self.describe_file(path, new, state);
            if description != self.describe_file(path, old, &self.old) {
                changes.insert(without_snapshot_time(path), description);
            }
        }
        changes
    }

    fn describe_file(&self, path: &str, bytes: Option<&[u8]>, state: &MachineState) -> String {
        let Some(bytes) = bytes else { return "missing".to_owned() };
        if path.contains("/state/") && path.ends_with(".json") {
            self.describe_record(serde_json::from_slice(bytes).unwrap(), state)
        } else if path.ends_with(".seed.img") {
            // Its meta-data names the revision. The rest has random salts and MAC addresses.
            let meta_data = text_in_seed(bytes, "{\n").expect("the seed has meta-data");
            meta_data.lines().filter(|line| !line.contains("peerage_network")).collect()
        } else if path.ends_with(".container") {
            let mut record: ContainerRecord = serde_json::from_slice(bytes).unwrap();
            for snapshot in &mut record.snapshots {
                snapshot.time_ms = 0;
            }
            serde_json::to_string(&record).unwrap()
        } else if path.ends_with(".json") || path.ends_with("/machine-id") {
            // The copy of a spec may be outdated, and a machine ID is random.
            "present".to_owned()
        } else if let Some(image) = FakeImage::parse(bytes) {
            // A disk that has grown stays larger after a rollback.
            format!("{:?}", FakeImage { size: 0, ..image })
        } else {
            String::from_utf8_lossy(bytes).into_owned()
        }
    }

    fn describe_record(&self, mut record: Record, state: &MachineState) -> String {
        for disk in record.spec.iter_mut().flat_map(|spec| &mut spec.disks) {
            let path = self.host.machine.volume_file(&disk.chain.volume);
            let Some(Some(bytes)) = state.files.get(&path) else { panic!("{path} is lost") };
            let image = FakeImage::parse(bytes).unwrap();
            assert!(image.size >= disk.chain.size.0, "{path} is smaller than its spec says");
            assert_eq!(image.unzeroed_from, None, "{path}");
            disk.instance = None;
        }
        format!("{record:?}")
    }
}
