//! The buttons in a row of the tables of snapshots, backups and backup jobs.

use maud::{Markup, html};
use peerage_api::text::url_encoded;

use crate::view::View;
use crate::widgets::layout::Confirmation;

/// The buttons of a table's row. Each posts the row's fields, and its action as `do`.
pub(crate) struct RowAction<'r> {
    pub(crate) view: &'r View,
    pub(crate) url: &'r str,
    pub(crate) fields: &'r [(&'r str, &'r str)],
}

impl RowAction<'_> {
    /// Renders a button that acts without a confirmation.
    pub(crate) fn immediate(&self, action: &str, label: &str) -> Markup {
        let id = self.id(action);
        html! {
            form #(id) method="post" action=(self.url) hidden { (self.inputs(action)) }
            button.btn.quiet.s-btn form=(id) { (label) }
        }
    }

    /// Renders a button whose dialog first says what is lost.
    pub(crate) fn confirmed(&self, action: &str, label: &str, consequence: &str) -> Markup {
        let id = self.id(action);
        let body = html! { p.break { (consequence) } (self.inputs(action)) };
        let dialog = Confirmation {
            id: &id,
            title: label,
            action: self.url,
            body,
            button: label,
            is_destructive: true,
        };
        html! {
            button.btn.quiet.s-btn popovertarget=(id) { (label) }
            (dialog.render(self.view))
        }
    }

    /// Returns the element ID for an action on this row.
    fn id(&self, action: &str) -> String {
        let mut id = action.to_owned();
        for (_, value) in self.fields {
            id = format!("{id}-{}", url_encoded(value, false));
        }
        id
    }

    fn inputs(&self, action: &str) -> Markup {
        html! {
            input type="hidden" name="do" value=(action);
            @for (name, value) in self.fields { input type="hidden" name=(name) value=(value); }
        }
    }
}
