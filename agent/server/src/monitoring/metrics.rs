//! The table of all metrics. Scrapes are generated from it, and tests check the guide and the
//! dashboard and alerts in `deploy/` against it.
//!
//! Names and units follow the Prometheus conventions: base units, `_total` for counters, and Unix
//! seconds for timestamps.

use std::fmt::Write;
use std::sync::LazyLock;

use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::guests::replication::KeptReplica;
use peerage_inventory::{Health, State};
use peerage_monitor_proto::metrics;
use peerage_monitor_proto::resources::Figure;
use peerage_types::notice::NoticeTopic;

use super::guests::GUEST_METRICS;
use super::host::{HostSnapshot, Sample};
use super::metric::{Metric, MetricKind, Source, counter, gauge, host_gauge, labelled_sample};
use crate::api::MetricsSnapshot;

/// All metrics, in output order.
pub static METRICS: LazyLock<Vec<Metric>> =
    LazyLock::new(|| [NODE_METRICS, GUEST_METRICS].concat());

/// The metrics of the node. A row has the name, the label, the help text, and a function that reads
/// the samples from the agent's snapshot (`a`) or the host's (`h`).
const NODE_METRICS: &[Metric] = &[
    gauge("peerage_build_info", Some("version"), "Always 1; the label is the version.", |a| {
        vec![labelled_sample(&a.status.version, 1)]
    }),
    gauge("peerage_uptime_seconds", None, "Time since the agent started.", |a| {
        single_sample(a.status.uptime_s)
    }),
    gauge(
        "peerage_members",
        Some("state"),
        "Members by their state, as this node sees them.",
        |a| {
            let states = STATES.iter();
            states
                .map(|state| {
                    labelled_sample(state.as_str(), count_members(a, |m| m.state == *state))
                })
                .collect()
        },
    ),
    gauge("peerage_members_failed", None, "Members that are down, and not in maintenance.", |a| {
        single_sample(count_members(a, |m| m.state == MemberState::Down && m.maintenance.is_none()))
    }),
    gauge("peerage_members_in_maintenance", None, "Members that are in maintenance.", |a| {
        single_sample(count_members(a, |m| m.maintenance.is_some()))
    }),
    gauge("peerage_guests", Some("state"), "The guests of this node by their state.", |a| {
        State::ALL
            .map(|state| {
                let guests = a.guests.guests.iter().filter(|guest| guest.state == state);
                labelled_sample(state.as_str(), guests.count())
            })
            .into()
    }),
    gauge("peerage_engines", Some("health"), "The engines of this node by their health.", |a| {
        Health::ALL
            .map(|health| {
                let engines = a.guests.sources.iter().filter(|source| source.health == health);
                labelled_sample(health.as_str(), engines.count())
            })
            .into()
    }),
    counter(
        "peerage_guest_actions_total",
        "Starts, stops and other actions that were done to guests of this node.",
        |a| single_sample(a.power.done),
    ),
    counter(
        "peerage_guest_actions_failed_total",
        "Such actions that failed, or were refused.",
        |a| single_sample(a.power.failed),
    ),
    gauge(
        "peerage_member_round_trip_seconds",
        Some("member"),
        "Round-trip time to each member that responds.",
        |a| {
            a.members
                .iter()
                .filter_map(|member| Some(labelled_sample(&member.name, member.rtt_ms? / 1e3)))
                .collect()
        },
    ),
    gauge(
        "peerage_members_in_sync",
        None,
        "Members whose settings are in sync with this node.",
        |a| single_sample(count_members(a, |m| !m.state.is_gone() && is_in_sync(m, a))),
    ),
    gauge(
        "peerage_members_lagging",
        None,
        "Members whose settings are not known to be in sync with this node.",
        |a| single_sample(count_members(a, |m| !m.state.is_gone() && !is_in_sync(m, a))),
    ),
    gauge("peerage_settings_documents", None, "Documents in the settings.", |a| {
        single_sample(a.status.settings.documents)
    }),
    counter("peerage_settings_changes_total", "Changes of settings, written on any node.", |a| {
        single_sample(a.changes)
    }),
    gauge("peerage_settings_conflicts", None, "Unresolved conflicts in the settings.", |a| {
        single_sample(a.status.settings.conflicts)
    }),
    gauge(
        "peerage_mirror_documents",
        Some("files"),
        "Documents by whether their mirrored files on this host are up to date; absent if the \
         mirror is off.",
        |a| {
            let counts = a.mirror.iter();
            counts
                .flat_map(|counts| {
                    [
                        labelled_sample("current", counts.current),
                        labelled_sample("failed", counts.failed),
                    ]
                })
                .collect()
        },
    ),
    gauge(
        "peerage_consumers",
        Some("state"),
        "Hooks, templates, storages and other consumers on this host by whether they have applied \
         the settings.",
        |a| {
            let counts = a.consumers;
            vec![
                labelled_sample("current", counts.current),
                labelled_sample("due", counts.due),
                labelled_sample("failed", counts.failed),
            ]
        },
    ),
    gauge(
        "peerage_notifications_waiting",
        None,
        "Notifications that are queued on this node for delivery.",
        |a| single_sample(a.notifications.waiting),
    ),
    counter("peerage_notifications_sent_total", "Notifications that this node has sent.", |a| {
        single_sample(a.notifications.sent)
    }),
    counter(
        "peerage_notifications_given_up_total",
        "Notifications that this node dropped because there were too many or they were too old.",
        |a| single_sample(a.notifications.given_up),
    ),
    gauge(
        "peerage_settings_bytes",
        Some("part"),
        "Size of the settings stored on this node, by part.",
        |a| {
            let room = &a.status.settings.room;
            vec![
                labelled_sample("live", room.live_bytes),
                labelled_sample("history", room.history_bytes),
                labelled_sample("markers", room.marker_bytes),
                labelled_sample("records", room.record_bytes),
            ]
        },
    ),
    gauge(
        "peerage_settings_limit_bytes",
        None,
        "How large the live part may grow before writes are refused.",
        |a| single_sample(a.status.settings.room.limit_bytes),
    ),
    gauge(
        "peerage_settings_writers",
        None,
        "Agent runs that wrote settings and still have an entry in the version vector.",
        |a| single_sample(a.status.settings.room.writers),
    ),
    counter("peerage_settings_gc_rounds_total", "Completed garbage-collection rounds.", |a| {
        single_sample(a.status.settings.room.agreements)
    }),
    gauge("peerage_journal_bytes", None, "Size of the journal on this node's disk.", |a| {
        single_sample(a.status.settings.room.journal_bytes)
    }),
    counter("peerage_mesh_received_bytes_total", "Bytes received from members.", |a| {
        single_sample(a.mesh.bytes_in)
    }),
    counter("peerage_mesh_sent_bytes_total", "Bytes sent to members.", |a| {
        single_sample(a.mesh.bytes_out)
    }),
    gauge("peerage_mesh_peers", None, "Members that are currently connected.", |a| {
        single_sample(a.peers)
    }),
    counter("peerage_mesh_connections_total", "Connections made with members.", |a| {
        single_sample(a.mesh.connections)
    }),
    counter("peerage_mesh_handshakes_total", "Incoming handshakes.", |a| {
        single_sample(a.mesh.handshakes_in)
    }),
    counter("peerage_mesh_dials_total", "Outgoing connection attempts.", |a| {
        single_sample(a.mesh.dials)
    }),
    counter("peerage_mesh_dial_failures_total", "Outgoing connection attempts that failed.", |a| {
        single_sample(a.mesh.dials_failed)
    }),
    gauge(
        "peerage_clock_offset_seconds",
        None,
        "How far this node's clock is ahead of its peers' median; absent where there are no peers.",
        |a| {
            let clock = a.status.clock.iter();
            clock.flat_map(|clock| single_sample(clock.ahead_ms as f64 / 1e3)).collect()
        },
    ),
    gauge(
        "peerage_notices",
        Some("kind"),
        "1 for each kind of notice on this node that needs attention.",
        |a| {
            let is_active =
                |kind: &str| a.status.notices.iter().any(|n| n.kind.as_deref() == Some(kind));
            let kinds = NoticeTopic::kinds();
            kinds.map(|kind| labelled_sample(kind, u8::from(is_active(kind)))).collect()
        },
    ),
    gauge(
        "peerage_certificate_expiry_seconds",
        Some("name"),
        "Expiry of each certificate of this node, in Unix seconds; the one without a name is that \
         of the web UI.",
        |a| {
            let managed = a.certificates.iter().map(|(name, ms)| (name.as_str(), *ms));
            let web_ui = a.certificate_expires_ms.map(|ms| ("", ms));
            let expiries = web_ui.into_iter().chain(managed);
            expiries.map(|(name, ms)| labelled_sample(name, ms as f64 / 1e3)).collect()
        },
    ),
    host_gauge(
        "peerage_host_cpu_usage_ratio",
        None,
        "Share of CPU time that was neither idle nor waiting for IO.",
        |h| h.figures(&[("", Figure::Cpu)]),
    ),
    host_gauge(
        "peerage_host_cpu_iowait_ratio",
        None,
        "Share of CPU time spent waiting for IO.",
        |h| h.figures(&[("", Figure::IoWait)]),
    ),
    host_gauge("peerage_host_cpus", None, "Logical CPUs.", |h| h.figures(&[("", Figure::Cpus)])),
    host_gauge("peerage_host_load1", None, "Load average over one minute.", |h| {
        h.figures(&[("", Figure::Load)])
    }),
    host_gauge(
        "peerage_host_memory_used_bytes",
        None,
        "Memory in use, without caches and the ZFS ARC.",
        |h| h.figures(&[("", Figure::MemoryUsed)]),
    ),
    host_gauge("peerage_host_memory_total_bytes", None, "Size of the memory.", |h| {
        h.figures(&[("", Figure::MemoryTotal)])
    }),
    host_gauge("peerage_host_zfs_arc_bytes", None, "Size of the ZFS ARC.", |h| {
        h.figures(&[("", Figure::Arc)])
    }),
    host_gauge("peerage_host_swap_used_bytes", None, "Swap in use.", |h| {
        h.figures(&[("", Figure::SwapUsed)])
    }),
    host_gauge("peerage_host_swap_total_bytes", None, "Size of the swap.", |h| {
        h.figures(&[("", Figure::SwapTotal)])
    }),
    host_gauge(
        "peerage_host_pressure_ratio",
        Some("resource"),
        "Share of time in which a task waited for the resource.",
        |h| {
            h.figures(&[
                ("cpu", Figure::CpuPressure),
                ("memory", Figure::MemoryPressure),
                ("io", Figure::IoPressure),
            ])
        },
    ),
    host_gauge(
        "peerage_host_network_bytes_per_second",
        Some("direction"),
        "Traffic of the physical interfaces.",
        |h| h.figures(&[("in", Figure::NetIn), ("out", Figure::NetOut)]),
    ),
    host_gauge(
        "peerage_host_disk_bytes_per_second",
        Some("direction"),
        "IO of the physical disks.",
        |h| h.figures(&[("read", Figure::DiskRead), ("write", Figure::DiskWrite)]),
    ),
    host_gauge(
        "peerage_host_boot_time_seconds",
        None,
        "When the host started, in Unix time.",
        HostSnapshot::boot_time,
    ),
    host_gauge(
        "peerage_host_disk_healthy",
        Some("device"),
        "1 if a disk, array or pool reports no problem, otherwise 0.",
        HostSnapshot::disk_health,
    ),
    host_gauge(
        "peerage_filesystem_used_bytes",
        Some("mount"),
        "Space in use on each local file system.",
        |h| h.file_systems(|usage| Some(usage.used)),
    ),
    host_gauge(
        "peerage_filesystem_available_bytes",
        Some("mount"),
        "Space that users other than root can still use.",
        |h| h.file_systems(|usage| Some(usage.available)),
    ),
    host_gauge(
        "peerage_filesystem_size_bytes",
        Some("mount"),
        "Size of each local file system.",
        |h| h.file_systems(|usage| Some(usage.total)),
    ),
    host_gauge(
        "peerage_filesystem_inodes_used",
        Some("mount"),
        "Inodes in use on each local file system.",
        |h| h.file_systems(|usage| Some(usage.inodes?.0)),
    ),
    host_gauge(
        "peerage_filesystem_inodes",
        Some("mount"),
        "Inodes of each local file system.",
        |h| h.file_systems(|usage| Some(usage.inodes?.1)),
    ),
    host_gauge(
        "peerage_storage_used_bytes",
        Some("storage"),
        "Space in use on each active storage.",
        |h| h.storages(|usage| usage.used),
    ),
    host_gauge(
        "peerage_storage_size_bytes",
        Some("storage"),
        "Size of each active storage.",
        |h| h.storages(|usage| usage.total),
    ),
];

/// The member states for which the `peerage_members` metric reports a count.
const STATES: [MemberState; 5] = [
    MemberState::Alive,
    MemberState::Suspect,
    MemberState::Down,
    MemberState::Left,
    MemberState::Removed,
];

fn single_sample(value: impl ToString) -> Vec<Sample> {
    vec![(String::new(), value.to_string())]
}

fn count_members(snapshot: &MetricsSnapshot, counts: impl Fn(&&Member) -> bool) -> usize {
    snapshot.members.iter().filter(counts).count()
}

fn is_in_sync(member: &Member, snapshot: &MetricsSnapshot) -> bool {
    member.is_self || member.digest.as_ref() == Some(&snapshot.status.settings.digest)
}

/// Renders the metrics in the Prometheus text format, without the samples for whose label and its value
/// `is_hidden` returns true. `replicas` must have only those that the caller may see.
pub(super) fn render_prometheus_text(
    snapshot: &MetricsSnapshot,
    host: Option<&HostSnapshot>,
    replicas: &[KeptReplica],
    is_hidden: impl Fn(&str, &str) -> bool,
) -> String {
    let mut text = String::new();
    for metric in METRICS.iter() {
        let Metric { name, kind, label, help, .. } = metric;
        let mut samples = metric.samples(snapshot, host, replicas);
        if !matches!(metric.read, Source::Replica(_)) {
            samples.retain(|(label_value, _)| {
                label_value.is_empty() || !is_hidden(label.unwrap_or_default(), label_value)
            });
        }
        if samples.is_empty() {
            continue;
        }
        let head = format!("# HELP {name} {help}\n# TYPE {name} {}\n", kind.word());
        text.push_str(&head);
        for (label_value, value) in samples {
            let label_text = match label {
                Some(label) if !label_value.is_empty() => {
                    Some(format!("{{{label}=\"{}\"}}", escape_label(&label_value)))
                }
                _ => None,
            };
            let _ = writeln!(text, "{name}{} {value}", label_text.unwrap_or_default());
        }
    }
    text
}

/// Returns the metrics as samples for other formats.
pub(super) fn collect_samples(
    snapshot: &MetricsSnapshot,
    host: Option<&HostSnapshot>,
    replicas: &[KeptReplica],
) -> Vec<metrics::Sample> {
    let mut samples = Vec::new();
    for metric in METRICS.iter() {
        for (label_value, value) in metric.samples(snapshot, host, replicas) {
            let Ok(value) = value.parse() else { continue };
            samples.push(metrics::Sample {
                name: metric.name,
                is_counter: metric.kind == MetricKind::Counter,
                label: metric
                    .label
                    .filter(|_| !label_value.is_empty())
                    .map(|label| (label, label_value)),
                value,
            });
        }
    }
    samples
}

/// Escapes backslashes, quotes and newlines in a label value.
fn escape_label(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const DASHBOARD: &str = include_str!("../../../../deploy/grafana.json");
    const ALERTS: &str = include_str!("../../../../deploy/alerts.yml");

    #[test]
    fn deploy_files_use_only_existing_metrics() {
        let known: BTreeSet<_> = METRICS.iter().map(|metric| metric.name).collect();
        for (file, text) in [("grafana.json", DASHBOARD), ("alerts.yml", ALERTS)] {
            let named = metric_names_in(text);
            assert!(!named.is_empty(), "{file} names no metric at all");
            let strange: Vec<_> = named.iter().filter(|name| !known.contains(**name)).collect();
            assert!(strange.is_empty(), "{file} names {strange:?}");
        }
    }

    #[test]
    fn label_values_are_escaped() {
        assert_eq!(escape_label("a\"} 1\nb\\"), "a\\\"} 1\\nb\\\\");
    }

    /// Returns the words in `text` that start with `peerage_`.
    fn metric_names_in(text: &str) -> BTreeSet<&str> {
        let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
        text.split(|c| !is_part(c)).filter(|word| word.starts_with("peerage_")).collect()
    }
}
