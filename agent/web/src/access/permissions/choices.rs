//! The `<datalist>` suggestions for free-text fields, and the picker of paths.

use std::collections::BTreeSet;
use std::iter::once;

use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::access::pools::ListPools;
use peerage_api::access::{Group, ListGroups, ListTokens, Token, User};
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

pub(super) fn render_privilege_suggestions() -> Markup {
    render_datalist(RIGHTS, Privilege::all().map(|privilege| privilege.to_string()))
}

/// Returns the value and the label of everyone who can be granted a role.
pub(super) async fn list_grantees(view: &View) -> Vec<(String, String)> {
    let labels = &view.messages().permissions;
    let colon = view.messages().forms.colon;
    let mut grantees = Vec::new();
    for User { name, .. } in view.visible_users().await {
        grantees.push((format!("user:{name}"), format!("{}{colon}{name}", labels.user)));
    }
    for Group { name, .. } in view.visible_items(ListGroups {}).await {
        grantees.push((format!("group:{name}"), format!("{}{colon}{name}", labels.group)));
    }
    for Token { name, .. } in view.visible_items(ListTokens {}).await {
        grantees.push((format!("token:{name}"), format!("{}{colon}{name}", labels.token)));
    }
    let local = [
        ("local:others", labels.all_others),
        ("local:group", labels.all_groups),
        ("local:root", labels.all_roots),
    ];
    grantees.extend(local.map(|(value, label)| (value.to_owned(), label.to_owned())));
    grantees
}

/// Renders the suggestions for paths on which roles are commonly granted.
pub(super) async fn render_path_suggestions(view: &View) -> Markup {
    let fixed = ["/", "/settings", "/nodes", "/pools", "/access", "/access/users", "/certs"];
    let nodes =
        view.current_members().take(MEMBERS_MAX).map(|member| format!("/nodes/{}", member.name));
    let sections = visible_settings_sections(view).await.into_iter();
    let sections = sections.map(|section| format!("/settings/{section}"));
    render_datalist(PATHS, fixed.map(str::to_owned).into_iter().chain(sections).chain(nodes))
}

/// Renders a list of the objects that the user may see. The script copies the path of the chosen one
/// to the input with the ID `input_id`.
pub(super) async fn render_path_picker(view: &View, input_id: &str) -> Markup {
    let labels = &view.messages().permissions;
    let shell = &view.messages().shell;
    let tree = view.visible_items(GetTree { target: String::new(), bare: false }).await;
    let guests = tree.iter().flat_map(|branch| &branch.guests);
    let guests =
        guests.map(|guest| format!("/nodes/{}/guests/{}/{}", guest.node, guest.engine, guest.key));
    let certs = view.visible_items(ListCerts {}).await.into_iter().map(|cert| cert.name);
    let pools = view.visible_items(ListPools {}).await.into_iter().map(|pool| pool.name);
    let nodes = view.current_members().map(|member| member.name.clone());
    let groups = [
        (shell.nodes, subtree_paths("/nodes", nodes)),
        (view.messages().guests.guests, guests.collect()),
        (view.messages().pools.pools, subtree_paths("/pools", pools)),
        (shell.storage, section_paths(view, "storage").await),
        (shell.network, section_paths(view, "network").await),
        (shell.settings, subtree_paths("/settings", visible_settings_sections(view).await)),
        (shell.certificates, subtree_paths("/certs", certs)),
        (shell.permissions, subtree_paths("/access", ["users".to_owned()])),
    ];
    html! {
        select.js-only #path-picker data-fills=(input_id) aria-label=(labels.pick_path) {
            option value="" selected { (labels.pick_path) }
            option value="/" { "/ (" (labels.everything) ")" }
            @for (label, paths) in groups.iter().filter(|(_, paths)| !paths.is_empty()) {
                optgroup label=(label) { @for path in paths.iter().take(PICKED_MAX) { option value=(path) { (view.with_names(path)) } } }
            }
        }
    }
}

/// Returns the permission paths of a section and of its documents.
async fn section_paths(view: &View, section: &str) -> Vec<String> {
    let documents = view.visible_documents(&format!("{section}/")).await;
    let paths = documents.iter().map(|document| format!("/settings/{}", document.path));
    once(format!("/settings/{section}")).chain(paths).collect()
}

/// Returns `root` and the path of each name below it.
fn subtree_paths(root: &str, names: impl IntoIterator<Item = String>) -> Vec<String> {
    once(root.to_owned()).chain(names.into_iter().map(|name| format!("{root}/{name}"))).collect()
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
