//! Times commands inside a host, so that entering the host is not counted.

use std::time::Duration;

use peerage_tests::hosts::Host;

use crate::report::{Kind, Sink};

/// The arguments of the commands that change nothing, one command on each line.
const READS: &str = include_str!("reads.txt");

/// The same for commands with an effect. Together they can be repeated.
const CHANGES: &str = include_str!("changes.txt");

/// The commands whose exit code says that they have found a problem.
const REPORTS_PROBLEMS: [&str; 4] =
    ["doctor", "guest health", "guest backup status", "failover status"];

pub(crate) fn time_all(host: &Host, kind: Kind, sink: &mut Sink<'_>) {
    let commands = if kind == Kind::Read { READS } else { CHANGES };
    for arguments in commands.lines() {
        let output = host.shell(&format!(
            "cd /srv; begun=$(date +%s%N); code=0; peerage {arguments} >/dev/null 2>error || code=$?
            echo $(($(date +%s%N) - begun)) $code $(head -n 1 error)"
        ));
        let (nanoseconds, result) = output.split_once(' ').expect("the script prints a result");
        let took = Duration::from_nanos(nanoseconds.parse().expect("the script prints a number"));
        let is_result =
            result.split(' ').next() == Some("0") || REPORTS_PROBLEMS.contains(&arguments);
        sink.record(kind, &format!("peerage {arguments}"), took, (!is_result).then_some(result));
    }
}

/// Returns the commands of the help that neither list has.
pub(crate) fn untimed(host: &Host) -> Vec<String> {
    let mut untimed = Vec::new();
    let mut parents = vec![String::new()];
    while let Some(command) = parents.pop() {
        let children = subcommands(&host.shell(&format!("peerage {command} -h")));
        let mut timed = READS.lines().chain(CHANGES.lines());
        if children.is_empty() && !timed.any(|line| format!("{line} ").starts_with(&command)) {
            untimed.push(command.trim_end().to_owned());
        }
        parents.extend(children.iter().map(|child| format!("{command}{child} ")));
    }
    untimed.sort();
    untimed
}

fn subcommands(help: &str) -> Vec<String> {
    let after_usage = help.lines().skip_while(|line| !line.starts_with("Usage:"));
    let listed = after_usage.take_while(|line| !matches!(*line, "Arguments:" | "Options:"));
    let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !matches!(*name, "" | "help")).map(str::to_owned).collect()
}
