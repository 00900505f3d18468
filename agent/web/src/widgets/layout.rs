//! The layout of a member's pages: the tree, the section menu, the content and the task bar.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::guests::Guest;
use peerage_server::api::NodeOutline;

use crate::menu::Page;
use crate::view::View;

impl View {
    /// Renders a page of the Data Center, with `facts` below its heading and `buttons` beside it.
    pub(crate) fn render_section_page(
        &self,
        page: Page,
        facts: &Markup,
        buttons: &Markup,
        content: &Markup,
    ) -> Response {
        let title = page.label(self.language);
        let content = html! {
            header.head { div { h1 { (title) } ul.facts { (facts) } } div.acts { (buttons) } }
            div.content { (content) }
        };
        self.page_with_sidebar(title, page.guide_topic(), None, &content)
    }

    /// Renders a page of the Data Center, or of the node whose ID is `node`.
    pub(crate) fn page_with_sidebar(
        &self,
        title: &str,
        topic: &str,
        node: Option<&str>,
        content: &Markup,
    ) -> Response {
        let menu =
            node.map_or_else(|| self.render_datacenter_menu(), |id| self.render_node_menu(id));
        self.render_layout(title, topic, node, &menu, content)
    }

    /// Renders a node's counterpart of the Data Center's `page`, with the node's name below its title.
    pub(crate) fn render_node_page(
        &self,
        title: &str,
        page: Page,
        node: &NodeOutline,
        content: &Markup,
    ) -> Response {
        let content = html! { header.head { div { h1 { (title) } ul.facts { li { (node.name) } } } } (content) };
        self.page_with_sidebar(title, page.guide_topic(), Some(&node.id), &content)
    }

    /// Renders a page of a guest, below the header with its state and actions.
    pub(crate) fn render_guest_layout(&self, guest: &Guest, content: &Markup) -> Response {
        let topic = Page::Guests.guide_topic();
        let menu = self.render_guest_menu(guest);
        let content = html! { (self.render_guest_header(guest)) (content) };
        self.render_layout(&guest.name, topic, Some(&guest.node_id), &menu, &content)
    }

    fn render_layout(
        &self,
        title: &str,
        topic: &str,
        node: Option<&str>,
        menu: &Markup,
        content: &Markup,
    ) -> Response {
        let title = format!("{title} · {}", self.cluster_name());
        let body = html! {
            (self.render_top_bar(Some(topic)))
            (self.render_sidebar_tree(node))
            (menu)
            main #main { (self.render_banners()) (content) }
            (self.render_task_bar(&self.render_sync_summary()))
        };
        self.render_html_document(&title, "", &body)
    }

    /// Renders how many nodes are in sync.
    fn render_sync_summary(&self) -> Markup {
        let (in_sync, total) = self.sync_counts();
        let glyph = match (in_sync == total, self.is_syncing()) {
            (true, _) => "pass",
            (_, true) => "turning",
            _ => "stale",
        };
        html! { @if total > 0 { span.s.(glyph) { ((self.messages().shell.in_step)(in_sync, total)) } } }
    }
}

/// A dialog that asks before an action. It opens without script, as a popover.
pub(crate) struct Confirmation<'c> {
    /// The `popovertarget` of the button that opens it.
    pub(crate) id: &'c str,
    pub(crate) title: &'c str,
    /// The URL to which its form is posted.
    pub(crate) action: &'c str,
    /// The text and the inputs of the form.
    pub(crate) body: Markup,
    pub(crate) button: &'c str,
    pub(crate) is_destructive: bool,
}

impl Confirmation<'_> {
    pub(crate) fn render(&self, view: &View) -> Markup {
        html! {
            dialog.slim id=(self.id) popover aria-label=(self.title) {
                header { h2.break { (self.title) } }
                form method="post" action=(self.action) {
                    div.body { (self.body) }
                    div.foot {
                        button.btn type="button" popovertarget=(self.id) popovertargetaction="hide" autofocus { (view.messages().shell.cancel) }
                        button.btn.primary.danger[self.is_destructive] { (self.button) }
                    }
                }
            }
        }
    }
}
