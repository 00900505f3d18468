//! Meets what users type out of habit from other tools: the usual synonyms of verbs, `help`, plural
//! nouns, and the commands of Proxmox VE.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::Console;

/// Each verb and its hidden aliases.
const SYNONYMS: [(&str, &[&str]); 8] = [
    ("list", &["ls"]),
    ("show", &["get", "info", "status"]),
    ("get", &["show"]),
    ("add", &["create", "new"]),
    ("set", &["update", "modify"]),
    ("remove", &["rm", "delete", "del"]),
    ("stop", &["shutdown"]),
    ("restart", &["reboot"]),
];

/// The verbs that users try first, also on commands that have no verbs.
const READING_VERBS: [&str; 3] = ["list", "ls", "show"];

/// Words that are not commands, and what to run instead.
const POINTERS: [(&[&str], &str); 26] = [
    (&["add", "addnode"], "run `peerage invite` on a member, then `peerage join` on the new host"),
    (&["nodes"], "run `peerage node list`, which shows the members"),
    (&["guests"], "run `peerage guest list`"),
    (&["tasks"], "run `peerage task list`"),
    (&["meet"], "run `peerage reconnect`"),
    (&["hands"], "run `peerage helper`"),
    (&["inspect"], "run `peerage invite inspect`"),
    (&["rename", "reachability", "inventory"], "run `peerage node --help`"),
    (&["delnode", "remove"], "run `peerage node remove NODE`"),
    (&["expected", "qdevice"], "peerage has no quorum, so there are no votes to configure"),
    (&["updatecerts"], "run `peerage cert renew NAME`"),
    (
        &["cluster", "datacenter"],
        "these commands are at the top level: `peerage create`, `join`, `status` and `leave`",
    ),
    (
        &["vm", "vms", "qm", "clone", "destroy"],
        "run `peerage guest --help`, which lists `create`, `set`, `clone` and `remove`",
    ),
    (&["ct", "pct", "container"], "run `peerage guest --help`"),
    (&["acl", "permission", "permissions", "grants"], "run `peerage grant --help`"),
    (&["upgrade", "update", "apt"], "run `peerage updates`, then `peerage rollout upgrade`"),
    (&["ha", "ha-manager"], "run `peerage failover status`"),
    (&["log"], "run `peerage logs`"),
    (&["users"], "run `peerage user list`"),
    (&["groups"], "run `peerage group list`"),
    (&["roles"], "run `peerage role list`"),
    (&["realms", "domains", "ldap", "oidc"], "run `peerage realm --help`"),
    (&["tokens"], "run `peerage token list`"),
    (&["storages"], "run `peerage storage list`"),
    (&["networks", "sdn"], "run `peerage network list`"),
    (&["certs", "certificate", "certificates"], "run `peerage cert list`"),
];

/// The verbs and options of `qm` that `peerage guest` lacks, without their numbers, and their
/// equivalents.
const QM_TIPS: [(&[&str], &str); 9] = [
    (&["resize"], "run `peerage guest set GUEST --grow-disk disk0=+10G`"),
    (&["move-disk", "move_disk"], "run `peerage guest set GUEST --move-disk disk0=STORAGE`"),
    (&["template"], "run `peerage guest set GUEST --template true`"),
    (&["importdisk"], "run `peerage image add`, then `peerage guest create NAME --image IMAGE`"),
    (&["--name"], "a VM has no number: give its name as the argument"),
    (
        &["--scsi", "--virtio", "--sata", "--ide"],
        "use `create --disk nas1:20G`, `set --add-disk nas1:20G`, or `--iso` for a CD",
    ),
    (
        &["--net"],
        "use `create --net vmbr0,tag=20`, `set --add-net vmbr0` or `--set-net net0=vmbr0`",
    ),
    (&["--ipconfig"], "`create` and `clone` take `--ip 10.0.0.5/24 --gateway 10.0.0.1`"),
    (&["--delete"], "use `set --remove-disk disk1` or `--remove-net net1`"),
];

/// Adds the synonyms to the verbs below `command`.
pub(super) fn with_synonyms(command: Command) -> Command {
    // Where a command also takes an argument, a new alias would hide a value of that argument.
    if command.get_positionals().next().is_some() {
        return command;
    }
    let names = command
        .get_subcommands()
        .flat_map(|command| command.get_all_aliases().chain([command.get_name()]));
    let taken = Vec::from_iter(names.map(str::to_owned));
    command.mut_subcommands(|verb| {
        let synonyms = SYNONYMS.iter().filter(|(name, _)| *name == verb.get_name());
        let synonyms = synonyms.flat_map(|(_, synonyms)| synonyms.iter().copied());
        let free =
            Vec::from_iter(synonyms.filter(|synonym| taken.iter().all(|name| name != synonym)));
        with_synonyms(verb.aliases(free))
    })
}

fn unknown_command(error: &clap::Error) -> Option<&str> {
    match (error.kind(), error.get(ContextKind::InvalidSubcommand)) {
        (ErrorKind::InvalidSubcommand, Some(ContextValue::String(word))) => Some(word),
        _ => None,
    }
}

/// If `help` was typed in place of a command, returns the arguments that ask for that help. clap's
/// own `help` command would hide the value `help` of arguments, as in `peerage rollout help`.
pub(super) fn as_help_request(
    error: &clap::Error,
    arguments: &[OsString],
) -> Option<Vec<OsString>> {
    if unknown_command(error) != Some("help") {
        return None;
    }
    let mut arguments = arguments.to_vec();
    arguments.remove(arguments.iter().rposition(|argument| argument == "help")?);
    arguments.push("--help".into());
    Some(arguments)
}

/// Replaces the error for an unknown top-level command, if it is known what the user wants, and adds
/// a tip to the error for a verb after a command that has none, or for a word of `qm` after `guest`.
pub(super) fn point_to_command(mut error: clap::Error, root: &mut Command) -> clap::Error {
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg)
        && READING_VERBS.contains(&word.as_str())
    {
        let tip = format!("run the same command without '{word}'");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    let usage = error.get(ContextKind::Usage).map(ToString::to_string);
    if usage.as_ref().is_some_and(|usage| usage.contains(" guest "))
        && let Some(tip) = qm_tip(&error)
    {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    let is_top_level = usage == Some(root.render_usage().to_string());
    if !is_top_level {
        return error;
    }
    let Some(word) = unknown_command(&error) else { return error };
    match POINTERS.iter().find(|(words, _)| words.contains(&word)) {
        Some((_, pointer)) => root
            .error(ErrorKind::InvalidSubcommand, format!("{word:?} is not a command: {pointer}")),
        None => error,
    }
}

fn qm_tip(error: &clap::Error) -> Option<&'static str> {
    let word = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument, Some(ContextValue::String(option))) => option,
        _ => unknown_command(error)?,
    };
    let word = word.trim_end_matches(|character: char| character.is_ascii_digit());
    QM_TIPS.iter().find(|(words, _)| words.contains(&word)).map(|(_, tip)| *tip)
}

/// Prints a hint if the value of an argument reads like a verb. `meaning` says what the command
/// takes it for.
pub(super) fn hint_if_verb(value: &str, meaning: &str, instead: &str, console: &mut Console) {
    if READING_VERBS.contains(&value) {
        console.print_info(format_args!(
            "hint: {value:?} is taken as {meaning} here; you may have meant `peerage {instead}`"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_tree;

    fn error_for(line: &str) -> String {
        let mut root = command_tree();
        let error = root.try_get_matches_from_mut(line.split(' ')).unwrap_err();
        point_to_command(error, &mut root).to_string()
    }

    #[test]
    fn commands_of_pvecm_point_to_ours_at_the_top_level_only() {
        for (line, pointer) in [
            ("peerage meet", "`peerage reconnect`"),
            ("peerage add 10.0.0.1", "`peerage join`"),
            ("peerage --json nodes", "`peerage node list`"),
            ("peerage delnode pve-2", "`peerage node remove NODE`"),
        ] {
            assert!(error_for(line).contains(pointer), "{}", error_for(line));
        }
        assert!(error_for("peerage task add").contains("unrecognized subcommand"));
    }

    #[test]
    fn commands_and_options_of_qm_point_to_ours() {
        for (line, pointer) in [
            ("peerage qm clone 100 101", "`peerage guest --help`"),
            ("peerage guest resize a/b scsi0 +1G", "--grow-disk"),
            ("peerage guest set a/b --net0 virtio", "--set-net net0="),
            ("peerage guest create web --scsi0 nas1:20", "--disk nas1:20G"),
        ] {
            assert!(error_for(line).contains(pointer), "{}", error_for(line));
        }
        assert!(!error_for("peerage storage resize").contains("guest"));
    }

    #[test]
    fn verb_after_a_command_without_verbs_gets_a_tip() {
        assert!(error_for("peerage events list").contains("without 'list'"));
        assert!(error_for("peerage status show").contains("without 'show'"));
        assert!(!error_for("peerage events pve-1").contains("without"));
    }
}
