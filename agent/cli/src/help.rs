//! Groups the commands in `peerage --help` under headings, which clap does only for options.

use clap::Command;

/// The headings and their commands, in the order in which they are shown.
const GROUPS: [(&str, &[&str]); 8] = [
    (
        "Cluster",
        &[
            "create",
            "invite",
            "join",
            "inspect",
            "status",
            "members",
            "events",
            "reachability",
            "reconnect",
            "remove",
            "leave",
            "import",
        ],
    ),
    (
        "Nodes and guests",
        &["tree", "top", "guests", "guest", "node", "rename", "links", "who-has", "inventory"],
    ),
    ("Maintenance", &["updates", "rollout", "backup", "backup-schedule", "restore"]),
    ("Diagnosis", &["tasks", "task", "logs", "doctor"]),
    ("Settings", &["settings", "storage"]),
    ("Certificates", &["cert", "acme", "ca"]),
    ("Access", &["ui", "user", "group", "role", "grant", "token"]),
    ("Service", &["agent", "helper", "config", "reset", "demo", "guide"]),
];

/// Returns the top-level command with a help template that lists its subcommands by group.
pub(super) fn with_command_groups(root: Command) -> Command {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut template = "{before-help}{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::CommandLine;

    #[test]
    fn help_lists_every_command_once() {
        let root = CommandLine::command();
        let help = with_command_groups(root.clone()).render_help().to_string();
        for name in root.get_subcommands().map(Command::get_name) {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}: {help}");
        }
        let grouped: usize = GROUPS.iter().map(|(_, names)| names.len()).sum();
        assert_eq!(grouped, root.get_subcommands().count(), "a group names no command");
        assert!(help.contains("\nNodes and guests:\n  tree "), "{help}");
        assert!(help.contains("--socket") && help.contains("Exit codes"), "{help}");
    }

    #[test]
    fn old_command_names_still_work_as_aliases() {
        let parse =
            |line: &str| format!("{:?}", CommandLine::try_parse_from(line.split(' ')).unwrap());
        for (name, alias) in [
            ("peerage helper --listen x", "peerage hands --listen x"),
            ("peerage reconnect TOKEN", "peerage meet TOKEN"),
            (
                "peerage settings resolve a/b c --take mine",
                "peerage settings settle a/b c --take mine",
            ),
        ] {
            assert_eq!(parse(name), parse(alias));
        }
    }
}
