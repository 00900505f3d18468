//! The page that shows replication lag and verifies the signatures in the history.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::Operation as _;
use peerage_api::members::{Lag, ListLag};
use peerage_api::rollback::{Verified, VerifyHistory};
use peerage_server::api::ApiResult;

use super::page;
use crate::view::View;

/// URL path of the page.
pub(crate) const PATH: &str = "/checks";

pub(crate) async fn show(view: View) -> Response {
    checks_page(&view, None).await
}

/// Verifies the signatures of all changes in the history. This is slow, so it runs only on POST and
/// not on every live refresh.
pub(crate) async fn verify(view: View) -> Response {
    checks_page(&view, Some(view.call(VerifyHistory {}).await)).await
}

async fn checks_page(view: &View, verified: Option<ApiResult<Verified>>) -> Response {
    let words = &view.messages().all_settings;
    let members = view.visible_items(ListLag {}).await;
    let panels = html! {
        section.panel { header { h2 { (words.copies) } } (lag_table(view, &members)) }
        form.panel method="post" action=(PATH) {
            header { h2 { (words.signatures) } }
            div.body {
                p.soft { (words.signatures_means) }
                @if let Some(Ok(Verified { changes, wrong, .. })) = &verified {
                    @if wrong.is_empty() { p role="status" { span.s.wrap.pass { ((words.verified)(*changes)) } } }
                    @for change in wrong {
                        p lang="en" { span.s.wrap.warn { (change.path) ", " (change.writer) ": " (change.why) } }
                    }
                }
            }
            div.foot { (view.denied_notice(VerifyHistory {}.right()).unwrap_or_else(|| html! { button.btn { (words.verify) } })) }
        }
    };
    page(view, words.check, verified.and_then(Result::err).as_ref(), &panels)
}

fn lag_table(view: &View, members: &[Lag]) -> Markup {
    let (words, settings) = (&view.messages().all_settings, &view.messages().settings);
    html! {
        table.cards {
            thead { tr { @for heading in [settings.node, settings.held_there, words.behind, words.since, words.why] { th { (heading) } } } }
            tbody {
                @for member in members {
                    tr data-key=(member.id) {
                        td.lead-c data-th=(settings.node) { b { (member.name) } }
                        td data-th=(settings.held_there) {
                            @if member.in_sync { span.s.pass { (settings.latest_state) } }
                            @else { span.s.behind { (settings.older_state) } }
                        }
                        td data-th=(words.behind) { @if let Some(behind) = member.behind { (behind) } }
                        td data-th=(words.since) { @if let Some(since) = &member.since { (view.time(since)) } }
                        td data-th=(words.why) lang="en" { (member.message.as_deref().unwrap_or_default()) }
                    }
                }
            }
        }
    }
}
