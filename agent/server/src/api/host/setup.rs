//! Registers the storage and the NAT network that `peerage setup` has chosen for this host.
//!
//! The node registers each part of its [`Choice`] once in each cluster. If an administrator then
//! removes the node from the storage, it stays removed until `peerage setup` runs again.

use std::time::Duration;

use peerage_access_proto::{Caller, Process};
use peerage_api::host::setup::{
    HostRegistration, RegisterHost, RegisteredPart, RegistrationAction,
};
use peerage_api::{ApiError, ApiResult};
use peerage_apply::HostUnderlay;
use peerage_backups::lineage::FormerMember;
use peerage_crdt::Replica;
use peerage_datacenter::host_setup::{
    Action, Part, Registrant, Registration, RegistrationError, actor, merge_edits, parse_routes,
};
use peerage_node::membership::Membership;
use peerage_node::replica::{Edits, Views};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use crate::api::failure::{
    refused_error, require_membership, transaction_error_to_api, write_error_to_api,
};
use crate::api::host_choice::Choice;
use crate::api::writes::network_records::with_network_records;
use crate::api::writes::storage_pins::with_storage_pins;
use crate::api::writes::validation;
use crate::api::writes::write_options::WriteOptions;
use crate::api::{Agent, Serve};

/// The shortest time between two checks, in which concurrent registrations can arrive.
const CHECK_DELAY: Duration = Duration::from_secs(1);

/// The delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// How long the other nodes leave a conflict to the node whose write is in effect. Each member adds
/// up to [`TAKEOVER_SPREAD`], so that they do not all write at once.
const TAKEOVER_DELAY: Duration = Duration::from_secs(15);
const TAKEOVER_SPREAD: Duration = Duration::from_millis(200);

/// How many checks a node waits for the settings of the former member whose place it takes.
const SUCCESSION_CHECKS_MAX: usize = 30;

/// Whether a registration is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    DryRun,
    Write,
}

impl Serve<RegisterHost> for Agent {
    async fn serve(&self, _: &Caller, request: RegisterHost) -> ApiResult<HostRegistration> {
        let before = self.read_choice().await?;
        let requested = Choice { storage: request.storage, nat: request.nat == Some(true) };
        let mode = if request.dry_run { Mode::DryRun } else { Mode::Write };

        // Registering first leaves no choice behind that can never be registered.
        let mut parts = match self.node.membership() {
            Some(_) => self.register(requested.parts(), mode).await?,
            None => requested.parts().into_iter().map(|part| deferred(part, before)).collect(),
        };
        let after = Choice {
            storage: before.storage || requested.storage,
            nat: request.nat.unwrap_or(before.nat),
        };
        if mode == Mode::Write && after != before {
            self.save_choice(after).await?;
        }

        // `parts` has the storage and then the NAT network, each only if it was requested.
        let nat = if requested.nat { parts.pop() } else { None };
        Ok(HostRegistration { storage: parts.pop(), nat, had_nat: before.nat })
    }
}

impl Agent {
    /// Registers the chosen parts whenever the node enters a cluster, and merges concurrent
    /// registrations. Runs as long as the agent.
    pub async fn run_host_registration(self) {
        match self.read_choice().await {
            Ok(choice) => drop(self.host_choice.send_replace(choice)),
            Err(error) => warn!("{}", error.message),
        }
        let mut choices = self.host_choice.subscribe();
        let mut memberships = self.node.watch_membership();
        // Every change of a setting publishes an event.
        let mut events = self.node.events().watch_count();
        let mut takeover_at = None;
        loop {
            let parts = choices.borrow_and_update().parts();
            let membership = memberships.borrow_and_update().clone();
            let is_active = !parts.is_empty() && membership.is_some();
            let mut check_at = None;
            if is_active && let Some(membership) = membership {
                events.mark_unchanged();
                match self.reconcile(&membership, parts, &mut takeover_at).await {
                    Ok(()) => check_at = takeover_at,
                    Err(error) => {
                        let hint = error.hint.unwrap_or_default();
                        warn!(hint, "cannot register this host for VMs: {}", error.message);
                        // Waiting for an event instead would repeat the warning at each one.
                        sleep(RETRY_DELAY).await;
                        continue;
                    }
                }
                sleep(CHECK_DELAY).await;
            }
            tokio::select! {
                Ok(()) = choices.changed() => {}
                Ok(()) = memberships.changed() => {}
                Ok(()) = events.changed(), if is_active => {}
                () = sleep_until(check_at.unwrap_or_else(Instant::now)), if check_at.is_some() => {}
                else => return,
            }
        }
    }

    /// Registers what is missing, and merges the conflicts that are this node's to merge.
    /// `takeover_at` is when it merges another node's.
    async fn reconcile(
        &self,
        membership: &Membership,
        mut parts: Vec<Part>,
        takeover_at: &mut Option<Instant>,
    ) -> ApiResult<()> {
        let me = membership.me;
        let roster = membership.roster();
        let member_count = roster.count();
        let read = membership.replica.read(move |replica: &Replica| {
            parts.retain(|part| !part.is_registered(replica, me));
            (parts, merge_edits(replica, &roster))
        });
        let (missing, merges) = read.await.map_err(write_error_to_api)?;

        if !missing.is_empty() {
            wait_for_succession(membership, self.node.name()).await;
            self.register(missing, Mode::Write).await?;
        }
        if merges.is_empty() {
            *takeover_at = None;
            return Ok(());
        }
        let spread = TAKEOVER_SPREAD.mul_f64(rand::random::<f64>() * member_count as f64);
        let due = *takeover_at.get_or_insert(Instant::now() + TAKEOVER_DELAY + spread);
        if merges.iter().any(|merge| merge.winner == me) || due <= Instant::now() {
            *takeover_at = None;
            self.commit_registration(membership, |replica, views| {
                let merges = merge_edits(replica, &views.roster).into_iter();
                Ok(((), merges.map(|merge| merge.edit).collect()))
            })
            .await?;
        }
        Ok(())
    }

    /// Registers the parts in one commit, and returns them in the same order.
    async fn register(&self, parts: Vec<Part>, mode: Mode) -> ApiResult<Vec<RegisteredPart>> {
        let membership = require_membership(&self.node)?;
        // A host without IPv4 has no such table. A node refuses a subnet that overlaps a route.
        let table = tokio::fs::read_to_string("/proc/net/route").await.unwrap_or_default();
        let routes = parse_routes(&table);
        let root = Process { uid: 0, gid: 0, user: None, groups: Vec::new(), session: None };
        let visibility = self.visibility_filter(&Caller::Process(root));
        let node = membership.me;
        let underlay = HostUnderlay(membership.clone());
        let pin_form = membership.pin_form();

        self.commit_registration(&membership, move |replica, views| {
            let registrant = Registrant { replica, roster: &views.roster, node, routes: &routes };
            let mut registered = Vec::new();
            let mut edits = Edits::new();
            for part in &parts {
                let registration = registrant.plan(*part).map_err(registration_error)?;
                registered.push(to_api(*part, &registration));
                edits.extend(registration.edits);
            }

            let edits = validation::prepare_edits(replica, edits, WriteOptions::new(&visibility))?;
            if mode == Mode::DryRun {
                return Ok((registered, Edits::new()));
            }
            let edits = with_storage_pins(edits, replica, pin_form, &visibility);
            let mut edits = with_network_records(edits, replica, views, &underlay);
            edits.extend(registrant.record_edit(&parts));
            Ok((registered, edits))
        })
        .await
    }

    /// Commits the edits that `decide` returns.
    ///
    /// The caller is not the author, because the author identifies a registration.
    async fn commit_registration<T: Send + 'static>(
        &self,
        membership: &Membership,
        decide: impl FnOnce(&Replica, &Views) -> ApiResult<(T, Edits)> + Send + 'static,
    ) -> ApiResult<T> {
        let wants_receipts = false;
        let transaction = membership.replica.transact(actor(), wants_receipts, decide);
        let (result, _) = transaction.await.map_err(transaction_error_to_api)?;
        Ok(result)
    }

    async fn read_choice(&self) -> ApiResult<Choice> {
        match &self.config {
            Some(config) => Choice::read(&config.data_dir).await,
            // An agent in a simulation has no data directory.
            None => Ok(*self.host_choice.borrow()),
        }
    }

    async fn save_choice(&self, choice: Choice) -> ApiResult<()> {
        if let Some(config) = &self.config {
            choice.save(&config.data_dir).await?;
        }
        self.host_choice.send_replace(choice);
        Ok(())
    }
}

/// Waits for the edits with which a seed puts this node into the documents of its predecessor. A
/// registration before they arrive would conflict with them.
async fn wait_for_succession(membership: &Membership, name: String) {
    for _ in 0..SUCCESSION_CHECKS_MAX {
        let me = membership.me;
        let name = name.clone();
        let read =
            membership.replica.read(move |replica| FormerMember::vacancy_for(replica, me, &name));
        let Ok(Some(_)) = read.await else { return };
        sleep(CHECK_DELAY).await;
    }
}

/// Describes a part that is registered only once this node is in a cluster.
fn deferred(part: Part, before: Choice) -> RegisteredPart {
    let is_saved = before.parts().contains(&part);
    let action = if is_saved { RegistrationAction::Deferred } else { RegistrationAction::Defer };
    let name = part.default_name().to_owned();
    RegisteredPart { name, action, location: None, paths: Vec::new() }
}

fn to_api(part: Part, registration: &Registration) -> RegisteredPart {
    let action = match registration.action {
        Action::Create => RegistrationAction::Create,
        Action::AddNode => RegistrationAction::AddNode,
        Action::Keep => RegistrationAction::Keep,
        Action::UseExisting => RegistrationAction::UseExisting,
    };
    let name = registration.name.to_owned();
    let paths = part.paths(&name).iter().map(ToString::to_string).collect();
    RegisteredPart { name, action, location: registration.location.clone(), paths }
}

fn registration_error(error: RegistrationError) -> ApiError {
    let hint = match error {
        RegistrationError::StorageNamesTaken => {
            "run `peerage setup --no-storage`, and add a storage with `peerage storage add`"
        }
        RegistrationError::NatNamesTaken
        | RegistrationError::NoFreeSubnet
        | RegistrationError::SubnetInUse(_) => {
            "run `peerage setup --no-network`, and add a network as `peerage guide network` shows"
        }
    };
    refused_error(error).hint(hint)
}
