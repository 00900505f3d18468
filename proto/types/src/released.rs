//! Recognizes what the releases 0.1 to 0.3 say only in words or by their version number.
//!
//! No other module may decide by the text of one of peerage's messages, or by a version. The texts
//! here are copies of what those releases send, and stay as they are when a message is reworded.
//!
//! Where a released type or stored record has no field for a value, current nodes still put it in
//! the text. The writer of such a format is here too, next to its parser, and neither may change.

use std::fmt::Display;

/// Returns where a helper's error begins to quote a command. The released response is only text, so
/// every helper must keep these words.
pub fn command_output_start(message: &str) -> Option<usize> {
    [r" failed (", r", and was ended"].into_iter().filter_map(|marker| message.find(marker)).min()
}

/// Separates the problems that one error lists.
pub const PROBLEM_SEPARATOR: &str = "; ";

/// Returns how an error about the document at `path` begins.
pub fn document_prefix(path: &str) -> String {
    format!("{path}: ")
}

/// Splits off the first word, where a message names the field or the document that it is about.
pub fn split_subject(message: &str) -> Option<(&str, &str)> {
    message.split_once(' ')
}

/// Lists the paths of settings in a notice, so that [`paths_in`] finds them.
pub fn list_paths<'p>(paths: impl Iterator<Item = &'p str>) -> String {
    Vec::from_iter(paths).join(", ")
}

/// Returns the words of a notice that may be the path of a setting.
pub fn paths_in(message: &str) -> impl Iterator<Item = &str> {
    message.split([' ', ',', ':', '`']).filter(|word| word.contains('/'))
}

/// Returns whether a hint quotes a command or a flag. The released `ApiError` has one hint for both
/// the CLI and the web UI.
pub fn is_command_line_hint(hint: &str) -> bool {
    hint.contains(r"`peerage ") || hint.contains("--")
}

/// Formats a warning as a line of a task's output, which is stored as text.
pub fn warning_line(warning: &str) -> String {
    format!("warning: {warning}")
}

/// Returns the warnings in a task's output, without their prefix.
pub fn warnings_in(output: &str) -> Vec<String> {
    let prefix = warning_line("");
    let warnings = output.lines().filter_map(|line| line.strip_prefix(&prefix));
    warnings.map(|warning| warning.trim().to_owned()).collect()
}

/// Formats the network path of a member that is reached through `relay`.
pub fn relayed_path(relay: impl Display) -> String {
    format!("via {relay}")
}

/// Returns the relay in a member's network path, if it has one.
pub fn relay_in(path: &str) -> Option<&str> {
    path.strip_prefix(&relayed_path(""))
}

/// Formats the label of a user whose request `node` has forwarded.
pub fn forwarded_label(user: impl Display, node: impl Display) -> String {
    format!("{user} via {node}")
}

/// Splits a [`forwarded_label`] into the user and the node.
pub fn split_forwarded_label(label: &str) -> Option<(&str, &str)> {
    label.rsplit_once(&forwarded_label("", ""))
}

/// The stored reason for the maintenance of a node that was shut down through peerage.
pub const SHUTDOWN_REASON: &str = "shut down through peerage";

/// The stored reason for the maintenance of a node during any other rollout.
pub const ROLLOUT_REASON: &str = "rollout in progress";

/// Returns whether a rollout, and not a user, has put a node in maintenance.
pub fn is_rollout_reason(reason: &str) -> bool {
    [ROLLOUT_REASON, SHUTDOWN_REASON].contains(&reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn document_prefix_is_the_subject_of_its_message() {
        let message = document_prefix("storage/nas") + "is full";
        assert_eq!(split_subject(&message), Some(("storage/nas:", "is full")));
    }

    #[test]
    fn hints_with_a_command_or_a_flag_are_for_the_command_line() {
        assert!(is_command_line_hint("run `peerage status`"));
        assert!(is_command_line_hint("pass --force"));
        assert!(!is_command_line_hint("upgrade peerage on pve-2"));
    }

    #[test]
    fn stored_and_new_warnings_are_found() {
        let output = format!("warning: stored\nno warning: here\n{}", warning_line("new"));
        assert_eq!(warnings_in(&output), ["stored", "new"]);
    }

    #[test]
    fn relayed_path_round_trips_in_the_released_format() {
        let path = relayed_path("pve-2");
        assert_eq!(path, "via pve-2");
        assert_eq!(relay_in(&path), Some("pve-2"));
        assert_eq!(relay_in("direct"), None);
    }

    #[test]
    fn forwarded_label_round_trips_in_the_released_format() {
        let label = forwarded_label("ada", "pve-3");
        assert_eq!(label, "ada via pve-3");
        assert_eq!(split_forwarded_label(&label), Some(("ada", "pve-3")));
        assert_eq!(split_forwarded_label("ada"), None);
    }

    #[test]
    fn stored_reasons_of_rollouts_are_recognized() {
        assert!(is_rollout_reason("rollout in progress"));
        assert!(is_rollout_reason("shut down through peerage"));
        assert!(!is_rollout_reason("new disks"));
    }

    #[test]
    fn listed_paths_are_found_again() {
        let paths = ["storage/nas", "network/lan"];
        let message = format!("not applied: {}: failed", list_paths(paths.into_iter()));
        assert_eq!(Vec::from_iter(paths_in(&message)), paths);
    }
}
