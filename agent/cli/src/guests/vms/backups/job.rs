//! `peerage guest backup-job`, which manages the jobs that back up VMs on a schedule.

use clap::{Args, Subcommand};
use peerage_api::guests::backups::{
    AddBackupJob, BackupJobDetails, GetBackupCoverage, JobOptions, ListBackupJobs, RemoveBackupJob,
    RunBackupJob, SetBackupJob,
};

use crate::completion::{node_completer, object_completer, pool_completer};
use crate::output::confirm::Confirmation;
use crate::output::table::Table;
use crate::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum BackupJobCommand {
    /// List the backup jobs
    List,
    /// Add a backup job; it needs --storage
    Add(BackupJobArgs),
    /// Change a backup job; options that are left out keep their values
    Set(BackupJobArgs),
    /// Have every node run a backup job now, even a disabled one
    Run {
        /// The ID of the job
        job: String,
    },
    /// Remove a backup job; its backups stay
    Remove {
        /// The ID of the job
        job: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Args)]
pub struct BackupJobArgs {
    /// The ID of the job
    job: String,
    /// A storage with the content type backup
    #[arg(long, value_name = "ID", add = object_completer("storage"))]
    storage: Option<String>,
    /// The nodes whose storage gets the backups, if it is not shared; a guest's go to the first that is
    /// not its own node [default: the guest's node]
    #[arg(long, value_name = "NODES", value_delimiter = ',', add = node_completer())]
    on: Option<Vec<String>>,
    /// A restic storage that gets a copy of each backup, or '' for none
    #[arg(long, value_name = "ID", add = object_completer("storage"))]
    copy_to: Option<String>,
    /// When it runs, as in Proxmox VE: 'mon..fri 21:00', or 'sun 01:00 Europe/Berlin' [default: 02:00 UTC]
    #[arg(long, value_name = "WHEN")]
    schedule: Option<String>,
    /// The VMs, as a filter such as pool:dev, tag:prod or name:web,db [default: all]
    #[arg(long, value_name = "FILTER")]
    target: Option<String>,
    /// The VMs of this pool; the same as --target pool:POOL
    #[arg(long, conflicts_with = "target", add = pool_completer())]
    pool: Option<String>,
    /// The VMs to leave out, or '' for none
    #[arg(long, value_name = "FILTER")]
    exclude: Option<String>,
    /// What to keep, such as keep-last=3,keep-daily=7,keep-monthly=6 [default: keep-all]
    #[arg(long, value_name = "RULES", aliases = ["prune-backups", "keep"])]
    retention: Option<String>,
    /// Verify each new backup, and each older one after this many days [default: 0, which is never]
    #[arg(long, value_name = "DAYS")]
    verify_days: Option<u16>,
    /// Test each guest's backup once in this many days: boot a copy without a network, and wait for its
    /// guest agent [default: 0, which is never]
    #[arg(long, value_name = "DAYS")]
    boot_days: Option<u16>,
    /// Whether guest agents freeze the file systems [default: true]
    #[arg(long, value_name = "BOOL")]
    freeze: Option<bool>,
    /// A note
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// Run it on its schedule
    #[arg(long, conflicts_with = "disable")]
    enable: bool,
    /// Do not run it on its schedule
    #[arg(long)]
    disable: bool,
}

impl BackupJobArgs {
    fn into_options(self) -> JobOptions {
        let enabled = if self.enable {
            Some(true)
        } else if self.disable {
            Some(false)
        } else {
            None
        };
        JobOptions {
            schedule: self.schedule,
            target: self.target.or(self.pool.map(|pool| format!("pool:{pool}"))),
            exclude: self.exclude,
            storage: self.storage,
            nodes: self.on,
            copy_to: self.copy_to,
            boot_days: self.boot_days,
            retention: self.retention,
            verify_days: self.verify_days,
            freeze: self.freeze,
            comment: self.comment,
            enabled,
        }
    }
}

pub(crate) async fn run_job_command(
    command: BackupJobCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        BackupJobCommand::List => {
            let jobs = client.call(&ListBackupJobs {}).await?;
            show_jobs(&jobs, &jobs, client, console).await
        }
        BackupJobCommand::Add(args) => {
            let request = AddBackupJob { job: args.job.clone(), options: args.into_options() };
            show_job(client.call(&request).await?, client, console).await
        }
        BackupJobCommand::Set(args) => {
            let request = SetBackupJob { job: args.job.clone(), options: args.into_options() };
            show_job(client.call(&request).await?, client, console).await
        }
        BackupJobCommand::Run { job } => {
            let details = client.call(&RunBackupJob { job }).await?;
            let done = "was started: `peerage guest backup status` shows its progress";
            print_outcome(&details, done, console)
        }
        BackupJobCommand::Remove { job, confirmation } => {
            confirmation.ask(&format!("Remove the backup job {job}?"), console)?;
            let details = client.call(&RemoveBackupJob { job }).await?;
            print_outcome(&details, "was removed; its backups stay", console)
        }
    }
}

/// Says what was `done` to a job. With `--json`, prints the job instead.
fn print_outcome(details: &BackupJobDetails, done: &str, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(details);
    }
    console.print_info(format_args!("the backup job {} {done}", details.job));
    Ok(())
}

async fn show_job(details: BackupJobDetails, client: &Client, console: &mut Console) -> CliResult {
    if details.stays_on_host {
        console.warn(
            "a backup on its guest's own host is lost with that host: name two nodes with --on, or an \
             off-site storage with --copy-to",
        );
    }
    show_jobs(std::slice::from_ref(&details), &details, client, console).await
}

/// Prints a table of jobs, or `json`, and warns of each job that has a problem or selects no VM.
async fn show_jobs(
    jobs: &[BackupJobDetails],
    json: &impl serde::Serialize,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if jobs.is_empty() {
        let message = "there are no backup jobs: `peerage guest backup-job add` adds one";
        return console.print_result(json, message);
    }

    // The coverage lists each VM with the IDs of the jobs that select it.
    let coverage = match client.call(&GetBackupCoverage::default()).await {
        // Only the table and the warnings need it.
        Err(_) if console.wants_json() => return console.print_json(json),
        response => response?,
    };
    let mut table = Table::new(&[
        "JOB",
        "SCHEDULE",
        "NEXT",
        "TARGET",
        "VMS",
        "STORAGE",
        "RETENTION",
        "VERIFY",
        "FREEZE",
        "COMMENT",
    ]);
    for job in jobs {
        let vm_count = coverage.vms.iter().filter(|vm| vm.jobs.contains(&job.job)).count();
        warn_of_problems(job, vm_count, console);
        add_job_row(&mut table, job, vm_count);
    }
    if console.wants_json() { console.print_json(json) } else { console.print_table(&table) }
}

fn warn_of_problems(job: &BackupJobDetails, vm_count: usize, console: &mut Console) {
    if let Some(why) = &job.problem {
        console.warn(format_args!("{}: {why}", job.job));
    }
    if vm_count == 0 {
        let why = "it selects no VM of libvirt, and no container that peerage has created";
        console.warn(format_args!("{}: {why}", job.job));
    }
}

fn add_job_row(table: &mut Table, job: &BackupJobDetails, vm_count: usize) {
    let next_run = match &job.next {
        // The first 19 characters of an RFC 3339 time end with the whole seconds.
        Some(time) => format!("{time:.19}Z"),
        None => "disabled".to_owned(),
    };
    let target = if job.exclude.is_empty() {
        job.target.clone()
    } else {
        format!("{} except {}", job.target, job.exclude)
    };
    let verify_interval =
        if job.verify_days == 0 { "no".to_owned() } else { format!("{}d", job.verify_days) };
    let verify_interval = match job.boot_days {
        0 => verify_interval,
        days => format!("{verify_interval}, boot {days}d"),
    };
    let mut storage = job.storage.clone();
    if !job.nodes.is_empty() {
        storage += &format!(" on {}", job.nodes.join(","));
    }
    if let Some(copy) = &job.copy_to {
        storage += &format!(", then {copy}");
    }
    table.add_row([
        job.job.as_str(),
        &job.schedule,
        &next_run,
        &target,
        &vm_count.to_string(),
        &storage,
        &job.retention,
        &verify_interval,
        if job.freeze { "yes" } else { "no" },
        &job.comment,
    ]);
}
