//! The section menu beside the tree. Its entries depend on what the tree selects: the Data Center, a
//! node or a guest.

use std::collections::BTreeSet;

use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::Operation;
use peerage_api::access::ListGrants;
use peerage_api::certs::ListCerts;
use peerage_api::cluster::links::ListReach;
use peerage_api::cluster::members::{ListMembers, MemberState};
use peerage_api::cluster_backups::schedule::GetBackupSchedule;
use peerage_api::firewall::GetFirewall;
use peerage_api::guests::failover::GetFailover;
use peerage_api::guests::replication::GetReplication;
use peerage_api::guests::snapshots::SNAPSHOT_ENGINES;
use peerage_api::guests::{GetTree, Guest};
use peerage_api::monitor::doctor::CheckNode;
use peerage_api::monitor::events::FollowEvents;
use peerage_api::rollout::updates::ListUpdates;
use peerage_api::settings::ListDocuments;
use peerage_settings::Section;
use peerage_types::notice::NoticeTopic;

use super::i18n::Language;
use super::icons::Icon;
use super::state::{guest_url, is_template};
use super::view::View;

/// URL path of the page that creates and lists Join Information.
pub(super) const JOIN_INFORMATION: &str = "/join-information";

/// Where Storage leads for users who may only manage images.
pub(super) const IMAGE_STORAGES: &str = "/storage/content";

/// A page of the Data Center.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Page {
    Summary,
    Cluster,
    Guests,
    Pools,
    Failover,
    Affinity,
    Options,
    Storage,
    Network,
    Firewall,
    Permissions,
    Certs,
    Notifications,
    Metrics,
    Files,
    Backup,
    Replication,
    Updates,
    Tasks,
    Events,
    Doctor,
    Settings,
    Conflicts,
    Reachability,
}

/// The entries of the Data Center's menu, in groups.
const MENU: [&[(Page, Icon)]; 3] = [
    &[
        (Page::Summary, Icon::SUMMARY),
        (Page::Cluster, Icon::CLUSTER),
        (Page::Guests, Icon::GUESTS),
        (Page::Pools, Icon::POOL),
        (Page::Failover, Icon::FAILOVER),
        (Page::Affinity, Icon::AFFINITY),
    ],
    &[
        (Page::Options, Icon::OPTIONS),
        (Page::Storage, Icon::STORAGE),
        (Page::Network, Icon::NETWORK),
        (Page::Firewall, Icon::FIREWALL),
        (Page::Backup, Icon::BACKUP),
        (Page::Replication, Icon::REPLICATION),
        (Page::Permissions, Icon::PERMISSIONS),
        (Page::Certs, Icon::CERTIFICATES),
        (Page::Notifications, Icon::NOTIFICATIONS),
        (Page::Metrics, Icon::METRICS),
        (Page::Files, Icon::FILES),
    ],
    &[
        (Page::Updates, Icon::UPDATES),
        (Page::Tasks, Icon::TASKS),
        (Page::Events, Icon::EVENTS),
        (Page::Doctor, Icon::AUDIT),
        (Page::Settings, Icon::SETTINGS),
    ],
];

impl Page {
    /// Returns the pages that have a menu entry.
    pub(super) fn in_menu() -> impl Iterator<Item = Self> {
        MENU.into_iter().flatten().map(|(page, _)| *page)
    }

    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Summary => "/",
            Self::Cluster => "/cluster",
            Self::Guests => "/guests",
            Self::Pools => "/pools",
            Self::Failover => "/failover",
            Self::Affinity => "/affinity",
            Self::Options => "/options",
            Self::Storage => "/storage",
            Self::Network => "/network",
            Self::Firewall => "/firewall",
            Self::Permissions => "/permissions",
            Self::Certs => "/certs",
            Self::Notifications => "/notifications",
            Self::Metrics => "/metric-servers",
            Self::Files => "/files",
            Self::Backup => "/backup",
            Self::Replication => "/replication",
            Self::Updates => "/updates",
            Self::Tasks => "/tasks",
            Self::Events => "/events",
            Self::Doctor => "/doctor",
            Self::Settings => "/settings",
            Self::Conflicts => "/conflicts",
            Self::Reachability => "/reachability",
        }
    }

    pub(super) fn label(self, language: Language) -> &'static str {
        let labels = &language.messages().shell;
        match self {
            Self::Summary => labels.summary,
            Self::Cluster => labels.cluster,
            Self::Guests => language.messages().guests.guests,
            Self::Pools => language.messages().pools.pools,
            Self::Failover => language.messages().failover.title,
            Self::Affinity => language.messages().affinity.title,
            Self::Options => labels.options,
            Self::Storage => labels.storage,
            Self::Network => labels.network,
            Self::Permissions => labels.permissions,
            Self::Certs => labels.certificates,
            Self::Notifications => labels.notifications,
            Self::Metrics => labels.metric_servers,
            Self::Files => labels.files,
            Self::Backup => language.messages().settings.backup,
            Self::Replication => language.messages().replication.title,
            Self::Firewall => language.messages().firewall.title,
            Self::Updates => language.messages().updates.updates,
            Self::Tasks => language.messages().tasks.tasks,
            Self::Events => labels.events,
            Self::Doctor => language.messages().summary.doctor,
            Self::Settings => labels.settings,
            Self::Conflicts => labels.conflicts,
            Self::Reachability => labels.reachability,
        }
    }

    /// Returns the names of the settings sections that the page lists.
    pub(super) fn sections(self) -> &'static [&'static str] {
        match self {
            Self::Options => &["options", "hosts", "time", "trust", "images"],
            Self::Storage => &["storage"],
            Self::Network => &["network"],
            Self::Notifications => &["notify"],
            Self::Metrics => &["metrics"],
            Self::Files => &["templates", "hooks", "credentials"],
            _ => &[],
        }
    }

    /// Returns the page that lists the document at `path`, unless that is All Settings.
    pub(super) fn listing(path: &str) -> Option<Self> {
        let section = Section::of(path)?;
        Self::in_menu().find(|page| page.sections().contains(&section.name))
    }

    /// Returns the topic of the guide that explains the page.
    pub(super) fn guide_topic(self) -> &'static str {
        match self {
            Self::Summary | Self::Cluster => "nodes",
            Self::Options | Self::Settings | Self::Conflicts => "settings",
            Self::Guests => "guests",
            Self::Pools => "pools",
            Self::Failover => "failover",
            Self::Affinity => "affinity",
            Self::Storage => "storage",
            Self::Network => "network",
            Self::Permissions => "permissions",
            Self::Certs => "certificates",
            Self::Notifications => "notifications",
            Self::Files => "using-settings",
            Self::Backup => "backup",
            Self::Replication => "replication",
            Self::Firewall => "firewall",
            Self::Updates => "updates",
            Self::Tasks | Self::Doctor => "tasks-and-logs",
            Self::Events | Self::Metrics => "monitoring",
            Self::Reachability => "troubleshooting",
        }
    }

    /// Returns the menu entry to which a URL path belongs.
    fn owning(url_path: &str) -> Option<Self> {
        let (first, rest) = url_path[1..].split_once('/').unwrap_or((&url_path[1..], ""));
        Some(match first {
            "nodes" | "rename" | "remove" | "leave" | "reachability" | "join-information" => {
                Self::Cluster
            }
            "users" | "groups" | "roles" | "realms" | "edit-realm" | "add-administrator" => {
                Self::Permissions
            }
            "acme" | "ca" | "edit-cert" => Self::Certs,
            "add" | "edit" | "settings" | "history" | "apply-status" | "effects"
            | "remove-document" | "reveal" => Self::listing(rest).unwrap_or(Self::Settings),
            "conflicts" | "import" | "earlier" | "checks" => Self::Settings,
            "backup-schedule" => Self::Backup,
            _ => return Self::in_menu().find(|page| page.path()[1..] == *first),
        })
    }
}

/// A page of a node or guest: the last segment of its path, its label, its icon, and whether this
/// user gets it.
type Tab = (&'static str, &'static str, Icon, bool);

struct Entry {
    url: String,
    label: &'static str,
    icon: Icon,
    is_current: bool,
    /// The number of problems on its page.
    alerts: usize,
}

impl View {
    /// Returns whether the user may open a page.
    pub(super) fn can_open(&self, page: Page) -> bool {
        let privilege = match page {
            Page::Summary | Page::Cluster => ListMembers::PRIVILEGE,
            Page::Settings | Page::Conflicts => ListDocuments::PRIVILEGE,
            Page::Guests | Page::Pools => GetTree::PRIVILEGE,
            Page::Failover => GetFailover::PRIVILEGE,
            Page::Affinity => return self.is_allowed(Privilege::GuestAudit.on(Resource::Root)),
            Page::Replication => GetReplication::PRIVILEGE,
            Page::Firewall => GetFirewall::PRIVILEGE,
            Page::Certs => ListCerts::PRIVILEGE,
            Page::Doctor => CheckNode::PRIVILEGE,
            Page::Reachability => ListReach::PRIVILEGE,
            Page::Updates => ListUpdates::PRIVILEGE,
            Page::Backup if self.is_allowed(Privilege::GuestBackup.on(Resource::Anywhere)) => {
                Privilege::GuestBackup
            }
            Page::Backup => GetBackupSchedule::PRIVILEGE,
            Page::Permissions => ListGrants::PRIVILEGE,
            Page::Events | Page::Tasks => FollowEvents::PRIVILEGE,
            _ => return page.sections().iter().any(|section| self.can_read_setting(section)),
        };
        self.is_allowed(privilege.on(Resource::Anywhere))
    }

    /// Renders the menu of the Data Center.
    pub(super) fn render_datacenter_menu(&self) -> Markup {
        // All Settings stands in for a page that this user's menu lacks.
        let current = Page::owning(self.current_path())
            .map(|page| if self.is_in_menu(page) { page } else { Page::Settings });
        let groups = MENU.map(|group| {
            let shown = group.iter().filter(|(page, _)| self.is_in_menu(*page));
            Vec::from_iter(shown.map(|&(page, icon)| Entry {
                url: if self.can_open(page) { page.path() } else { IMAGE_STORAGES }.to_owned(),
                label: page.label(self.language),
                icon,
                is_current: current == Some(page),
                alerts: self.count_alerts(page),
            }))
        });
        self.render_menu(self.messages().shell.datacenter, &self.cluster_name(), &groups)
    }

    /// Returns whether the menu shows `page`. Storage is also shown to users who only manage images.
    fn is_in_menu(&self, page: Page) -> bool {
        self.can_open(page)
            || (page == Page::Storage
                && self.is_allowed(Privilege::SettingsImages.on(Resource::Anywhere)))
    }

    /// Renders the menu of the node with this ID.
    pub(super) fn render_node_menu(&self, id: &str) -> Markup {
        let labels = self.messages();
        let member = self.members().iter().find(|member| member.id == id);
        let outline = self.permitted_nodes().iter().find(|node| node.id == id);
        let name = member.map(|member| &member.name).or(outline.map(|node| &node.name));

        // A former member has only its records.
        let is_member = member.is_none_or(|member| !member.state.is_gone());
        let [shell, audit, updates, logs] = [
            Privilege::NodeShell,
            Privilege::NodeAudit,
            ListUpdates::PRIVILEGE,
            Privilege::NodeLogs,
        ]
        .map(|privilege| is_member && self.is_allowed(privilege.on(Resource::Node(id))));
        let guests = is_member && self.can_open(Page::Guests);
        let network = is_member && self.can_open(Page::Network);
        let entries = [
            ("", labels.shell.summary, Icon::SUMMARY, true),
            ("guests", labels.guests.guests, Icon::GUESTS, guests),
            ("shell", labels.console.shell, Icon::CONSOLE, shell),
            ("disks", labels.resources.disks, Icon::STORAGE, audit),
            ("devices", labels.passthrough.devices, Icon::HARDWARE, guests && audit),
            ("network", labels.shell.network, Icon::NETWORK, network),
            ("updates", labels.updates.updates, Icon::UPDATES, updates),
            ("tasks", labels.tasks.tasks, Icon::TASKS, self.can_open(Page::Tasks)),
            ("logs", labels.tasks.logs, Icon::EVENTS, logs),
            ("audit", labels.audit.link, Icon::AUDIT, member.is_some()),
        ];
        let entries = self.object_entries(&format!("/nodes/{id}"), &entries);
        self.render_menu(self.messages().nodes.node, name.map_or("", String::as_str), &[entries])
    }

    /// Renders the menu of a guest.
    pub(super) fn render_guest_menu(&self, guest: &Guest) -> Markup {
        let entries = self.object_entries(&guest_url(guest), &self.guest_tabs(guest));
        self.render_menu(self.messages().guests.guest, &guest.name, &[entries])
    }

    pub(super) fn guest_tabs(&self, guest: &Guest) -> [Tab; 10] {
        let labels = self.messages();
        let [console, backup, logs, grants] = [
            Privilege::GuestConsole,
            Privilege::GuestBackup,
            Privilege::GuestLogs,
            Privilege::AccessAudit,
        ]
        .map(|privilege| self.is_allowed(privilege.on(guest.resource())));
        let snapshots = SNAPSHOT_ENGINES.contains(&guest.engine) && !is_template(guest);
        [
            ("", labels.shell.summary, Icon::SUMMARY, true),
            ("console", labels.console.console, Icon::CONSOLE, console && !is_template(guest)),
            ("hardware", labels.vms.hardware, Icon::HARDWARE, guest.is_manageable()),
            ("snapshots", labels.vm_backups.snapshots, Icon::COPY, snapshots),
            ("backups", labels.vm_backups.backups, Icon::BACKUP, backup && guest.is_manageable()),
            ("replication", labels.replication.title, Icon::REPLICATION, guest.is_manageable()),
            ("firewall", labels.firewall.title, Icon::FIREWALL, guest.is_manageable()),
            ("logs", labels.tasks.logs, Icon::EVENTS, logs),
            ("tasks", labels.tasks.tasks, Icon::TASKS, self.can_open(Page::Tasks)),
            ("permissions", labels.shell.permissions, Icon::PERMISSIONS, grants),
        ]
    }

    /// Returns the entries below `base` that are shown. The first is current unless another is.
    fn object_entries(&self, base: &str, entries: &[Tab]) -> Vec<Entry> {
        let path = self.current_path();
        let base_depth = base.split('/').count();
        let mut current_segment = path.split('/').nth(base_depth).unwrap_or_default();
        // The forms that restore a VM's backup have their paths below those of all backups.
        if path.starts_with(Page::Backup.path()) {
            current_segment = "backups";
        }
        let current = entries
            .iter()
            .position(|(segment, ..)| *segment == current_segment)
            .unwrap_or_default();
        let mut shown = Vec::new();
        for (index, &(segment, label, icon, is_shown)) in entries.iter().enumerate() {
            if is_shown {
                let url =
                    if segment.is_empty() { base.to_owned() } else { format!("{base}/{segment}") };
                shown.push(Entry { url, label, icon, is_current: index == current, alerts: 0 });
            }
        }
        shown
    }

    /// Returns the number on a page's menu entry. For most pages of settings, it is how many of
    /// their documents are named in notices.
    fn count_alerts(&self, page: Page) -> usize {
        let failures = self.notice_messages(NoticeTopic::Consumers);
        let local_notices = self.status().into_iter().flat_map(|status| &status.notices);
        let local_messages = local_notices.map(|notice| &notice.message);
        let paths = failures.chain(local_messages).flat_map(|message| paths_in(message));
        match page {
            Page::Cluster => self
                .current_members()
                .filter(|member| member.state == MemberState::Down && member.maintenance.is_none())
                .count(),
            Page::Settings => self.status().map_or(0, |status| status.settings.conflicts as usize),
            Page::Certs if self.is_allowed(ListCerts::PRIVILEGE.on(Resource::Cert(""))) => {
                self.notice_messages(NoticeTopic::Certificates).count().min(1)
            }
            Page::Failover => self.notice_messages(NoticeTopic::Failover).count().min(1),
            Page::Affinity => self.notice_messages(NoticeTopic::Affinity).count().min(1),
            Page::Replication => self.notice_messages(NoticeTopic::Replication).count().min(1),
            Page::Firewall => self.notice_messages(NoticeTopic::Firewall).count().min(1),
            Page::Notifications => self.notice_messages(NoticeTopic::Notify).count(),
            Page::Updates => self.notice_messages(NoticeTopic::Rollout).count().min(1),
            _ => BTreeSet::from_iter(paths.filter(|path| Page::listing(path) == Some(page))).len(),
        }
    }

    fn notice_messages(&self, topic: NoticeTopic) -> impl Iterator<Item = &String> {
        let notices = self.current_members().flat_map(|member| &member.notices);
        notices.filter(move |notice| notice.kind == topic.as_str()).map(|notice| &notice.message)
    }

    fn render_menu(&self, kind: &str, name: &str, groups: &[Vec<Entry>]) -> Markup {
        let labels = &self.messages().shell;
        html! {
            nav.sections aria-label=(labels.sections) {
                p { small { (kind) } b { (name) } }
                @for entries in groups.iter().filter(|entries| !entries.is_empty()) {
                    ul {
                        @for entry in entries {
                            li {
                                a href=(entry.url) aria-current=[entry.is_current.then_some("page")] {
                                    (entry.icon) (entry.label)
                                    @if entry.alerts > 0 { span.n.bad { (entry.alerts) span.vh { " " (labels.alerts) } } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the words of a notice that may be the path of a setting, which the pages turn into links.
pub(super) fn paths_in(message: &str) -> impl Iterator<Item = &str> {
    message.split([' ', ',', ':', '`']).filter(|word| word.contains('/'))
}
