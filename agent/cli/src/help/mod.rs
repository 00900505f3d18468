//! Assembles the tree of commands, and groups them in `peerage --help` under headings, which clap does
//! only for options.

mod examples;
pub(crate) mod guide;

use clap::{Command, CommandFactory as _};

use super::settings::objects;
use super::{CommandLine, habits};

/// The headings and their commands, in the order in which they are shown.
const GROUPS: [(&str, &[&str]); 8] = [
    ("Cluster", &["create", "invite", "join", "setup", "status", "reconnect", "leave", "import"]),
    (
        "Nodes and guests",
        &[
            "node", "guest", "pool", "affinity", "image", "archive", "device", "tree", "top",
            "links", "who-has",
        ],
    ),
    ("Settings", &["storage", "network", "firewall", "notification", "settings"]),
    (
        "Maintenance",
        &["updates", "rollout", "failover", "backup", "backup-schedule", "recovery-kit", "restore"],
    ),
    ("Diagnosis", &["doctor", "task", "events", "logs"]),
    ("Certificates", &["cert", "acme", "ca"]),
    ("Access", &["ui", "login", "logout", "user", "group", "role", "grant", "token", "realm"]),
    ("Service", &["agent", "helper", "config", "reset", "demo", "guide"]),
];

/// Returns all commands, with their synonyms and examples.
pub fn command_tree() -> Command {
    let root = CommandLine::command().mut_subcommands(|noun| {
        let described = match noun.get_name() {
            "storage" => objects::STORAGE.describe(noun),
            "network" => objects::NETWORK.describe(noun),
            "notification" => objects::NOTIFICATION.describe(noun),
            _ => noun,
        };
        habits::with_synonyms(described)
    });
    with_command_groups(examples::with_examples(root, "peerage"))
}

/// Returns the top-level command with a help template that lists its subcommands by group.
fn with_command_groups(root: Command) -> Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut template = "{before-help}{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().unwrap_or_default();
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use peerage_api::Exit;

    use super::*;

    fn read(line: &str) -> Result<String, Exit> {
        let words = ["peerage"].into_iter().chain(line.split(' ')).map(OsString::from);
        CommandLine::read(words).map(|line| format!("{line:?}"))
    }

    #[test]
    fn help_lists_every_command_once() {
        let mut root = command_tree();
        root.clone().debug_assert();
        let help = root.render_help().to_string();
        let visible =
            Vec::from_iter(root.get_subcommands().filter(|command| !command.is_hide_set()));
        for name in visible.iter().map(|command| command.get_name()) {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}: {help}");
        }
        let grouped: usize = GROUPS.iter().map(|(_, names)| names.len()).sum();
        assert_eq!(grouped, visible.len(), "a group names no command");
        assert!(help.contains("\nNodes and guests:\n  node "), "{help}");
        assert!(help.contains("--socket") && help.contains("Exit codes"), "{help}");
    }

    #[test]
    fn synonyms_mean_the_same() {
        for (name, alias) in [
            ("settings get a/b", "settings show a/b"),
            ("user list", "user ls"),
            ("user remove list -y", "user rm list --yes"),
            ("acme plugin remove a", "acme plugin rm a"),
            ("network remove a", "network delete a"),
            ("token add a --user b --expires 1d", "token create a --user b --ttl 1d"),
            ("invite remove a", "invite revoke a"),
            ("invite --expires 1d", "invite --ttl 1d"),
            ("acme account set a --contact b", "acme account update a --contact b"),
            ("guest stop a/b", "guest shutdown a/b"),
        ] {
            assert_eq!(read(name).unwrap(), read(alias).unwrap());
        }
    }

    #[test]
    fn verbs_stay_arguments_of_commands_without_verbs() {
        for noun in ["backup", "updates", "links", "rollout"] {
            for word in ["list", "ls", "show", "help", "update"] {
                let line = read(&format!("{noun} {word}")).unwrap();
                assert!(line.contains(&format!("{word:?}")), "{line}");
            }
        }
    }

    #[test]
    fn help_is_a_command_at_every_level() {
        for line in ["help", "help user add", "user help", "--json help node", "acme help plugin"] {
            assert_eq!(read(line), Err(Exit::Done), "{line}");
        }
        assert_eq!(read("help nothing"), Err(Exit::Usage));
    }
}
