//! The search page, which finds pages, nodes, guests, users, groups, certificates and documents.

use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::access::{ListGroups, ListRoles};
use peerage_api::certs::ListCerts;
use peerage_api::cluster::members::Member;
use peerage_api::guests::ListGuests;
use peerage_api::settings::{Document, ListDocuments};
use peerage_api::text::url_encoded;
use peerage_guide::TOPICS;
use peerage_settings::SECTIONS;
use serde::Deserialize;
use tokio::task::yield_now;

use super::guests::render_guest_search_results;
use super::guide::localized;
use super::i18n::{Language, MessageCatalog};
use super::menu::{JOIN_INFORMATION, Page};
use super::page::short_id;
use super::settings::{document_url, matches_filter};
use super::state::render_node_link;
use super::view::View;
use crate::settings::lists::add_url;
use crate::widgets::filter::Filter;
use crate::widgets::form::{Draft, describe_value, render_summary};

/// Maximum number of documents, and of guests, in the results.
const SHOWN_MAX: usize = 50;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct SearchQuery {
    q: String,
}

pub(super) async fn show_search_results(view: View, Query(query): Query<SearchQuery>) -> Response {
    let filter = Filter::parse(&query.q, &[]);
    let mut nodes = Vec::new();
    let mut guests = Vec::new();
    if !filter.is_empty() {
        nodes.extend(view.members().iter().filter(|node| matches_node(&filter, node)));
        guests = view.visible_items(ListGuests { target: query.q.clone() }).await;
        guests.truncate(SHOWN_MAX);
    }
    let documents = find_documents(&view, &filter).await;
    let links = find_links(&view, &filter).await;
    let has_results =
        !(nodes.is_empty() && guests.is_empty() && documents.is_empty() && links.is_empty());

    let labels = &view.messages().events;
    let shell = &view.messages().shell;
    let title = match query.q.is_empty() {
        true => shell.find.to_owned(),
        false => (labels.found)(&query.q),
    };
    let content = html! {
        header.head { div { h1 { (title) } p.lead { (labels.find_what) } } }
        form.tools action="/find" {
            div.query {
                input type="search" name="q" value=(query.q) placeholder=(shell.find) aria-label=(shell.find)
                    spellcheck="false";
            }
            button.btn { (view.messages().nodes.apply) }
        }
        div.stack {
            @if !query.q.is_empty() && !has_results { section.panel.nil { h2 { (labels.nothing) } } }
            (render_results(shell.nodes, &nodes, |node| render_node_cells(&view, node)))
            @for (heading, found) in &links { (render_results(heading, found, Link::render_cells)) }
            @if !guests.is_empty() { (render_guest_search_results(&view, &guests)) }
            (render_results(labels.documents, &documents, |document| html! {
                td.lead-c { a href=(document_url(&document.path)) { b { (document.path) } } }
                td.break { (render_summary(&view, &document.path, &document.fields, &[])) }
            }))
        }
    };
    view.page_with_sidebar(&title, "nodes", None, &content)
}

/// Renders a panel with a row for each result, unless there are none.
fn render_results<T>(heading: &str, results: &[T], render_cells: impl Fn(&T) -> Markup) -> Markup {
    html! {
        @if !results.is_empty() {
            section.panel {
                header { h2 { (heading) } }
                table.cards { tbody { @for result in results { tr { (render_cells(result)) } } } }
            }
        }
    }
}

fn matches_node(filter: &Filter<'_>, node: &Member) -> bool {
    filter.matches_text(|| format!("{} {} {}", node.name, node.id, node.addresses.join(" ")))
}

fn render_node_cells(view: &View, node: &Member) -> Markup {
    html! {
        td.lead-c { (render_node_link(&node.id, &node.name)) }
        td { (view.render_member_state(&node.state)) }
        td { code { (short_id(&node.id)) } }
        td { @for address in &node.addresses { code { (address) } " " } }
    }
}

/// Finds the documents. A user without access to the settings gets none, and no error.
async fn find_documents(view: &View, filter: &Filter<'_>) -> Vec<Document> {
    let mut documents = Vec::new();
    let listed = view.call(ListDocuments::default()).await;
    if !filter.is_empty()
        && let (Ok(list), Ok(visibility)) = (listed, view.visibility_filter())
    {
        for document in list {
            let document = document.make();
            if documents.len() < SHOWN_MAX
                && visibility.is_visible(&document)
                && matches_filter(filter, &document)
            {
                documents.push(document);
            }
            // Yield, so that a large search does not starve other tasks.
            yield_now().await;
        }
    }
    documents
}

/// Selects a text from a catalog.
type Label = fn(&MessageCatalog) -> &'static str;

/// A result that is only a link.
struct Link {
    url: String,
    name: String,
    note: String,
    /// Other text by which it is found.
    keywords: String,
}

impl Link {
    fn new(url: &str, name: &str, note: &str, keywords: &str) -> Self {
        Self { url: url.into(), name: name.into(), note: note.into(), keywords: keywords.into() }
    }

    /// Returns the link to the item `id` below the path `/list`.
    fn to_item(list: &str, id: &str, name: &str, notes: &[Option<String>]) -> Self {
        let notes = Vec::from_iter(notes.iter().filter_map(Option::as_deref));
        Self::new(&format!("/{list}/{}", url_encoded(id, false)), name, &notes.join(", "), "")
    }

    fn render_cells(&self) -> Markup {
        html! { td.lead-c { a href=(self.url) { b { (self.name) } } } td.soft.break { (self.note) } }
    }
}

/// Finds the pages, users, groups, roles and certificates, each under its heading.
async fn find_links(view: &View, filter: &Filter<'_>) -> Vec<(&'static str, Vec<Link>)> {
    if filter.is_empty() {
        return Vec::new();
    }
    let users = view.visible_users().await.into_iter();
    let users =
        users.map(|user| Link::to_item("users", &user.id, &user.name, &[user.mail, user.comment]));
    let groups = view.visible_items(ListGroups {}).await.into_iter();
    let groups =
        groups.map(|group| Link::to_item("groups", &group.id, &group.name, &[group.comment]));
    let roles = view.visible_items(ListRoles {}).await.into_iter();
    let roles = roles.map(|role| Link::to_item("roles", &role.id, &role.name, &[]));
    let certs = view.visible_items(ListCerts {}).await.into_iter().map(|cert| {
        let names = cert.fields.get("names").map(|names| describe_value(view, None, "", names));
        Link::to_item("certs", &cert.name, &cert.name, &[names])
    });
    let labels = &view.messages().permissions;
    let mut results = vec![
        (view.messages().events.pages, page_links(view)),
        (labels.users_panel, users.collect()),
        (labels.groups, groups.collect()),
        (labels.roles, roles.collect()),
        (view.messages().certs.certs, certs.collect()),
    ];
    for (_, links) in &mut results {
        links.retain(|link| {
            filter.matches_text(|| format!("{} {} {}", link.name, link.note, link.keywords))
        });
        links.truncate(SHOWN_MAX);
    }
    results.retain(|(_, links)| !links.is_empty());
    results
}

/// Returns the pages, the forms that add something, and the guide. English names always find them.
fn page_links(view: &View) -> Vec<Link> {
    let labels = view.messages();
    let english = Language::English.messages();
    let mut links = Vec::new();
    let pages = Page::in_menu().chain([Page::Conflicts, Page::Reachability]);
    for page in pages.filter(|page| view.can_open(*page)) {
        let keywords = page.label(Language::English);
        links.push(Link::new(page.path(), page.label(view.language), "", keywords));
    }

    let parts: [(Page, &str, Label); 9] = [
        (Page::Cluster, JOIN_INFORMATION, |messages| messages.shell.invite),
        (Page::Permissions, "/permissions#users", |messages| messages.permissions.users_panel),
        (Page::Permissions, "/permissions#groups", |messages| messages.permissions.groups),
        (Page::Permissions, "/permissions#roles", |messages| messages.permissions.roles),
        (Page::Permissions, "/permissions#tokens", |messages| messages.permissions.tokens),
        (Page::Certs, "/acme/accounts", |messages| messages.certs.accounts),
        (Page::Certs, "/acme/plugins", |messages| messages.certs.plugins),
        (Page::Certs, "/ca", |messages| messages.certs.ca),
        (Page::Backup, "/backup-schedule#backup", |messages| messages.settings.backup_save),
    ];
    for (page, url, name) in parts.into_iter().filter(|(page, ..)| view.can_open(*page)) {
        links.push(Link::new(url, name(labels), page.label(view.language), name(english)));
    }

    let listed = SECTIONS.iter().filter(|section| Page::listing(section.name).is_some());
    for section in listed.filter(|section| view.can_modify_setting(section.name)) {
        let mut forms =
            Vec::from_iter(section.types.iter().map(|kind| (Some(kind.name), kind.help)));
        if forms.is_empty() {
            forms.push((None, section.help));
        }
        for (type_name, help) in forms {
            let url = add_url(section, type_name);
            let title = Draft::blank(section, type_name, &[]).title(view);
            links.push(Link::new(&url, &title, view.language.pick(help), help.english));
        }
    }

    for topic in TOPICS {
        let url = format!("/guide/{}", topic.name);
        let title = localized(view, *topic).title();
        links.push(Link::new(&url, title, labels.shell.guide, topic.title()));
    }
    links
}
