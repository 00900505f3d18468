//! The page that shows replication lag and verifies the signatures in the history.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::cluster::members::{Lag, ListLag};
use peerage_api::settings::rollback::{Verified, VerifyHistory};
use peerage_api::{ApiResult, Operation as _};

use super::render_all_settings_page;
use crate::view::View;

pub(crate) const PATH: &str = "/checks";

pub(crate) async fn show_checks(view: View) -> Response {
    render_checks_page(&view, None).await
}

/// Verifies the signatures of all changes in the history. This is slow, so it runs only on POST and
/// not on every live refresh.
pub(crate) async fn verify_signatures(view: View) -> Response {
    render_checks_page(&view, Some(view.call(VerifyHistory {}).await)).await
}

async fn render_checks_page(view: &View, verified: Option<ApiResult<Verified>>) -> Response {
    let labels = &view.messages().all_settings;
    let members = view.visible_items(ListLag {}).await;
    let panels = html! {
        section.panel { header { h2 { (labels.copies) } } (render_lag_table(view, &members)) }
        form.panel method="post" action=(PATH) {
            header { h2 { (labels.signatures) } }
            div.body {
                p.soft { (labels.signatures_means) }
                @if let Some(Ok(Verified { changes, wrong, .. })) = &verified {
                    @if wrong.is_empty() { p role="status" { span.s.wrap.pass { ((labels.verified)(*changes)) } } }
                    @for change in wrong {
                        p { span.s.wrap.warn { (change.path) ", " (change.writer) ": " (view.render_phrase(&change.why)) } }
                    }
                }
            }
            div.foot { (view.render_denied_notice(VerifyHistory {}.requirement()).unwrap_or_else(|| html! { button.btn { (labels.verify) } })) }
        }
    };
    render_all_settings_page(view, labels.check, verified.and_then(Result::err).as_ref(), &panels)
}

fn render_lag_table(view: &View, members: &[Lag]) -> Markup {
    let labels = &view.messages().all_settings;
    let settings = &view.messages().settings;
    html! {
        table.cards {
            thead { tr { @for heading in [settings.node, settings.held_there, labels.behind, labels.since, labels.why] { th { (heading) } } } }
            tbody {
                @for member in members {
                    tr data-key=(member.id) {
                        td.lead-c data-th=(settings.node) { b { (member.name) } }
                        td data-th=(settings.held_there) {
                            @if member.in_sync { span.s.pass { (settings.latest_state) } }
                            @else { span.s.behind { (settings.older_state) } }
                        }
                        td data-th=(labels.behind) { @if let Some(behind) = member.behind { (behind) } }
                        td data-th=(labels.since) { @if let Some(since) = &member.since { (view.render_relative_time(since)) } }
                        td data-th=(labels.why) { (view.render_phrase(member.message.as_deref().unwrap_or_default())) }
                    }
                }
            }
        }
    }
}
