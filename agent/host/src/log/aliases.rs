//! Lets log filters name modules by their public paths, such as `peerage::mesh`.
//!
//! The target of a log event is its module path in the internal crate that emits it, such as
//! `peerage_mesh::pool`.

/// Each name in a filter, and the module that it stands for.
const ALIASES: &[(&str, &str)] = &[
    ("peerage::access", "peerage_services::access"),
    ("peerage::acme", "peerage_services::acme"),
    ("peerage::admission", "peerage_node::admission"),
    ("peerage::api", "peerage_server::api"),
    ("peerage::apply", "peerage_services::apply"),
    ("peerage::backup", "peerage_node::backup"),
    ("peerage::certs", "peerage_services::certs"),
    ("peerage::challenges", "peerage_services::challenges"),
    ("peerage::cli", "peerage_cli"),
    ("peerage::egress", "peerage_services::egress"),
    ("peerage::engines", "peerage_engines"),
    ("peerage::feed", "peerage_node::feed"),
    ("peerage::guests", "peerage_services::guests"),
    ("peerage::guide", "peerage_guide"),
    ("peerage::helper", "peerage_helper"),
    ("peerage::host", "peerage_host"),
    ("peerage::http", "peerage_server::http"),
    ("peerage::log_throttle", "peerage_base::log_throttle"),
    ("peerage::membership", "peerage_node::membership"),
    ("peerage::mesh", "peerage_mesh"),
    ("peerage::monitoring", "peerage_server::monitoring"),
    ("peerage::node", "peerage_node::node"),
    ("peerage::notices", "peerage_node::notices"),
    ("peerage::peer_auth", "peerage_node::peer_auth"),
    ("peerage::replica", "peerage_node::replica"),
    ("peerage::resolver", "peerage_base::resolver"),
    ("peerage::store", "peerage_store"),
    ("peerage::web", "peerage_web"),
];

/// Returns the log filter extended with a directive for the internal crate path of each public
/// module path that it names.
pub(super) fn expand_module_aliases(filter: &str) -> String {
    let directives = filter
        .split(',')
        .filter_map(|directive| Some(directive.split_at(directive.find(['[', '='])?)));
    let mut public: Vec<_> = directives.filter(|(path, _)| path.starts_with("peerage:")).collect();
    // Of two directives with the same target the later wins, so the more specific one goes last.
    public.sort_by_key(|(path, _)| path.len());
    let mut expanded = filter.to_owned();
    for (path, level) in public {
        for (alias, internal) in ALIASES {
            // Filter targets match by string prefix, so `peerage::me` must match the alias
            // `peerage::mesh` too.
            if let Some(below) = path.strip_prefix(alias).or(alias.starts_with(path).then_some(""))
            {
                expanded += &format!(",{internal}{below}{level}");
            }
        }
    }
    expanded
}
