//! The agent process: creates all components, connects them and runs them until shutdown. No other
//! module depends on this one.

mod allowlist;
mod assembly;
mod host_checks;
mod label;
mod listen;
#[cfg(target_env = "gnu")]
mod malloc_trim;
mod offline;
pub mod reexec;
pub mod signals;
mod supervision;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::sync::Arc;
use std::time::Duration;

pub use allowlist::open_allowlist;
use anyhow::Context;
pub use assembly::{AssembledAgent, HostEnv, assemble};
pub use host_checks::check_host;
pub use offline::{become_owner, become_owner_with, reset_identity, restore_identity};
use peerage_access::{Rights, SignIn};
use peerage_apply::{Programs, overdue_trials, scheduled_backups};
use peerage_base::task::spawn;
use peerage_certs::{META_WEB, WebCertificate};
use peerage_cli::Backups;
use peerage_cluster::roster::{NodeName, is_same_name};
use peerage_guests::Guests;
use peerage_helper::HelperClient;
use peerage_host::clock::Clock;
use peerage_host::config::{self, Config, JoinSource, WebConfig};
use peerage_host::links::{
    LinkInputs, LinksHandle, META_LINKS, host_network, warn_unresolved_names,
};
use peerage_mesh::Underlay;
use peerage_monitor::overdue_nodes;
use peerage_monitor::resources::{ALERTS_FILE, HISTORY_FILE};
use peerage_monitor::task_copies::TaskCopies;
use peerage_node::membership::Membership;
use peerage_node::membership::node_meta::host::Sample;
use peerage_node::node::{KeyLocation, Node, OwnName, repair_data_dir};
use peerage_node::notices::watch_descriptors;
use peerage_node::peer_auth::unattended;
use peerage_node::tasks::Retention;
use peerage_rollout::{LocalHost, Rollouts};
use peerage_server::api::{Agent, inspect_backup, query_backup};
use peerage_server::{http, monitoring};
use peerage_store::{DataDir, Folder, Store};
use peerage_types::address::Address;
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::daemon::reexec::{reexec_command, reexec_with_token};
use crate::daemon::signals::{Reload, Signals};

/// The functions with which the CLI reads backup files.
pub const BACKUPS: Backups = Backups { look: inspect_backup, ask: query_backup };

const GROUP_FILE: &str = "/etc/group";

/// Maximum number of blocking threads, for file I/O and the host's resolver. The task limit in the
/// systemd unit is derived from this number.
const BLOCKING_THREADS_MAX: usize = 16;

/// Time to wait for blocking threads at shutdown. It can be short, because all important data is
/// already on disk.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// The directory of the task log, in the data directory.
const TASKS_DIR: &str = "tasks";

/// How long a stop waits for other nodes to store the last tasks, and for the files to be saved.
const COPY_TIMEOUT: Duration = Duration::from_millis(300);
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a running agent exits.
#[derive(Debug, PartialEq, Eq)]
enum ShutdownReason {
    /// A signal asked the agent to stop, or the disk failed permanently.
    Stop,
    /// The host has a new identity, and the agent restarts with it.
    IdentityReset,
}

/// Runs the agent until it is asked to stop. `reload` reloads its configuration.
///
/// # Errors
/// If the agent cannot start, or stops because of a failure.
pub fn run(config: Config, reload: Reload) -> anyhow::Result<()> {
    // The agent is I/O-bound, so one thread is enough and avoids cross-thread wake-ups. The store
    // has its own thread for the disk.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .build()
        .context("the runtime could not be started")?;
    let join = config.join.clone();
    let ending = runtime.block_on(run_until_shutdown(config, reload));
    // Limit the wait, because a blocking thread can be stuck in a DNS lookup.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    match ending? {
        ShutdownReason::Stop => Ok(()),
        ShutdownReason::IdentityReset => {
            let failure = match join {
                Some(JoinSource::Token(token)) => reexec_with_token(&token),
                _ => reexec_command().exec(),
            };
            Err(failure).context("the agent could not be restarted")
        }
    }
}

/// Starts the components in the order of their dependencies, waits for a reason to stop, and stops them.
async fn run_until_shutdown(config: Config, reload: Reload) -> anyhow::Result<ShutdownReason> {
    let started_with = config.clone();
    let history_file = config.saves_history().then(|| config.data_dir.join(HISTORY_FILE));
    let (days, bytes) = config.task_log_limits();
    let proxy_networks = config.trusted_proxy_networks().to_vec();
    // Install the signal handlers first. Once other nodes can see this agent, a signal must make it
    // send a leave message instead of killing it.
    let mut signals = Signals::catch(reload).context("the signal handlers cannot be installed")?;
    let clock = Clock::start();

    // Open the data directory, and bind the sockets.
    DataDir::check_format(&config.data_dir)?;
    let folder = Arc::new(Folder::open(&config.data_dir)?);
    let name = default_node_name(&config);
    let mut data_dir = DataDir::open(folder)?;
    let repairs = repair_data_dir(&mut data_dir, name.read().ok(), clock.now()).await?;
    let DataDir { key, store, image, about, .. } = data_dir;
    let socket = http::Socket::bind(&config.socket).await?;
    let underlay = listen::bind_mesh_socket(config.listen, &image)?;
    let bound = underlay.local_address().context("the address for cluster traffic")?;
    let stored_links = image.meta.get(META_LINKS).cloned();
    let stored_certificate = image.meta.get(META_WEB).cloned();
    let link_sources = LinkInputs { configured: config.links.clone(), kept: stored_links, bound };
    let links = LinksHandle::spawn(link_sources, store.clone(), clock);

    // Start the node: its mesh, its membership and its replica of the settings.
    let addresses = links.addresses();
    let (replaced, mut identity_resets) = mpsc::channel(1);
    let host_env = HostEnv {
        key,
        name,
        addresses: addresses.clone(),
        clock,
        look: Sample::of_this_host,
        connections: config.connections,
        network: host_network,
        underlay,
        bind: Arc::new(Underlay::bind),
        store: store.clone(),
        image,
        key_place: Some(KeyLocation { folder: config.data_dir.clone(), replaced }),
    };
    let (assembled, assembly::Queues { gossip, copy_requests, bulk_connections }) =
        assembly::assemble_with_queues(host_env).await?;
    let AssembledAgent { node, calls, dispatches, challenges, inquiries, mut breaks } = assembled;
    let tasks_dir = config.data_dir.join(TASKS_DIR);
    node.tasks().open(&tasks_dir, Retention { days, bytes }).await;
    let task_copies = TaskCopies::spawn(node.clone(), tasks_dir, copy_requests);

    // Build the features, and the API on top of them.
    let rights = Rights::new(node.clone(), config.group, GROUP_FILE.into());
    let sign_in = SignIn::new(node.clone(), rights);
    let web_address = config.web.listen.address(config.listen, bound);
    let certificate = build_web_certificate(
        &config.web,
        web_address,
        &node,
        stored_certificate.as_ref(),
        store.clone(),
        clock,
    );
    let (web_status, web) =
        listen::bind_web_socket(&config.web, config.listen, bound, certificate.clone()).await;
    let web_port = web.as_ref().and_then(|web| Some(web.listener.local_addr().ok()?.port()));
    let proxmox_listener = peerage_proxmox::Listener {
        node: node.clone(),
        address: web_address.map(|address| address.ip()),
        certificate: certificate.clone(),
        proxies: config.web.trusted_proxies.iter().map(|proxy| proxy.to_canonical()).collect(),
        proxy_networks: proxy_networks.clone(),
    };
    let helper = HelperClient::at(config.helper);
    let certs = peerage_certs::Certs::spawn(
        node.clone(),
        helper.clone(),
        &config.data_dir,
        certificate,
        challenges,
    );
    let guests =
        Guests::spawn(node.clone(), config.guests, helper.clone(), &config.data_dir, inquiries);
    let programs =
        Programs::new(config.mirror, config.credentials, helper.clone(), &config.data_dir);
    let agent = Agent::new(
        node.clone(),
        links,
        sign_in,
        web_status,
        programs.clone(),
        certs,
        guests.clone(),
    );
    let agent = agent.with_task_copies(task_copies.clone()).with_config(started_with);
    let resources = agent.resources().clone();
    let host = LocalHost {
        helper: helper.clone(),
        programs: programs.clone(),
        resources: resources.clone(),
    };

    // Start the background work of the features.
    let rollouts = Rollouts::spawn(node.clone(), guests.clone(), host);
    spawn(overdue_nodes::run(node.clone()));
    spawn(overdue_trials::run(node.clone()));
    spawn(scheduled_backups::run(node.clone(), programs.clone(), helper.clone()));
    resources.load_alerts(config.data_dir.join(ALERTS_FILE)).await;
    resources.start(helper, history_file, gossip).await;
    programs.start(&node, agent.sign_in().rights(), monitoring::meter(agent.clone()), dispatches);
    spawn(agent.sign_in().realms().clone().run_syncs());
    spawn(agent.clone().run_host_registration());
    let vms = agent.vms();
    spawn(vms.clone().run_recovery());
    spawn(vms.clone().judge_boot());
    spawn(vms.clone().run_stale_guard());
    spawn(vms.clone().resume_restarts());
    spawn(vms.clone().protect_images());
    spawn(vms.clone().run_owner_checks());
    spawn(vms.clone().run_failover());
    spawn(vms.clone().run_health_monitor());
    spawn(vms.clone().run_ballooning());
    spawn(vms.clone().run_backup_jobs());
    spawn(vms.clone().run_replication());
    spawn(vms.clone().run_firewall());
    spawn(vms.clone().run_vmids());
    spawn(vms.clone().run_quotas());
    spawn(vms.clone().run_affinity_checks());
    spawn(vms.clone().run_backup_checks());
    spawn(vms.clone().run_migrations(bulk_connections));

    // Serve the API and the web UI, and spawn the daemon's own tasks.
    let shutdown = CancellationToken::new();
    spawn(proxmox_listener.run(agent.clone(), shutdown.clone()));
    let pages = peerage_web::pages(agent.clone())
        .merge(monitoring::routes(agent.clone(), config.web.metrics_open));
    let router = http::router(agent, pages, shutdown.clone());
    let notices = node.notices().clone();
    let names = node.mesh().names().clone();
    spawn(label::keep_label_updated(node.clone(), store, about.map(|about| about.label)));
    spawn(watch_descriptors(notices.clone(), socket.watch_fd_exhaustion()));
    let serving_web = match web {
        Some(web) => {
            let guarded = http::with_security_layers(router.clone(), &config.web.trusted_origins);
            let guarded = guarded.context("web_trusted_origins")?;
            Some(spawn(http::serve_web(web, proxy_networks, guarded, shutdown.clone())))
        }
        None => None,
    };
    spawn(http::serve_calls(calls, router.clone(), shutdown.clone()));
    let serving = spawn(http::serve(socket, router, shutdown.clone()));
    if let Some(source) = config.join {
        spawn(unattended::join(node.clone(), source, config.name.clone(), config.replace));
    }
    spawn(warn_unresolved_names(names, addresses));
    #[cfg(target_env = "gnu")]
    spawn(malloc_trim::trim_heap());
    if let Some(port) = web_port {
        spawn(publish_web_port(node.watch_membership(), port));
    }
    let supervised = spawn(supervision::report_to_systemd(node.clone()));

    if !repairs.is_empty() {
        let hint =
            "check the disk (`dmesg`): this notice stays until the next full check of the journal";
        notices.set(NoticeTopic::Journal, Some(NoticeText::new(repairs.join("; "), hint)));
    }
    log_started(&node, config.name);

    let (ending, disk_failure) = tokio::select! {
        () = signals.stop() => (ShutdownReason::Stop, None),
        Some(()) = identity_resets.recv() => (ShutdownReason::IdentityReset, None),
        cause = breaks.recv() => (ShutdownReason::Stop, cause),
    };

    // The last tasks are copied before the node stops, because that needs its connections.
    if ending == ShutdownReason::Stop {
        supervision::notify_stopping();
    }
    supervised.abort();
    rollouts.stop().await;
    let _ = tokio::join!(guests.stop(), timeout(COPY_TIMEOUT, task_copies.send()));
    node.stop().await;
    let saving = async { tokio::join!(resources.save(), node.tasks().flush()) };
    if timeout(SAVE_TIMEOUT, saving).await.is_err() {
        warn!("the disk is too slow to save the history and the task log");
    }
    shutdown.cancel();
    let _ = serving.await;
    if let Some(serving) = serving_web {
        let _ = serving.await;
    }
    info!("stopped");
    match disk_failure {
        None => Ok(ending),
        Some(cause) => anyhow::bail!("the disk has failed permanently: {cause}"),
    }
}

/// Publishes the port of the web UI in this node's gossiped metadata, and does so again whenever
/// the node joins a cluster.
async fn publish_web_port(mut memberships: watch::Receiver<Option<Arc<Membership>>>, port: u16) {
    loop {
        if let Some(membership) = &*memberships.borrow_and_update() {
            membership.vitals.update(|meta| meta.web_port = Some(port));
        }
        if memberships.changed().await.is_err() {
            return;
        }
    }
}

/// Logs the node's name and addresses at startup. Warns if the configured name differs from the
/// name that the node has in its cluster.
fn log_started(node: &Node, configured_name: Option<NodeName>) {
    let addresses: Vec<_> = node.addresses().iter().map(Address::to_string).collect();
    let is_member = node.membership().is_some();
    if let Some(name) = configured_name
        && is_member
        && !is_same_name(name.as_str(), &node.name())
    {
        let is = node.name();
        warn!(
            "{is} is this node's name in its cluster; `peerage node rename {is} {name}` changes it"
        );
    }
    let id = node.id().short();
    let boot = node.boot();
    info!(node = node.name(), %id, boot, at = addresses.join(" "), "started");
}

/// Builds the certificate of the web UI: the configured one, or a self-generated one for the node's
/// names and addresses.
fn build_web_certificate(
    web: &WebConfig,
    web_address: Option<SocketAddr>,
    node: &Arc<Node>,
    stored_certificate: Option<&Vec<u8>>,
    store: Store,
    clock: Clock,
) -> WebCertificate {
    let source = match web.certificate.clone() {
        Some((certificate, key)) => peerage_certs::Source::Files { certificate, key },
        None => {
            let node = node.clone();
            peerage_certs::Source::Own(Box::new(move || certificate_names(&node, web_address)))
        }
    };
    WebCertificate::new(source, stored_certificate, store, clock)
}

/// Returns the DNS names and IP addresses to put in the certificate of the web UI, starting with
/// the node's name.
fn certificate_names(node: &Node, web_address: Option<SocketAddr>) -> Vec<String> {
    let mut names = vec![node.name()];
    // Skip a node name that contains `~`. That suffix distinguishes two nodes with the same name,
    // and is not valid in a hostname.
    names.retain(|name| !name.contains('~'));
    names.push(config::host_name());
    if let Some(address) = web_address
        && !address.ip().is_unspecified()
    {
        names.push(address.ip().to_string());
    }
    names.extend(node.addresses().iter().map(Address::host));
    names.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    let mut unique_names = BTreeSet::new();
    names.retain(|name| !name.is_empty() && name.is_ascii() && unique_names.insert(name.clone()));
    names
}

/// Returns the configured name, or else the hostname.
fn default_node_name(config: &Config) -> OwnName {
    config.name.clone().map_or(OwnName::OfHost(config::host_name), OwnName::Given)
}
