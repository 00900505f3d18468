//! The message catalogs of the web UI. All languages share the same tables, so a missing
//! translation is a compile error. Messages of the agent, such as errors and events, are translated by
//! [`translator`].

/// Declares a message table. Each entry has a key, the English text and the Traditional Chinese
/// text. An entry with parameters is a function.
macro_rules! texts {
    ($(#[$doc:meta])* $table:ident {
        $($(#[$note:meta])* $name:ident $(($($parameter:ty),*))?: $english:expr, $chinese:expr;)*
    }) => {
        $(#[$doc])*
        pub(crate) struct $table {
            $($(#[$note])* pub(crate) $name: text!($($($parameter),*)?),)*
        }

        pub(crate) const ENGLISH: $table = $table { $($name: $english),* };
        pub(crate) const CHINESE: $table = $table { $($name: $chinese),* };
    };
}

macro_rules! text {
    () => { &'static str };
    ($($parameter:ty),+) => { fn($($parameter),+) -> String };
}

mod access;
mod all_settings;
mod audit;
mod certs;
mod cluster;
mod events;
mod forms;
mod guests;
mod lists;
mod resources;
mod settings;
mod setup;
mod shell;
mod state;
mod summary;
mod tasks;
mod template;
mod translator;
mod updates;

use peerage_settings::Help;

use self::translator::Translation;

/// Joins two parts, with a space only where Latin text meets Chinese.
pub(super) fn join_chinese(first: &str, second: &str) -> String {
    let mut text = format!("{first} ");
    translator::append(&mut text, second);
    text
}

/// A language of the web UI.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Language {
    /// English.
    #[default]
    English,
    /// Traditional Chinese, as it is written in Taiwan.
    Chinese,
}

impl Language {
    pub(super) const ALL: [Self; 2] = [Self::English, Self::Chinese];

    /// Returns the language tag (RFC 5646).
    pub(super) fn tag(self) -> &'static str {
        match self {
            Self::English => "en",
            Self::Chinese => "zh-Hant",
        }
    }

    /// Returns the language's name in that language.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::English => "English",
            Self::Chinese => "繁體中文",
        }
    }

    /// Returns the message catalog.
    pub(super) fn messages(self) -> &'static MessageCatalog {
        match self {
            Self::English => &ENGLISH,
            Self::Chinese => &CHINESE,
        }
    }

    /// Translates a message of the agent.
    pub(super) fn translate(self, english: &str) -> Translation {
        match self {
            Self::English => Translation::unchanged(english),
            Self::Chinese => translator::CHINESE.translate(english),
        }
    }

    /// Returns a text of the settings schema in this language.
    pub(super) fn pick(self, text: Help) -> &'static str {
        match self {
            Self::English => text.english,
            Self::Chinese => text.chinese,
        }
    }

    /// Returns the language with this tag.
    pub(super) fn from_tag(tag: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|language| language.tag().eq_ignore_ascii_case(tag))
    }

    /// Returns the language for a value of `language` in the `options` setting, if there is a
    /// translation.
    pub(super) fn from_option(value: &str) -> Option<Self> {
        match value {
            "en" => Some(Self::English),
            "zh_TW" => Some(Self::Chinese),
            _ => None,
        }
    }

    /// Returns the browser's preferred language according to `Accept-Language` (RFC 9110, section
    /// 12.5.4).
    pub(super) fn from_accept_language(header: &str) -> Self {
        let wanted = header.split(',').filter_map(|part| {
            let (tag, weight) = part.split_once(';').unwrap_or((part, "q=1"));
            let main = tag.trim().split('-').next()?.to_ascii_lowercase();
            let language =
                Self::ALL.into_iter().find(|l| l.tag().split('-').next() == Some(&main))?;
            Some((weight.trim().strip_prefix("q=")?.parse::<f32>().ok()?, language))
        });
        // Pick the language with the highest weight. On a tie, the one listed first wins.
        let best = wanted.reduce(|best, next| if next.0 > best.0 { next } else { best });
        best.map(|(_, language)| language).unwrap_or_default()
    }
}

/// The message catalog of one language.
pub(super) struct MessageCatalog {
    pub(super) account: access::account::Account,
    pub(super) all_settings: all_settings::AllSettings,
    pub(super) certs: certs::Certs,
    pub(super) audit: audit::Audit,
    pub(super) cluster: cluster::Cluster,
    pub(super) forms: forms::Forms,
    pub(super) lists: lists::Lists,
    pub(super) console: guests::console::Console,
    pub(super) images: guests::images::Images,
    pub(super) tasks: tasks::Tasks,
    pub(super) updates: updates::Updates,
    pub(super) backup_schedule: cluster::backup_schedule::BackupSchedule,
    pub(super) rebuild: cluster::rebuild::Rebuild,
    pub(super) resources: resources::Resources,
    pub(super) events: events::Events,
    pub(super) guests: guests::Guests,
    pub(super) guest_pages: guests::pages::GuestPages,
    pub(super) invitations: cluster::invitations::Invitations,
    pub(super) join: cluster::join::Join,
    pub(super) nodes: cluster::nodes::Nodes,
    pub(super) permissions: access::permissions::Permissions,
    pub(super) reachability: cluster::reachability::Reachability,
    pub(super) settings: settings::Settings,
    pub(super) setup: setup::Setup,
    pub(super) shell: shell::Shell,
    pub(super) realms: access::realms::Realms,
    pub(super) sign_in: access::sign_in::SignIn,
    pub(super) start: cluster::start::Start,
    pub(super) state: state::State,
    pub(super) summary: summary::Summary,
    pub(super) vms: guests::vms::Vms,
    pub(super) migration: guests::migration::Migration,
    pub(super) vm_backups: guests::vm_backups::VmBackups,
    pub(super) vm_import: guests::vm_import::VmImport,
    pub(super) pools: access::pools::Pools,
    pub(super) containers: guests::containers::Containers,
    pub(super) vm_recovery: guests::vm_recovery::VmRecovery,
    pub(super) passthrough: guests::passthrough::Passthrough,
    pub(super) vm_changes: guests::vm_changes::VmChanges,
    pub(super) failover: guests::failover::Failover,
    pub(super) replication: guests::replication::Replication,
    pub(super) affinity: guests::affinity::Affinity,
    pub(super) firewall: guests::firewall::Firewall,
    pub(super) vm_health: guests::vm_health::VmHealth,
}

static ENGLISH: MessageCatalog = MessageCatalog {
    account: access::account::ENGLISH,
    all_settings: all_settings::ENGLISH,
    certs: certs::ENGLISH,
    audit: audit::ENGLISH,
    cluster: cluster::ENGLISH,
    forms: forms::ENGLISH,
    lists: lists::ENGLISH,
    console: guests::console::ENGLISH,
    images: guests::images::ENGLISH,
    tasks: tasks::ENGLISH,
    updates: updates::ENGLISH,
    backup_schedule: cluster::backup_schedule::ENGLISH,
    rebuild: cluster::rebuild::ENGLISH,
    resources: resources::ENGLISH,
    events: events::ENGLISH,
    guests: guests::ENGLISH,
    guest_pages: guests::pages::ENGLISH,
    invitations: cluster::invitations::ENGLISH,
    join: cluster::join::ENGLISH,
    nodes: cluster::nodes::ENGLISH,
    permissions: access::permissions::ENGLISH,
    reachability: cluster::reachability::ENGLISH,
    settings: settings::ENGLISH,
    setup: setup::ENGLISH,
    shell: shell::ENGLISH,
    realms: access::realms::ENGLISH,
    sign_in: access::sign_in::ENGLISH,
    start: cluster::start::ENGLISH,
    state: state::ENGLISH,
    summary: summary::ENGLISH,
    vms: guests::vms::ENGLISH,
    migration: guests::migration::ENGLISH,
    vm_backups: guests::vm_backups::ENGLISH,
    vm_import: guests::vm_import::ENGLISH,
    pools: access::pools::ENGLISH,
    containers: guests::containers::ENGLISH,
    vm_recovery: guests::vm_recovery::ENGLISH,
    passthrough: guests::passthrough::ENGLISH,
    vm_changes: guests::vm_changes::ENGLISH,
    failover: guests::failover::ENGLISH,
    replication: guests::replication::ENGLISH,
    affinity: guests::affinity::ENGLISH,
    firewall: guests::firewall::ENGLISH,
    vm_health: guests::vm_health::ENGLISH,
};

static CHINESE: MessageCatalog = MessageCatalog {
    account: access::account::CHINESE,
    all_settings: all_settings::CHINESE,
    certs: certs::CHINESE,
    audit: audit::CHINESE,
    cluster: cluster::CHINESE,
    forms: forms::CHINESE,
    lists: lists::CHINESE,
    console: guests::console::CHINESE,
    images: guests::images::CHINESE,
    tasks: tasks::CHINESE,
    updates: updates::CHINESE,
    backup_schedule: cluster::backup_schedule::CHINESE,
    rebuild: cluster::rebuild::CHINESE,
    resources: resources::CHINESE,
    events: events::CHINESE,
    guests: guests::CHINESE,
    guest_pages: guests::pages::CHINESE,
    invitations: cluster::invitations::CHINESE,
    join: cluster::join::CHINESE,
    nodes: cluster::nodes::CHINESE,
    permissions: access::permissions::CHINESE,
    reachability: cluster::reachability::CHINESE,
    settings: settings::CHINESE,
    setup: setup::CHINESE,
    shell: shell::CHINESE,
    realms: access::realms::CHINESE,
    sign_in: access::sign_in::CHINESE,
    start: cluster::start::CHINESE,
    state: state::CHINESE,
    summary: summary::CHINESE,
    vms: guests::vms::CHINESE,
    migration: guests::migration::CHINESE,
    vm_backups: guests::vm_backups::CHINESE,
    vm_import: guests::vm_import::CHINESE,
    pools: access::pools::CHINESE,
    containers: guests::containers::CHINESE,
    vm_recovery: guests::vm_recovery::CHINESE,
    passthrough: guests::passthrough::CHINESE,
    vm_changes: guests::vm_changes::CHINESE,
    failover: guests::failover::CHINESE,
    replication: guests::replication::CHINESE,
    affinity: guests::affinity::CHINESE,
    firewall: guests::firewall::CHINESE,
    vm_health: guests::vm_health::CHINESE,
};

#[cfg(test)]
mod tests {
    use super::Language::{self, Chinese, English};

    #[test]
    fn accept_language_selects_the_preferred_language() {
        for (header, language) in [
            ("zh-TW,zh;q=0.9,en;q=0.8", Chinese),
            ("en-GB;q=0.7, zh-Hant;q=0.8", Chinese),
            ("de, en;q=0.5, zh;q=0.5", English),
            ("de-CH", English),
            ("", English),
            ("zh;q=nonsense", English),
        ] {
            assert_eq!(Language::from_accept_language(header), language, "{header}");
        }
        assert_eq!(Language::from_tag("ZH-hant"), Some(Chinese));
    }
}
