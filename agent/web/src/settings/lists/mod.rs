//! The pages that list the documents of sections: Options, Storage, Network, Notifications, Metric
//! Servers, and Files & Hooks.

mod add_menu;
mod singleton;
mod status;
mod summary;
mod table;
mod thresholds;

use std::collections::BTreeSet;

use axum::Router;
use axum::extract::Path;
use axum::response::Response;
use axum::routing::get;
use maud::{Markup, html};
use peerage_api::settings::{Document, StampedDocument};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ErrorCode};
use peerage_server::api::Agent;
use peerage_settings::Section;

use self::add_menu::render_add_button;
pub(crate) use self::add_menu::{add_url, render_add_menu, render_type_links};
use self::status::Statuses;
use super::change::{fetch_document, render_write_confirmation};
use super::network::render_interfaces;
use super::trial::render_trial_notice;
use crate::menu::Page;
use crate::monitor::resources::render_storage_graphs;
use crate::page::{try_page, with_inline_code};
use crate::view::View;
use crate::widgets::setup::{FIRST_STORAGE_URL, Need, Survey};

/// Maximum number of documents that are checked for an unconfirmed change.
const TRIALS_CHECKED_MAX: usize = 500;

/// Maximum number of reverts that a page announces, and for how many seconds it does.
const REVERTS_MAX: usize = 5;
const REVERT_SHOWN_SECONDS: u64 = 600;

pub(crate) fn routes() -> Router<Agent> {
    let pages = Page::in_menu().filter(|page| !page.sections().is_empty());
    let router = Router::new()
        .route("/nodes/{node}/network", get(show_node_network))
        .route(
            "/storage/{storage}/summary",
            get(|view, id| summary::show_summary(view, id, Page::Storage)),
        )
        .route(
            "/network/{network}/summary",
            get(|view, id| summary::show_summary(view, id, Page::Network)),
        );
    pages.fold(router, |router, page| {
        router.route(page.path(), get(move |view| show_page(view, page)))
    })
}

/// Returns the documents of a section that the user may see.
pub(crate) async fn load_documents(view: &View, section: &Section) -> Vec<Document> {
    let mut documents = view.visible_documents(section.name).await;
    documents.retain(|document| {
        Section::of(&document.path).is_some_and(|found| found.name == section.name)
    });
    documents
}

async fn show_page(view: View, page: Page) -> Response {
    let readable = page.sections().iter().filter(|name| view.can_read_setting(name));
    let sections = Vec::from_iter(readable.filter_map(|name| Section::of(name)));
    if sections.is_empty() {
        let error = ApiError::new(ErrorCode::Forbidden, "you may not read these settings");
        let hint = "the page All Settings lists the settings that you may read";
        return view.render_error_page(&error.hint(hint));
    }
    let loads = sections.iter().map(|section| async {
        (load_documents(&view, section).await, Statuses::load(&view, section, None).await)
    });
    let loaded = futures_util::future::join_all(loads).await;
    let graphs = render_graphs(&view, &loaded).await;

    let has_one_section = page.sections().len() == 1;
    let (documents, statuses) = &loaded[0];
    let survey = survey_section(&view, sections[0], documents, statuses).await;
    let offers_first_storage = page == Page::Storage
        && documents.is_empty()
        && view.can_modify_setting("storage")
        && !survey.as_ref().is_some_and(Survey::is_lacking_everywhere);
    let content = html! {
        div.stack {
            @if let Some(notice) = survey.as_ref().and_then(|survey| survey.render_notice(&view)) { (notice) }
            (render_reverts(&view, page))
            (render_changes_in_progress(&view, loaded.iter().flat_map(|(documents, _)| documents).collect()).await)
            @for (section, (documents, statuses)) in sections.iter().zip(&loaded) {
                section.panel id=(section.name) aria-label=(view.language.pick(section.label())) {
                    @if section.id.is_none() {
                        (singleton::render_singleton(&view, section, documents.first(), statuses))
                    } @else if offers_first_storage {
                        (render_first_storage(&view, survey.as_ref()))
                    } @else {
                        @if !has_one_section {
                            header.ruled { h2 { (view.language.pick(section.label())) } small { (view.language.pick(section.help)) } (render_add_button(&view, section, "")) }
                        }
                        (table::render_documents(&view, section, documents, statuses))
                    }
                }
            }
            @if page == Page::Notifications { (thresholds::render_thresholds(&view).await) }
            (graphs)
        }
    };
    let facts = html! { @if has_one_section { li { (view.language.pick(sections[0].help)) } } };
    let buttons = html! { @if has_one_section { (render_add_button(&view, sections[0], "")) } };
    view.render_section_page(page, &facts, &buttons, &content)
}

/// Renders a graph for each document whose usage a node measures, preferably this node.
async fn render_graphs(view: &View, loaded: &[(Vec<Document>, Statuses)]) -> Markup {
    let (own_name, _) = view.agent.names();
    let mut measured = Vec::new();
    for (documents, statuses) in loaded {
        for Document { path, .. } in documents {
            if let Some(node) = statuses.measuring_node(path, &own_name) {
                measured.push((path.clone(), node));
            }
        }
    }
    render_storage_graphs(view, measured).await
}

/// Asks whether the hosts are set up for a section: those on which a document has failed, or all
/// while no document is enabled. A host that is not meant to have any is thus left alone.
async fn survey_section<'v>(
    view: &'v View,
    section: &Section,
    documents: &[Document],
    statuses: &Statuses,
) -> Option<Survey<'v>> {
    let need = Need::of_section(section.name)?;
    let is_unused =
        documents.iter().all(|document| document.fields.get("disable") == Some(&true.into()));
    let failing = documents.iter().flat_map(|document| statuses.failing_nodes(&document.path));
    let failing = BTreeSet::from_iter(failing);
    Some(Survey::ask(view, need, |node| is_unused || failing.contains(&*node.name)).await)
}

/// Offers a storage for all nodes, or only for those that are set up if some are not.
fn render_first_storage(view: &View, survey: Option<&Survey<'_>>) -> Markup {
    let labels = &view.messages().setup;
    let mut url = FIRST_STORAGE_URL.to_owned();
    if let Some(survey) =
        survey.filter(|survey| !survey.lacking.is_empty() && !survey.ready.is_empty())
    {
        let names = Vec::from_iter(survey.ready.iter().map(|(name, _)| *name));
        url = format!("{url}&nodes={}", url_encoded(&names.join(","), false));
    }
    html! {
        div.nil {
            h2 { (labels.first_storage) }
            p { (with_inline_code(labels.first_storage_how)) }
            a.btn #first-storage href=(url) { (labels.add_local) }
        }
    }
}

/// Returns the names of the nodes on which a document that is on trial has failed.
pub(crate) async fn nodes_failing_trial(view: &View, document: &StampedDocument) -> Vec<String> {
    if document.tried.is_empty() {
        return Vec::new();
    }
    let Some(section) = Section::of(&document.path) else { return Vec::new() };
    let statuses = Statuses::load(view, section, None).await;
    statuses.failing_nodes(&document.path).map(str::to_owned).collect()
}

/// Shows the network documents that apply to one node.
async fn show_node_network(view: View, Path(node): Path<String>) -> Response {
    let section = Section::of("network").expect("the section exists");
    let node = try_page!(view, view.find_node(&node));
    let mut documents = load_documents(&view, section).await;
    let statuses = Statuses::load(&view, section, Some(&node.name)).await;
    documents.retain(|document| !statuses.of(&document.path).is_empty());
    let title = Page::Network.label(view.language);
    let content = html! {
        header.head {
            div { h1 { (title) } ul.facts { li { ((view.messages().lists.applies_to)(&node.name)) } } }
            div.acts { (render_add_button(&view, section, &node.name)) }
        }
        div.stack {
            (render_interfaces(&view, &node.id).await)
            section.panel aria-label=(title) {
                header.ruled { h2 { (view.messages().lists.network_settings) } }
                (table::render_documents(&view, section, &documents, &statuses))
            }
        }
    };
    view.page_with_sidebar(title, Page::Network.guide_topic(), Some(&node.id), &content)
}

/// Announces the trials of the page's documents that were recently reverted.
fn render_reverts(view: &View, page: Page) -> Markup {
    let events = view.latest_events(REVERTS_MAX, |event| {
        event.data["reverted"] == true
            && event.data["path"].as_str().and_then(Page::listing) == Some(page)
    });
    html! {
        @for event in events.unwrap_or_default() {
            @if let Some(path) = event.data["path"].as_str() && view.seconds_since(&event.at).is_some_and(|age| age < REVERT_SHOWN_SECONDS) {
                div.notice.warned role="status" data-key={ "revert-" (event.id) } {
                    i.g.warn aria-hidden="true" {}
                    p { ((view.messages().lists.was_reverted)(path)) " " (view.render_time(&event.at)) }
                }
            }
        }
    }
}

/// Renders the confirmation of the user's last write, and the changes that await confirmation.
pub(crate) async fn render_changes_in_progress(view: &View, documents: Vec<&Document>) -> Markup {
    let opened = view.query_value("open");
    let listed = documents.iter().take(TRIALS_CHECKED_MAX).map(|document| &document.path);
    let paths = BTreeSet::from_iter(listed.chain(&opened));
    html! {
        @if let Some(node) = view.query_value("tested").filter(|node| view.find_node(node).is_ok()) {
            div.notice.good role="status" { i.g.pass aria-hidden="true" {} p { ((view.messages().settings.test_sent)(&node)) } }
        }
        @if let Some(path) = &opened { (render_write_confirmation(view, path).await.unwrap_or_default()) }
        @for path in paths {
            @if let Ok(Some(document)) = fetch_document(view, path).await {
                (render_trial_notice(view, &document, &nodes_failing_trial(view, &document).await))
            }
        }
    }
}
