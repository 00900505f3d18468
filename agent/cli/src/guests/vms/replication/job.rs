//! `peerage guest replication-job`, which manages the jobs that replicate the guests of a filter.

use clap::{Args, Subcommand};
use peerage_api::Span;
use peerage_api::guests::replication::{
    AddReplicationJob, ListReplicationJobs, RemoveReplicationJob, ReplicationJobDetails,
    SetReplicationJob,
};
use peerage_api::guests::{Guest, ListGuests};

use super::PolicyArgs;
use crate::output::confirm::Confirmation;
use crate::output::table::Table;
use crate::output::text::{UNKNOWN, format_size, or_unknown};
use crate::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum ReplicationJobCommand {
    /// List the replication jobs
    List,
    /// Add a replication job; it needs --to
    Add(ReplicationJobArgs),
    /// Change a replication job; options that are left out keep their values
    Set(ReplicationJobArgs),
    /// Remove a replication job, and delete the replicas that only it asks for
    Remove {
        /// The ID of the job
        job: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Args)]
pub struct ReplicationJobArgs {
    /// The ID of the job
    job: String,
    /// The guests, as a filter such as pool:dev, tag:prod or name:web,db [default: all]
    #[arg(long, value_name = "FILTER")]
    target: Option<String>,
    /// The guests to leave out, or '' for none
    #[arg(long, value_name = "FILTER")]
    exclude: Option<String>,
    #[command(flatten)]
    policy: PolicyArgs,
}

pub(crate) async fn run_job_command(
    command: ReplicationJobCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let details = match command {
        ReplicationJobCommand::List => {
            let jobs = client.call(&ListReplicationJobs {}).await?;
            if console.wants_json() {
                return console.print_json(&jobs);
            }
            return print_jobs(&jobs, console);
        }
        ReplicationJobCommand::Add(ReplicationJobArgs { job, target, exclude, policy }) => {
            let options = policy.into_options();
            client.call(&AddReplicationJob { job, target, exclude, options }).await?
        }
        ReplicationJobCommand::Set(ReplicationJobArgs { job, target, exclude, policy }) => {
            let options = policy.into_options();
            client.call(&SetReplicationJob { job, target, exclude, options }).await?
        }
        ReplicationJobCommand::Remove { job, confirmation } => {
            let question = format!("Remove the replication job {job}, and delete its replicas?");
            confirmation.ask(&question, console)?;
            let details = client.call(&RemoveReplicationJob { job }).await?;
            let message = format!("the replication job {} was removed", details.job);
            return console.print_result(&details, message);
        }
    };
    // The job is saved, so a failure of this advice is no error.
    let target = if details.target == "all" { String::new() } else { details.target.clone() };
    if let Ok(guests) = client.call(&ListGuests { target }).await
        && !guests.iter().any(Guest::is_manageable)
    {
        console.warn(format_args!("the job {} selects no guest yet", details.job));
    }
    if console.wants_json() {
        return console.print_json(&details);
    }
    print_jobs(&[details], console)
}

fn print_jobs(jobs: &[ReplicationJobDetails], console: &mut Console) -> CliResult {
    if jobs.is_empty() {
        console.print_info(
            "there are no replication jobs: `peerage guest replication-job add` adds one",
        );
        return Ok(());
    }

    let mut table = Table::new(&["JOB", "TARGET", "EXCLUDE", "TO", "EVERY", "STORAGE", "BWLIMIT"]);
    for job in jobs {
        let bwlimit = match job.bwlimit {
            Some(kibibytes) => format!("{}/s", format_size(kibibytes.saturating_mul(1024))),
            None => UNKNOWN.to_owned(),
        };
        table.add_row([
            job.job.as_str(),
            &job.target,
            or_unknown(Some(&job.exclude)),
            &job.nodes.join(","),
            &Span::seconds(job.every_s.into()).to_string(),
            or_unknown(job.storage.as_deref()),
            &bwlimit,
        ]);
    }
    console.print_table(&table)
}
