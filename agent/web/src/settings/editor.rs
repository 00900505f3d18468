//! Adds and edits the documents of a section, with the form of its schema.

use axum::extract::{Form, Path, Query};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::settings::impact::ListImpact;
use peerage_api::settings::{SetFields, StampedDocument};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ErrorCode, Span};
use peerage_settings::{Section, TYPE};

use super::change::{fetch_document, home_url, redirect_after_write};
use super::document::{self, is_too_large};
use super::document_url;
use super::impact::render_impact;
use super::lists::{load_documents, render_changes_in_progress, render_type_links};
use super::trial::TRY_SECONDS;
use crate::menu::Page;
use crate::page::try_page;
use crate::view::View;
use crate::widgets::form::{
    Button, Draft, FormErrors, FormPage, FormStep, render_refusals, render_review,
};

type Pairs = Vec<(String, String)>;

fn find_section(name: &str) -> Result<&'static Section, ApiError> {
    let section = Section::of(name).filter(|section| section.name == name);
    section.ok_or_else(|| {
        ApiError::new(ErrorCode::NotFound, format!("there is no section {name:.80?}"))
    })
}

/// Shows a document: as the form of its schema where that is possible, otherwise as raw fields.
pub(crate) async fn show_document(view: View, Path(path): Path<String>) -> Response {
    let document = try_page!(view, fetch_document(&view, &path).await);
    let wants_form = view.query_value("raw").is_none() && view.can_modify_setting(&path);
    let section = match form_section(&path, document.as_ref()) {
        Some(section) if wants_form => section,
        _ => return document::render_stored_document(&view, &path, document.as_ref()).await,
    };
    let id = section.id_in(&path).unwrap_or_default();
    let Some(document) = document else {
        // After a removal, show its confirmation instead of the form for a new document.
        if view.query_value("saved").is_some() {
            return document::render_stored_document(&view, &path, None).await;
        }
        return render_new_form(&view, section, &[("id".to_owned(), id.to_owned())]).await;
    };
    let mut draft = Draft::editing(section, id, &document.fields);
    draft.focus = view.query_value("field");
    let page = form_page(&view, &draft, Some(&document)).await;
    page.render(&view, &draft, &FormErrors::default()).await
}

/// Returns the section of a document, if the section's form can show that document.
fn form_section(path: &str, document: Option<&StampedDocument>) -> Option<&'static Section> {
    let section = Section::of(path)?;
    // The path must have an ID exactly if the section's documents have one.
    if section.id.is_some() != section.id_in(path).is_some() {
        return None;
    }
    let Some(document) = document else { return Some(section) };
    let type_name = document.fields.get(TYPE).and_then(|name| name.as_str());
    let is_known_type =
        section.types.is_empty() || type_name.is_some_and(|name| section.of_type(name).is_some());
    (is_known_type && !is_too_large(&document.fields)).then_some(section)
}

/// Shows the form for a new document. The query can give its `type`, `id` and fields.
pub(crate) async fn show_new_form(
    view: View,
    Path(section): Path<String>,
    Query(query): Query<Pairs>,
) -> Response {
    match find_section(&section) {
        Ok(section) if section.id.is_none() => {
            Redirect::to(&format!("/settings/{}", section.name)).into_response()
        }
        Ok(section) => render_new_form(&view, section, &query).await,
        Err(error) => view.render_error_page(&error),
    }
}

async fn render_new_form(
    view: &View,
    section: &'static Section,
    query: &[(String, String)],
) -> Response {
    let type_name = query.iter().find(|(name, _)| name == TYPE).map(|(_, value)| value.as_str());
    let content_type =
        if matches!(type_name, Some("pbs" | "restic")) { "backup" } else { "images" };
    let default_content = ("content".to_owned(), content_type.to_owned());
    // A matcher without conditions would send every sign-in and every write.
    let default_severities = ("match-severity".to_owned(), "warning,error".to_owned());
    let draft =
        Draft::blank(section, type_name, &[query, &[default_content, default_severities]].concat());
    let mut page = form_page(view, &draft, None).await;
    // A VNet usually follows its zone, which may still await confirmation.
    if section.name == "network" {
        let documents = load_documents(view, section).await;
        page.notices = render_changes_in_progress(view, documents.iter().collect()).await;
    }
    if let Some(why) = view.render_denied_notice(Privilege::SettingsModify.on(Resource::Anywhere)) {
        return page.render_around(view, &draft, FormStep::Input, &why);
    }
    if draft.type_name.is_none() && !section.types.is_empty() {
        let types = html! { div.panel.body.type-links { (render_type_links(view, section, &format!("&id={}", url_encoded(&draft.id, false)))) } };
        return page.render_around(view, &draft, FormStep::Input, &types);
    }
    page.render(view, &draft, &FormErrors::default()).await
}

/// Validates a submitted form and shows the review, or saves it once it was reviewed.
pub(crate) async fn review_or_save(
    view: View,
    Path(section): Path<String>,
    Form(pairs): Form<Pairs>,
) -> Response {
    let section = try_page!(view, find_section(&section));
    let (mut draft, button) = Draft::submitted(section, &pairs);
    // An ID that is not valid is reported at its field.
    let is_valid_id = draft.section.id.is_none_or(|form| form.fits(&draft.id));
    let document = match fetch_document(&view, &draft.path()).await {
        Err(error) if is_valid_id && !draft.is_new => return view.render_error_page(&error),
        found => found.ok().flatten(),
    };
    let mut page = form_page(&view, &draft, document.as_ref().filter(|_| !draft.is_new)).await;
    if button == Button::Edit {
        return page.render(&view, &draft, &FormErrors::default()).await;
    }
    let current = document.as_ref().map(|document| document.fields.clone()).unwrap_or_default();
    let changes = draft.changes(&current);
    let mut errors = FormErrors::check(&view, &draft, &changes, &current);
    errors.check_ports(&view, &draft, &changes, &current).await;
    if errors.is_empty() && changes.is_empty() {
        page.notices =
            html! { p.soft role="status" { (view.messages().settings.unchanged) } (page.notices) };
    }
    if !errors.is_empty() || changes.is_empty() {
        return page.render(&view, &draft, &errors).await;
    }

    let request = SetFields {
        path: draft.path(),
        set: changes.set.clone(),
        unset: changes.unset.clone(),
        if_match: document.map(|document| document.etag),
        try_for: (button == Button::Try).then(|| Span::seconds(TRY_SECONDS)),
        ..SetFields::default()
    };
    // A field that someone else has written meanwhile is reviewed again.
    let needs_review = button == Button::Review || draft.has_overtaken(&changes, &current);
    let outcome = match needs_review {
        true => view.validate_write(request).await.map(|()| None),
        false => view.call(request).await.map(Some),
    };
    match outcome {
        Ok(Some(written)) => redirect_after_write(&view, &draft.path(), &written),
        // The write was only validated.
        Ok(None) => {
            let refusals = render_refusals(&view, &draft, &changes, &current).await;
            let fields = changes.applied_to(&current);
            let impact = render_impact(&view, ListImpact::of_write(&draft.path(), fields)).await;
            let offers_trial = true;
            let review =
                render_review(&view, &page.action, &mut draft, &changes, &current, offers_trial);
            page.render_around(
                &view,
                &draft,
                FormStep::Review,
                &html! { (refusals) (impact) (review) },
            )
        }
        Err(error) => page.render(&view, &draft, &FormErrors::rejected(&draft, error)).await,
    }
}

async fn form_page(view: &View, draft: &Draft, document: Option<&StampedDocument>) -> FormPage {
    let path = draft.path();
    let section = draft.section.name;
    let parent =
        Page::listing(section).filter(|page| view.can_open(*page)).unwrap_or(Page::Settings);
    let cancel =
        if parent == Page::Settings { parent.path().to_owned() } else { home_url(view, &path) };
    let mut page = FormPage::new(parent, &format!("/edit/{section}"), &cancel);
    if let Some(document) = document {
        page.conflicts = view.conflicting_fields(&path).await;
        page.buttons = document::render_document_buttons(view, &path, Some(document));
        let raw: Markup = html! {
            @if !document.faults.is_empty() { p { a href={ (document_url(&path)) "?raw" } { (view.messages().lists.edit_raw) } } }
        };
        page.notices = html! { (document::render_document_notices(view, &path, Some(document), &page.conflicts).await) (raw) };
    }
    page
}
