//! The parts of a message that other code redacts, relabels or links.
//!
//! The released types carry these parts only inside their text, so the formats must not change.
//! None of them depends on the wording.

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_paths_are_found_again() {
        let paths = ["storage/nas", "network/lan"];
        let message = format!("not applied: {}: failed", list_paths(paths.into_iter()));
        assert_eq!(Vec::from_iter(paths_in(&message)), paths);
    }
}
