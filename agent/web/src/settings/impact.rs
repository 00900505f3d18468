//! Names the VMs and backup jobs that a change of storages and networks affects.

use maud::{Markup, html};
use peerage_api::Since;
use peerage_api::settings::impact::{DocumentStates, ListImpact, SECTIONS, concerns_vms};
use peerage_api::settings::{Fields, GetDocument, GetHistory, HistoryEntry, ListDocuments};
use peerage_server::api::Lazy;

use crate::page::render_warning;
use crate::view::View;

/// For how many seconds the confirmation of a write shows its effects. A live page is rendered
/// again and again, and each time every node with VMs is asked.
const SHOWN_SECONDS: u64 = 300;

/// Returns the storages and networks as they were `at` a time, or else as they are.
pub(crate) async fn read_states(view: &View, at: Option<Since>) -> DocumentStates {
    let mut states = DocumentStates::new();
    for section in SECTIONS {
        let request = ListDocuments { prefix: section.to_owned(), at, ..ListDocuments::default() };
        for document in view.visible_items(request).await {
            states.insert(document.path, document.fields);
        }
    }
    states
}

/// Renders a warning for each effect that `request` finds.
pub(crate) async fn render_impact(view: &View, request: Option<ListImpact>) -> Markup {
    let Some(request) = request else { return Markup::default() };
    let impacts = match view.try_visible_items(request).await {
        Ok(impacts) => impacts,
        Err(error) => {
            let why = error.message;
            let message = format!("the effect on VMs is unknown: {why}");
            return html! { div.notice.warned { p { (view.render_message(&message)) } } };
        }
    };
    html! {
        @for impact in &impacts {
            (render_warning(html! {
                p { b { (view.render_message(&impact.message)) } }
                p { (view.render_message(&impact.hint)) }
            }))
        }
    }
}

/// Renders the effects of a recent change to one document.
pub(crate) async fn render_impact_of_change(
    view: &View,
    path: &str,
    change: &HistoryEntry,
) -> Markup {
    let is_old = view.seconds_since(&change.at).is_some_and(|age| age > SHOWN_SECONDS);
    if is_old || !concerns_vms(path) {
        return Markup::default();
    }
    let fields = fields_before(view, path, &change.stamp).await.unwrap_or_default();
    let before = DocumentStates::from([(path.to_owned(), fields)]);
    render_impact(view, Some(ListImpact { before, ..ListImpact::default() })).await
}

async fn fields_before(view: &View, path: &str, stamp: &str) -> Option<Fields> {
    let history = view.call(GetHistory { path: path.to_owned() }).await.ok()?;
    let previous =
        history.into_iter().map(Lazy::make).skip_while(|change| change.stamp != stamp).nth(1)?;
    let at = Some(previous.stamp);
    let request = GetDocument { path: path.to_owned(), at, ..GetDocument::default() };
    Some(view.call(request).await.ok()?.make().fields)
}
