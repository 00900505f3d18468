//! What outlives a worker, and the injection of faults into the calls that read or change it.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex, Weak};

use peerage_guest::vm::{VmErrorKind, VmId};
use peerage_vm::Result;
use tempfile::TempDir;

/// The machines of all running tests. A path leads to its machine, from any thread of a worker.
static MACHINES: Mutex<Vec<Weak<Machine>>> = Mutex::new(Vec::new());

pub(crate) struct Machine {
    _dir: TempDir,
    pub(crate) root: String,
    pub(crate) domains: Mutex<BTreeMap<VmId, FakeDomain>>,
    trace: Mutex<Trace>,
}

#[derive(Clone, Default, PartialEq)]
pub(crate) struct FakeDomain {
    pub(crate) xml: String,
    pub(crate) live_xml: Option<String>,
    pub(crate) is_paused_by_migration: bool,
    pub(crate) is_paused: bool,
    pub(crate) is_saved: bool,
    /// The path of a disk that is mirrored, and that of its copy.
    pub(crate) mirror: Option<(String, String)>,
    pub(crate) is_frozen: bool,
    pub(crate) autostart: bool,
    /// The XML of each snapshot, by name.
    pub(crate) snapshots: BTreeMap<String, String>,
}

/// A copy of a machine.
#[derive(Clone, PartialEq)]
pub(crate) struct MachineState {
    /// The contents by path. A directory has none.
    pub(crate) files: BTreeMap<String, Option<Vec<u8>>>,
    pub(crate) domains: BTreeMap<VmId, FakeDomain>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) enum Fault {
    #[default]
    None,
    /// The call with this index fails without an effect.
    Before(usize),
    /// The call with this index takes effect, and then fails.
    After(usize),
    /// Every call of this name fails without an effect.
    Always(&'static str),
    /// The machine is copied before and after each call. Unlike a panic, that shows what a killed
    /// process leaves, since no destructor has run.
    Crashes,
}

#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) name: &'static str,
    pub(crate) subject: String,
    pub(crate) has_run: bool,
    /// Whether it has changed the machine. Only [`Fault::Crashes`] finds that out.
    pub(crate) has_effect: bool,
}

/// What a crash leaves, with the calls up to it.
pub(crate) struct Crash {
    pub(crate) state: MachineState,
    pub(crate) calls: Vec<Call>,
}

#[derive(Default)]
pub(crate) struct Trace {
    fault: Fault,
    pub(crate) calls: Vec<Call>,
    /// One crash for each successive state of the machine.
    pub(crate) crashes: Vec<Crash>,
}

/// Passes a write or a sync to the machine that has the file.
pub(crate) fn step<T>(
    name: &'static str,
    path: &str,
    effect: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let machines: Vec<_> = MACHINES.lock().unwrap().iter().filter_map(Weak::upgrade).collect();
    match machines.into_iter().find(|machine| path.starts_with(&machine.root)) {
        Some(machine) => machine.call(name, path, effect),
        None => effect(),
    }
}

impl Machine {
    pub(super) fn new() -> Arc<Self> {
        // Thousands of syncs take long on a disk.
        let dir = TempDir::with_prefix_in("vms", "/dev/shm")
            .or_else(|_| TempDir::with_prefix("vms"))
            .unwrap();
        let root = dir.path().canonicalize().unwrap().display().to_string();
        let machine =
            Arc::new(Self { _dir: dir, root, domains: Mutex::default(), trace: Mutex::default() });
        MACHINES.lock().unwrap().push(Arc::downgrade(&machine));
        machine
    }

    pub(crate) fn path(&self, relative: &str) -> String {
        format!("{}/{relative}", self.root)
    }

    /// Returns the message of this machine's injected errors.
    pub(crate) fn fault_message(&self) -> String {
        format!("injected fault in {}", self.root)
    }

    /// Runs `work` under a fault.
    pub(crate) fn inject<T>(&self, fault: Fault, work: impl FnOnce() -> T) -> (T, Trace) {
        *self.trace.lock().unwrap() = Trace { fault, ..Trace::default() };
        let result = work();
        (result, std::mem::take(&mut self.trace.lock().unwrap()))
    }

    /// Records a call, and applies the current fault to it. `effect` may make further calls.
    pub(super) fn call<T>(
        &self,
        name: &'static str,
        subject: &str,
        effect: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let mut trace = self.trace.lock().unwrap();
        let index = trace.calls.len();
        trace.calls.push(Call {
            name,
            subject: subject.to_owned(),
            has_run: false,
            has_effect: false,
        });
        if trace.fault == Fault::Before(index) || trace.fault == Fault::Always(name) {
            return Err(VmErrorKind::Failed.error(self.fault_message()));
        }
        self.record_crash(&mut trace);
        let states_before = trace.crashes.len();
        drop(trace);

        let result = effect();

        let mut trace = self.trace.lock().unwrap();
        trace.calls[index].has_run = true;
        self.record_crash(&mut trace);
        trace.calls[index].has_effect = trace.crashes.len() > states_before;
        if trace.fault == Fault::After(index) {
            return Err(VmErrorKind::Failed.error(self.fault_message()));
        }
        result
    }

    fn record_crash(&self, trace: &mut Trace) {
        if trace.fault != Fault::Crashes {
            return;
        }
        let state = self.save();
        if trace.crashes.last().is_none_or(|crash| crash.state != state) {
            trace.crashes.push(Crash { state, calls: trace.calls.clone() });
        }
    }

    pub(crate) fn save(&self) -> MachineState {
        let mut files = BTreeMap::new();
        let mut dirs = vec![self.root.clone()];
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap()) {
                let path = entry.path().into_os_string().into_string().unwrap();
                if entry.file_type().unwrap().is_dir() {
                    dirs.push(path.clone());
                    files.insert(path, None);
                } else {
                    let contents = fs::read(&path).unwrap();
                    files.insert(path, Some(contents));
                }
            }
        }
        MachineState { files, domains: self.domains.lock().unwrap().clone() }
    }

    /// Takes the machine from its `current` state to another.
    pub(crate) fn load(&self, current: &MachineState, wanted: &MachineState) {
        for (path, contents) in current.files.iter().rev() {
            if wanted.files.get(path) != Some(contents) {
                match contents {
                    Some(_) => fs::remove_file(path).unwrap(),
                    None => fs::remove_dir(path).unwrap(),
                }
            }
        }
        for (path, contents) in &wanted.files {
            if current.files.get(path) != Some(contents) {
                match contents {
                    Some(bytes) => fs::write(path, bytes).unwrap(),
                    None => fs::create_dir(path).unwrap(),
                }
            }
        }
        self.domains.lock().unwrap().clone_from(&wanted.domains);
    }
}
