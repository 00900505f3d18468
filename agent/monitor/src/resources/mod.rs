//! Host resources: this node's measurements and history, and the records of the other nodes.

mod alerts;
mod cluster;
mod codec;
mod disks;
mod file_systems;
mod first_minutes;
mod gossip;
mod history_file;
mod recorder;
mod sampler;
mod schedule;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

pub use alerts::ALERTS_FILE;
pub use gossip::{Gossip, SendMessage};
pub use history_file::HISTORY_FILE;
use peerage_api::guests::statistics::VmStatistics;
use peerage_api::monitor::resources::{System, UsageHistory};
use peerage_apply::Programs;
use peerage_base::task::{spawn, spawn_blocking};
use peerage_guests::Guests;
use peerage_helper::HelperClient;
use peerage_inventory::{Engine, GuestKey};
use peerage_mesh::Message;
use peerage_monitor_proto::resources::history::{History, Range, Series};
use peerage_monitor_proto::resources::{Figure, Record, StorageUsage};
use peerage_node::node::Node;
use peerage_types::id::{DataCenterId, NodeId};
pub use sampler::Measurement;
use tokio::sync::{mpsc, watch};
use tracing::warn;

use self::alerts::AlertStore;
use self::disks::DiskState;
use self::file_systems::FileSystems;

/// A live measurement is reused for this long. Rates over less time are too noisy.
const LIVE_INTERVAL: Duration = Duration::from_millis(1500);

/// Something that has a history.
#[derive(Debug, Clone, Copy)]
pub enum Subject<'s> {
    /// This node.
    Node,
    /// The online nodes of a cluster, together.
    Cluster(DataCenterId),
    /// A storage on this node, by its ID.
    Storage(&'s str),
    /// A guest of this node.
    Guest(&'s GuestKey),
}

const GUEST_COLUMNS: [&str; 2] = ["cpu", "memory_used"];

/// The columns from libvirt's statistics. They have a history and a file of their own, because the
/// width of a guest's series is fixed by what older versions read and send.
const VM_COLUMNS: [&str; 5] = ["guest_memory_used", "disk_read", "disk_write", "net_in", "net_out"];

impl Subject<'_> {
    /// Returns its name in the history file.
    fn name(self) -> String {
        match self {
            Self::Node => "node".to_owned(),
            Self::Cluster(id) => format!("cluster/{id}"),
            Self::Storage(id) => format!("storage/{id}"),
            Self::Guest(guest) => format!("guest/{}/{}", guest.engine.as_str(), guest.key),
        }
    }

    fn history(self, series: Option<&Series>, range: Range, now_s: u64) -> UsageHistory {
        let columns = match self {
            Self::Node | Self::Cluster(_) => {
                Figure::ALL.iter().map(|figure| figure.as_str()).collect()
            }
            Self::Storage(_) => vec!["used", "total"],
            Self::Guest(_) => GUEST_COLUMNS.to_vec(),
        };
        UsageHistory {
            start_s: range.start_s(now_s),
            step_s: range.step_s(),
            series: named_averages(&columns, series, range, now_s),
            partial: false,
        }
    }
}

/// Returns the averages of each column of a series, by the column's name.
fn named_averages(
    columns: &[&str],
    series: Option<&Series>,
    range: Range,
    now_s: u64,
) -> BTreeMap<String, Vec<Option<f64>>> {
    let mut named = BTreeMap::new();
    for (at, name) in columns.iter().enumerate() {
        let averages = match series {
            Some(series) => series.averages(at, range, now_s),
            None => vec![None; range.points()],
        };
        named.insert((*name).to_owned(), averages);
    }
    named
}

/// The service. Clones share their state.
#[derive(Clone)]
pub struct Resources(Arc<Shared>);

struct Shared {
    node: Arc<Node>,
    programs: Programs,
    guests: Guests,
    helper: OnceLock<HelperClient>,
    /// The history file. It is locked while it is written.
    file: tokio::sync::Mutex<Option<PathBuf>>,
    /// The last periodic measurement.
    sampled: watch::Sender<Option<Arc<Measurement>>>,
    /// When the helper last checked the disks. It is locked during a check.
    disks_checked: tokio::sync::Mutex<Option<Instant>>,
    alerts: tokio::sync::Mutex<AlertStore>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The last measurement, periodic or live.
    latest: Option<Arc<Measurement>>,
    history: History,
    vm_history: History,
    first_minutes: first_minutes::FirstMinutes,
    disks: DiskState,
    members: BTreeMap<NodeId, Gossiped>,
}

/// What gossip has shown of a member.
struct Gossiped {
    version: u32,
    record: Arc<Record>,
    last_hour: Series,
}

impl Resources {
    /// Creates the service. Until it is started, it only measures on request.
    pub fn new(node: Arc<Node>, programs: Programs, guests: Guests) -> Self {
        let (helper, file, sampled, disks_checked, alerts, state) = Default::default();
        let shared =
            Shared { node, programs, guests, helper, file, sampled, disks_checked, alerts, state };
        Self(Arc::new(shared))
    }

    /// Starts measuring and gossiping. Without a `file`, the history is only kept in memory.
    pub async fn start(
        &self,
        helper: HelperClient,
        file: Option<PathBuf>,
        messages: mpsc::Receiver<Message>,
    ) {
        let _ = self.0.helper.set(helper);
        // Without this, a saved alert would take its array for gone.
        self.check_arrays().await;
        if let Some(path) = file {
            let file = path.clone();
            let loaded = spawn_blocking(move || history_file::load_all(&file)).await;
            match loaded.unwrap_or_else(|error| Err(error.into())) {
                Ok((history, vm_history)) => {
                    self.state().history = history;
                    self.state().vm_history = vm_history;
                    *self.0.file.lock().await = Some(path);
                }
                Err(error) => warn!(
                    "{} cannot be read: {error}; the history is not saved until the next start",
                    path.display()
                ),
            }
        }
        spawn(self.clone().run_recorder());
        spawn(self.clone().run_gossip(messages));
    }

    /// Measures the host, unless that has just been done.
    pub async fn measure_live(&self) -> Option<Arc<Measurement>> {
        match self.latest() {
            Some(latest) if latest.at.elapsed() < LIVE_INTERVAL => Some(latest),
            earlier => self.measure(earlier).await,
        }
    }

    /// Returns the last measurement.
    pub fn latest(&self) -> Option<Arc<Measurement>> {
        self.state().latest.clone()
    }

    /// Returns the last periodic measurement, whose rates cover a whole interval.
    pub fn sampled(&self) -> Option<Arc<Measurement>> {
        self.0.sampled.borrow().clone()
    }

    /// Returns the usage of the storages that are active on this node.
    pub fn storages(&self) -> Vec<StorageUsage> {
        self.0.programs.storage_usage()
    }

    /// Returns the operating system, kernel and processor.
    pub async fn system(&self) -> System {
        let booted = self
            .latest()
            .and_then(|sample| sample.boot_s())
            .map(|boot_s| peerage_host::clock::rfc3339(boot_s * 1000));
        System { booted, ..spawn_blocking(sampler::system).await.unwrap_or_default() }
    }

    /// Returns the gossiped record of each member that has one, including this node.
    pub fn records(&self) -> BTreeMap<NodeId, Arc<Record>> {
        self.state().members.iter().map(|(node, member)| (*node, member.record.clone())).collect()
    }

    /// Returns the history that this node has recorded.
    pub fn history(&self, subject: Subject<'_>, range: Range) -> UsageHistory {
        let now_s = self.now_s();
        let name = subject.name();
        let state = self.state();
        let mut history = subject.history(state.history.series(&name), range, now_s);
        if matches!(subject, Subject::Guest(guest) if guest.engine == Engine::Libvirt) {
            let series = state.vm_history.series(&name);
            history.series.extend(named_averages(&VM_COLUMNS, series, range, now_s));
        }
        history
    }

    /// Returns the latest statistics of this node's libvirt VMs.
    pub fn vm_statistics(&self) -> Vec<VmStatistics> {
        self.0.guests.vm_statistics()
    }

    /// Returns what this node knows of the history on a node that does not respond: for the node
    /// itself, the hour before its last record.
    pub fn gossiped_history(
        &self,
        node: &NodeId,
        subject: Subject<'_>,
        range: Range,
    ) -> UsageHistory {
        let history = match (subject, self.state().members.get(node)) {
            (Subject::Node, Some(member)) => {
                let end_s = self.now_s().min(member.record.time_s.into());
                subject.history(Some(&member.last_hour), Range::Hour, end_s)
            }
            _ => subject.history(None, range, self.now_s()),
        };
        UsageHistory { partial: true, ..history }
    }

    /// Encodes the graphs of a guest, for the node that it migrates to.
    pub fn export_guest_history(&self, guest: &GuestKey) -> Option<Vec<u8>> {
        self.state().history.export(&Subject::Guest(guest).name())
    }

    /// Stores the graphs that have come with a guest.
    pub fn import_guest_history(&self, guest: &GuestKey, bytes: &[u8]) {
        self.state().history.import(&Subject::Guest(guest).name(), bytes, GUEST_COLUMNS.len());
    }

    /// Encodes the statistics of a VM, for the node that it migrates to.
    pub fn export_vm_history(&self, vm: &GuestKey) -> Option<Vec<u8>> {
        self.state().vm_history.export(&Subject::Guest(vm).name())
    }

    /// Stores the statistics that have come with a VM.
    pub fn import_vm_history(&self, vm: &GuestKey, bytes: &[u8]) {
        self.state().vm_history.import(&Subject::Guest(vm).name(), bytes, VM_COLUMNS.len());
    }

    /// Deletes the graphs and the statistics of a guest.
    pub fn remove_guest_history(&self, guest: &GuestKey) {
        let name = Subject::Guest(guest).name();
        let mut state = self.state();
        state.history.remove(&name);
        state.vm_history.remove(&name);
    }

    async fn measure(&self, earlier: Option<Arc<Measurement>>) -> Option<Arc<Measurement>> {
        let time_s = self.now_s();
        let file_systems = FileSystems::measure(&self.disks()).await;
        let taking =
            spawn_blocking(move || Measurement::take(time_s, earlier.as_deref(), file_systems));
        let measurement = Arc::new(taking.await.ok()?);
        self.state().latest = Some(measurement.clone());
        self.add_to_first_minutes(&measurement);
        Some(measurement)
    }

    fn now_s(&self) -> u64 {
        self.0.node.now().wall_ms / 1000
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
