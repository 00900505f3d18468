//! Runs the benchmarks of `docs/benchmarks.md`, and replaces that page's tables and its chart.
//!
//! `tests/benchmarks` builds all programs and runs this one. Each table stands between the comments
//! `<!-- NAME -->` and `<!-- end -->`. The page and the chart are saved after each table.

mod chart;

use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::{env, fs, io, thread};

use clap::Parser;
use peerage_tests::bench::page::{add_ratios, find_table};
use peerage_tests::binary::workspace_root;

/// A table of the page: its name, and the command that prints it.
type Section = (&'static str, &'static str);

/// The sections that need the machine for themselves.
const EXCLUSIVE: [Section; 3] = [
    ("serf", "compare_serf --nodes 10,64 --rows join,cold,message,goodbye,kill --runs 5"),
    ("etcd", "compare_etcd --nodes 3,10 --rows one,sustained --runs 3"),
    ("simulated", "scale --simulated 100,1000,3000"),
];

/// The sections that mostly wait. The lists run at the same time.
const CONCURRENT: [&[Section]; 2] = [
    &[("wan", "compare_serf --wan --runs 3 --loss-seconds 600")],
    &[("serf-idle", "compare_serf --nodes 32 --rows idle,cable --runs 3")],
];

/// The sections in the chart, with the text that follows each of their headings.
const CHARTED: [(&str, &str); 4] =
    [("serf", ""), ("serf-idle", ""), ("etcd", ""), ("wan", ", at three sites")];

/// Measure the figures of docs/benchmarks.md, and rewrite its tables and its chart.
#[derive(Debug, Parser)]
struct ReportArgs {
    /// Measure only these tables
    #[arg(long, value_delimiter = ',', value_parser = section_names())]
    only: Vec<String>,
}

fn section_names() -> Vec<&'static str> {
    EXCLUSIVE.iter().chain(CONCURRENT.into_iter().flatten()).map(|(name, _)| *name).collect()
}

fn main() -> ExitCode {
    match write_report(&ReportArgs::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn write_report(args: &ReportArgs) -> io::Result<()> {
    let path = workspace_root().join("docs/benchmarks.md");
    // Check the page first, since the measurements take long.
    let text = fs::read_to_string(&path)?;
    section_names().into_iter().try_for_each(|name| find_table(&text, name).map(drop))?;
    let page_lock = Mutex::new(());
    let measure_all = |sections: &[Section]| -> io::Result<()> {
        let is_wanted = |name: &str| args.only.is_empty() || args.only.iter().any(|it| it == name);
        for (name, command) in sections.iter().filter(|(name, _)| is_wanted(name)) {
            let table = run_benchmark(command)?;
            let _guard = page_lock.lock();
            let mut text = fs::read_to_string(&path)?;
            text.replace_range(find_table(&text, name)?, &table);
            fs::write(&path, &text)?;
            fs::write(path.with_extension("svg"), draw_chart(&text)?)?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let threads = CONCURRENT.map(|sections| scope.spawn(|| measure_all(sections)));
        threads.into_iter().try_for_each(|it| it.join().expect("the thread does not panic"))
    })?;
    measure_all(&EXCLUSIVE)
}

fn draw_chart(text: &str) -> io::Result<String> {
    let mut groups = Vec::new();
    for (name, suffix) in CHARTED {
        add_ratios(&text[find_table(text, name)?], suffix, &mut groups);
    }
    Ok(chart::draw(&groups))
}

/// Runs one of the benchmark programs beside this one, and returns the Markdown table that it prints.
fn run_benchmark(command: &str) -> io::Result<String> {
    eprintln!("Running {command}");
    let mut words = command.split(' ');
    let program = env::current_exe()?.with_file_name(words.next().unwrap_or_default());
    let output = Command::new(program).args(words).stderr(Stdio::inherit()).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let rows = text.lines().filter(|line| line.starts_with('|'));
    let table: String =
        rows.map(|row| Vec::from_iter(row.split_whitespace()).join(" ") + "\n").collect();
    if !output.status.success() || table.is_empty() {
        return Err(io::Error::other(format!(
            "`{command}` failed ({}); see its messages above",
            output.status
        )));
    }
    Ok(table)
}
