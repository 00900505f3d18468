//! Adds the command lines of `examples.txt` to the help of their commands.

use clap::Command;

const EXAMPLES: &str = include_str!("examples.txt");

/// Maximum number of examples in the help of one command.
const SHOWN_MAX: usize = 5;

/// Adds examples to every command below `command`, whose own command line is `path`.
pub(super) fn with_examples(command: Command, path: &str) -> Command {
    let lines: Vec<_> = EXAMPLES.lines().collect();
    add_examples(command, path, &lines)
}

/// Searches only the parent's examples for those of a subcommand, since every start of the CLI does this.
fn add_examples(command: Command, path: &str, examples: &[&str]) -> Command {
    command.mut_subcommands(|command| {
        let path = format!("{path} {}", command.get_name());
        let mut lines = examples.to_vec();
        lines.retain(|line| {
            line.strip_prefix(&path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
        });
        if lines.is_empty() {
            return command;
        }
        let shown = &lines[..lines.len().min(SHOWN_MAX)];
        let text = format!("Examples:\n  {}", shown.join("\n  "));
        let command = match command.get_after_long_help().map(|more| format!("{more}\n\n{text}")) {
            Some(long) => command.after_long_help(long),
            None => command,
        };
        add_examples(command.after_help(text), &path, &lines)
    })
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::{CommandLine, command_tree};

    #[test]
    fn every_example_is_a_valid_command_line() {
        for line in EXAMPLES.lines() {
            let parts = line.split('\'').enumerate();
            let words = parts.flat_map(|(at, part)| match at % 2 {
                0 => part.split_whitespace().collect(),
                _ => vec![part],
            });
            assert!(CommandLine::read(words.map(OsString::from)).is_ok(), "{line}");
        }
    }

    #[test]
    fn every_command_has_an_example() {
        fn check(command: &Command) {
            for command in command.get_subcommands().filter(|command| !command.is_hide_set()) {
                let mut built = command.clone();
                for help in [built.render_help(), built.render_long_help()] {
                    assert!(help.to_string().contains("Examples:\n  peerage "), "{help}");
                }
                check(command);
            }
        }
        check(&command_tree());
    }
}
