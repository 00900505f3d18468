//! Type-erased operation metadata, and the location of each request parameter.

use super::{IF_MATCH, LAST_EVENT_ID, Method, Operation};

/// The type-erased constants of an operation. Code that needs only these is compiled once instead
/// of per operation.
#[derive(Debug, Clone, Copy)]
pub struct Outline {
    /// The HTTP method; see [`Operation::METHOD`].
    pub method: Method,
    /// The path template; see [`Operation::PATH`].
    pub path: &'static str,
    /// The fields that are always query parameters; see [`Operation::QUERY`].
    pub query: &'static [&'static str],
    /// Maximum size of the request body; see [`Operation::BODY_BYTES_MAX`].
    pub body_bytes_max: usize,
}

impl Outline {
    /// Returns the outline of the operation `O`.
    pub const fn of<O: Operation>() -> Self {
        Self {
            method: O::METHOD,
            path: O::PATH,
            query: O::QUERY,
            body_bytes_max: O::BODY_BYTES_MAX,
        }
    }

    /// Returns whether a request field is sent in the path, the query, a header or the body. The
    /// rules are in [`api`](super).
    pub fn param_location(&self, field: &str) -> ParamLocation {
        let mut named = self.path.split('/').filter_map(|s| s.strip_prefix('{')?.strip_suffix('}'));
        if named.any(|name| name.trim_start_matches('*') == field) {
            return ParamLocation::Path;
        }
        match field {
            IF_MATCH => ParamLocation::Header("If-Match"),
            LAST_EVENT_ID => ParamLocation::Header("Last-Event-ID"),
            _ if !self.method.has_body() || self.query.contains(&field) => ParamLocation::Query,
            _ => ParamLocation::Body,
        }
    }
}

/// The location of a parameter in an HTTP request (OpenAPI's `in`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ParamLocation {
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
    fn each_field_maps_to_one_location() {
        for (field, location) in [
            ("path", ParamLocation::Path),
            ("if_match", ParamLocation::Header("If-Match")),
            ("wait", ParamLocation::Query),
            ("set", ParamLocation::Body),
        ] {
            assert_eq!(Outline::of::<SetFields>().param_location(field), location, "{field}");
        }
        assert_eq!(Outline::of::<ListDocuments>().param_location("full"), ParamLocation::Query);
    }
}
