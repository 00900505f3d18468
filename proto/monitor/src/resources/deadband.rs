//! Deadbands for gossiped figures: a change within one can wait for the next periodic record, so an
//! idle cluster sends little.

use super::figures::{Figure, Figures};
use super::record::Record;
use crate::node_meta::NodeMeta;

/// The deadband of a share of time, such as that in which the CPUs are busy.
const SHARE: f64 = 0.1;

/// The deadband of the load average, per CPU and at least 1.
const LOAD_PER_CPU: f64 = 0.1;

/// The deadband of memory or disk space in use, as a share of the total.
const SPACE: f64 = 0.02;

/// The deadband of a rate, as a share of it, and at least the second number of bytes per second.
const RATE: f64 = 0.25;
const RATE_MIN: f64 = 1e6;

/// The deadband of the boot time, which is computed from two clocks.
const BOOT_S: u32 = 10;

/// Returns whether a record differs from an earlier one by more than the deadbands.
pub fn has_record_changed(before: &Record, now: &Record) -> bool {
    let old = spaces(before);
    let new = spaces(now);
    before.boot_s.abs_diff(now.boot_s) > BOOT_S
        || have_figures_changed(&before.figures, &now.figures)
        || old.len() != new.len()
        || old.iter().zip(&new).any(|(&(old_used, old_total), &(used, total))| {
            old_used.abs_diff(used).max(old_total.abs_diff(total)) as f64 > SPACE * total as f64
        })
}

/// Returns the used and the total bytes of each file system and storage.
fn spaces(record: &Record) -> Vec<(u64, u64)> {
    let disks = record.disks.iter().map(|disk| (disk.used, disk.total));
    let shared = record.shared_storage.iter().map(|storage| (storage.used, storage.total));
    Vec::from_iter(disks.chain(shared).chain([record.local_storage]))
}

/// Returns whether the load in a node's metadata has changed beyond its deadband.
pub fn has_load_changed(before: &NodeMeta, now: &NodeMeta) -> bool {
    has_figure_changed(&usage_figures(before), &usage_figures(now), Figure::Load)
}

/// Returns whether the memory in use in a node's metadata has changed beyond its deadband.
pub fn has_memory_changed(before: &NodeMeta, now: &NodeMeta) -> bool {
    has_figure_changed(&usage_figures(before), &usage_figures(now), Figure::MemoryUsed)
}

fn usage_figures(meta: &NodeMeta) -> Figures {
    let mut figures = Figures::default();
    figures[Figure::Load] = meta.load1;
    figures[Figure::Cpus] = meta.cpus.map(f64::from);
    figures[Figure::MemoryUsed] = meta.mem_used_bytes.map(|bytes| bytes as f64);
    figures[Figure::MemoryTotal] = meta.mem_total_bytes.map(|bytes| bytes as f64);
    figures
}

fn have_figures_changed(before: &Figures, now: &Figures) -> bool {
    Figure::ALL.iter().any(|&figure| has_figure_changed(before, now, figure))
}

fn has_figure_changed(before: &Figures, now: &Figures, figure: Figure) -> bool {
    match (before[figure], now[figure]) {
        (Some(old), Some(new)) => (old - new).abs() > deadband(now, figure),
        (old, new) => old.is_some() != new.is_some(),
    }
}

fn deadband(now: &Figures, figure: Figure) -> f64 {
    use Figure::{Cpus, DiskRead, DiskWrite, Load, MemoryTotal, NetIn, NetOut};
    match figure {
        Cpus => 0.0,
        Load => (LOAD_PER_CPU * now[Cpus].unwrap_or_default()).max(1.0),
        NetIn | NetOut | DiskRead | DiskWrite => {
            (RATE * now[figure].unwrap_or_default()).max(RATE_MIN)
        }
        _ if figure.is_share() => SHARE,
        _ => SPACE * now[MemoryTotal].unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_beyond_the_deadband_counts() {
        for (figure, base, small, large) in [
            (Figure::Cpu, 0.02, 0.1, 0.15),
            (Figure::Cpus, 8.0, 8.0, 9.0),
            (Figure::Load, 2.0, 1.1, 0.9),
            (Figure::MemoryUsed, 10e9, 11e9, 13e9),
            (Figure::NetIn, 1e3, 9e5, 2e6),
            (Figure::DiskWrite, 1e8, 1.2e8, 2e8),
        ] {
            let record = |value| {
                let mut record = Record::default();
                (record.figures[Figure::MemoryTotal], record.figures[figure]) =
                    (Some(100e9), value);
                record
            };
            let changes = [Some(small), Some(large), None]
                .map(|value| has_record_changed(&record(Some(base)), &record(value)));
            assert_eq!(changes, [false, true, true], "{figure:?}");
        }
        assert!(has_record_changed(
            &Record::default(),
            &Record { boot_s: 60, ..Record::default() }
        ));
        let storage = |local_storage| Record { local_storage, ..Record::default() };
        let changes = [(51, 100), (53, 100), (50, 200)]
            .map(|usage| has_record_changed(&storage((50, 100)), &storage(usage)));
        assert_eq!(changes, [false, true, true]);
    }
}
