//! The commands of the [engine actions](peerage_api::guests::engine_actions), such as
//! `peerage guest reset`.

use clap::{Args, Subcommand};
use peerage_api::guests::engine_actions::{self, ActionSpec, EngineAction};
use peerage_api::guests::{Guest, State};

use super::accepted_job::DetachArgs;
use super::batch::{Batch, BatchArgs, JobCost, Submission};
use super::selector::{GUESTS_HELP, only_name, select_guest};
use super::unique_name::Risk;
use crate::completion::guest_completer;
use crate::{CliResult, Client, Console};

macro_rules! commands {
    ($($request:ident),*) => {
        #[derive(Debug, Subcommand)]
        pub enum EngineActionCommand {$(
            #[command(
                name = engine_actions::$request::SPEC.name,
                about = engine_actions::$request::SPEC.summary,
                long_about = long_help(engine_actions::$request::SPEC),
            )]
            $request(EngineActionArgs),
        )*}

        impl EngineActionCommand {
            pub(super) async fn run(self, client: &Client, console: &mut Console) -> CliResult {
                match self {$(
                    Self::$request(args) => {
                        run_action::<engine_actions::$request>(args, client, console).await
                    }
                )*}
            }
        }
    };
}

peerage_api::engine_actions!(commands);

#[derive(Debug, Args)]
pub struct EngineActionArgs {
    #[arg(help = GUESTS_HELP, required = true, add = guest_completer())]
    guests: Vec<String>,
    /// Only show the selected guests
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    batch: BatchArgs,
    #[command(flatten)]
    job: DetachArgs,
}

fn long_help(action: &ActionSpec) -> String {
    format!("{}\n\n{}", action.summary, action.details)
}

async fn run_action<A: EngineAction>(
    args: EngineActionArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let EngineActionArgs { guests, dry_run, batch, job } = args;
    if !dry_run && let Some(name) = only_name(&guests) {
        let guest = select_guest(name, client).await?;
        return job.run(&A::for_guest(&guest), client, console).await;
    }

    let mut batch = Batch::select(&guests, Risk::Destructive, batch, client, console).await?;
    batch.skip_in_filter(A::SPEC.skip_reason, |guest| {
        !(A::SPEC.is_offered)(guest.engine, guest.kind)
    });
    // The last known state of a node that does not answer may be outdated.
    batch.skip_in_filter("it is not running", |guest| {
        guest.age_s.is_none() && (guest.state.is_off() || guest.state == State::Paused)
    });
    if dry_run {
        return batch.print_selection(client, console).await;
    }
    batch.confirm_filter(A::SPEC.name, console)?;
    let submit = async |guest: &Guest, client: &Client| {
        Ok(Submission::Task(client.call(&A::for_guest(guest)).await?.task))
    };
    batch.run(JobCost::Light, job.detach, submit, client, console).await
}
