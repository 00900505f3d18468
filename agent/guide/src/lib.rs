//! The guide, which travels with the program: its topics, in Markdown.

/// A topic of the guide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Topic {
    /// Its name in commands and paths.
    pub name: &'static str,
    /// Its text.
    pub text: &'static str,
}

macro_rules! topics {
    ($($name:literal),* $(,)?) => {
        /// All topics, in the order in which one reads them.
        pub const TOPICS: &[Topic] =
            &[$(Topic { name: $name, text: include_str!(concat!("../", $name, ".md")) }),*];
    };
}

topics![
    "first-steps",
    "joining",
    "nodes",
    "settings",
    "using-settings",
    "notifications",
    "certificates",
    "guests",
    "permissions",
    "troubleshooting",
    "monitoring",
    "api",
    "security",
    "compromised-host",
    "backup",
    "upgrading",
    "limits",
    "benchmarks",
    "commands",
    "sections",
    "metrics",
];

/// The names that topics had in version 0.1, and their present names.
const ALIASES: [(&str, &str); 5] = [
    ("figures", "benchmarks"),
    ("owned-host", "compromised-host"),
    ("programs", "api"),
    ("rights", "permissions"),
    ("when-something-fails", "troubleshooting"),
];

impl Topic {
    /// The topic with this name.
    pub fn named(name: &str) -> Option<Self> {
        let name = ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, now)| now);
        TOPICS.iter().copied().find(|topic| topic.name == name)
    }

    /// Its title.
    pub fn title(self) -> &'static str {
        self.text.lines().next().unwrap_or_default().trim_start_matches("# ")
    }

    /// What the reader gets from it: the first sentence.
    pub fn about(self) -> &'static str {
        self.text.lines().skip(1).find(|line| !line.trim().is_empty()).unwrap_or_default()
    }
}
