//! The user guide, embedded in the binary as Markdown topics.

/// A topic of the guide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Topic {
    /// The name used in commands and URLs.
    pub name: &'static str,
    /// The Markdown text.
    pub text: &'static str,
}

macro_rules! topics {
    ($($name:literal),* $(,)?) => {
        /// All topics, in reading order.
        pub const TOPICS: &[Topic] =
            &[$(Topic { name: $name, text: include_str!(concat!("../", $name, ".md")) }),*];
    };
}

topics![
    "first-steps",
    "web-ui",
    "joining",
    "setup",
    "nodes",
    "settings",
    "using-settings",
    "storage",
    "images",
    "network",
    "firewall",
    "proxmox-api",
    "bridge",
    "notifications",
    "certificates",
    "guests",
    "vms",
    "containers",
    "adoption",
    "import",
    "vm-hardware",
    "vm-disks",
    "running-vms",
    "vm-health",
    "passthrough",
    "migration",
    "snapshots",
    "vm-backups",
    "offsite-backups",
    "replication",
    "recovery",
    "failover",
    "affinity",
    "consoles",
    "permissions",
    "pools",
    "realms",
    "proxmox",
    "move-from-proxmox",
    "troubleshooting",
    "tasks-and-logs",
    "resources",
    "monitoring",
    "remote",
    "api",
    "security",
    "proxies",
    "compromised-host",
    "backup",
    "installing",
    "upgrading",
    "changes",
    "updates",
    "limits",
    "benchmarks",
    "commands",
    "sections",
    "metrics",
];

/// The topics that exist in Traditional Chinese.
pub const TOPICS_ZH_HANT: &[Topic] =
    &[Topic { name: "first-steps", text: include_str!("../zh-Hant/first-steps.md") }];

impl Topic {
    /// Looks up a topic by name.
    pub fn named(name: &str) -> Option<Self> {
        TOPICS.iter().copied().find(|topic| topic.name == name)
    }

    /// Returns the title, from the first heading.
    pub fn title(self) -> &'static str {
        self.text.lines().next().unwrap_or_default().trim_start_matches("# ")
    }

    /// Returns a one-line summary: the first sentence of the text.
    pub fn about(self) -> &'static str {
        self.text.lines().skip(1).find(|line| !line.trim().is_empty()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translations_have_the_sections_and_commands_of_the_original() {
        let outline = |topic: Topic| {
            let commands = topic
                .text
                .lines()
                .filter(|line| line.starts_with("peerage ") || line.starts_with("apt "));
            (topic.text.matches("\n## ").count(), Vec::from_iter(commands))
        };
        for translation in TOPICS_ZH_HANT {
            assert_eq!(outline(*translation), outline(Topic::named(translation.name).unwrap()));
        }
    }
}
