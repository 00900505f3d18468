//! Compares the speed of an upload through a second node with that of scp.
//!
//! All programs run on the loopback interface of one network namespace, write to one file system,
//! and take turns. Each time is that of the whole command. Only peerage hashes and syncs the file.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::process::Command;
use std::time::Instant;

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::helper::HelperProcess;
use peerage_tests::programs::sshd::{SshComparison, print_comparison};
use peerage_tests::wait::{SOON, eventually};
use peerage_tests::{Agent, ProcessOutput};
use serde_json::json;
use tempfile::TempDir;

/// Compare the speed of an image's upload with that of scp. Needs root and openssh-server.
#[derive(Debug, Parser)]
struct CompareArgs {
    /// Number of runs
    #[arg(long, default_value = "5", value_parser = min_integer_parser(1))]
    runs: usize,
    /// Size of the image, in MiB
    #[arg(long, default_value = "1024", value_parser = min_integer_parser(1))]
    mib: usize,
}

fn main() -> io::Result<()> {
    let args = CompareArgs::parse();
    let (site, folder) = (SshComparison::start(), TempDir::with_prefix("peerage-images-")?);
    let (fleet, root) = (&site.fleet, folder.path().display());
    let allowlist = format!("[storage]\nfolders = ['{root}']\n[vms]\nstorages = ['{root}/*']\n");
    let _helper = HelperProcess::start_for_agent(&fleet[1], &allowlist);
    let (storage, source, copy) =
        (format!("{root}/store"), format!("{root}/disk.raw"), format!("{root}/copy.raw"));
    fleet[0].set_fields(
        "storage/store",
        json!({"type": "dir", "path": storage, "content": ["images"], "nodes": ["pve-2"]}),
    );
    eventually("the storage is active", SOON, || fleet[0].client().get("images/store"));

    // Random data cannot be stored sparsely. The zeros keep it from starting like an archive.
    let (data, mut file) =
        (io::repeat(0).take(512).chain(File::open("/dev/urandom")?), File::create(&source)?);
    io::copy(&mut data.take((args.mib as u64) << 20), &mut file)?;
    file.sync_all()?;

    let speed = |mut command: Command| {
        let begun = Instant::now();
        ProcessOutput::run(&mut command, "").assert_exit(0);
        args.mib as f64 / begun.elapsed().as_secs_f64()
    };
    let upload = |agent: &Agent| {
        let speed = speed(agent.cli_command(&["image", "add", "store", &source]));
        agent.run_cli(&["image", "remove", "store/disk.raw", "--yes"]).assert_exit(0);
        speed
    };
    let scp = |options: &[&str]| {
        let speed = speed(site.client("scp", options, &[&source, &format!("127.0.0.2:{copy}")]));
        fs::remove_file(&copy).expect("scp has written it");
        speed
    };
    let run = |_| [upload(&fleet[0]), upload(&fleet[1]), scp(&[]), scp(&["-J", "127.0.0.1"])];
    print_comparison("MiB/s", "scp", &Vec::from_iter((0..args.runs).map(run)));
    Ok(())
}
