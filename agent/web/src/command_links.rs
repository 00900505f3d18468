//! Turns commands that the agent's messages advise into links to their equivalents in the web UI.
//!
//! The messages are written for the CLI too. A command that needs root, or has no page, stays as it is.

use maud::{Markup, html};

use super::i18n::MessageCatalog;
use super::menu::Page;
use super::view::View;

type Label = fn(&MessageCatalog) -> &'static str;

#[derive(Clone, Copy)]
enum Destination {
    /// A page of the Data Center.
    Section(Page),
    /// A path below a page of the Data Center, with its title.
    Below(Page, &'static str, Label),
    /// A path below the guest that the current page is about. Elsewhere the tab is only named.
    GuestTab(&'static str, Label),
    /// A button in the header of a guest.
    GuestButton(Label),
}

/// The start of each command after `peerage`. The first that matches counts.
const COMMANDS: &[(&str, Destination)] = {
    use Destination::{Below, GuestButton, GuestTab, Section};
    &[
        ("failover", Section(Page::Failover)),
        ("firewall", Section(Page::Firewall)),
        ("network forward", Section(Page::Firewall)),
        ("guest list", Section(Page::Guests)),
        ("guest backup status", Section(Page::Backup)),
        ("guest backup-job", Section(Page::Backup)),
        ("guest replication-job", Section(Page::Replication)),
        ("guest backup list", Below(Page::Backup, "/vms", |text| text.vm_backups.vm_backups)),
        ("guest restore", Below(Page::Backup, "/vms", |text| text.vm_backups.vm_backups)),
        (
            "guest migration list",
            Below(Page::Guests, "/migrations", |text| text.migration.migrations),
        ),
        ("guest health", Below(Page::Guests, "/health", |text| text.vm_health.title)),
        ("guest ack", Below(Page::Guests, "/health", |text| text.vm_health.title)),
        ("guest start", GuestButton(|text| text.guests.start)),
        ("guest resume", GuestButton(|text| text.guests.resume)),
        ("guest kill", GuestButton(|text| text.guests.kill)),
        ("guest show", GuestTab("", |text| text.shell.summary)),
        ("guest set --kvm", GuestTab("/hardware/machine", |text| text.vms.machine)),
        ("guest set", GuestTab("/hardware", |text| text.vms.hardware)),
        ("guest hardware", GuestTab("/hardware", |text| text.vms.hardware)),
        ("guest snapshot", GuestTab("/snapshots", |text| text.vm_backups.snapshots)),
        ("guest clone", GuestTab("/clone", |text| text.vms.clone)),
        ("guest migrate", GuestTab("/migrate", |text| text.migration.migrate)),
        ("image list", Section(Page::Storage)),
        ("image add", Section(Page::Storage)),
        ("storage list", Section(Page::Storage)),
        ("storage add", Section(Page::Storage)),
        ("storage set", Section(Page::Storage)),
        ("network list", Section(Page::Network)),
        ("node list", Section(Page::Cluster)),
        ("task list", Section(Page::Tasks)),
        ("task show", Section(Page::Tasks)),
        ("task follow", Section(Page::Tasks)),
    ]
};

fn find_destination(code: &str) -> Option<Destination> {
    let command = code.strip_prefix("peerage ")?;
    let (_, destination) = COMMANDS.iter().find(|(start, _)| {
        command.strip_prefix(start).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    })?;
    Some(*destination)
}

impl View {
    /// Renders a piece of code from the message `english`. In "run COMMAND", only the arguments say
    /// what to change, so that command stays, and the link follows it.
    pub(super) fn render_code(&self, code: &str, english: &str) -> Markup {
        let starts_sentence = english.strip_prefix('`').is_some_and(|rest| rest.starts_with(code));
        let Some(link) =
            find_destination(code).and_then(|to| self.render_link(to, starts_sentence))
        else {
            return html! { code { (code) } };
        };
        if english.to_lowercase().contains(&format!("run `{}", code.to_lowercase())) {
            return html! { code { (code) } " (" (link) ")" };
        }
        link
    }

    fn render_link(&self, destination: Destination, starts_sentence: bool) -> Option<Markup> {
        let messages = self.messages();
        let guest_page = self.guest_context.get().map(|context| context.url.as_str());
        let (url, title) = match destination {
            Destination::Section(page) if self.can_open(page) => {
                (page.path().to_owned(), page.label(self.language))
            }
            Destination::Below(page, path, title) if self.can_open(page) => {
                (format!("{}{path}", page.path()), title(messages))
            }
            Destination::GuestTab(path, title) => match guest_page {
                Some(page) => (format!("{page}{path}"), title(messages)),
                None => {
                    let text = (messages.guest_pages.tab_named)(title(messages));
                    return Some(html! { (capitalize_if(starts_sentence, text)) });
                }
            },
            Destination::GuestButton(label) => {
                let text = (messages.guest_pages.button_named)(label(messages));
                return Some(html! { (capitalize_if(starts_sentence, text)) });
            }
            Destination::Section(_) | Destination::Below(..) => return None,
        };
        let text = (messages.guest_pages.page_named)(title);
        Some(html! { a.in-text href=(url) { (capitalize_if(starts_sentence, text)) } })
    }
}

fn capitalize_if(starts_sentence: bool, mut text: String) -> String {
    if starts_sentence && let Some(letter) = text.get_mut(..1) {
        letter.make_ascii_uppercase();
    }
    text
}
