//! The tabs of the Permissions page.

use maud::{Markup, html};

use crate::menu::Page;
use crate::view::View;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tab {
    Permissions,
    Users,
    Groups,
    Roles,
    Tokens,
    Realms,
    Check,
}

impl Tab {
    const ALL: [Self; 7] = [
        Self::Permissions,
        Self::Users,
        Self::Groups,
        Self::Roles,
        Self::Tokens,
        Self::Realms,
        Self::Check,
    ];

    fn name(self) -> &'static str {
        ["permissions", "users", "groups", "roles", "tokens", "realms", "check"][self as usize]
    }

    /// Returns the tab that the URL asks for.
    pub(super) fn selected(view: &View) -> Self {
        let name = view.query_value("tab");
        let named = Self::ALL.into_iter().find(|tab| name.as_deref() == Some(tab.name()));
        // The form of the check sends only its own fields.
        named.or(view.query_value("user").map(|_| Self::Check)).unwrap_or(Self::Permissions)
    }

    /// Returns the tab that has the form with this action.
    pub(super) fn of_action(action: &str) -> Self {
        match action.trim_start_matches("remove-") {
            "user" => Self::Users,
            "group" => Self::Groups,
            "realm" => Self::Realms,
            "role" => Self::Roles,
            "token" | "revoke" => Self::Tokens,
            _ => Self::Permissions,
        }
    }

    pub(super) fn url(self) -> String {
        match self {
            Self::Permissions => Page::Permissions.path().to_owned(),
            _ => format!("{}?tab={}", Page::Permissions.path(), self.name()),
        }
    }

    /// Renders all tabs, with this one selected. Groups, roles and realms need `may_list_all`.
    pub(super) fn render_bar(self, view: &View, may_list_all: bool) -> Markup {
        let labels = &view.messages().permissions;
        let texts = [
            labels.grants_panel,
            labels.users_tab,
            labels.groups,
            labels.roles_tab,
            labels.tokens_tab,
            view.messages().realms.realms,
            labels.can,
        ];
        html! {
            nav.tabs aria-label=(labels.grants_panel) {
                @for (tab, text) in Self::ALL.into_iter().zip(texts) {
                    @if may_list_all || !matches!(tab, Self::Groups | Self::Roles | Self::Realms) {
                        a id={ "tab-" (tab.name()) } href=(tab.url()) aria-current=[(tab == self).then_some("true")] { (text) }
                    }
                }
            }
        }
    }
}
