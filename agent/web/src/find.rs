//! The search page, which finds pages, nodes, guests, users, groups, certificates and documents.

use axum::extract::Query;
use axum::response::Response;
use maud::html;
use peerage_api::access::{ListGroups, ListRoles};
use peerage_api::certs::ListCerts;
use peerage_api::guests::ListGuests;
use peerage_api::settings::ListDocuments;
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
    let nodes: Vec<_> = view
        .members()
        .iter()
        .filter(|_| !filter.is_empty())
        .filter(|m| {
            let text = || format!("{} {} {}", m.name, m.id, m.addresses.join(" "));
            filter.matches(text, |_| String::new())
        })
        .collect();
    let mut guests = match filter.is_empty() {
        true => Vec::new(),
        false => view.visible_items(ListGuests { target: query.q.clone() }).await,
    };
    guests.truncate(SHOWN_MAX);
    let mut documents = Vec::new();
    // Ignore a failure to list the documents: a user without access to the settings just gets no
    // document results.
    let listed = view.call(ListDocuments::default()).await;
    if let (false, Ok(list), Ok(visibility)) = (filter.is_empty(), listed, view.visibility_filter())
    {
        for document in list {
            let document = document.make();
            if documents.len() < SHOWN_MAX
                && visibility.is_visible(&document)
                && matches_filter(&filter, &document)
            {
                documents.push(document);
            }
            // Yield, so that a large search does not starve other tasks.
            yield_now().await;
        }
    }
    let links = find_links(&view, &filter).await;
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
            @if !query.q.is_empty() && nodes.is_empty() && guests.is_empty() && documents.is_empty() && links.iter().all(|(_, found)| found.is_empty()) {
                section.panel.nil { h2 { (labels.nothing) } }
            }
            @if !nodes.is_empty() {
                section.panel {
                    header { h2 { (view.messages().shell.nodes) } }
                    table.cards {
                        tbody {
                            @for node in nodes {
                                tr {
                                    td.lead-c { (render_node_link(&node.id, &node.name)) }
                                    td { (view.render_member_state(&node.state)) }
                                    td { code { (short_id(&node.id)) } }
                                    td { @for address in &node.addresses { code { (address) } " " } }
                                }
                            }
                        }
                    }
                }
            }
            @for (heading, found) in links.iter().filter(|(_, found)| !found.is_empty()) {
                section.panel {
                    header { h2 { (heading) } }
                    table.cards { tbody { @for link in found { tr { td.lead-c { a href=(link.url) { b { (link.name) } } } td.soft.break { (link.note) } } } } }
                }
            }
            @if !guests.is_empty() { (render_guest_search_results(&view, &guests)) }
            @if !documents.is_empty() {
                section.panel {
                    header { h2 { (labels.documents) } }
                    table.cards {
                        tbody {
                            @for document in &documents {
                                tr {
                                    td.lead-c { a href=(document_url(&document.path)) { b { (document.path) } } }
                                    td.break { (render_summary(&view, &document.path, &document.fields, &[])) }
                                }
                            }
                        }
                    }
                }
            }
        }
    };
    view.page_with_sidebar(&title, "nodes", None, &content)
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

/// Finds the pages, users, groups, roles and certificates, each under its heading.
async fn find_links(view: &View, filter: &Filter<'_>) -> Vec<(&'static str, Vec<Link>)> {
    if filter.is_empty() {
        return Vec::new();
    }
    let link = |list: &str, id: &str, name: String, note: Vec<Option<String>>| {
        let note = Vec::from_iter(note.into_iter().flatten()).join(", ");
        Link {
            url: format!("/{list}/{}", url_encoded(id, false)),
            name,
            note,
            keywords: String::new(),
        }
    };
    let users = view
        .visible_users()
        .await
        .into_iter()
        .map(|user| link("users", &user.id, user.name, vec![user.mail, user.comment]));
    let groups = view
        .visible_items(ListGroups {})
        .await
        .into_iter()
        .map(|group| link("groups", &group.id, group.name, vec![group.comment]));
    let roles = view
        .visible_items(ListRoles {})
        .await
        .into_iter()
        .map(|role| link("roles", &role.id, role.name, Vec::new()));
    let certs = view.visible_items(ListCerts {}).await.into_iter().map(|cert| {
        let names = cert.fields.get("names").map(|names| describe_value(view, None, "", names));
        link("certs", &cert.name, cert.name.clone(), vec![names])
    });
    let labels = &view.messages().permissions;
    let mut all = vec![
        (view.messages().events.pages, page_links(view)),
        (labels.users_panel, users.collect()),
        (labels.groups, groups.collect()),
        (labels.roles, roles.collect()),
        (view.messages().certs.certs, certs.collect()),
    ];
    for (_, links) in &mut all {
        links.retain(|link| {
            filter.matches(
                || format!("{} {} {}", link.name, link.note, link.keywords),
                |_| String::new(),
            )
        });
        links.truncate(SHOWN_MAX);
    }
    all
}

/// Returns the pages, the forms that add something, and the guide. English names always find them.
fn page_links(view: &View) -> Vec<Link> {
    let labels = view.messages();
    let english = Language::English.messages();
    let link = |url: &str, name: &str, note: &str, keywords: &str| Link {
        url: url.to_owned(),
        name: name.to_owned(),
        note: note.to_owned(),
        keywords: keywords.to_owned(),
    };
    let pages = Page::in_menu()
        .chain([Page::Conflicts, Page::Reachability])
        .filter(|page| view.can_open(*page));
    let mut links = Vec::from_iter(pages.map(|page| {
        link(page.path(), page.label(view.language), "", page.label(Language::English))
    }));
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
    let parts = parts.into_iter().filter(|(page, ..)| view.can_open(*page));
    links.extend(parts.map(|(page, url, name)| {
        link(url, name(labels), page.label(view.language), name(english))
    }));
    for section in SECTIONS.iter().filter(|section| {
        Page::listing(section.name).is_some() && view.can_modify_setting(section.name)
    }) {
        for type_name in section
            .types
            .iter()
            .map(|one| Some(one.name))
            .chain(section.types.is_empty().then_some(None))
        {
            let title = Draft::blank(section, type_name, &[]).title(view);
            let help = type_name
                .and_then(|name| section.of_type(name))
                .map_or(section.help, |one| one.help);
            links.push(link(
                &add_url(section, type_name),
                &title,
                view.language.pick(help),
                help.english,
            ));
        }
    }
    let topics = TOPICS.iter().map(|topic| (topic, localized(view, *topic)));
    links.extend(topics.map(|(topic, shown)| {
        link(&format!("/guide/{}", topic.name), shown.title(), labels.shell.guide, topic.title())
    }));
    links
}
