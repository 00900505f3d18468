//! Finds out why the path of a permission matches nothing. A Deny with such a path protects nothing.

use peerage_inventory::{Engine, is_uuid};
use peerage_settings::SECTIONS;
use strsim::damerau_levenshtein;

/// A path is suggested if it takes at most this many edits.
const TYPOS_MAX: usize = 2;

/// What exists, as far as the caller may know.
pub trait KnownObjects {
    /// Returns whether a document is at or below this settings path, or `None` if that is hidden.
    fn has_document(&self, path: &str) -> Option<bool>;

    /// Returns the paths of the documents that the caller may read.
    fn documents(&self) -> impl Iterator<Item = &str>;

    /// Returns whether this guest is known.
    fn has_guest(&self, node: &str, engine: &str, key: &str) -> bool;

    /// Returns the engine and the key of the guest with this key or name, if it is known.
    fn find_guest(&self, node: &str, name: &str) -> Option<(Engine, &str)>;
}

/// Returns a warning if a permission on `path`, with names in it, applies to nothing.
pub fn unmatched_path_warning(
    path: &str,
    propagates: bool,
    known: &impl KnownObjects,
) -> Option<String> {
    match Vec::from_iter(path.split('/').skip(1))[..] {
        ["nodes", node, "guests", name] if !is_engine(name) => {
            let likely = match (known.find_guest(node, name), closest_engine(name)) {
                (Some((engine, key)), _) => format!("/nodes/{node}/guests/{engine}/{key}"),
                (None, Some(engine)) => format!("/nodes/{node}/guests/{engine}"),
                (None, None) => format!("/nodes/{node}/guests/ENGINE/{name}"),
            };
            Some(suggestion(path, &likely))
        }
        ["nodes", node, "guests", engine, name] => {
            let (likely_engine, key) = match known.find_guest(node, name) {
                Some((engine, key)) => (engine.as_str(), key),
                None if engine == Engine::Pve.as_str() && name.parse::<u32>().is_err() => {
                    (engine, "VMID")
                }
                None if engine == Engine::Libvirt.as_str() && !is_uuid(name) => (engine, "UUID"),
                None => (closest_engine(engine).unwrap_or("ENGINE"), name),
            };
            if (likely_engine, key) == (engine, name) || known.has_guest(node, engine, name) {
                return None;
            }
            Some(suggestion(path, &format!("/nodes/{node}/guests/{likely_engine}/{key}")))
        }
        ["nodes", node, "guests", engine, key, _, ..] => {
            Some(suggestion(path, &format!("/nodes/{node}/guests/{engine}/{key}")))
        }
        // These paths only have objects below them.
        ["nodes" | "settings"]
        | ["nodes", _, "guests"]
        | ["nodes", _, "guests", _]
        | ["access", "users"] => (!propagates).then(|| not_propagated(path)),
        ["settings", _, ..] => document_warning(path, "/settings/", propagates, known),
        ["certs", _, ..] => document_warning(path, "/", propagates, known),
        _ => None,
    }
}

/// Returns the warning for a `path` that consists of `prefix` and a path in the settings.
fn document_warning(
    path: &str,
    prefix: &str,
    propagates: bool,
    known: &impl KnownObjects,
) -> Option<String> {
    let document = &path[prefix.len()..];
    let is_section =
        SECTIONS.iter().any(|section| up_to_depth_of(section.name, document) == document);
    if is_section || known.has_document(document) == Some(true) {
        let is_document = known.documents().any(|other| other == document)
            || SECTIONS.iter().any(|section| section.name == document && section.id.is_none());
        return (!propagates && !is_document).then(|| not_propagated(path));
    }

    let existing = SECTIONS.iter().map(|section| section.name).chain(known.documents());
    match closest(document, existing.map(|other| up_to_depth_of(other, document))) {
        Some(likely) => Some(suggestion(path, &format!("{prefix}{likely}"))),
        // There is no warning if the caller may not know whether the document exists.
        None => known.has_document(document).map(|_| format!("{path} matches nothing yet")),
    }
}

fn suggestion(path: &str, likely: &str) -> String {
    format!("{path} matches nothing: did you mean {likely}?")
}

fn is_engine(name: &str) -> bool {
    Engine::ALL.iter().any(|engine| engine.as_str() == name)
}

fn closest_engine(name: &str) -> Option<&'static str> {
    closest(name, Engine::ALL.iter().map(|engine| engine.as_str()))
}

fn not_propagated(path: &str) -> String {
    format!(
        "{path} matches nothing, because the permission is not propagated to the paths below it"
    )
}

/// Returns whether `path` is wrong whatever is created later: it has a misspelled engine or section,
/// or a form that no object has.
pub fn is_mistyped_path(path: &str, propagates: bool) -> bool {
    unmatched_path_warning(path, propagates, &NothingKnown).is_some()
}

struct NothingKnown;

impl KnownObjects for NothingKnown {
    fn has_document(&self, _: &str) -> Option<bool> {
        None
    }

    fn documents(&self) -> impl Iterator<Item = &str> {
        std::iter::empty()
    }

    fn has_guest(&self, _: &str, _: &str, _: &str) -> bool {
        false
    }

    fn find_guest(&self, _: &str, _: &str) -> Option<(Engine, &str)> {
        None
    }
}

/// Cuts `path` to as many segments as `other` has.
fn up_to_depth_of<'p>(path: &'p str, other: &str) -> &'p str {
    path.match_indices('/').nth(other.matches('/').count()).map_or(path, |(at, _)| &path[..at])
}

/// Returns the most similar candidate, ignoring case, if at most [`TYPOS_MAX`] edits are needed and
/// they change less than half of `name`.
fn closest<'c>(name: &str, candidates: impl Iterator<Item = &'c str>) -> Option<&'c str> {
    let similar = candidates.filter(|candidate| candidate.len().abs_diff(name.len()) <= TYPOS_MAX);
    let (distance, closest) = similar
        .map(|candidate| {
            (damerau_levenshtein(&name.to_lowercase(), &candidate.to_lowercase()), candidate)
        })
        .min()?;
    (distance <= TYPOS_MAX && 2 * distance < name.len()).then_some(closest)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Known;

    impl KnownObjects for Known {
        fn has_document(&self, path: &str) -> Option<bool> {
            (path != "vault")
                .then(|| self.documents().any(|document| up_to_depth_of(document, path) == path))
        }

        fn documents(&self) -> impl Iterator<Item = &str> {
            ["app/shop/db", "certs/shop", "storage/nas1"].into_iter()
        }

        fn has_guest(&self, _: &str, _: &str, _: &str) -> bool {
            false
        }

        fn find_guest(&self, _: &str, name: &str) -> Option<(Engine, &str)> {
            match name {
                "nginx" => Some((Engine::Docker, "nginx")),
                "mail" | "101" => Some((Engine::Pve, "101")),
                _ => None,
            }
        }
    }

    #[test]
    fn path_that_matches_nothing_gets_the_likely_one() {
        for (path, expected) in [
            ("/nodes/a/guests/nginx", "/nodes/a/guests/docker/nginx?"),
            ("/nodes/a/guests/db", "/nodes/a/guests/ENGINE/db?"),
            ("/nodes/a/guests/libvrit/db", "/nodes/a/guests/libvirt/db?"),
            ("/nodes/a/guests/pve/100/console", "/nodes/a/guests/pve/100?"),
            ("/settings/storge", "/settings/storage?"),
            ("/settings/storage/NAS1", "/settings/storage/nas1?"),
            ("/nodes/a/guests/dokcer", "/guests/docker?"),
            ("/nodes/a/guests/pve/mail", "/pve/101?"),
            ("/nodes/a/guests/lxc/101", "/pve/101?"),
            ("/nodes/a/guests/pve/web", "/pve/VMID?"),
            ("/nodes/a/guests/libvirt/wbe", "/libvirt/UUID?"),
            ("/settings/storage/nas", "/settings/storage/nas1?"),
            ("/certs/shpo", "/certs/shop?"),
            ("/settings/planned", "nothing yet"),
        ] {
            let warning = unmatched_path_warning(path, true, &Known);
            assert!(
                warning.as_ref().is_some_and(|warning| warning.ends_with(expected)),
                "{path}: {warning:?}"
            );
        }
        let paths = [
            "/nodes/a/guests",
            "/settings/storage",
            "/settings/app",
            "/settings/options",
            "/certs/shop",
        ];
        assert_eq!(
            paths.map(|path| unmatched_path_warning(path, false, &Known).is_some()),
            [true, true, true, false, false]
        );
        for path in [
            "/",
            "/nodes/a/guests/pve",
            "/nodes/a/guests/libvirt/304c7f8d-7143-4be7-a93c-9d419bb97179",
            "/settings/acme",
            "/settings/app/shop",
            "/settings/vault",
            "/certs",
        ] {
            assert_eq!(unmatched_path_warning(path, true, &Known), None, "{path}");
        }
    }
}
