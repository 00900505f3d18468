//! Checks after the faults have ended: all members converge on the state that was written.

use std::collections::BTreeSet;

use peerage_cluster::roster::{MembershipState, is_same_name};
use peerage_crdt::{Document, Dot, Field, Path, Replica};

use super::{Simulation, operators};
use crate::sim::host::HostState;
use crate::sim::invariant::{Invariant, InvariantViolation, ensure_invariant};
use crate::sim::network::HostId;
use crate::sim::process::Process;
use crate::sim::reference::VisibleDocument;

/// Checks all invariants of a simulation that has become idle.
///
/// # Errors
/// The first invariant that is violated.
pub(super) fn check_final_invariants(sim: &Simulation) -> Result<(), InvariantViolation> {
    let members = largest_member_group(sim);
    let known_dots = check_replicated(sim, &members)?;
    for (id, process) in &members {
        check_removals(sim, *id, process)?;
        check_unique_names(*id, process)?;
        check_matches_reference(sim, *id, process, &known_dots)?;
        check_history_evicted(*id, process)?;
    }
    Ok(())
}

/// Returns the largest group of running members that have each other in their rosters.
///
/// This excludes removed nodes. It also excludes a node whose admission never reached the other
/// members, either because the only disk that held the admission was lost, or because the admitting
/// node had itself been removed.
fn largest_member_group(sim: &Simulation) -> Vec<(HostId, &Process)> {
    let running = sim.host_ids().filter_map(|id| Some((id, sim.hosts[id.0].member_process()?)));
    let mut rest: Vec<(HostId, &Process)> = running.collect();
    let knows = |a: &Process, b: HostId| a.roster().is_current(&sim.hosts[b.0].node_id());
    let mut largest: Vec<(HostId, &Process)> = Vec::new();
    while let Some(first) = rest.pop() {
        let mut group = vec![first];
        let mut next = 0;
        while let Some((id, process)) = group.get(next).copied() {
            let mutual =
                |(other, its): &(HostId, &Process)| knows(process, *other) && knows(its, id);
            let (met, others) = rest.into_iter().partition(mutual);
            rest = others;
            group.extend::<Vec<_>>(met);
            next += 1;
        }
        if group.len() > largest.len() {
            largest = group;
        }
    }
    largest.sort_by_key(|(id, _)| *id);
    largest
}

/// Checks that every member has each change that any member has, and returns those changes.
fn check_replicated(
    sim: &Simulation,
    members: &[(HostId, &Process)],
) -> Result<BTreeSet<Dot>, InvariantViolation> {
    let mut known_dots = BTreeSet::new();
    for (dot, entry) in sim.ledger.entries() {
        let (holding, mut lacking): (Vec<HostId>, Vec<HostId>) =
            members.iter().map(|(id, _)| *id).partition(|id| sim.hosts[id.0].disk.contains(dot));
        lacking.retain(|id| !sim.hosts[id.0].disk.is_writer_closed(dot));
        if holding.is_empty() {
            continue;
        }
        known_dots.insert(*dot);
        let promise = match sim.hosts[entry.writer.0].state {
            HostState::Destroyed => Invariant::Equality,
            _ => Invariant::AcknowledgedMeansKept,
        };
        ensure_invariant(promise, lacking.is_empty(), || {
            let names =
                |ids: &[HostId]| ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
            format!("{:?} is on {}, not on {}", entry.change, names(&holding), names(&lacking))
        })?;
    }
    Ok(known_dots)
}

fn check_matches_reference(
    sim: &Simulation,
    id: HostId,
    process: &Process,
    known_dots: &BTreeSet<Dot>,
) -> Result<(), InvariantViolation> {
    let host = &sim.hosts[id.0];
    let stored = host.stored_replica(sim.time_ms, sim.limits.clone());
    let paths: BTreeSet<&Path> = sim.ledger.entries().map(|(_, e)| &e.change.path).collect();
    for path in paths {
        let expected = VisibleDocument::from_reference_model(&sim.ledger, known_dots, path);
        let shown = |replica: &Replica| {
            replica.document(path).map(VisibleDocument::from_document).unwrap_or_default()
        };
        let found = shown(process.replica());
        ensure_invariant(Invariant::AlwaysWritable, found == expected, || {
            format!("{id} shows {path} as\n  {found:?}\nand what was written is\n  {expected:?}")
        })?;
        let found = shown(&stored);
        ensure_invariant(Invariant::AcknowledgedMeansKept, found == expected, || {
            format!("started again, {id} shows {path} as\n  {found:?}\nnot as\n  {expected:?}")
        })?;
    }
    Ok(())
}

/// Checks that history is evicted whenever the settings exceed their quota. Changes that arrived
/// out of order are exempt, because the version vector does not cover them yet, and after eviction
/// a duplicate would be taken for a new change.
fn check_history_evicted(id: HostId, process: &Process) -> Result<(), InvariantViolation> {
    let replica = process.replica();
    let (counted, found) = (replica.count(), replica.documents("").count());
    ensure_invariant(Invariant::AlwaysWritable, counted == found, || {
        format!("{id} counts {counted} settings, and shows {found}")
    })?;
    let room = replica.usage();
    let paths = operators::PATHS.iter().filter_map(|path| replica.document(&path.parse().ok()?));
    let history = paths.flat_map(Document::history).filter(|(_, stands)| !stands);
    let is_seen =
        |dot: &Dot| replica.vector().covers(dot) || replica.gc_watermark().has_closed(&dot.writer);
    let kept = history.filter(|(change, _)| is_seen(&change.dot)).count();
    ensure_invariant(
        Invariant::AlwaysWritable,
        kept == 0 || room.settings.total() <= room.limit,
        || format!("{id} keeps {kept} history changes beyond its quota: {room:?}"),
    )
}

/// Returns a lower and an upper bound on the bytes of live changes in `replica`, computed by brute
/// force. The lower bound counts the changes that have a visible value, less their superseded
/// values. The upper bound counts all changes that are not fully superseded.
pub(super) fn live_bytes_bounds(replica: &Replica) -> (usize, usize) {
    let (mut shows, mut stands) = (0, 0);
    for path in operators::PATHS {
        let path: Path = path.parse().expect("the paths are well-formed");
        let Some(document) = replica.document(&path) else { continue };
        for (change, holds) in document.history() {
            let shown = document.fields().any(|(_, _, shown)| shown.dot == change.dot);
            let stands_in = |field: &Field| {
                document.siblings(field.as_str()).any(|sibling| sibling.dot == change.dot)
            };
            let superseded = change.set.keys().filter(|field| !stands_in(field));
            let idle: usize = superseded.map(|field| change.omittable_bytes(field)).sum();
            shows += if shown { change.size_bytes() - idle } else { 0 };
            stands += if holds { change.size_bytes() } else { 0 };
        }
    }
    (shows, stands)
}

/// Checks two things about the removals that `process` knows of: its roster reflects every removal
/// on its disk, and no removed node that could have learned of its removal from it still acts as a
/// member.
fn check_removals(
    sim: &Simulation,
    id: HostId,
    process: &Process,
) -> Result<(), InvariantViolation> {
    let removed =
        process.roster().all().filter(|m| matches!(m.standing, MembershipState::Removed(_)));
    let removed: BTreeSet<_> = removed.map(|m| m.id).collect();
    let own = sim.hosts[id.0].node_id();
    for host in sim.host_ids().filter(|h| removed.contains(&sim.hosts[h.0].node_id())) {
        let goes_on = sim.hosts[host.0].member_process().is_some_and(|p| p.peers().contains(&own));
        ensure_invariant(Invariant::RemovedStaysRemoved, !goes_on, || {
            format!("{id} knows that {host} was removed, and {host} goes on as a member")
        })?;
    }
    for (dot, entry) in sim.ledger.entries() {
        let removal = entry.change.path.as_str().starts_with("@member/")
            && entry.change.set.contains_key("removed");
        if removal && sim.hosts[id.0].disk.contains(dot) {
            let node = entry.change.path.as_str().trim_start_matches("@member/").parse().ok();
            let out = node.is_some_and(|node| removed.contains(&node));
            ensure_invariant(Invariant::RemovedStaysRemoved, out, || {
                format!("{id} holds {:?}, and its roster does not", entry.change)
            })?;
        }
    }
    Ok(())
}

fn check_unique_names(id: HostId, process: &Process) -> Result<(), InvariantViolation> {
    let mut taken = BTreeSet::new();
    for member in process.roster().current() {
        ensure_invariant(
            Invariant::NamesAreUnique,
            taken.insert(member.name.to_ascii_lowercase()),
            || format!("{id} shows two members as {}", member.name),
        )?;
        let mut claims =
            process.roster().current().filter(|m| is_same_name(&m.given_name, &member.given_name));
        let earlier = claims.any(|m| (m.claim, m.id) < (member.claim, member.id));
        ensure_invariant(
            Invariant::NamesAreUnique,
            earlier != (member.name == member.given_name),
            || format!("{id} shows {} as {}", member.given_name, member.name),
        )?;
    }
    Ok(())
}
