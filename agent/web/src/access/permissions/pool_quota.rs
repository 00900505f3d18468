//! The panel of a pool's page that shows its usage, and changes its quota.

use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::access::pools::{POOLS_PATH, Pool, Quota, SetPool};
use peerage_api::guests::vms::ByteSize;

use super::forms::{PageForms, SubmittedFields};
use crate::view::View;
use crate::widgets::gauge::{render_bar, share};
use crate::widgets::input::{Input, bad_request};
use crate::widgets::merge::Values;
use crate::widgets::pool_tree::pool_url;

/// The name of the form.
pub(super) const FORM: &str = "pool-quota";

pub(super) fn render_panel(view: &View, forms: PageForms<'_>, pool: &Pool) -> Markup {
    let Some(usage) = pool.usage else { return Markup::default() };
    let labels = &view.messages().pools;
    let format_count: fn(u64) -> String = |count| count.to_string();
    let format_size: fn(u64) -> String = |bytes| ByteSize(bytes).to_string();
    let rows = [
        ("cores", labels.cores, usage.allocated.cores, pool.quota.cores, format_count, "32"),
        ("memory", labels.memory, usage.allocated.memory, pool.quota.memory, format_size, "64G"),
        ("disk", labels.disk, usage.allocated.disk, pool.quota.disk, format_size, "2T"),
    ];
    let form = forms.form(view, FORM);
    html! {
        section.panel #quota {
            header { h2 { (labels.quota) } }
            table.list.cards { tbody {
                @for (name, label, used, limit, format, _) in rows {
                    tr data-key=(name) {
                        th scope="row" { (label) }
                        @if let Some(limit) = limit {
                            td { ((view.messages().lists.used_of)(&format(used), &format(limit))) }
                            td {
                                (render_bar(share(used, limit)))
                                @if used > limit { " " span.s.warn { (labels.over_quota) } }
                            }
                        } @else {
                            td { (format(used)) }
                            td { span.soft { (labels.no_limit) } }
                        }
                    }
                }
            } }
            @if usage.uncounted > 0 { div.body { p.soft { ((labels.uncounted)(usage.uncounted)) } } }
            @if view.is_allowed(Privilege::PoolModify.on(Resource::Path(POOLS_PATH))) {
                @let fields = html! {
                    @let values = to_values(&pool.quota);
                    @for (name, label, _, _, _, example) in rows {
                        (form.render_input(Input::new(name, label, &values[name]).placeholder(example)))
                    }
                    // A form without limits has originals too.
                    (form.render_original("", ""))
                    p.help.wide { (labels.quota_help) }
                };
                (form.render_collapsible_form(labels.edit_quota, &fields, view.messages().permissions.save))
            }
        }
    }
}

/// Returns the limits as the form shows them.
pub(super) fn to_values(quota: &Quota) -> Values {
    let limits = [
        ("cores", quota.cores.map(|count| count.to_string())),
        ("memory", quota.memory.map(|bytes| ByteSize(bytes).to_string())),
        ("disk", quota.disk.map(|bytes| ByteSize(bytes).to_string())),
    ];
    limits.map(|(name, text)| (name.to_owned(), text.unwrap_or_default())).into()
}

/// Saves the limits that the user has edited.
pub(super) async fn save(
    view: &View,
    pool: String,
    submitted: &SubmittedFields,
) -> ApiResult<Response> {
    let invalid_cores = view.messages().pools.invalid_cores;
    let quota = Quota {
        cores: parse_limit(submitted, "cores", |text| text.parse().map_err(|_| invalid_cores))?,
        memory: parse_limit(submitted, "memory", |text| {
            ByteSize::parse_memory(text).map(|size| size.0)
        })?,
        disk: parse_limit(submitted, "disk", |text| ByteSize::parse_disk(text).map(|size| size.0))?,
    };
    let pool = view.call(SetPool { pool, name: None, comment: None, quota }).await?;
    Ok(Redirect::to(&pool_url(&pool.id)).into_response())
}

/// Returns 0, which removes the limit, for a field that was emptied.
fn parse_limit<E: ToString>(
    submitted: &SubmittedFields,
    name: &str,
    parse: impl Fn(&str) -> Result<u64, E>,
) -> ApiResult<Option<u64>> {
    match submitted.changed_value(name).as_deref() {
        None => Ok(None),
        Some("") => Ok(Some(0)),
        Some(text) => parse(text).map(Some).map_err(|why| bad_request(why).at(name)),
    }
}
