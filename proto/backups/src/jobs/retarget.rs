//! Makes the filters of backup jobs follow a node to a new name or a new ID, and a guest to a new name.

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

/// Returns the edits after which the jobs that select a guest by the name `old` also select it by `new`.
/// The old name stays, because a successor of the guest often takes it.
pub fn guest_rename_edits(replica: &Replica, old: &str, new: &str) -> Vec<(Path, Edit)> {
    let mut edits = Vec::new();
    for (id, job) in BackupJob::all(replica) {
        let target = add_guest_name(&job.target, old, new);
        if target != job.target {
            edits.push(BackupJob { target, ..job }.edit(&id));
        }
    }
    edits
}

fn add_guest_name(filter: &str, old: &str, new: &str) -> String {
    edit_values(filter, "name", |names| {
        let has_old = names.iter().any(|name| name.eq_ignore_ascii_case(old));
        if has_old && !names.iter().any(|name| name.eq_ignore_ascii_case(new)) {
            names.push(new);
        }
    })
}

fn retarget_filter(filter: &str, old: &str, new: &str) -> String {
    edit_values(filter, "node", |nodes| {
        for node in nodes {
            if node.eq_ignore_ascii_case(old) && !node.eq_ignore_ascii_case(new) {
                *node = new;
            }
        }
    })
}

/// Edits the values of each term with this key. Leaves the filter unchanged if it would get too long,
/// because it would then select nothing.
fn edit_values<'a>(filter: &'a str, key: &str, edit: impl Fn(&mut Vec<&'a str>)) -> String {
    let mut terms = Vec::new();
    for term in filter.split_whitespace() {
        match term.split_once(':') {
            Some((found, values)) if found.eq_ignore_ascii_case(key) => {
                let mut values = values.split(',').collect();
                edit(&mut values);
                terms.push(format!("{found}:{}", values.join(",")));
            }
            _ => terms.push(term.to_owned()),
        }
    }

    let is_changed = !filter.split_whitespace().eq(&terms);
    let changed = terms.join(" ");
    if is_changed && changed.len() <= FILTER_BYTES_MAX { changed } else { filter.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_guest_stays_selected() {
        for (filter, expected) in [
            ("name:db,Web tag:web", "name:db,Web,app tag:web"),
            ("name:web,app", "name:web,app"),
            ("name:web2  node:web", "name:web2  node:web"),
        ] {
            assert_eq!(add_guest_name(filter, "web", "app"), expected);
        }
    }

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
