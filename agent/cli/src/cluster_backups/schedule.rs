//! The `peerage backup-schedule` commands.

use clap::Subcommand;
use peerage_api::cluster_backups::schedule::{
    GetBackupSchedule, RemoveBackupSchedule, ScheduledBackups, SetBackupSchedule,
};
use peerage_api::{HumanDuration, Span};

use crate::client::passphrase;
use crate::output::confirm::Confirmation;
use crate::output::table::Table;
use crate::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum ScheduleCommand {
    /// Show the schedule and the last backup
    #[command(aliases = ["list", "ls"])]
    Show,
    /// Schedule backups or change the schedule, and make a backup now
    ///
    /// Options that are left out keep their values. Options that change nothing make no backup;
    /// without any option, it makes one. Keep the passphrase outside the cluster: without it, the
    /// files cannot be restored. Needs the role Administrator on /.
    #[command(alias = "add")]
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
        /// Also keep every file that is younger than this; 0 restores the default [default: COUNT
        /// intervals]
        #[arg(long, value_name = "SPAN")]
        keep_within: Option<Span>,
        /// Read the passphrase that encrypts the files from stdin
        #[arg(long)]
        passphrase_stdin: bool,
    },
    /// End the scheduled backups. The files stay
    Remove(Confirmation),
}

pub(crate) async fn run_schedule_command(
    command: ScheduleCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let scheduled = match command {
        ScheduleCommand::Show => client.call(&GetBackupSchedule {}).await?,
        ScheduleCommand::Set { storage, every, at, keep, keep_within, passphrase_stdin } => {
            let passphrase = passphrase_stdin.then(|| passphrase::read_new(console)).transpose()?;
            let scheduled = client
                .call(&SetBackupSchedule { storage, every, at, keep, keep_within, passphrase })
                .await?;
            console.print_info(match scheduled.due {
                true => "a backup is being made: `peerage backup-schedule show` shows the result",
                false => "the schedule is unchanged",
            });
            Some(scheduled)
        }
        ScheduleCommand::Remove(confirmation) => {
            confirmation.ask("Stop making scheduled backups?", console)?;
            let removed = client.call(&RemoveBackupSchedule {}).await?;
            if let Some(schedule) = &removed {
                let message = format!(
                    "backups are no longer scheduled; the files stay on {}",
                    schedule.storage
                );
                return console.print_result(&removed, message);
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

fn schedule_table(schedule: &ScheduledBackups) -> Table {
    let mut table = Table::default();
    table.add_row(["storage", &schedule.storage]);
    let at = &schedule.at;
    let interval = HumanDuration::ms(schedule.every_s.saturating_mul(1000));
    table.add_row(["every", &format!("{}, from {at} UTC", interval)]);
    let keep = schedule.keep;
    let keep_within = HumanDuration::ms(schedule.keep_within_s.saturating_mul(1000));
    let retention = match schedule.keep_within_s {
        0 => keep.to_string(),
        _ => format!("{keep}, and all of the last {}", keep_within),
    };
    table.add_row(["keep", &retention]);
    table.add_row(["next", if schedule.due { "due" } else { &schedule.next }]);
    let last = match &schedule.last {
        Some(backup) => format!("{}, {} on {}", backup.time, backup.file, backup.node),
        None => "none yet".to_owned(),
    };
    table.add_row(["last", &last]);
    for secret in &schedule.missing {
        table.add_row(["lacks", secret]);
    }
    if let Some(problem) = &schedule.problem {
        table.add_row(["problem", problem]);
    }
    table
}
