//! Type-erased operation metadata, and the location of each request parameter.

use peerage_model::access::Verb;

use super::{IF_MATCH, LAST_EVENT_ID, Method, Operation};

/// The type-erased constants of an operation. Code that needs only these is compiled once instead
/// of per operation.
#[derive(Debug, Clone, Copy)]
pub struct Outline {
    /// As [`Operation::METHOD`].
    pub method: Method,
    /// As [`Operation::PATH`].
    pub path: &'static str,
    /// As [`Operation::VERB`].
    pub verb: Verb,
    /// As [`Operation::QUERY`].
    pub query: &'static [&'static str],
    /// As [`Operation::BODY_BYTES_MAX`].
    pub body_bytes_max: usize,
}

impl Outline {
    /// Returns the outline of the operation `O`.
    pub const fn of<O: Operation>() -> Self {
        Self {
            method: O::METHOD,
            path: O::PATH,
            verb: O::VERB,
            query: O::QUERY,
            body_bytes_max: O::BODY_BYTES_MAX,
        }
    }

    /// Returns the location of a field, following the rules in [`api`](super).
    pub fn place(&self, field: &str) -> Place {
        let mut named = self.path.split('/').filter_map(|s| s.strip_prefix('{')?.strip_suffix('}'));
        if named.any(|name| name.trim_start_matches('*') == field) {
            return Place::Path;
        }
        match field {
            IF_MATCH => Place::Header("If-Match"),
            LAST_EVENT_ID => Place::Header("Last-Event-ID"),
            _ if !self.method.has_body() || self.query.contains(&field) => Place::Query,
            _ => Place::Body,
        }
    }
}

/// The location of a parameter in an HTTP request (OpenAPI's `in`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// The URL's path.
    Path,
    /// The URL's query.
    Query,
    /// The header of this name.
    Header(&'static str),
    /// The JSON object in the body.
    Body,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{ListDocuments, SetFields};

    #[test]
    fn a_field_has_one_place() {
        for (field, place) in [
            ("path", Place::Path),
            ("if_match", Place::Header("If-Match")),
            ("wait", Place::Query),
            ("set", Place::Body),
        ] {
            assert_eq!(Outline::of::<SetFields>().place(field), place, "{field}");
        }
        assert_eq!(Outline::of::<ListDocuments>().place("full"), Place::Query);
    }
}
