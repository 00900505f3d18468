//! The pages on which forms about rights stand. A form names its page, and one comes back there.

use maud::{Markup, html};
use peerage_api::text::url_encoded;

use crate::datacenter::Tab;

/// A page with forms about rights. Users, groups and roles are named by their ids, so that a form that was
/// open for a while means the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Place {
    /// The page of all that was granted.
    All,
    /// The page of whoever is signed in.
    Own,
    /// The page of a user.
    User(String),
    /// The page of a group.
    Group(String),
    /// The page of a role.
    Role(String),
}

impl Place {
    /// The place that [`word`](Self::word) told.
    pub(super) fn read(word: &str) -> Self {
        match word.split_once(':') {
            Some(("user", id)) => Self::User(id.to_owned()),
            Some(("group", id)) => Self::Group(id.to_owned()),
            Some(("role", id)) => Self::Role(id.to_owned()),
            _ if word == "own" => Self::Own,
            _ => Self::All,
        }
    }

    /// The place as a form tells it. Of a user and a group that is also how a grant names them.
    pub(super) fn word(&self) -> String {
        match self {
            Self::All => "all".to_owned(),
            Self::Own => "own".to_owned(),
            Self::User(id) => format!("user:{id}"),
            Self::Group(id) => format!("group:{id}"),
            Self::Role(id) => format!("role:{id}"),
        }
    }

    /// Where the page is.
    pub(super) fn path(&self) -> String {
        match self {
            Self::All => Tab::Permissions.path().to_owned(),
            Self::Own => "/account".to_owned(),
            Self::User(id) => format!("/users/{}", url_encoded(id, false)),
            Self::Group(id) => format!("/groups/{}", url_encoded(id, false)),
            Self::Role(id) => format!("/roles/{}", url_encoded(id, false)),
        }
    }

    /// The field by which a form tells its place.
    pub(super) fn field(&self) -> Markup {
        html! { input type="hidden" name="from" value=(self.word()); }
    }

    /// A button that does one thing with what has this id.
    pub(super) fn act(&self, what: &str, id: &str, name: &str) -> Markup {
        html! {
            form method="post" action={ "/permissions/" (what) } {
                (self.field())
                input type="hidden" name="id" value=(id);
                button.btn.quiet.s-btn { (name) }
            }
        }
    }

    /// The way to the page that asks before it does something for good.
    pub(super) fn ask(&self, what: &str, id: &str, name: &str) -> Markup {
        let way = format!("/permissions/{what}/{}", url_encoded(id, false));
        html! { a.btn.quiet.s-btn href={ (way) "?from=" (url_encoded(&self.word(), false)) } { (name) } }
    }
}

#[cfg(test)]
mod tests {
    use super::Place::{self, All, Group, Own, Role, User};

    #[test]
    fn a_form_leads_back_to_its_page_and_to_no_other_server() {
        for place in [All, Own, User("a1".into()), Group("b2".into()), Role("c3".into())] {
            assert_eq!(Place::read(&place.word()), place);
        }
        assert_eq!(Place::read("https://example.org/"), All);
        assert_eq!(Place::read("user:/../x\r\ny").path(), "/users/%2F..%2Fx%0D%0Ay");
    }
}
