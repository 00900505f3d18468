//! The return URL of a permission form: each form names its page, and the browser is sent back
//! there.

use maud::{Markup, html};
use peerage_api::text::url_encoded;

use crate::menu::Page;
use crate::view::View;
use crate::widgets::pool_tree::pool_url;

/// A page with permission forms. Users, groups and roles are identified by id, so that a rename
/// does not affect a form that is already open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PermissionsPage {
    /// The permissions overview.
    All,
    /// The account page of the signed-in user.
    Own,
    User(String),
    Group(String),
    Role(String),
    /// The permissions of a guest, given as `NODE/ENGINE/KEY`.
    Guest(String),
    /// The list of pools.
    Pools,
    Pool(String),
}

impl PermissionsPage {
    /// Parses the output of [`to_form_value`](Self::to_form_value).
    pub(super) fn parse(form_value: &str) -> Self {
        match form_value.split_once(':') {
            Some(("user", id)) => Self::User(id.to_owned()),
            Some(("group", id)) => Self::Group(id.to_owned()),
            Some(("role", id)) => Self::Role(id.to_owned()),
            Some(("guest", guest)) => Self::Guest(guest.to_owned()),
            Some(("pool", id)) => Self::Pool(id.to_owned()),
            _ if form_value == "pools" => Self::Pools,
            _ if form_value == "own" => Self::Own,
            _ => Self::All,
        }
    }

    /// Returns the form value for this page. For a user or group, this is also the subject syntax
    /// of a grant.
    pub(super) fn to_form_value(&self) -> String {
        match self {
            Self::All => "all".to_owned(),
            Self::Own => "own".to_owned(),
            Self::User(id) => format!("user:{id}"),
            Self::Group(id) => format!("group:{id}"),
            Self::Role(id) => format!("role:{id}"),
            Self::Guest(guest) => format!("guest:{guest}"),
            Self::Pools => "pools".to_owned(),
            Self::Pool(id) => format!("pool:{id}"),
        }
    }

    pub(super) fn path(&self) -> String {
        match self {
            Self::All => Page::Permissions.path().to_owned(),
            Self::Own => "/account".to_owned(),
            Self::Guest(guest) => {
                let segments =
                    Vec::from_iter(guest.splitn(3, '/').map(|part| url_encoded(part, false)));
                format!("/guests/{}/permissions", segments.join("/"))
            }
            Self::Pools => Page::Pools.path().to_owned(),
            Self::Pool(id) => pool_url(id),
            Self::User(id) => format!("/users/{}", url_encoded(id, false)),
            Self::Group(id) => format!("/groups/{}", url_encoded(id, false)),
            Self::Role(id) => format!("/roles/{}", url_encoded(id, false)),
        }
    }

    /// Renders the Edit and Remove links for the user, group or role of this page.
    pub(super) fn render_row_buttons(&self, view: &View) -> Markup {
        let labels = &view.messages().lists;
        let value = self.to_form_value();
        let (kind, id) = value.split_once(':').unwrap_or_default();
        html! {
            a.btn.quiet.s-btn href=(self.path()) { (labels.edit) }
            (Self::All.render_confirmation_link(&format!("remove-{kind}"), id, labels.remove))
        }
    }

    pub(super) fn render_hidden_return_field(&self) -> Markup {
        html! { input type="hidden" name="from" value=(self.to_form_value()); }
    }

    /// Renders a button that applies the named action to the object `id`.
    pub(super) fn render_action_button(&self, action_name: &str, id: &str, name: &str) -> Markup {
        html! {
            form method="post" action={ "/permissions/" (action_name) } {
                (self.render_hidden_return_field())
                input type="hidden" name="id" value=(id);
                button.btn.quiet.s-btn { (name) }
            }
        }
    }

    /// Renders a link to the confirmation page of an irreversible action.
    pub(super) fn render_confirmation_link(
        &self,
        action_name: &str,
        id: &str,
        name: &str,
    ) -> Markup {
        let url = format!("/permissions/{action_name}/{}", url_encoded(id, false));
        html! { a.btn.quiet.s-btn href={ (url) "?from=" (url_encoded(&self.to_form_value(), false)) } { (name) } }
    }
}

#[cfg(test)]
mod tests {
    use super::PermissionsPage::{self, All, Group, Own, Role, User};

    #[test]
    fn return_page_round_trips_and_stays_on_this_server() {
        for place in [All, Own, User("a1".into()), Group("b2".into()), Role("c3".into())] {
            assert_eq!(PermissionsPage::parse(&place.to_form_value()), place);
        }
        assert_eq!(PermissionsPage::parse("https://example.org/"), All);
        assert_eq!(PermissionsPage::parse("user:/../x\r\ny").path(), "/users/%2F..%2Fx%0D%0Ay");
    }
}
