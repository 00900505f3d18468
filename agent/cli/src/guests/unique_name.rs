//! Finds a guest that is named without its node.

use std::time::Duration;

use peerage_api::cluster::members::MemberState;
use peerage_api::guests::vms::VmId;
use peerage_api::guests::{Branch, Engine, EngineStatus, GetTree, Guest, GuestName, Health};
use peerage_api::target::Target;
use peerage_api::{ApiError, ErrorCode};
use tokio::time::{Instant, sleep};

use crate::Client;

/// Maximum number of guests or nodes that an error names.
const LISTED_MAX: usize = 10;

/// How long the lists of nodes that are online are waited for, and how often they are asked for.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const FETCH_INTERVAL: Duration = Duration::from_millis(500);

/// What a command would do to a guest that the user did not mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Risk {
    /// It would show or start it.
    Harmless,
    /// It would interrupt or change it. The name must be known to be unique, so all nodes that the
    /// user can see must answer.
    Destructive,
}

/// Which guests hide others of the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Preference {
    None,
    /// The VMs of libvirt, and the containers that peerage has created.
    Manageable,
}

impl Preference {
    /// Drops the matches of `name` that a preferred one hides. An imported guest never hides the
    /// original whose VMID the user has typed.
    pub(super) fn narrow(self, name: Option<&GuestName>, matches: &mut Vec<&Guest>) {
        let is_vmid_of_original = name.is_some_and(|name| {
            matches.iter().any(|guest| guest.engine == Engine::Pve && guest.id == name.name)
        });
        if self == Self::Manageable
            && !is_vmid_of_original
            && matches.iter().any(|guest| guest.is_manageable())
        {
            matches.retain(|guest| guest.is_manageable());
        }
    }
}

/// Returns whether a word is `NAME` or `ENGINE:NAME`, and so neither `NODE/NAME` nor a filter. A name
/// can contain any character but a slash.
pub(super) fn is_bare_name(word: &str) -> bool {
    let has_filter_key = word.split_once(':').is_some_and(|(key, _)| Target::is_guest_key(key));
    !word.is_empty() && !word.contains('/') && !has_filter_key
}

/// Returns the only guest with this name, VMID or ID among those that the user may see.
pub(super) async fn find_unique(
    text: &str,
    preferred: Preference,
    risk: Risk,
    client: &Client,
) -> Result<Guest, ApiError> {
    // The node is a placeholder, which matching ignores.
    let name: GuestName = format!("*/{text}").parse()?;
    let key = if name.name.parse::<VmId>().is_ok() { "id" } else { "name" };
    // The filter only shortens the response. Its separators become wildcards.
    let pattern = name.name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "*");
    // What looks like an engine can be the start of the name.
    let start = if name.engine.is_some() { "*" } else { "" };
    // No filter matches both names and IDs.
    let is_ambiguous = key == "name" && name.may_be_id();
    let target = if is_ambiguous { String::new() } else { format!("{key}:{start}{pattern}") };
    let request = GetTree { target, bare: false };

    // In a large cluster, a node needs several seconds to fetch the lists of all others.
    let deadline = Instant::now() + FETCH_TIMEOUT;
    let mut tree = client.call(&request).await?;
    while tree.iter().any(is_awaited) && Instant::now() < deadline {
        sleep(FETCH_INTERVAL).await;
        tree = client.call(&request).await?;
    }
    choose(text, Some(&name), preferred, risk, &tree)
}

/// Returns whether the node is online, but its list of guests has not arrived yet.
fn is_awaited(branch: &Branch) -> bool {
    branch.state == MemberState::Alive && !is_current(branch)
}

/// Returns whether `old` is from the last known list of a node, and has moved to another since.
fn has_moved(old: &Guest, guests: &[Guest]) -> bool {
    old.is_manageable()
        && old.age_s.is_some()
        && guests.iter().any(|guest| guest.id == old.id && guest.age_s.is_none())
}

/// Picks the only match of `name`, or without one, the only guest in the result of a filter. A node
/// whose list is missing or outdated may have another one.
pub(super) fn choose(
    text: &str,
    name: Option<&GuestName>,
    preferred: Preference,
    risk: Risk,
    tree: &[Branch],
) -> Result<Guest, ApiError> {
    let guests: Vec<Guest> = tree.iter().flat_map(|branch| branch.guests.clone()).collect();
    let mut matches = match name {
        Some(name) => name.find_matches(&guests),
        None => Vec::from_iter(&guests),
    };
    preferred.narrow(name, &mut matches);
    matches.retain(|guest| !has_moved(guest, &guests));

    let mut silent_nodes = Vec::new();
    for branch in tree {
        let has_match = matches.iter().any(|guest| guest.node_id == branch.id);
        let may_be_incomplete = !is_current(branch) || branch.engines.iter().any(may_hide_guests);
        if !has_match && may_be_incomplete {
            silent_nodes.push(branch.name.clone());
        }
    }
    let silent = join_some(&silent_nodes, ", ");

    match matches[..] {
        [guest] if risk == Risk::Harmless || silent_nodes.is_empty() => Ok(guest.clone()),
        [guest] => {
            let message = match name {
                Some(_) => format!(
                    "another guest may be named {text}, because there is no answer from {silent}"
                ),
                None => format!(
                    "another guest may match {text}, because there is no answer from {silent}"
                ),
            };
            let hint = format!("name its node, as in {}/{}", guest.node, guest.name);
            Err(ApiError::new(ErrorCode::Refused, message).hint(hint))
        }
        [] => {
            let message = match name {
                Some(_) => {
                    format!("the guest {text} does not exist, or you have no permission to view it")
                }
                None => format!("no guest matches {text}"),
            };
            let hint = if silent_nodes.is_empty() {
                "`peerage guest list` lists the guests".to_owned()
            } else {
                format!("there is no answer from {silent}, where it may be")
            };
            Err(ApiError::new(ErrorCode::NotFound, message).hint(hint))
        }
        _ => {
            let names: Vec<String> =
                matches.iter().map(|guest| distinct_name(guest, &matches)).collect();
            let count = matches.len();
            let names = join_some(&names, " or ");
            let message = format!("{text} matches {count} guests: use {names}");
            Err(ApiError::new(ErrorCode::BadRequest, message))
        }
    }
}

/// Returns whether the node's list of guests is up to date. Only an outdated list has an age.
fn is_current(branch: &Branch) -> bool {
    branch.known && branch.age_s.is_none()
}

fn may_hide_guests(status: &EngineStatus) -> bool {
    match status.health {
        Health::Hung | Health::Failed => true,
        Health::Denied => status.running.is_some_and(|count| count > 0),
        Health::Ok | Health::Slow | Health::Absent => false,
    }
}

/// Returns the shortest name that selects only this guest among the `matches`.
fn distinct_name(guest: &Guest, matches: &[&Guest]) -> String {
    if matches.iter().filter(|other| other.node_id == guest.node_id).count() == 1 {
        format!("{}/{}", guest.node, guest.name)
    } else {
        format!("{}/{}:{}", guest.node, guest.engine, guest.key)
    }
}

/// Joins the first [`LISTED_MAX`] names, and counts the rest.
pub(super) fn join_some(names: &[String], separator: &str) -> String {
    match names.split_at_checked(LISTED_MAX) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} (and {} more)", first.join(separator), rest.len())
        }
        _ => names.join(separator),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn branch(name: &str, engine_health: &str, guests: Value) -> Branch {
        let engines = json!([{"engine": "libvirt", "health": engine_health}]);
        let branch = json!({
            "name": name, "id": name, "state": "alive", "tags": [], "known": true,
            "engines": engines, "guests": guests,
        });
        from_value(branch).unwrap()
    }

    #[test]
    fn only_the_key_of_a_filter_keeps_a_word_from_being_a_name() {
        for name in ["Home Server", "a,b", "what?", "Win 11: test", "libvirt:tag:prod"] {
            assert!(is_bare_name(name), "{name}");
        }
        for word in ["tag:prod", "POOL:dev", "pve-1/web", ""] {
            assert!(!is_bare_name(word), "{word}");
        }
    }

    #[test]
    fn vmid_of_an_original_and_its_imported_copy_is_ambiguous() {
        let copy = json!({
            "node": "a", "node_id": "a", "name": "web", "engine": "libvirt", "vmid": 100,
            "id": "941dfe6d-39f0-4a8e-a923-d6e8034f952f", "key": "941dfe6d-39f0-4a8e-a923-d6e8034f952f",
            "kind": "vm", "state": "stopped", "engine_state": "stopped", "addresses": [],
            "macs": [], "tags": [], "node_tags": [], "engine_health": "ok",
        });
        let mut original = copy.clone();
        for (field, value) in [("engine", "pve"), ("id", "100"), ("key", "100")] {
            original[field] = json!(value);
        }
        original["vmid"] = Value::Null;
        let tree = [branch("a", "ok", json!([copy, original]))];
        let find = |text: &str| {
            let name = format!("*/{text}").parse().unwrap();
            choose(text, Some(&name), Preference::Manageable, Risk::Destructive, &tree)
        };

        assert_eq!(find("100").unwrap_err().code, ErrorCode::BadRequest);
        assert_eq!(find("libvirt:100").unwrap().engine, Engine::Libvirt);
        assert_eq!(find("web").unwrap().engine, Engine::Libvirt);
    }

    #[test]
    fn engine_that_hangs_on_another_node_may_have_the_same_name() {
        let web = json!({
            "node": "a", "node_id": "a", "name": "web", "engine": "libvirt", "id": "1", "key": "1",
            "kind": "vm", "state": "running", "engine_state": "running", "addresses": [],
            "macs": [], "tags": [], "node_tags": [], "engine_health": "ok",
        });
        let finds = |health: &str, risk: Risk| {
            let tree = [branch("a", "ok", json!([web])), branch("b", health, json!([]))];
            let by_name =
                choose("web", Some(&"*/web".parse().unwrap()), Preference::None, risk, &tree);
            let by_filter = choose("name:web", None, Preference::None, risk, &tree);
            assert_eq!(by_name.is_ok(), by_filter.is_ok());
            by_name.is_ok()
        };
        assert!(finds("ok", Risk::Destructive));
        assert!(finds("hung", Risk::Harmless));
        assert!(!finds("hung", Risk::Destructive));
    }
}
