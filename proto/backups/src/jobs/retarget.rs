//! Makes the filters of backup jobs follow a node to a new name or a new ID.

use peerage_crdt::{Edit, Path, Replica};

use super::BackupJob;

/// Maximum length of a filter for nodes or guests, in bytes.
pub const FILTER_BYTES_MAX: usize = 1024;

/// Returns the edits that make the backup jobs select a node by `new` in place of `old`. Both are
/// names, or both are IDs.
pub fn retarget_edits(replica: &Replica, old: &str, new: &str) -> Vec<(Path, Edit)> {
    let mut edits = Vec::new();
    for (id, job) in BackupJob::all(replica) {
        let changed = retarget_job(job.clone(), old, new);
        if changed != job {
            edits.push(changed.edit(&id));
        }
    }
    edits
}

/// Returns the job with `node:new` in place of `node:old` in its filters.
pub fn retarget_job(mut job: BackupJob, old: &str, new: &str) -> BackupJob {
    for node in job.nodes.iter_mut().filter(|node| node.to_string() == old) {
        *node = new.parse().unwrap_or(*node);
    }
    BackupJob {
        target: retarget_filter(&job.target, old, new),
        exclude: retarget_filter(&job.exclude, old, new),
        ..job
    }
}

/// Leaves the filter unchanged if it would get too long, because it would then select nothing.
fn retarget_filter(filter: &str, old: &str, new: &str) -> String {
    let mut is_changed = false;
    let mut terms = Vec::new();
    for term in filter.split_whitespace() {
        let node_term = term.split_once(':').filter(|(key, _)| key.eq_ignore_ascii_case("node"));
        let Some((key, values)) = node_term else {
            terms.push(term.to_owned());
            continue;
        };
        let mut values: Vec<&str> = values.split(',').collect();
        for value in &mut values {
            if value.eq_ignore_ascii_case(old) && !value.eq_ignore_ascii_case(new) {
                *value = new;
                is_changed = true;
            }
        }
        terms.push(format!("{key}:{}", values.join(",")));
    }

    let changed = terms.join(" ");
    if is_changed && changed.len() <= FILTER_BYTES_MAX { changed } else { filter.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_values_of_node_terms_are_replaced() {
        for (filter, expected) in [
            ("node:pve-2", "node:web"),
            ("tag:prod NODE:pve-1,PVE-2,pve-20", "tag:prod NODE:pve-1,web,pve-20"),
            ("name:pve-2  node-tag:pve-2 node:pve-*", "name:pve-2  node-tag:pve-2 node:pve-*"),
            ("all", "all"),
            ("", ""),
        ] {
            assert_eq!(retarget_filter(filter, "pve-2", "web"), expected);
        }
    }

    #[test]
    fn filter_does_not_grow_beyond_its_limit() {
        let filter = format!("node:a,{}", "b".repeat(FILTER_BYTES_MAX - 7));
        assert_eq!(retarget_filter(&filter, "a", "aa"), filter);
    }
}
