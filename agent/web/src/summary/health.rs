//! The Health panel: offline nodes, notices from all nodes, certificate problems and conflicts.

use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::ListUsers;
use peerage_api::certs::ListCerts;
use peerage_api::cluster::former_nodes::ListFormerNodes;
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::cluster::node::Notice;
use peerage_api::text::url_encoded;
use peerage_types::notice::NoticeTopic;

use super::guest_counts::ClusterGuests;
use crate::access::administrator;
use crate::certs::CertAlerts;
use crate::menu::{JOIN_INFORMATION, Page, paths_in};
use crate::state::render_state_icon;
use crate::view::View;

/// Maximum number of problems listed.
const ITEMS_MAX: usize = 30;

pub(super) async fn render_health_panel(
    view: &View,
    guests: &ClusterGuests,
    has_checklist: bool,
) -> Markup {
    let labels = &view.messages().summary;
    let certs = CertAlerts::collect_alerts(view, &view.visible_items(ListCerts {}).await).await;
    // A silent node is an error if it is down or its maintenance is overdue, and else a warning.
    let silent = view.current_members().filter(|member| member.state != MemberState::Alive);
    let (offline, suspect): (Vec<_>, Vec<_>) =
        silent.partition(|member| match member.maintenance {
            Some(_) => member.is_overdue(view.agent.now_ms()),
            None => member.state == MemberState::Down,
        });

    let mut items = Vec::new();
    for member in offline.iter().chain(&suspect) {
        items.push(render_silent_node(view, member, guests.of(member).unknown));
    }
    for group in group_notices(view, certs.count > 0) {
        items.push(render_notice(view, &group));
    }
    for document in view.visible_items(ListFormerNodes {}).await {
        let text = html! { p.say { (view.render_message(&document.message())) } p { (view.render_message(&document.hint())) } };
        let page = Page::listing(&document.path).unwrap_or(Page::Cluster);
        let url = status_url(page, &document.path);
        items.push(render_item("warn", &text, &url, page.label(view.language)));
    }
    let conflicts = view.status().map_or(0, |status| status.settings.conflicts);
    if conflicts > 0 {
        let text = html! { p.say { ((labels.conflicts)(conflicts)) } p { (labels.one_shows) } };
        items.push(render_item("conflict", &text, Page::Conflicts.path(), labels.settle));
    }

    // `items` includes the offline nodes, and `certs.count` includes `certs.errors`.
    let errors = offline.len() + certs.errors;
    let warnings = items.len() + certs.count - errors;
    html! {
        section.panel #health {
            header.ruled {
                h2 { (labels.needs_you) }
                @if errors > 0 { span.n.bad { ((labels.errors)(errors)) } }
                @if warnings > 0 { span.n.warned { ((labels.warnings)(warnings)) } }
                span { @if errors + warnings == 0 { span.s.pass { (labels.nothing) } } }
            }
            ul.todo {
                @for item in items.iter().take(ITEMS_MAX) { (item) }
                @if items.len() > ITEMS_MAX {
                    @let more = (view.messages().guests.more)(items.len() - ITEMS_MAX);
                    (render_item("warn", &html! { p { (more) } }, Page::Cluster.path(), view.messages().shell.nodes))
                }
                (certs.items)
                (render_first_steps(view, has_checklist).await)
            }
        }
    }
}

fn render_item(icon: &str, text: &Markup, url: &str, link: &str) -> Markup {
    html! { li { i.g.(icon) aria-hidden="true" {} div { (text) } div.acts { a.btn.quiet.s-btn href=(url) { (link) } } } }
}

fn render_silent_node(view: &View, member: &Member, unknown_guests: usize) -> Markup {
    let labels = &view.messages().summary;
    html! {
        li data-key=(member.id) {
            (render_state_icon(&member.state))
            div {
                p.say {
                    ((labels.is_down)(&member.name, &view.state_label(&member.state).to_lowercase()))
                    @if let Some(seen_s) = member.seen_s { (labels.last_heard) (view.render_age(seen_s)) (view.messages().shell.ago) }
                }
                @if member.maintenance.is_some() { p { (labels.is_in_maintenance) } }
                @if unknown_guests > 0 { p { ((labels.guests_unknown)(unknown_guests)) } }
            }
            div.acts { a.btn.quiet.s-btn href={ "/nodes/" (member.id) } { ((labels.look_at)(&member.name)) } }
        }
    }
}

/// A notice, and all members that have it.
struct NoticeGroup<'v> {
    message: &'v str,
    hint: Option<&'v str>,
    members: Vec<&'v Member>,
}

/// Groups the notices by message. Those about certificates are left out if `has_cert_alerts`,
/// because they would repeat them.
fn group_notices(view: &View, has_cert_alerts: bool) -> Vec<NoticeGroup<'_>> {
    let hidden = has_cert_alerts.then_some(NoticeTopic::Certificates.as_str());
    let mut groups = Vec::<NoticeGroup>::new();
    for member in view.current_members() {
        for (message, hint) in notices_of(view, member, hidden) {
            match groups.iter_mut().find(|group| group.message == message) {
                Some(group) => {
                    group.hint = group.hint.or(hint);
                    group.members.push(member);
                }
                None => groups.push(NoticeGroup { message, hint, members: vec![member] }),
            }
        }
    }
    groups
}

/// Returns the message and the hint of each notice of a member, except those of the kind `hidden`.
fn notices_of<'v>(
    view: &'v View,
    member: &'v Member,
    hidden: Option<&str>,
) -> Vec<(&'v str, Option<&'v str>)> {
    // Only this node's own status has the hints.
    let mut notices = match view.status() {
        Some(status) if member.is_self => {
            let shown = status
                .notices
                .iter()
                .filter(|notice| hidden.is_none() || notice.kind.as_deref() != hidden);
            Vec::from_iter(shown.map(|notice| (&*notice.message, hint_to_show(notice))))
        }
        _ => {
            let shown = member.notices.iter().filter(|notice| Some(&*notice.kind) != hidden);
            Vec::from_iter(shown.map(|notice| (&*notice.message, None)))
        }
    };
    if !member.accepted
        && let Some(why) = &member.unaccepted
    {
        notices.push((why, None));
    }
    notices
}

/// Returns the URL of `page` with the status of the document at `path` opened.
fn status_url(page: Page, path: &str) -> String {
    format!("{}?open={}", page.path(), url_encoded(path, false))
}

fn render_notice(view: &View, NoticeGroup { message, hint, members }: &NoticeGroup<'_>) -> Markup {
    let names = Vec::from_iter(members.iter().map(|member| member.name.as_str()));
    let text = html! {
        p { b.say { (view.list_names(&names)) } " " span.say { (view.render_message(message)) } }
        @if let Some(hint) = hint { p { (view.render_message(hint)) } }
    };
    let setting = linked_setting(message).filter(|(page, _)| view.can_open(*page));
    let (url, link) = match (setting, members.as_slice()) {
        (Some((page, path)), _) => (status_url(page, path), page.label(view.language).to_owned()),
        (None, [member]) => {
            (format!("/nodes/{}", member.id), (view.messages().summary.look_at)(&member.name))
        }
        (None, _) => (Page::Cluster.path().to_owned(), view.messages().shell.nodes.to_owned()),
    };
    render_item("warn", &text, &url, &link)
}

/// Renders what an administrator of a new cluster has yet to do, unless the checklist says it.
async fn render_first_steps(view: &View, has_checklist: bool) -> Markup {
    let labels = &view.messages().summary;
    let cluster = &view.messages().cluster;
    if !view.is_allowed(Privilege::AccessModify.on(Resource::Root)) {
        return Markup::default();
    }
    let has_password =
        view.visible_items(ListUsers {}).await.iter().any(|listed| listed.user.password);
    html! {
        @if !has_password { (render_item("info", &html! { p { (cluster.no_administrator) } }, administrator::PATH, cluster.add_administrator)) }
        @if !has_checklist && view.current_members().count() == 1 {
            (render_item("info", &html! { p { (labels.first_steps_how) } }, JOIN_INFORMATION, view.messages().shell.invite))
        }
    }
}

/// Returns a notice's hint, unless that is a command for the status of a setting, to which the item
/// links instead.
fn hint_to_show(notice: &Notice) -> Option<&str> {
    match notice.kind.as_deref().and_then(NoticeTopic::named) {
        Some(NoticeTopic::Consumers | NoticeTopic::Notify)
            if linked_setting(&notice.message).is_some() =>
        {
            None
        }
        _ => notice.hint.as_deref(),
    }
}

/// Returns the first path of a setting in a message, with the page that shows its status.
fn linked_setting(message: &str) -> Option<(Page, &str)> {
    paths_in(message).find_map(|path| Some((Page::listing(path)?, path)))
}
