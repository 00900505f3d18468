//! The `peerage backup-schedule` commands.

use clap::Subcommand;
use peerage_api::backup_schedule::{
    GetBackupSchedule, RemoveBackupSchedule, ScheduledBackups, SetBackupSchedule,
};
use peerage_api::{HumanDuration, Span};

use super::table::Table;
use super::{CliResult, Client, Console, passphrase};

#[derive(Debug, Subcommand)]
pub enum ScheduleCommand {
    /// Show the schedule and the last backup
    Show,
    /// Schedule backups or change the schedule, and make a backup now
    ///
    /// Options that are left out keep their values. Keep the passphrase outside the cluster: without
    /// it, the files cannot be restored. Needs the role Administrator on /.
    Set {
        /// A storage whose content includes backup
        #[arg(long, value_name = "NAME")]
        storage: Option<String>,
        /// The interval, such as 6h [default: 1d]
        #[arg(long, value_name = "SPAN")]
        every: Option<Span>,
        /// The time of day in UTC from which the intervals count [default: 02:00]
        #[arg(long, value_name = "HH:MM")]
        at: Option<String>,
        /// The number of files to keep [default: 14]
        #[arg(long, value_name = "COUNT")]
        keep: Option<u32>,
        /// Read the passphrase that encrypts the files from stdin
        #[arg(long)]
        passphrase_stdin: bool,
    },
    /// End the scheduled backups. The files stay
    Remove,
}

pub(super) async fn run_schedule_command(
    command: ScheduleCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let scheduled = match command {
        ScheduleCommand::Show => client.call(&GetBackupSchedule {}).await?,
        ScheduleCommand::Set { storage, every, at, keep, passphrase_stdin } => {
            let passphrase = passphrase_stdin.then(|| passphrase::read_new(console)).transpose()?;
            let scheduled =
                client.call(&SetBackupSchedule { storage, every, at, keep, passphrase }).await?;
            console.print_info(
                "a backup is being made: `peerage backup-schedule show` shows the result",
            );
            Some(scheduled)
        }
        ScheduleCommand::Remove => {
            let removed = client.call(&RemoveBackupSchedule {}).await?;
            if let Some(removed) = removed.as_ref().filter(|_| !console.wants_json()) {
                console.print_info(format_args!(
                    "backups are no longer scheduled; the files stay on {}",
                    removed.storage
                ));
                return Ok(());
            }
            removed
        }
    };
    match scheduled {
        _ if console.wants_json() => console.print_json(&scheduled),
        Some(scheduled) => console.print_table(&schedule_table(&scheduled)),
        None => {
            console.print_info(
                "no backups are scheduled: `peerage backup-schedule set` schedules them",
            );
            Ok(())
        }
    }
}

fn schedule_table(scheduled: &ScheduledBackups) -> Table {
    let ScheduledBackups { storage, every_s, at, keep, next, due, last, problem } = scheduled;
    let mut table = Table::default();
    table.add_row(["storage", storage]);
    table.add_row([
        "every",
        &format!("{}, from {at} UTC", HumanDuration::ms(every_s.saturating_mul(1000))),
    ]);
    table.add_row(["keep", &keep.to_string()]);
    table.add_row(["next", if *due { "due" } else { next }]);
    table.add_row([
        "last",
        &last
            .as_ref()
            .map_or("none yet".to_owned(), |it| format!("{}, {} on {}", it.time, it.file, it.node)),
    ]);
    if let Some(problem) = problem {
        table.add_row(["problem", problem]);
    }
    table
}
