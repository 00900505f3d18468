//! `peerage setup`, which makes this host ready for VMs.
//!
//! It observes the host, shows a [`Plan`], asks once, and then carries out the plan's parts. All of
//! it runs in root's own process, except the registration in the settings, which is the agent's.

mod blocking;
mod capabilities;
mod network;
mod plan;
mod readiness;
mod software;

use clap::Args;
use peerage_api::host::setup::RegisterHost;
use peerage_api::{ApiError, ErrorCode};

use self::capabilities::{CAPABILITY_NAMES, CapabilityPlan};
use self::network::NetworkPlan;
use self::plan::{Plan, Step};
use crate::output::table::Table;
use crate::{CliError, CliResult, Client, Console, MissingSoftware};

/// The options of `peerage setup`.
#[derive(Debug, Args)]
pub struct SetupArgs {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    /// Also make this host ready for containers, with Incus or LXD
    #[arg(long, conflicts_with = "undo")]
    containers: bool,
    /// Install no packages
    #[arg(long)]
    no_packages: bool,
    /// Allow none of the helper's capabilities
    #[arg(long)]
    no_capabilities: bool,
    /// Leave out these capabilities, separated by commas
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = CAPABILITY_NAMES)]
    without: Vec<String>,
    /// Register no storage
    #[arg(long)]
    no_storage: bool,
    /// Set up no network
    #[arg(long, conflicts_with_all = ["bridge", "nat"])]
    no_network: bool,
    /// Use this bridge of the host, or create the bridge under this name [default: the host's
    /// bridge to the LAN, or vmbr0]
    #[arg(long, value_name = "NAME")]
    bridge: Option<String>,
    /// Put VMs on a NAT network with DHCP instead of the LAN
    #[arg(long, conflicts_with = "bridge")]
    nat: bool,
    /// Remove the bridge that setup has created, and restore the host's network files
    #[arg(long, conflicts_with_all = ["nat", "no_network"])]
    undo: bool,
}

pub(crate) async fn run_setup(
    args: SetupArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    check_caller(client)?;
    if args.undo {
        return undo_bridge(&args, client, console).await;
    }

    // Observe the host.
    let capabilities = CapabilityPlan::new(&args, client).await?;
    let network = NetworkPlan::new(&args, &capabilities, client).await?;
    let software = find_missing_software(&args, &network, client)?;
    let mut request =
        RegisterHost { storage: !args.no_storage, nat: network.nat_choice(), dry_run: true };
    let is_registering = request.storage || request.nat.is_some();
    let mut registration = None;
    if is_registering {
        registration = Some(client.call(&request).await?);
    }

    // Show the plan, and ask.
    let mut plan = Plan::default();
    plan.extend(software.as_ref().map(MissingSoftware::step));
    plan.extend(capabilities.step());
    let storage = registration.as_ref().and_then(|registration| registration.storage.as_ref());
    plan.extend(storage.map(Step::for_storage));
    let nat = registration.as_ref().and_then(|registration| registration.nat.as_ref());
    plan.extend(network.step(nat));
    plan.print(console)?;
    let warnings = capabilities.support_warnings();
    for warning in &warnings {
        console.warn(warning);
    }
    if args.dry_run {
        return plan.print_outcome(&args, None, console);
    }
    if network.creates_bridge() && !args.yes {
        console.print_info("\nOnce the bridge works, you are asked again whether to keep it.");
    }
    if plan.has_changes() {
        require_consent(&args, console)?;
    }

    // Carry it out. The packages come first, because the bridge may need one.
    if let Some(software) = software {
        software.install(client.installer()?, console)?;
        // libvirt's version is known only once it is installed.
        for warning in capabilities.support_warnings() {
            if !warnings.contains(&warning) {
                console.warn(warning);
            }
        }
    }
    capabilities.apply(console)?;
    // A network that was rolled back must not cost the host its storage.
    let network_outcome = network.apply(&args, client, console);
    if is_registering {
        request.dry_run = false;
        if network_outcome.is_err() {
            request.nat = None;
        }
        registration = Some(client.call(&request).await?);
    }
    network_outcome?;

    let has_storage = !args.no_storage && capabilities.allows("storage");
    let has_nat = network.nat_choice() == Some(true) && capabilities.allows("network");
    let has_network = has_nat || network.bridge().is_some();
    let is_complete = has_storage && has_network && capabilities.allows("vms");
    let is_ready = readiness::wait(registration, &network, is_complete, client, console).await?;
    if is_ready == Some(true) && args.containers && capabilities.allows("containers") {
        readiness::wait_for_containers(client, console).await?;
    }
    plan.print_outcome(&args, is_ready, console)
}

/// Returns what must be installed or started, or `None` with `--no-packages`.
fn find_missing_software(
    args: &SetupArgs,
    network: &NetworkPlan,
    client: &Client,
) -> Result<Option<MissingSoftware>, ApiError> {
    if args.no_packages {
        let Some(&package) = network.packages().first() else { return Ok(None) };
        let message = format!("the bridge needs the package {package}");
        let hint = "install it, or leave out --no-packages";
        return Err(ApiError::new(ErrorCode::Refused, message).hint(hint));
    }
    let installer = client.installer()?;
    let mut missing = blocking::run(installer.find_missing)?;
    missing.packages.extend(network.packages().into_iter().map(str::to_owned));
    if args.containers {
        blocking::run(|| (installer.add_container_engine)(&mut missing))?;
    }
    Ok(Some(missing))
}

async fn undo_bridge(args: &SetupArgs, client: &Client, console: &mut Console) -> CliResult {
    let undo = network::UndoPlan::new(args, client).await?;
    let mut plan = Plan::default();
    plan.extend(Some(undo.step()));
    plan.print(console)?;
    if plan.has_changes() && !args.dry_run {
        require_consent(args, console)?;
        undo.apply(args, console)?;
    }
    plan.print_outcome(args, None, console)
}

/// Refuses everyone but root on this host. No API offers what this command does.
fn check_caller(client: &Client) -> Result<(), ApiError> {
    if client.is_forwarding() {
        let message = "a host cannot be set up from another node";
        let hint = "leave out --node, and run `peerage setup` as root on that host";
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint));
    }
    if !rustix::process::geteuid().is_root() {
        let error = ApiError::new(ErrorCode::Refused, "only root can set up this host");
        return Err(error.hint("run `sudo peerage setup`"));
    }
    Ok(())
}

fn require_consent(args: &SetupArgs, console: &mut Console) -> CliResult {
    if args.yes {
        return Ok(());
    }
    let cancelled = ApiError::new(ErrorCode::Refused, "cancelled: nothing was changed");
    if !console.can_prompt() || console.wants_json() {
        let hint = "without a terminal, or with --json, confirm with --yes";
        return Err(cancelled.hint(hint).into());
    }
    if console.confirm(&Table::default(), "\nMake these changes?")? {
        return Ok(());
    }
    let hint = "`peerage setup --help` lists the flags that leave out a part";
    Err(CliError::Failed(cancelled.hint(hint)))
}
