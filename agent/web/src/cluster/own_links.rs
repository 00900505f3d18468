//! The page that sets this node's addresses. By default a change is a trial that is rolled back
//! unless confirmed, because a wrong address can disconnect the node.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use peerage_access_proto::Resource;
use peerage_api::cluster::links::{
    ConfirmLinks, GetLinks, Links, RequestedLink, ResetLinks, SetLinks,
};
use peerage_api::{ApiError, ApiResult, Operation as _, Span};
use peerage_types::links::Priority;
use serde::Deserialize;

use crate::menu::Page;
use crate::page::{render_field, try_page, with_error_status, with_inline_code};
use crate::settings::trial::TRY_SECONDS;
use crate::view::View;
use crate::widgets::input::bad_request;
use crate::widgets::merge::{clash_error, is_same_text};

pub(crate) const PATH: &str = "/links";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct LinksForm {
    /// The node's addresses, one per line.
    links: String,
    /// The addresses when the form was opened.
    was: Option<String>,
    /// The button that was pressed.
    what: LinksAction,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum LinksAction {
    #[default]
    Try,
    Set,
    Keep,
    Auto,
}

pub(crate) async fn show_links_form(view: View) -> Response {
    render_links_page(&view, None).await
}

pub(crate) async fn handle_links_form(view: View, Form(submitted): Form<LinksForm>) -> Response {
    match apply_form(&view, &submitted).await {
        Ok(_) => Redirect::to(PATH).into_response(),
        Err(error) => render_links_page(&view, Some((&submitted.links, &error))).await,
    }
}

async fn apply_form(view: &View, submitted: &LinksForm) -> ApiResult<Links> {
    let try_for = match submitted.what {
        LinksAction::Keep => return view.call(ConfirmLinks {}).await,
        LinksAction::Auto => return view.call(ResetLinks {}).await,
        LinksAction::Try => Some(Span::seconds(TRY_SECONDS)),
        LinksAction::Set => None,
    };
    let current_links = view.call(GetLinks {}).await?;
    let current = format_links(&current_links);
    if submitted.was.as_ref().is_some_and(|was| !is_same_text(was, &current))
        && !is_same_text(&submitted.links, &current)
    {
        return Err(clash_error(view.messages(), &current));
    }
    let links = parse_links(&submitted.links, &current_links)?;
    view.call(SetLinks { links, try_for }).await
}

/// Parses one link per line. Existing links keep their names.
fn parse_links(lines: &str, current_links: &Links) -> ApiResult<Vec<RequestedLink>> {
    let mut links = Vec::new();
    for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let requested: RequestedLink = line.parse().map_err(bad_request)?;
        let same = current_links.links.iter().find(|link| link.address == requested.address);
        links.push(RequestedLink { name: same.and_then(|link| link.name.clone()), ..requested });
    }
    Ok(links)
}

/// Formats the links for the form, one per line, as `ADDRESS` or `ADDRESS@PRIORITY`.
fn format_links(links: &Links) -> String {
    let best = u64::from(Priority::BEST);
    let lines = links.links.iter().map(|link| match link.priority {
        priority if priority == best => link.address.clone(),
        priority => format!("{}@{priority}", link.address),
    });
    lines.collect::<Vec<_>>().join("\n")
}

async fn render_links_page(view: &View, rejected: Option<(&str, &ApiError)>) -> Response {
    let links = try_page!(view, view.call(GetLinks {}).await);
    let labels = &view.messages().nodes;
    let title = (labels.links_of)(&view.agent.names().0);
    // Show the rejected input again, unless it is empty: the button that keeps a trial is in a
    // separate form and submits no addresses.
    let text = match rejected {
        Some((submitted, _)) if !submitted.is_empty() => submitted.to_owned(),
        _ => format_links(&links),
    };
    let content = html! {
        p.crumb {
            a href="/" { (view.cluster_name()) }
            a href=(Page::Cluster.path()) { (view.messages().shell.nodes) }
        }
        header.head { h1 { (title) } }
        div.stack.page-narrow {
            @if let Some((_, error)) = rejected { (view.render_error(error)) }
            @if let Some(until) = &links.tried_until {
                // The page polls, so that it shows the restored links when the trial expires.
                div.notice.warned data-again[view.seconds_until(until).is_some_and(|left| left <= TRY_SECONDS)] {
                    i.g.due aria-hidden="true" {}
                    form method="post" action=(PATH) {
                        p { ((labels.links_tried)(until)) }
                        button.btn.primary name="what" value="keep" { (view.messages().settings.keep) }
                    }
                }
            }
            @match view.render_denied_notice(SetLinks::PRIVILEGE.on(Resource::ThisNode)) {
                Some(why) => {
                    section.panel { div.body { pre { (format_links(&links)) } (why) } }
                }
                None => {
                    form.panel data-whole method="post" action=(PATH) {
                        input type="hidden" name="was" value=(format_links(&links));
                        div.body {
                            p { (if links.source == "set" { labels.links_set } else { labels.links_found }) }
                            (render_field("links", labels.links, labels.links_help, &html! {
                                // Browsers drop the first newline in a textarea.
                                textarea.mono id="links" name="links" rows="5" spellcheck="false" required {
                                    "\n" (text)
                                }
                            }))
                            p.help { (with_inline_code(labels.links_mean)) }
                        }
                        div.foot {
                            button.btn.primary name="what" value="try" { (view.messages().settings.try_out) }
                            button.btn name="what" value="set" { ((view.messages().settings.save)(1)) }
                            @if links.source == "set" {
                                button.btn name="what" value="auto" formnovalidate { (labels.links_auto) }
                            }
                        }
                    }
                }
            }
        }
    };
    let error = rejected.map(|(_, error)| error);
    with_error_status(error, view.page_with_sidebar(&title, "nodes", None, &content))
}

#[cfg(test)]
mod tests {
    use peerage_api::cluster::links::OwnLink;

    use super::*;

    #[test]
    fn links_round_trip_through_the_form() {
        let link = |address: &str, priority, name: Option<&str>| OwnLink {
            address: address.to_owned(),
            rank: 1,
            priority,
            name: name.map(str::to_owned),
            interface: None,
            peers_in: 0,
        };
        let links = vec![link("10.0.0.1:4747", 1, None), link("10.0.1.1:4747", 2, Some("storage"))];
        let current_links = Links {
            source: "set".to_owned(),
            layer: None,
            overruled: None,
            tried_until: None,
            links,
            peers: Vec::new(),
        };
        let shown = format_links(&current_links);
        assert_eq!(shown, "10.0.0.1:4747\n10.0.1.1:4747@2");
        let parsed =
            parse_links(&format!("{}\r\n\r\n", shown.replace('\n', "\r\n")), &current_links)
                .unwrap();
        let parts = parsed.iter().map(|link| (link.address.as_str(), link.name.as_deref()));
        let expected = [("10.0.0.1:4747", None), ("10.0.1.1:4747", Some("storage"))];
        assert_eq!(Vec::from_iter(parts), expected);
        assert_eq!(parsed[1].priority, Some(2));
    }
}
