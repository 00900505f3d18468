//! The description of one metric, and how its samples are read.

use peerage_api::guests::replication::KeptReplica;

use super::host::{HostSnapshot, Sample};
use crate::api::{GuestMetrics, MetricsSnapshot};

/// The label whose value is the name of a libvirt VM.
pub(super) const VM_LABEL: &str = "vm";

/// The label whose value is a [`GuestMetrics::label`].
pub(super) const GUEST_LABEL: &str = "guest";

/// The Prometheus type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only increases, and resets when the agent starts.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
}

impl MetricKind {
    /// Returns the type's name in the text format.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
        }
    }
}

/// A metric of this node.
#[derive(Clone, Copy)]
pub struct Metric {
    /// The metric's name.
    pub name: &'static str,
    /// Counter or gauge.
    pub kind: MetricKind,
    /// The label that distinguishes its series, or `None` if it has only one.
    pub label: Option<&'static str>,
    /// The one-sentence help text.
    pub help: &'static str,
    pub(super) read: Source,
}

/// The function that reads a metric's samples.
#[derive(Clone, Copy)]
pub(super) enum Source {
    Agent(fn(&MetricsSnapshot) -> Vec<Sample>),
    Host(fn(&HostSnapshot) -> Vec<Sample>),
    Guest(fn(&GuestMetrics) -> Option<f64>),
    Replica(fn(&KeptReplica) -> Option<f64>),
}

impl Metric {
    pub(super) fn samples(
        &self,
        snapshot: &MetricsSnapshot,
        host: Option<&HostSnapshot>,
        replicas: &[KeptReplica],
    ) -> Vec<Sample> {
        match self.read {
            Source::Agent(read) => read(snapshot),
            Source::Host(read) => host.map(read).unwrap_or_default(),
            Source::Guest(read) => {
                let guests = snapshot.managed_guests.iter();
                guests
                    .filter_map(|guest| Some(labelled_sample(&guest.label, read(guest)?)))
                    .collect()
            }
            Source::Replica(read) => replica_samples(replicas, read),
        }
    }
}

pub(super) const fn gauge(
    name: &'static str,
    label: Option<&'static str>,
    help: &'static str,
    read: fn(&MetricsSnapshot) -> Vec<Sample>,
) -> Metric {
    Metric { name, kind: MetricKind::Gauge, label, help, read: Source::Agent(read) }
}

pub(super) const fn host_gauge(
    name: &'static str,
    label: Option<&'static str>,
    help: &'static str,
    read: fn(&HostSnapshot) -> Vec<Sample>,
) -> Metric {
    Metric { name, kind: MetricKind::Gauge, label, help, read: Source::Host(read) }
}

pub(super) const fn guest_gauge(
    name: &'static str,
    help: &'static str,
    read: fn(&GuestMetrics) -> Option<f64>,
) -> Metric {
    let label = Some(GUEST_LABEL);
    Metric { name, kind: MetricKind::Gauge, label, help, read: Source::Guest(read) }
}

pub(super) const fn replica_gauge(
    name: &'static str,
    help: &'static str,
    read: fn(&KeptReplica) -> Option<f64>,
) -> Metric {
    let label = Some(GUEST_LABEL);
    Metric { name, kind: MetricKind::Gauge, label, help, read: Source::Replica(read) }
}

pub(super) const fn vm_counter(
    name: &'static str,
    help: &'static str,
    read: fn(&HostSnapshot) -> Vec<Sample>,
) -> Metric {
    Metric {
        name,
        kind: MetricKind::Counter,
        label: Some(VM_LABEL),
        help,
        read: Source::Host(read),
    }
}

pub(super) const fn counter(
    name: &'static str,
    help: &'static str,
    read: fn(&MetricsSnapshot) -> Vec<Sample>,
) -> Metric {
    Metric { name, kind: MetricKind::Counter, label: None, help, read: Source::Agent(read) }
}

pub(super) fn labelled_sample(label: &str, value: impl ToString) -> Sample {
    (label.to_owned(), value.to_string())
}

/// Returns a sample for each replica. Its label is the guest's name, or its UUID if another replica
/// has that name too.
fn replica_samples(replicas: &[KeptReplica], read: fn(&KeptReplica) -> Option<f64>) -> Vec<Sample> {
    let mut samples = Vec::new();
    for replica in replicas {
        let Some(value) = read(replica) else { continue };
        let has_namesake =
            replicas.iter().any(|other| other.name == replica.name && other.uuid != replica.uuid);
        let label = if has_namesake { replica.uuid.as_str() } else { replica.name.as_str() };
        samples.push((label.to_owned(), value.to_string()));
    }
    samples
}
