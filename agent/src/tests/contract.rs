//! Checks that every API operation responds. The tests iterate over the list of all operations, so
//! a new operation is covered automatically.

use std::pin::Pin;

use peerage_api::{
    ApiError, ErrorCode, JsonResponse, Large, Listed, Operation, Output, Part, Raw, Restricted,
    Shape, Streamed, operations,
};
use peerage_cli::Client;
use peerage_server::api;
use tokio::runtime::Builder;

use super::DEADLINE;
use super::agent::Agent;
use super::example::{Examples, example_request};

/// The operations that cannot succeed without an ACME CA, a directory or the privileged helper. This
/// test only checks that they return an error. The system tests cover their success.
const NEED_CA_OR_HELPER: &[&str] = &[
    "POST access/realms/{realm}/sync",
    "GET hosts/{node}/vm-host",
    "GET hosts/{node}/vm-usage",
    "GET hosts/{node}/devices",
    "POST vms/{node}/{uuid}/relocate",
    "GET vms/{node}/{uuid}",
    "GET vms/{node}/{uuid}/ssh",
    "POST vms",
    "PATCH vms/{node}/{uuid}",
    "POST vms/{node}/{uuid}/clone",
    "POST vms/{node}/{uuid}/remove",
    "POST vms/adopt",
    "GET vms/{node}/{uuid}/firewall",
    "PATCH vms/{node}/{uuid}/firewall",
    "GET firewall/test",
    "POST forwards/{node}",
    "DELETE forwards/{node}/{protocol}/{port}",
    "POST vms/import",
    "GET archives/{storage}",
    "GET archives/{storage}/{name}",
    "DELETE archives/{storage}/{name}",
    "POST hosts/{node}/recoverable-vms/{uuid}/recover",
    "GET hosts/{node}/replicas",
    "DELETE hosts/{node}/replicas/{uuid}",
    "PATCH vms/{node}/{uuid}/replication",
    "DELETE vms/{node}/{uuid}/replication",
    "POST guests/{node}/{engine}/{key}/reset",
    "POST guests/{node}/{engine}/{key}/password",
    "POST guests/{node}/{engine}/{key}/migrate",
    "POST vms/{node}/{uuid}/resolve-migration",
    "GET guests/{node}/{engine}/{key}/snapshots",
    "POST guests/{node}/{engine}/{key}/snapshots",
    "POST guests/{node}/{engine}/{key}/snapshots/{snapshot}/rollback",
    "POST guests/{node}/{engine}/{key}/snapshots/{snapshot}/remove",
    "POST vms/{node}/{uuid}/backup",
    "GET vm-backups",
    "POST vm-backups/restore-all",
    "POST backup/recovery-kit/confirm",
    "GET vm-backups/{node}/{storage}/{uuid}/{backup}/files",
    "POST vm-backups/{node}/{storage}/{uuid}/{backup}/verify",
    "POST vm-backups/{node}/{storage}/{uuid}/{backup}/restore",
    "POST vm-backups/{node}/{storage}/{uuid}/{backup}/remove",
    "GET images/{storage}",
    "POST images/{storage}",
    "DELETE images/{storage}/{name}",
    "POST images/{storage}/{name}/copy",
    "GET guests/{node}/{engine}/{key}/consoles",
    "POST hosts/{node}/alerts",
    "POST rollout",
    "POST rollout/pause",
    "POST rollout/continue",
    "POST rollout/cancel",
    "GET guests/{node}/{engine}/{key}/log",
    "POST acme/accounts/{name}",
    "PATCH acme/accounts/{name}",
    "POST acme/accounts/{name}/rollover",
    "POST acme/accounts/{name}/deactivate",
    "POST acme/plugins/{name}/test",
    "POST certs/{name}/revoke",
];

/// Calls one operation on a cluster.
type Check = fn(&Cluster) -> Pin<Box<dyn Future<Output = ()> + '_>>;

#[test]
#[ignore = "slow: `tests/run --system` runs it"]
fn every_read_only_operation_responds() {
    // Starting a cluster is what takes the time, so these operations share one.
    run_in_new_cluster(&Checks::all().read_only);
}

#[derive(Default)]
struct Checks {
    read_only: Vec<Check>,
    mutating: Vec<Check>,
}

impl Checks {
    fn all() -> Self {
        let mut checks = Self::default();
        macro_rules! each {
            ($($operation:ty),*) => { $(
                // The closure creates the future. Creating all the futures in one stack frame
                // would overflow the stack.
                let check: Check = |cluster| Box::pin(check_operation::<$operation>(cluster));
                if leaves_cluster_unchanged::<$operation>() {
                    checks.read_only.push(check);
                } else {
                    checks.mutating.push(check);
                }
            )* };
        }
        operations!(each);
        checks
    }
}

fn run_in_new_cluster(checks: &[Check]) {
    // A new runtime ends the tasks of the previous cluster.
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let cluster = Cluster::start().await;
        for check in checks {
            check(&cluster).await;
        }
    });
}

#[test]
fn routes_are_unique_and_path_params_are_fields() {
    let mut seen = Vec::new();
    macro_rules! each {
        ($($operation:ty),*) => { $(
            let line = (<$operation>::METHOD.name(), <$operation>::PATH);
            assert!(!seen.contains(&line), "{line:?}");
            seen.push(line);
            let fields = serde_json::to_value(example_request::<$operation>(&Examples::default())).unwrap();
            for name in <$operation>::PATH.split('/').filter_map(|s| s.strip_prefix('{')) {
                let name = name.trim_start_matches('*').trim_end_matches('}');
                assert!(fields.get(name).is_some(), "{line:?} names {name}");
            }
            for name in <$operation>::QUERY {
                assert!(fields.get(name).is_some(), "{line:?} names {name}");
            }
        )* };
    }
    operations!(each);
    assert!(seen.contains(&("GET", "status")));
}

/// Two members, with the objects that the example requests refer to.
struct Cluster {
    first: Agent,
    _second: Agent,
    examples: Examples,
}

impl Cluster {
    async fn start() -> Self {
        let first = Agent::start_with_cluster_in_virtual_time().await;
        let second = first.add_member_with_guest("pve-2").await;
        let examples = Examples::create_in_cluster(&first, &second).await;
        Self { first, _second: second, examples }
    }
}

fn route_of<O: Operation>() -> String {
    format!("{} {}", O::METHOD.name(), O::PATH)
}

/// Returns whether the check of an operation only reads, or is refused.
fn leaves_cluster_unchanged<O: Operation<Answer: CallableShape>>() -> bool {
    let route = route_of::<O>();
    let has_no_effect = route.starts_with("GET ") || NEED_CA_OR_HELPER.contains(&route.as_str());
    has_no_effect && setup_commands(&route).is_empty() && !O::Answer::CHANGES_A_SETTING
}

/// Calls an operation on the first member.
async fn check_operation<O: Operation<Answer: CallableShape>>(cluster: &Cluster)
where
    api::Agent: api::Serve<O>,
{
    let Cluster { first, examples, .. } = cluster;
    let route = route_of::<O>();
    for words in setup_commands(&route) {
        first.run_cli_ok(words).await;
    }
    match call_with_example_request::<O>(first, examples).await {
        Err(error) if NEED_CA_OR_HELPER.contains(&route.as_str()) => {
            assert!(
                [ErrorCode::Refused, ErrorCode::Failed].contains(&error.code)
                    || (route.starts_with("POST rollout/")
                        || route.ends_with("/alerts")
                        || route.ends_with("/ssh")
                        || route.contains("/replica")
                        || route.contains("firewall")
                        || route.contains(" forwards/")
                        || route.ends_with("/recover"))
                        && error.code == ErrorCode::NotFound,
                "{route}: {error:?}"
            );
        }
        // The example task has ended. The tests on real agents cancel running ones.
        Err(error) if route == "POST tasks/{id}/cancel" => {
            assert_eq!(error.message, "the task has already ended");
        }
        // A member rejects operations that create or join a cluster, so retry on a standalone
        // agent.
        Err(error) if error.code == ErrorCode::Refused => {
            let alone = Agent::start().await;
            let answered = call_with_example_request::<O>(&alone, examples).await;
            answered.unwrap_or_else(|alone| panic!("{route}: {error:?}; standalone: {alone:?}"));
        }
        answered => drop(answered.unwrap_or_else(|error| panic!("{route}: {error:?}"))),
    }
}

/// Returns the commands that create the objects that an operation refers to.
fn setup_commands(route: &str) -> &'static [&'static str] {
    match route {
        "POST access/realms/{realm}/sync" => {
            &["realm add corp --type ldap --server ldaps://127.0.0.1:0 --base-dn dc=org"]
        }
        _ if route.contains(" access/realms/") => &[
            "realm add corp --type oidc --issuer https://127.0.0.1:0 --client-id peerage",
            "realm link corp alice --subject 1",
        ],
        _ if route.contains(" backup-jobs/") => &[
            "settings set storage/vault type=dir path=/mnt/vault content=backup",
            "guest backup-job add nightly --storage vault",
        ],
        _ if route.contains(" affinity-rules/") => &["affinity add db --apart tag:db"],
        _ if route.contains(" replication-jobs/") => {
            &["guest replication-job add nightly --to pve-2"]
        }
        _ if route.contains(" vm-backups") || route.ends_with("/relocate") => {
            &["settings set storage/vault type=dir path=/mnt/vault content=backup --wait all"]
        }
        "POST backup-schedule"
        | "POST backup/recovery-kit"
        | "POST backup-jobs"
        | "POST move/{*path}" => {
            &["settings set storage/vault type=dir path=/mnt/vault content=backup"]
        }
        _ if route.contains(" images")
            || route.contains(" archives")
            || route == "POST vms/import" =>
        {
            &["settings set storage/isos type=dir path=/mnt/isos content=iso --wait all"]
        }
        "DELETE pools/{pool}/guests/{node}/{engine}/{key}" => &["pool add-guest dev pve-2/web"],
        _ if route.contains(" firewall/definitions/") => &["firewall set pve-7 192.0.2.1"],
        "GET ca" | "POST ca/rotate" => &["ca init"],
        _ if route.contains(" certs") => &["ca init", "cert add pve-7 db.internal --ca internal"],
        _ if route.contains(" acme/") => &[
            "settings set acme/accounts/pve-7 directory=https://ca.invalid/ deactivated=true",
            "acme plugin add pve-7 standalone self-check-timeout=0",
        ],
        _ => &[],
    }
}

async fn call_with_example_request<O: Operation<Answer: CallableShape>>(
    agent: &Agent,
    examples: &Examples,
) -> Result<Output<O>, ApiError> {
    O::Answer::call_operation::<O>(agent, &example_request(examples)).await
}

/// A kind of API response (JSON, list, download or stream) that these tests know how to request.
trait CallableShape: Shape + api::ReplyShape {
    const CHANGES_A_SETTING: bool = false;

    async fn call_operation<O: Operation<Answer = Self>>(
        agent: &Agent,
        operation: &O,
    ) -> Result<Output<O>, ApiError>;
}

macro_rules! called {
    ($($shape:ident of $part:ident),*) => { $(
        impl<T: $part> CallableShape for $shape<T> {
            async fn call_operation<O: Operation<Answer = Self>>(
                agent: &Agent,
                operation: &O,
            ) -> Result<Output<O>, ApiError> {
                Client::new(&agent.socket).call(operation).await
            }
        }
    )* };
}
called!(JsonResponse of Part, Large of Part, Listed of Restricted);

impl CallableShape for Raw {
    async fn call_operation<O: Operation<Answer = Self>>(
        agent: &Agent,
        operation: &O,
    ) -> Result<(), ApiError> {
        let mut bytes = 0;
        let keep = |piece: &[u8]| {
            bytes += piece.len();
            Ok(())
        };
        Client::new(&agent.socket).save(operation, keep).await?;
        assert!(bytes > 0, "{} returns nothing", O::PATH);
        Ok(())
    }
}

impl<T: Restricted> CallableShape for Streamed<T> {
    const CHANGES_A_SETTING: bool = true;

    /// Opens the stream, changes a setting, and returns the first item that arrives.
    async fn call_operation<O: Operation<Answer = Self>>(
        agent: &Agent,
        operation: &O,
    ) -> Result<T, ApiError> {
        let mut items = Client::new(&agent.socket).follow(operation).await?;
        agent.run_cli_ok("settings set storages/nas1 size=3").await;
        let first = tokio::time::timeout(DEADLINE, items.next()).await.expect("an item in time")?;
        match first {
            Some(peerage_api::monitor::events::StreamEntry::Item(item)) => Ok(item),
            _ => panic!("{} has ended, or begins with a gap", O::PATH),
        }
    }
}

mod long {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    #[ignore = "slow: `tests/run --long` runs it"]
    fn every_mutating_operation_responds_on_a_member_or_standalone() {
        // Each failure prints its route, so one run names them all.
        let fails = |check: &Check| catch_unwind(|| run_in_new_cluster(&[*check])).is_err();
        assert_eq!(Checks::all().mutating.into_iter().filter(fails).count(), 0);
    }
}
