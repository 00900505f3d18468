//! Checks a realm's URLs and filters with the parsers that later use them.

use peerage_access_proto::RealmOptions;
use peerage_settings::FieldProblem;
use url::Url;

use super::ldap::Server;

/// Checks the syntax of the options that are set.
///
/// # Errors
/// The first problem. Its message begins with the option.
pub fn check_realm_syntax(options: &RealmOptions) -> Result<(), FieldProblem> {
    for (name, value) in options.to_map() {
        let text = value.as_str().unwrap_or_default();
        let problem = match name.as_str() {
            "server" | "fallback_server" if Server::parse(text).is_none() => {
                format!(
                    "{name} must be ldaps://HOST, or ldap://HOST for StartTLS, with an \
                     optional port"
                )
            }
            "user_filter" | "group_filter" if !is_filter(text) => {
                format!(
                    "{name} must be an LDAP filter with balanced parentheses, such as \
                     (objectClass=person)"
                )
            }
            "user_filter" if has_placeholder(text) => {
                format!("{name} takes no placeholder: the name is matched with user_attribute")
            }
            "issuer" if text.contains("/.well-known/") => {
                format!("{name} must end before /.well-known/")
            }
            "issuer" if https_url(text).is_none() => {
                format!("{name} must be an https:// URL without a query")
            }
            "public_url" if web_origin(text).is_none() => {
                format!("{name} must be https://HOST, with an optional port")
            }
            _ => continue,
        };
        return Err(FieldProblem::at(&name, problem));
    }
    Ok(())
}

/// Maximum number of parentheses in a filter. It bounds the recursion of the parser.
const FILTER_PARTS_MAX: usize = 64;

fn is_filter(text: &str) -> bool {
    text.starts_with('(')
        && text.matches('(').count() <= FILTER_PARTS_MAX
        && ldap3::parse_filter(text).is_ok()
}

fn has_placeholder(filter: &str) -> bool {
    ["%s", "{0}", "{user", "%u"].iter().any(|placeholder| filter.contains(placeholder))
}

/// Returns the address of a web UI as a browser spells it, or `None` if it is not an HTTPS origin.
pub fn web_origin(text: &str) -> Option<String> {
    let url = https_url(text)?;
    if url.path() != "/" {
        return None;
    }
    Some(url.origin().ascii_serialization())
}

/// Parses an HTTPS URL that has no query, fragment or credentials.
fn https_url(text: &str) -> Option<Url> {
    let is_plain = text.starts_with("https://") && !text.contains(['?', '#', ' ']);
    let url = Url::parse(text).ok()?;
    if !is_plain || url.authority().contains('@') {
        return None;
    }
    Some(url)
}
