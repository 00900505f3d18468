//! Generates the reference topics of the guide from the code, and checks the other pages against it.

use std::path::Path;

use clap::{Arg, Command};
use peerage_api::settings::schema::FieldInfo;
use peerage_guide::{TOPICS, Topic};
use peerage_monitor_proto::notify::EVENT_KINDS;
use peerage_server::api::describe_section;
use peerage_server::monitoring::{METRICS, Metric};
use peerage_settings::SECTIONS;
use peerage_types::notice::NoticeTopic;

use super::agent::Agent;

/// The environment variable that makes these tests rewrite the generated files.
const WRITE: &str = "PEERAGE_WRITE_GUIDE";

/// Reads a file of the source tree, given by its path in the workspace.
fn read_source(path: &str) -> String {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Asserts that the file of a guide topic contains exactly `text`.
///
/// # Panics
/// If the file differs.
fn assert_topic_is_up_to_date(topic: &str, text: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("guide/{topic}.md"));
    if std::env::var_os(WRITE).is_some() {
        std::fs::write(&file, text).unwrap();
    }
    let is = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(is == text, "guide/{topic}.md is not up to date: {WRITE}=1 with this test writes it");
}

#[test]
fn the_guide_lists_every_command_with_its_options() {
    let mut text =
        "# All commands\n\nEvery command with its options; `--help` after a command shows the \
         same, with examples.\n\nObjects have the verbs `list` (`ls`), `show`, `add`, `set` and \
         `remove` (`rm`). A permanent removal asks for confirmation on a terminal, unless you pass \
         `-y`. The shorter `members`, `guests`, `tasks`, `remove`, `rename`, `inspect`, \
         `inventory` and `reachability` also work.\n\nAll commands take these, anywhere:\n\n"
            .to_owned();
    let mut root = peerage_cli::command_tree();
    root.build();
    append_options_table(root.get_arguments().filter(|option| option.is_global_set()), &mut text);
    for command in root.get_subcommands().filter(|command| !command.is_hide_set()) {
        append_command_docs(command, &mut text);
    }
    assert_topic_is_up_to_date("commands", &text);
}

/// Checks that the checked-in man page, which lists all commands, matches the one generated from
/// the clap definitions.
#[test]
fn manual_page_lists_every_command() {
    let mut root = peerage_cli::command_tree();
    root.build();
    let about = "joins Linux hosts into one cluster, without a master";
    let mut page = format!(
        ".TH PEERAGE 1\n.SH NAME\npeerage \\- {about}\n.SH SYNOPSIS\n.B peerage\n[OPTIONS] \
         COMMAND\n.SH DESCRIPTION\nEach command is described below with its options. `peerage \
         guide` is the guide: how to begin, how to join hosts, what to do when something \
         fails.\n.SH OPTIONS\nAll commands take these.\n"
    );
    append_man_options(root.get_arguments().filter(|option| option.is_global_set()), &mut page);
    page += ".SH COMMANDS\n";
    for command in root.get_subcommands().filter(|command| !command.is_hide_set()) {
        append_man_command(command, &mut page);
    }
    page += &format!(
        ".SH EXIT STATUS\n{}\n",
        escape_roff(&root.get_after_help().unwrap_or_default().to_string())
    );
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/peerage.1");
    if std::env::var_os(WRITE).is_some() {
        std::fs::write(&file, &page).unwrap();
    }
    let is = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(is == page, "deploy/peerage.1 is not up to date: {WRITE}=1 with this test writes it");
}

fn append_man_command(command: &Command, page: &mut String) {
    let about = command.get_long_about().or(command.get_about()).unwrap_or_default().to_string();
    if !command.is_subcommand_required_set() {
        let usage = command.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage: ").lines().next().unwrap_or_default();
        *page +=
            &format!(".SS {}\n{}.\n", escape_roff(usage), escape_roff(about.trim_end_matches('.')));
        let own = command.get_arguments().filter(|o| !o.is_global_set() && o.get_id() != "help");
        append_man_options(own, page);
    }
    command.get_subcommands().for_each(|deeper| append_man_command(deeper, page));
}

fn append_man_options<'a>(options: impl Iterator<Item = &'a Arg>, page: &mut String) {
    for option in options {
        let help = option.get_long_help().or(option.get_help()).unwrap_or_default().to_string();
        let name = option.get_long().map(|long| format!("--{long}"));
        let values = option.get_value_names().unwrap_or_default();
        let values = values.iter().map(|name| format!("<{name}>")).collect::<Vec<_>>().join(" ");
        let takes = option.get_num_args().is_some_and(|taken| taken.takes_values());
        let name =
            [name, takes.then_some(values)].into_iter().flatten().collect::<Vec<_>>().join(" ");
        *page += &format!(".TP\n.B {}\n{}\n", escape_roff(&name), escape_roff(&help));
    }
}

/// Escapes text for roff: no line starts with a dot or an apostrophe, and hyphens stay hyphens.
fn escape_roff(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-");
    let line = |line: &str| match line.trim_start() {
        "" => ".PP".to_owned(),
        line if line.starts_with(['.', '\'']) => format!("\\&{line}"),
        line => line.to_owned(),
    };
    text.lines().map(line).collect::<Vec<_>>().join("\n")
}

/// Appends the documentation of a command and its subcommands.
fn append_command_docs(command: &Command, text: &mut String) {
    let deeper: Vec<_> = command.get_subcommands().collect();
    let about = command.get_long_about().or(command.get_about()).unwrap_or_default().to_string();
    let about = about.trim_end_matches('.');
    let name = command.get_bin_name().unwrap_or_default();
    *text += &format!("\n## {name}\n\n{about}.\n");
    // A command that only groups subcommands has no options of its own.
    if !command.is_subcommand_required_set() {
        let usage = command.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage: ").lines().next().unwrap_or_default();
        *text += &format!("\n```text\n{usage}\n```\n\n");
        let own = command.get_arguments().filter(|o| !o.is_global_set() && o.get_id() != "help");
        append_options_table(own, text);
    }
    for command in deeper {
        append_command_docs(command, text);
    }
}

fn append_options_table<'a>(options: impl Iterator<Item = &'a Arg>, text: &mut String) {
    let mut rows = String::new();
    for option in options {
        let names = option.get_value_names().unwrap_or_default();
        let values: Vec<_> = names.iter().map(|name| format!("<{name}>")).collect();
        let takes = option.get_num_args().is_some_and(|taken| taken.takes_values());
        let values = if takes { values.join(" ") } else { String::new() };
        let long = option.get_long().map(|long| format!("--{long} ")).unwrap_or_default();
        let name = format!("{long}{values}").trim().replace('|', "\\|");
        let help = option.get_long_help().or(option.get_help()).unwrap_or_default().to_string();
        let default = option.get_default_values().iter().filter_map(|value| value.to_str());
        let default: String = default
            .filter(|_| takes && !option.is_hide_default_value_set())
            .map(|value| format!(" [default: {value}]"))
            .collect();
        let help = help.replace('\n', " ").replace('|', "\\|");
        rows += &format!("| `{name}` | {help}{default} |\n");
    }
    if !rows.is_empty() {
        *text += &format!("| option | what it does |\n| --- | --- |\n{rows}");
    }
}

#[test]
fn guide_lists_every_metric() {
    let row = |metric: &Metric| {
        let label = metric.label.map(|label| format!("{{{label}}}")).unwrap_or_default();
        format!("| `{}{label}` | {} | {} |\n", metric.name, metric.kind.word(), metric.help)
    };
    let rows: String = METRICS.iter().map(row).collect();
    assert_topic_is_up_to_date(
        "metrics",
        &format!(
            "# All metrics\n\nWhat `/metrics` reports about a node, for Prometheus and similar \
             systems. [Monitoring](monitoring.md) says how to read it.\n\n| metric | kind | \
             description |\n| --- | --- | --- |\n{rows}"
        ),
    );
}

#[test]
fn the_guide_lists_the_fields_of_every_section() {
    let mut text =
        "# All sections of the settings\n\nWhich fields the documents of each section have; \
         `peerage settings schema` shows the same. [Settings](settings.md) says how to write them.\n"
            .to_owned();
    for section in SECTIONS.iter().map(describe_section) {
        let path = match &section.id {
            Some(_) => format!("{}/NAME", section.name),
            None => section.name.clone(),
        };
        text += &format!("\n## {}\n\n{}. Path: `{path}`.\n", section.name, section.about);
        for one in &section.types {
            text += &format!(
                "\n**type = {}**: {}\n\n{}",
                one.name,
                one.about,
                markdown_fields_table(&one.fields)
            );
        }
        if !section.types.is_empty() {
            text += "\n**All types**\n";
        }
        text += &format!("\n{}", markdown_fields_table(&section.fields));
    }
    assert_topic_is_up_to_date("sections", &text);
}

/// Renders a Markdown table of fields.
fn markdown_fields_table(fields: &[FieldInfo]) -> String {
    let row = |field: &FieldInfo| {
        let marks =
            [(field.required, "required"), (field.fixed, "fixed"), (field.secret, "secret")];
        let marks = marks.into_iter().filter(|(is, _)| *is).map(|(_, mark)| format!(", {mark}"));
        let default = field.default.iter().map(|default| format!("; default `{default}`"));
        let notes: String = marks.chain(default).collect();
        format!("| `{}` | {} | {}{notes} |\n", field.name, field.about, field.expected)
    };
    let rows: String = fields.iter().map(row).collect();
    if rows.is_empty() {
        rows
    } else {
        format!("| field | what it is for | value |\n| --- | --- | --- |\n{rows}")
    }
}

#[test]
fn every_topic_has_a_title_summary_and_valid_links() {
    for topic in TOPICS {
        assert!(topic.text.starts_with("# ") && topic.about().ends_with('.'), "{}", topic.name);
        for link in topic.text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let name = link.split('#').next().unwrap_or_default();
            // A link to another topic must use its file name, such as `settings.md`, so that it
            // also works when browsing the repository.
            let is_topic = TOPICS.iter().any(|target| name == format!("{}.md", target.name));
            assert!(
                link.starts_with("https://") || name.is_empty() || is_topic,
                "{}: {link}",
                topic.name
            );
        }
    }
}

#[test]
fn troubleshooting_lists_every_notice() {
    let text = Topic::named("troubleshooting").unwrap().text;
    for kind in NoticeTopic::ALL.iter().map(|topic| topic.as_str()) {
        assert!(text.contains(&format!("\n| `{kind}` | ")), "no row for the notice {kind}");
    }
}

/// The descriptions are comments in `EVENT_KINDS`, because as strings they would need translations.
#[test]
fn monitoring_lists_every_event_kind() {
    const HEADER: &str = "| Kind | Meaning |\n| --- | --- |\n";
    let source = read_source("proto/monitor/src/notify/mod.rs");
    let lines = Vec::from_iter(source.lines().map(str::trim));
    let row = |kind: &str| {
        let entry = format!("\"{kind}\",");
        let pair = lines.windows(2).find(|pair| pair[1] == entry);
        let about = pair.and_then(|pair| pair[0].strip_prefix("// "));
        let about = about.unwrap_or_else(|| panic!("no comment describes the kind {kind}"));
        format!("| `{kind}` | {about} |\n")
    };
    let rows: String = EVENT_KINDS.iter().copied().map(row).collect();
    let text = Topic::named("monitoring").unwrap().text;
    let (before, _) = text.split_once(HEADER).expect("the page ends with the table of kinds");
    assert_topic_is_up_to_date("monitoring", &format!("{before}{HEADER}{rows}"));
}

#[test]
fn settings_topic_names_every_section() {
    let text = Topic::named("settings").unwrap().text;
    let chapter = text.split("\n## ").find(|chapter| chapter.starts_with("Sections\n")).unwrap();
    let table: String = chapter.lines().filter(|line| line.starts_with('|')).collect();
    for section in SECTIONS.iter().map(describe_section) {
        assert!(table.contains(&format!("`{}`", section.name)), "{} is missing", section.name);
    }
}

#[test]
fn manual_install_names_every_unit() {
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy");
    let files = std::fs::read_dir(deploy).unwrap();
    let mut units =
        Vec::from_iter(files.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    units.retain(|name| matches!(name.rsplit('.').next(), Some("service" | "socket" | "timer")));
    assert!(!units.is_empty());
    for page in ["agent/guide/first-steps.md", "agent/guide/zh-Hant/first-steps.md"] {
        let text = read_source(page);
        for unit in &units {
            assert!(text.contains(&format!("\ndeploy/{unit} ")), "{page} omits {unit}");
        }
    }
}

#[tokio::test]
async fn write_that_the_architecture_page_follows_succeeds() {
    let text = read_source("docs/architecture.md");
    let (_, rest) = text.split_once("## Write path\n\nFor `peerage ").unwrap();
    let (command, _) = rest.split_once('`').unwrap();
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok(command).await;
}

#[test]
fn guide_uses_the_spellings_that_the_help_lists() {
    let root = peerage_cli::command_tree();
    // These two topics, and the upgrade from format 0, name the old spellings on purpose.
    for topic in TOPICS.iter().filter(|topic| !["commands", "upgrading"].contains(&topic.name)) {
        let text = topic.text.split("\n## Upgrade from format 0").next().unwrap_or_default();
        for rest in text.split("peerage ").skip(1) {
            let line = rest.split(['`', '\n', '|', ')']).next().unwrap_or_default();
            assert!(!has_hidden_spelling(&root, line), "{}: peerage {line}", topic.name);
        }
    }
}

/// Returns whether the arguments of `command` have a hidden subcommand or an alias.
fn has_hidden_spelling(command: &Command, arguments: &str) -> bool {
    let (word, rest) = arguments.split_once(' ').unwrap_or((arguments, ""));
    if let Some(deeper) = command.find_subcommand(word) {
        return deeper.is_hide_set()
            || deeper.get_name() != word
            || has_hidden_spelling(deeper, rest);
    }
    let mut aliases = command.get_arguments().filter_map(Arg::get_aliases).flatten();
    aliases.any(|alias| {
        arguments.split(' ').any(|argument| argument.strip_prefix("--") == Some(alias))
    })
}
