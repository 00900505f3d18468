//! The `<datalist>` suggestions for free-text fields, and the picker of paths.

use std::collections::BTreeSet;

use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::access::pools::ListPools;
use peerage_api::access::{ListGroups, ListTokens};
use peerage_api::certs::ListCerts;
use peerage_api::guests::GetTree;
use peerage_api::settings::ListDocuments;
use tokio::task::yield_now;

use crate::view::View;

/// The HTML element IDs of the `<datalist>` suggestion lists.
pub(super) const USERS: &str = "users";
pub(super) const RIGHTS: &str = "rights";
pub(super) const PATHS: &str = "paths";

/// Maximum number of members whose paths are suggested.
const MEMBERS_MAX: usize = 100;

/// Maximum number of paths in one group of the picker. Others can be typed.
const PICKED_MAX: usize = 300;

/// Maximum number of documents scanned to find the sections of the settings.
const DOCUMENTS_MAX: usize = 1000;

fn render_datalist(id: &str, options: impl IntoIterator<Item = String>) -> Markup {
    html! { datalist id=(id) { @for option in options { option value=(option) {} } } }
}

/// Renders the suggestions for users, as `user:NAME`.
pub(super) async fn render_user_suggestions(view: &View) -> Markup {
    let users = view.visible_users().await;
    render_datalist(USERS, users.into_iter().map(|user| format!("user:{}", user.name)))
}

/// Renders the suggestions for privileges.
pub(super) fn render_privilege_suggestions() -> Markup {
    render_datalist(RIGHTS, Privilege::all().map(|privilege| privilege.to_string()))
}

/// Returns the value and the label of everyone who can be granted a role.
pub(super) async fn list_grantees(view: &View) -> Vec<(String, String)> {
    let labels = &view.messages().permissions;
    let colon = view.messages().forms.colon;
    let choice = |kind: &str, label: &str, name: String| {
        (format!("{kind}:{name}"), format!("{label}{colon}{name}"))
    };
    let users =
        view.visible_users().await.into_iter().map(|user| choice("user", labels.user, user.name));
    let groups = view
        .visible_items(ListGroups {})
        .await
        .into_iter()
        .map(|group| choice("group", labels.group, group.name));
    let tokens = view
        .visible_items(ListTokens {})
        .await
        .into_iter()
        .map(|token| choice("token", labels.token, token.name));
    let local = [
        ("local:others", labels.all_others),
        ("local:group", labels.all_groups),
        ("local:root", labels.all_roots),
    ];
    users
        .chain(groups)
        .chain(tokens)
        .chain(local.map(|(value, label)| (value.to_owned(), label.to_owned())))
        .collect()
}

/// Renders the suggestions for paths on which roles are commonly granted.
pub(super) async fn render_path_suggestions(view: &View) -> Markup {
    let fixed = ["/", "/settings", "/nodes", "/pools", "/access", "/access/users", "/certs"];
    let nodes =
        view.current_members().take(MEMBERS_MAX).map(|member| format!("/nodes/{}", member.name));
    let sections = visible_settings_sections(view)
        .await
        .into_iter()
        .map(|section| format!("/settings/{section}"));
    render_datalist(PATHS, fixed.map(str::to_owned).into_iter().chain(sections).chain(nodes))
}

/// Renders a list of the objects that the user may see. The script copies the path of the chosen one
/// to the input with the ID `input`.
pub(super) async fn render_path_picker(view: &View, input: &str) -> Markup {
    let labels = &view.messages().permissions;
    let shell = &view.messages().shell;
    let documents = async |section: &str| {
        let request = ListDocuments { prefix: format!("{section}/"), ..ListDocuments::default() };
        let paths = view
            .visible_items(request)
            .await
            .into_iter()
            .map(|document| format!("/settings/{}", document.path));
        Vec::from_iter([format!("/settings/{section}")].into_iter().chain(paths))
    };
    let below = |root: &str, names: Vec<String>| {
        Vec::from_iter(
            [root.to_owned()].into_iter().chain(names.iter().map(|name| format!("{root}/{name}"))),
        )
    };
    let tree = view.visible_items(GetTree { target: String::new(), bare: false }).await;
    let guests = tree.iter().flat_map(|branch| &branch.guests);
    let guests =
        guests.map(|guest| format!("/nodes/{}/guests/{}/{}", guest.node, guest.engine, guest.key));
    let certs = view.visible_items(ListCerts {}).await.into_iter().map(|cert| cert.name);
    let pools = view.visible_items(ListPools {}).await.into_iter().map(|pool| pool.name);
    let groups = [
        (
            shell.nodes,
            below("/nodes", view.current_members().map(|member| member.name.clone()).collect()),
        ),
        (view.messages().guests.guests, guests.collect()),
        (view.messages().pools.pools, below("/pools", pools.collect())),
        (shell.storage, documents("storage").await),
        (shell.network, documents("network").await),
        (shell.settings, below("/settings", Vec::from_iter(visible_settings_sections(view).await))),
        (shell.certificates, below("/certs", certs.collect())),
        (shell.permissions, below("/access", vec!["users".to_owned()])),
    ];
    html! {
        select.js-only #path-picker data-fills=(input) aria-label=(labels.pick_path) {
            option value="" selected { (labels.pick_path) }
            option value="/" { "/ (" (labels.everything) ")" }
            @for (label, paths) in groups.iter().filter(|(_, paths)| !paths.is_empty()) {
                optgroup label=(label) { @for path in paths.iter().take(PICKED_MAX) { option { (path) } } }
            }
        }
    }
}

/// Returns the first path segments of the documents that the user may see.
async fn visible_settings_sections(view: &View) -> BTreeSet<String> {
    let mut sections = BTreeSet::new();
    let listed = view.call(ListDocuments::default()).await;
    let (Ok(documents), Ok(visibility)) = (listed, view.visibility_filter()) else {
        return sections;
    };
    for document in documents.into_iter().take(DOCUMENTS_MAX) {
        let document = document.make();
        if visibility.is_visible(&document) {
            sections.extend(document.path.split('/').next().map(str::to_owned));
        }
        // Yield, so that a long scan does not starve other tasks.
        yield_now().await;
    }
    sections
}
