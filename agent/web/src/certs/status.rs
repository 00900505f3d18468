//! Renders a certificate's status: its state, its order steps and each node's pre-flight results.

use maud::{Markup, html};
use peerage_api::Since;
use peerage_api::certs::{Cert, CertInstance, CertState, Finding, Step};

use crate::view::View;

/// Returns the CSS class and the label of a state.
pub(super) fn state_class_and_label(view: &View, state: CertState) -> (&'static str, &'static str) {
    let labels = &view.messages().certs;
    match state {
        CertState::Expired => ("expired", labels.expired),
        CertState::Failing => ("fail", labels.failing),
        CertState::Undeployed => ("warn", labels.undeployed),
        CertState::Due => ("due", labels.due),
        CertState::Waiting => ("behind", labels.waiting),
        CertState::Ordering => ("turning", labels.ordering),
        CertState::Deploying => ("turning", labels.deploying),
        CertState::Valid => ("pass", labels.valid),
        CertState::Disabled => ("stopped", labels.disabled),
    }
}

pub(super) fn render_state_badge(view: &View, state: CertState) -> Markup {
    let (class, word) = state_class_and_label(view, state);
    html! { span.s.(class) data-mark { (word) } }
}

/// Renders a time in Unix milliseconds, or nothing if it is unknown.
pub(super) fn render_relative_time(view: &View, at_ms: Option<u64>) -> Markup {
    at_ms.map(|at_ms| view.render_relative_time(&Since::At(at_ms).to_string())).unwrap_or_default()
}

/// Renders an error message from the API or the CA as a paragraph.
pub(super) fn render_error_paragraph(view: &View, why: Option<&str>) -> Markup {
    html! { @if let Some(why) = why { p.break { (view.render_message(why)) } } }
}

/// Says on how many nodes a certificate is in use.
pub(super) fn describe_use(view: &View, cert: &Cert) -> String {
    let labels = &view.messages().certs;
    if cert.is_unused() {
        labels.unused.to_owned()
    } else {
        (labels.of_nodes)(cert.deployed, cert.nodes)
    }
}

pub(super) fn string_field<'c>(cert: &'c Cert, field: &str) -> Option<&'c str> {
    cert.fields.get(field)?.as_str()
}

/// Returns a certificate's domain names and addresses as a comma-separated list. Placeholders such
/// as `{node}` are not expanded.
pub(super) fn format_cert_names(cert: &Cert) -> String {
    let names = cert.fields.get("names").and_then(|names| names.as_array()).into_iter().flatten();
    Vec::from_iter(names.filter_map(|name| name.as_str())).join(", ")
}

pub(super) fn issuer_label<'c>(view: &View, cert: &'c Cert) -> &'c str {
    match string_field(cert, "type") {
        Some("internal") => view.messages().certs.ca,
        Some("manual") => view.messages().certs.imported,
        _ => string_field(cert, "account").unwrap_or_default(),
    }
}

/// Renders the steps of the current order. An error appears at the step that failed.
pub(super) fn render_order_steps(view: &View, cert: &Cert, instance: &CertInstance) -> Markup {
    let labels = &view.messages().certs;
    let steps: &[Step] = match string_field(cert, "type") {
        Some("acme") => &Step::ALL,
        _ => &[Step::Key, Step::Issued, Step::Deployed],
    };
    // `instance.step` is the last completed step. `None`, before the first, sorts below them all.
    let next = steps.iter().copied().find(|step| Some(*step) > instance.step);
    html! {
        ol.checks #steps aria-live="polite" {
            @for step in steps.iter().copied() {
                @let is_done = Some(step) <= instance.step;
                @let is_next = Some(step) == next;
                @let (class, word) = match (is_done, is_next) {
                    (true, _) => ("pass", labels.done),
                    (_, true) => state_class_and_label(view, instance.state),
                    _ => ("left", labels.not_yet),
                };
                li.failing[is_next && instance.state.needs_attention()].waiting[!is_done && !is_next] {
                    i.g.(class) role="img" aria-label=(word) {}
                    div { (step_name(view, step)) @if is_next { (render_error_paragraph(view, instance.why.as_deref())) } }
                }
            }
        }
    }
}

fn step_name(view: &View, step: Step) -> &'static str {
    let labels = &view.messages().certs;
    match step {
        Step::Key => labels.step_key,
        Step::Queued => labels.step_queued,
        Step::Permitted => labels.step_permitted,
        Step::Ordered => labels.step_ordered,
        Step::Challenged => labels.step_challenged,
        Step::Checked => labels.step_checked,
        Step::Validated => labels.step_validated,
        Step::Issued => labels.step_issued,
        Step::Deployed => labels.step_deployed,
    }
}

/// Renders the results of the checks that nodes run on the ACME challenges before the CA validates
/// them, one row per result.
pub(super) fn render_preflight_results(view: &View, findings: &[Finding]) -> Markup {
    let labels = &view.messages().certs;
    html! {
        section.panel #findings {
            header { h2 { (labels.pre_flight) } }
            table.cards {
                thead { tr { th { (labels.seen_from) } th { (labels.name) } th { (labels.looked_at) } th { (labels.state) } } }
                tbody {
                    @for Finding { from, name, target, fault } in findings {
                        tr {
                            td.lead-c { b { (from) } }
                            td.break data-th=(labels.name) { (name) }
                            td data-th=(labels.looked_at) { code.break { (target) } }
                            td {
                                @if fault.is_some() { span.s.fail { (labels.fails) } }
                                @else { span.s.pass { (labels.passes) } }
                            }
                        }
                        @if fault.is_some() { tr.note { td colspan="4" { (render_error_paragraph(view, fault.as_deref())) } } }
                    }
                }
            }
        }
    }
}
