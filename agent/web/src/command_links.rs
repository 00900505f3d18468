//! Turns commands that the agent's messages advise into links to their equivalents in the web UI.
//!
//! The messages are written for the CLI too. A command that needs root, or has no page, stays as it is.

use maud::{Markup, html};
use peerage_api::guests::Guest;
use peerage_api::text::url_encoded;

use super::menu::Page;
use super::page::render_code;
use super::state::guest_url;
use super::view::View;
use super::wording::Label;

#[derive(Clone, Copy)]
enum Destination {
    /// A page of the Data Center.
    Section(Page),
    /// A path below a page of the Data Center, with its title.
    Below(Page, &'static str, Label),
    /// A path that is open to those who may open the page. `{}` is the command's first argument.
    Object(Page, &'static str, Label),
    /// A button on a page of the Data Center.
    Button(Page, Label),
    /// A path below the guest that the command names, or else that the current page is about.
    GuestTab(&'static str, Label),
    /// A button in the header of a guest.
    GuestButton(Label),
}

/// The start of each command after `peerage`. The first that matches counts.
const COMMANDS: &[(&str, Destination)] = {
    use Destination::{Below, Button, GuestButton, GuestTab, Object, Section};
    &[
        ("doctor", Section(Page::Doctor)),
        ("status", Section(Page::Summary)),
        ("top", Section(Page::Summary)),
        ("failover arm", Button(Page::Failover, |text| text.failover.arm)),
        ("failover disarm", Button(Page::Failover, |text| text.failover.disarm)),
        ("failover", Section(Page::Failover)),
        ("affinity", Section(Page::Affinity)),
        ("firewall", Section(Page::Firewall)),
        ("network forward", Section(Page::Firewall)),
        ("guest list", Section(Page::Guests)),
        ("guest backup status", Section(Page::Backup)),
        (
            "guest backup-job set",
            Object(Page::Backup, "/backup/job?job={}", |text| text.lists.edit),
        ),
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
        ("guest remove", GuestTab("/remove", |text| text.lists.remove)),
        ("guest console", GuestTab("/console", |text| text.console.console)),
        ("guest replicate --status", Section(Page::Replication)),
        ("guest replicate", GuestTab("/replication", |text| text.replication.title)),
        ("guest recover", Below(Page::Guests, "/recover", |text| text.vm_recovery.recover)),
        ("archive list", Below(Page::Guests, "/import", |text| text.vm_import.import)),
        ("guest set", GuestTab("/hardware", |text| text.vms.hardware)),
        ("guest hardware", GuestTab("/hardware", |text| text.vms.hardware)),
        ("guest snapshot list", GuestTab("/snapshots", |text| text.vm_backups.snapshots)),
        ("guest snapshot remove", GuestTab("/snapshots", |text| text.vm_backups.snapshots)),
        ("guest clone", GuestTab("/clone", |text| text.vms.clone)),
        ("guest migrate", GuestTab("/migrate", |text| text.migration.migrate)),
        ("image list", Section(Page::Storage)),
        ("image add", Section(Page::Storage)),
        ("storage list", Section(Page::Storage)),
        ("storage add", Section(Page::Storage)),
        ("image catalog", Section(Page::Storage)),
        ("storage set", Object(Page::Storage, "/settings/storage/{}", |text| text.lists.edit)),
        ("network list", Section(Page::Network)),
        ("node list", Section(Page::Cluster)),
        ("node reachability", Section(Page::Reachability)),
        ("node show", Object(Page::Cluster, "/nodes/{}", |text| text.shell.summary)),
        ("node alerts", Object(Page::Cluster, "/nodes/{}/disks", |text| text.resources.disks)),
        ("node remove", Object(Page::Cluster, "/remove?node={}", |text| text.lists.remove)),
        ("node rename", Object(Page::Cluster, "/nodes/{}/rename", |text| text.vm_changes.rename)),
        (
            "node resume",
            Object(Page::Cluster, "/nodes/{}/resume", |text| text.guest_pages.end_maintenance),
        ),
        ("settings conflicts", Section(Page::Conflicts)),
        ("settings list", Section(Page::Settings)),
        ("settings edit", Object(Page::Settings, "/settings/{}", |text| text.lists.edit)),
        ("settings approve", Object(Page::Settings, "/settings/{}", |text| text.lists.edit)),
        ("settings history", Object(Page::Settings, "/history/{}", |text| text.settings.history)),
        ("settings status", Object(Page::Settings, "/apply-status/{}", |text| text.lists.status)),
        ("settings test", Object(Page::Settings, "/apply-status/{}", |text| text.lists.test)),
        ("backup-schedule", Below(Page::Backup, "-schedule", |text| text.backup_schedule.title)),
        ("backup FILE", Below(Page::Backup, "-schedule", |text| text.settings.backup)),
        ("recovery-kit", Below(Page::Backup, "-schedule", |text| text.settings.backup)),
        ("rollout", Section(Page::Updates)),
        ("cert show", Object(Page::Certs, "/certs/{}", |text| text.shell.summary)),
        ("cert", Section(Page::Certs)),
        ("pool", Section(Page::Pools)),
        ("grant", Section(Page::Permissions)),
        ("user list", Below(Page::Permissions, "?tab=users", |text| text.permissions.users_panel)),
        ("group list", Below(Page::Permissions, "?tab=groups", |text| text.permissions.groups)),
        ("role", Below(Page::Permissions, "?tab=roles", |text| text.permissions.roles)),
        ("token", Below(Page::Permissions, "?tab=tokens", |text| text.permissions.tokens)),
        ("task list", Section(Page::Tasks)),
        ("task show", Section(Page::Tasks)),
        ("task follow", Section(Page::Tasks)),
    ]
};

/// The verbs that precede a command, each with the one for a link.
const VERBS: [(&str, &str); 4] =
    [("run ", "use "), ("Run ", "Use "), ("runs ", "uses "), ("執行 ", "使用")];

/// The words that stand for an argument that the user has to choose.
const PLACEHOLDERS: [&str; 11] =
    ["NAME", "VM", "GUEST", "NODE", "NEW", "DISK", "PATH", "FILE", "JOB", "ID", "COMMAND"];

/// The words of a command that only looks, whose page has the answer whatever the arguments are.
const QUERIES: [&str; 4] = ["list", "show", "status", "--status"];

/// The words that the page of a command implies.
const IMPLIED: [&str; 4] = ["add", "set", "--to", "--dry-run"];

/// What a page shows for a command.
struct Link {
    url: Option<String>,
    text: String,
    /// Whether it leads to the object that the first argument names.
    covers_name: bool,
}

/// Returns where a command leads, and its arguments.
fn find_destination(code: &str) -> Option<(Destination, Vec<&str>)> {
    // The page that removes a guest always deletes its disks.
    let command = code.strip_prefix("peerage ").filter(|_| !code.contains("--keep-disks"))?;
    COMMANDS.iter().find_map(|(start, destination)| {
        let rest = command.strip_prefix(start)?;
        (rest.is_empty() || rest.starts_with(' '))
            .then(|| (*destination, rest.split_whitespace().collect()))
    })
}

/// Returns whether an argument names something, unlike a flag, `NODE` or `(hidden)`.
fn is_name(word: &str) -> bool {
    !word.starts_with(['-', '(']) && !PLACEHOLDERS.contains(&word)
}

impl View {
    /// Renders a piece of code from the message `english`, after the `prose` that leads up to it.
    pub(super) fn render_with_code(&self, prose: &str, code: &str, english: &str) -> Markup {
        let (before, after) = english.split_once(&format!("`{code}`")).unwrap_or((english, ""));
        let is_order = before.ends_with("run ") || before.ends_with("Run ");
        // A page does not act as root, or on another host. Outside of a cluster, there are no pages.
        let needs_shell = after.starts_with(" as root")
            || (is_order && after.starts_with(" on "))
            || self.cluster_name().is_empty();
        let destination = find_destination(code).filter(|_| !needs_shell);
        let found = destination
            .and_then(|(to, arguments)| Some((self.find_link(to, &arguments)?, arguments)));
        let Some((link, arguments)) = found else {
            return html! { (self.render_with_times(prose)) (render_code(code)) };
        };

        let is_query = code.split(' ').any(|word| QUERIES.contains(&word));
        let details =
            if is_query { Some(Vec::new()) } else { self.describe_rest(&link, &arguments) };
        let text = capitalize_if(before.is_empty() && details.is_some(), link.text);
        let anchor = match link.url {
            Some(url) => html! { a.in-text href=(url) { (text) } },
            None => html! { (text) },
        };
        let Some(details) = details else {
            return html! { (self.render_with_times(prose)) code { (code) } " (" (anchor) ")" };
        };
        let mut prose = prose.to_owned();
        for (verb, replacement) in VERBS {
            if let Some(start) = prose.strip_suffix(verb) {
                prose = format!("{start}{replacement}");
            }
        }
        html! {
            (self.render_with_times(&prose)) (anchor)
            @for value in details { ((self.messages().guest_pages.with_value)(value)) }
        }
    }

    /// Returns what the arguments add to a link, or `None` if only the command can say it.
    fn describe_rest<'a>(&self, link: &Link, arguments: &[&'a str]) -> Option<Vec<&'a str>> {
        let mut details = Vec::new();
        for word in arguments.iter().skip(link.covers_name.into()) {
            if let Some((label, _)) = word.strip_prefix("--").and_then(|flag| self.find_input(flag))
            {
                if !link.text.contains(label) {
                    details.push(label);
                }
            } else if !PLACEHOLDERS.contains(word) && !IMPLIED.contains(word) {
                details.push(self.describe_value(word)?);
            }
        }
        Some(details)
    }

    fn find_link(&self, destination: Destination, arguments: &[&str]) -> Option<Link> {
        let messages = self.messages();
        let labels = &messages.guest_pages;
        let name = arguments.first().copied().filter(|word| is_name(word));
        let covers_name = name.is_some() && matches!(destination, Destination::Object(..));
        let (page, url, text) = match (destination, name) {
            (Destination::Object(page, path, title), Some(name)) => {
                let url = path.replace("{}", &url_encoded(name, true));
                (page, url, (labels.page_of)(title(messages), name))
            }
            (Destination::Section(page) | Destination::Object(page, ..), _) => {
                (page, page.path().to_owned(), (labels.page_named)(page.label(self.language)))
            }
            (Destination::Below(page, path, title), _) => {
                (page, format!("{}{path}", page.path()), (labels.page_named)(title(messages)))
            }
            (Destination::Button(page, label), _) => {
                (page, page.path().to_owned(), (labels.button_named)(label(messages)))
            }
            (Destination::GuestButton(label), _) => {
                let text = (labels.button_named)(label(messages));
                return Some(Link {
                    url: self.find_guest_page(name),
                    text,
                    covers_name: name.is_some(),
                });
            }
            (Destination::GuestTab(path, title), _) => {
                return Some(self.link_to_guest(name, path, title(messages), arguments));
            }
        };
        self.can_open(page).then_some(Link { url: Some(url), text, covers_name })
    }

    fn link_to_guest(
        &self,
        name: Option<&str>,
        path: &str,
        title: &str,
        arguments: &[&str],
    ) -> Link {
        let labels = &self.messages().guest_pages;
        let form = if path == "/hardware" { self.find_form(arguments) } else { None };
        let (title, path) = form.unwrap_or((title, path.to_owned()));
        let url = self.find_guest_page(name).map(|page| page + &path);
        let text = match name {
            Some(name) => (labels.page_of)(title, &self.with_names(name)),
            None if url.is_some() => (labels.page_named)(title),
            None => (labels.tab_named)(title),
        };
        Link { url, text, covers_name: name.is_some() }
    }

    /// Returns the title and the path of the form for the first flag of `guest set`.
    fn find_form(&self, arguments: &[&str]) -> Option<(&str, String)> {
        let at = arguments.iter().position(|word| word.starts_with("--"))?;
        let (title, mut path) = self.find_input(&arguments[at][2..])?;
        if path.ends_with('=') {
            let device =
                arguments.get(at + 1)?.split([',', '=']).next().filter(|word| is_name(word))?;
            path += &url_encoded(device, false);
        }
        (!path.is_empty()).then_some((title, path))
    }

    /// Returns the URL of the guest `NAME` or `NODE/NAME`, or without a name, of this page's guest.
    fn find_guest_page(&self, name: Option<&str>) -> Option<String> {
        let current = self.guest_context.get().map(|context| context.url.clone());
        let Some(name) = name else {
            // A placeholder could also be the name of another guest.
            let is_ambiguous =
                self.known_guests().any(|guest| PLACEHOLDERS.contains(&guest.name.as_str()));
            return current.filter(|_| !is_ambiguous);
        };
        let named = self.known_guests().filter(|guest| is_named(guest, name));
        let mut urls = Vec::from_iter(named.map(guest_url));
        if urls.len() == 1 { urls.pop() } else { current.filter(|url| urls.contains(url)) }
    }
}

fn is_named(guest: &Guest, text: &str) -> bool {
    let (node, name) = text.split_once('/').unwrap_or((guest.node.as_str(), text));
    guest.node == node && (guest.name == name || guest.key == name)
}

fn capitalize_if(starts_sentence: bool, mut text: String) -> String {
    if starts_sentence && let Some(letter) = text.get_mut(..1) {
        letter.make_ascii_uppercase();
    }
    text
}
