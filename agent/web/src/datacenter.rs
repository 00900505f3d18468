//! The layout of the cluster pages: the tree in the sidebar, the tabs, and the recent activity.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::Operation;
use peerage_api::access::ListGrants;
use peerage_api::certs::ListCerts;
use peerage_api::events::FollowEvents;
use peerage_api::guests::GetTree;
use peerage_api::links::ListReach;
use peerage_api::members::ListMembers;
use peerage_api::node::RenameDataCenter;
use peerage_api::settings::ListDocuments;
use peerage_model::access::{Resource, Verb};

use super::identicon::render_sprite_icon;
use super::page::with_inline_code;
use super::view::View;

/// URL path of the page that creates and lists Join Information.
pub(super) const JOIN_INFORMATION: &str = "/join-information";

/// Maximum number of events in the activity panel.
const ACTIVITY_MAX: usize = 6;

/// The event kinds that result from a user's action.
const ACTIVITY_KINDS: [&str; 14] = [
    "settings",
    "access",
    "created",
    "joined",
    "left",
    "removed",
    "objected",
    "renamed",
    "accepted",
    "unaccepted",
    "backup",
    "restored",
    "guest-power",
    "maintenance",
];

/// The top-level tabs of the cluster pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tab {
    Summary,
    Nodes,
    Guests,
    Settings,
    Conflicts,
    Certs,
    Reachability,
    Permissions,
    Events,
}

impl Tab {
    const ALL: [Self; 9] = [
        Self::Summary,
        Self::Nodes,
        Self::Guests,
        Self::Settings,
        Self::Conflicts,
        Self::Certs,
        Self::Reachability,
        Self::Permissions,
        Self::Events,
    ];

    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Summary => "/",
            Self::Nodes => "/nodes",
            Self::Guests => "/guests",
            Self::Settings => "/settings",
            Self::Conflicts => "/conflicts",
            Self::Certs => "/certs",
            Self::Reachability => "/reachability",
            Self::Permissions => "/permissions",
            Self::Events => "/events",
        }
    }

    fn label(self, view: &View) -> &'static str {
        let labels = &view.messages().shell;
        match self {
            Self::Summary => labels.summary,
            Self::Nodes => labels.nodes,
            Self::Guests => view.messages().guests.guests,
            Self::Settings => labels.settings,
            Self::Conflicts => labels.conflicts,
            Self::Certs => view.messages().certs.certs,
            Self::Reachability => labels.reachability,
            Self::Permissions => labels.permissions,
            Self::Events => labels.events,
        }
    }

    /// Returns the privilege that the tab requires.
    fn required_privilege(self) -> Verb {
        match self {
            Self::Summary | Self::Nodes => ListMembers::VERB,
            Self::Settings | Self::Conflicts => ListDocuments::VERB,
            Self::Guests => GetTree::VERB,
            Self::Certs => ListCerts::VERB,
            Self::Reachability => ListReach::VERB,
            Self::Permissions => ListGrants::VERB,
            Self::Events => FollowEvents::VERB,
        }
    }

    /// The topic of the guide that explains the page.
    fn guide_topic(self) -> &'static str {
        match self {
            Self::Summary | Self::Nodes => "nodes",
            Self::Settings | Self::Conflicts => "settings",
            Self::Guests => "guests",
            Self::Certs => "certificates",
            Self::Reachability => "troubleshooting",
            Self::Permissions => "permissions",
            Self::Events => "monitoring",
        }
    }
}

impl View {
    /// Returns the tabs that the user may see.
    pub(super) fn visible_tabs(&self) -> impl Iterator<Item = Tab> {
        let shows = |tab: &Tab| {
            self.denial_reason(tab.required_privilege().on(Resource::Anywhere)).is_none()
        };
        Tab::ALL.into_iter().filter(shows)
    }

    /// Renders the page of a tab, with `facts` about the cluster below the heading.
    pub(super) async fn render_tab_page(
        &self,
        tab: Tab,
        facts: &Markup,
        content: &Markup,
    ) -> Response {
        let (datacenter, labels) = (self.cluster_name(), &self.messages().shell);
        let conflicts = self.status().await.map_or(0, |status| status.settings.conflicts);
        let invites = [Tab::Summary, Tab::Nodes].contains(&tab)
            && self.denial_reason(Verb::INVITE.on(Resource::Anywhere)).is_none();
        let renames = tab == Tab::Summary
            && self.denial_reason(RenameDataCenter::VERB.on(Resource::Root)).is_none();
        let content = html! {
            header.head {
                div { h1 { (datacenter) } ul.facts { (facts) } }
                @if invites || renames {
                    div.acts {
                        @if renames { a.btn href="/rename" { (self.messages().nodes.rename) } }
                        @if invites {
                            a.btn.primary href=(JOIN_INFORMATION) { (render_sprite_icon("plus", "")) (labels.invite) }
                        }
                    }
                }
            }
            nav.tabs aria-label=(datacenter) {
                @for other in self.visible_tabs() {
                    a href=(other.path()) aria-current=[(other == tab).then_some("page")] {
                        (other.label(self))
                        @if other == Tab::Conflicts && conflicts > 0 { span.n.rift { (conflicts) } }
                    }
                }
            }
            (content)
        };
        self.page_with_sidebar(tab.label(self), tab.guide_topic(), None, &content)
    }

    /// Renders a page with the sidebar tree. `current` is the ID of the member to highlight.
    pub(super) fn page_with_sidebar(
        &self,
        title: &str,
        topic: &str,
        current: Option<&str>,
        content: &Markup,
    ) -> Response {
        let title = format!("{title} · {}", self.cluster_name());
        let body = html! {
            (self.render_top_bar(Some(topic)))
            (self.render_sidebar_tree(current))
            main #main { (self.render_banners()) (content) }
            (self.render_activity_panel())
        };
        self.render_html_document(&title, "", &body)
    }

    /// Renders the latest user actions, and how many nodes are in sync.
    fn render_activity_panel(&self) -> Markup {
        let labels = &self.messages().shell;
        let caller = self.request_context.who.as_ref().ok();
        let acts = caller.and_then(|caller| {
            let is_act = |kind: &str| ACTIVITY_KINDS.contains(&kind);
            self.agent.latest_events(caller, ACTIVITY_MAX, |event| is_act(event.kind)).ok()
        });
        let acts = acts.unwrap_or_default();
        let (held, all) = self.sync_counts();
        let glyph = match (held == all, self.is_syncing()) {
            (true, _) => "pass",
            (_, true) => "turning",
            _ => "stale",
        };
        html! {
            details.act {
                summary {
                    b { (labels.activity) }
                    @if all > 0 { span.s.(glyph) { ((labels.in_step)(held, all)) } }
                    span.latest.soft lang="en" {
                        @if let Some(latest) = acts.first() { (with_inline_code(&latest.message)) }
                    }
                }
                @if acts.is_empty() {
                    p.body.soft { (labels.no_activity) }
                } @else {
                    table lang="en" {
                        tbody {
                            @for act in &acts {
                                tr data-key=(act.id) {
                                    td { time datetime=(act.at) { (time_of_day(&act.at)) } }
                                    td { (with_inline_code(&act.message)) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Extracts `HH:MM:SS` from an RFC 3339 time.
pub(super) fn time_of_day(rfc3339: &str) -> &str {
    rfc3339.get(11..19).unwrap_or(rfc3339)
}
