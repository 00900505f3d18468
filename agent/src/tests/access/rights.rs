//! The permission matrix: every operation, called by every kind of caller, on the socket, over
//! HTTPS and through another node.

use std::os::unix::net::UnixStream;
use std::path::Path;

use peerage_access_proto::Resource;
use peerage_api::{Kind, Operation, Shape, operations};
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::tests::agent::Agent;
use crate::tests::example::{Examples, example_request};
use crate::tests::{DEADLINE, Reply, build_http_request, send_and_read_reply};

/// The uid and gid of `nobody` on Linux.
const NOBODY: u32 = 65_534;

/// The privilege that each operation is documented to require: method, route, privilege and
/// permission path. The permission path is that of the example built by [`fill_route_params`]. `own`
/// means the caller's own account, and `any` means any path on which the caller has the privilege.
/// A new operation needs a row here.
const REQUIRED_PRIVILEGES: &[(&str, &str, &str, &str)] = &[
    ("GET", "status", "node.audit", "/nodes/self"),
    ("POST", "create", "dc.modify", "/"),
    ("PATCH", "datacenter", "dc.modify", "/"),
    ("POST", "join", "node.modify", "/nodes/self"),
    ("POST", "join/check", "node.modify", "/nodes/self"),
    ("POST", "meet", "node.modify", "/nodes/self"),
    ("POST", "leave", "node.modify", "/nodes/self"),
    ("POST", "reset", "node.modify", "/nodes/self"),
    ("POST", "backup", "access.modify", "/"),
    ("POST", "backup/encrypted", "access.modify", "/"),
    ("POST", "restore/parts", "dc.modify", "/"),
    ("POST", "restore", "dc.modify", "/"),
    ("GET", "members", "member.audit", "any"),
    ("PATCH", "members/{node}", "member.modify", "/nodes/x"),
    ("POST", "members/{node}/accept", "member.modify", "/nodes/x"),
    ("DELETE", "members/{node}", "member.modify", "/nodes/x"),
    ("GET", "lag", "member.audit", "any"),
    ("GET", "members/{node}/vms", "guest.audit", "any"),
    ("PATCH", "members/{node}/tags", "node.modify", "/nodes/x"),
    ("POST", "members/{node}/drain", "node.modify", "/nodes/x"),
    ("POST", "members/{node}/resume", "node.modify", "/nodes/x"),
    ("GET", "tree", "guest.audit", "any"),
    ("GET", "guests", "guest.audit", "any"),
    ("GET", "guest-changes", "guest.audit", "any"),
    ("GET", "who-has", "guest.audit", "any"),
    ("GET", "guests/{node}/{engine}/{key}", "guest.audit", "/nodes/x/guests/x"),
    ("POST", "guests/{node}/{engine}/{key}/power", "guest.power", "/nodes/x/guests/x"),
    ("POST", "guests/{node}/{engine}/{key}/power-task", "guest.power", "/nodes/x/guests/x"),
    ("POST", "guests/{node}/{engine}/{key}/reset", "guest.power", "/nodes/x/guests/x"),
    ("PATCH", "guests/{node}/{engine}/{key}/tags", "node.modify", "/nodes/x/guests/x"),
    ("GET", "pools", "guest.audit", "any"),
    ("GET", "pools/{pool}", "guest.audit", "any"),
    ("POST", "pools", "pool.modify", "any"),
    ("PATCH", "pools/{pool}", "pool.modify", "any"),
    ("DELETE", "pools/{pool}", "pool.modify", "any"),
    ("POST", "pools/{pool}/guests", "pool.modify", "any"),
    ("DELETE", "pools/{pool}/guests/{node}/{engine}/{key}", "pool.modify", "any"),
    ("GET", "links", "node.audit", "/nodes/self"),
    ("GET", "links/{node}", "node.audit", "/nodes/x"),
    ("PATCH", "links", "node.modify", "/nodes/self"),
    ("POST", "links", "node.modify", "/nodes/self"),
    ("DELETE", "links", "node.modify", "/nodes/self"),
    ("GET", "reachability", "node.audit", "any"),
    ("POST", "invites", "member.invite", "/"),
    ("GET", "invites", "member.audit", "/"),
    ("DELETE", "invites/{id}", "member.invite", "/"),
    ("POST", "inspect", "dc.audit", "/"),
    ("GET", "sections", "settings.audit", "any"),
    ("GET", "secrets", "settings.audit", "any"),
    ("GET", "former-nodes", "settings.audit", "any"),
    ("GET", "approvals", "settings.audit", "any"),
    ("POST", "approvals/{*path}", "settings.modify", "/settings/x"),
    ("GET", "settings", "settings.audit", "any"),
    ("GET", "settings/{*path}", "settings.audit", "/settings/x"),
    ("PATCH", "settings/{*path}", "settings.modify", "/settings/x"),
    ("DELETE", "settings/{*path}", "settings.modify", "/settings/x"),
    ("POST", "confirm/{*path}", "settings.modify", "/settings/x"),
    ("GET", "effects/{*path}", "settings.audit", "/settings/x"),
    ("GET", "allowlist/{*path}", "settings.modify", "/settings/x"),
    ("POST", "test/{*path}", "settings.modify", "/settings/x"),
    ("GET", "section-status/{*section}", "settings.audit", "any"),
    ("GET", "storage", "settings.audit", "any"),
    ("POST", "host-registration", "settings.modify", "/"),
    ("POST", "move/{*path}", "settings.modify", "/settings/x"),
    ("POST", "vms/{node}/{uuid}/relocate", "guest.modify", "/nodes/x/guests/x"),
    ("POST", "impact", "settings.audit", "any"),
    ("GET", "hosts/{node}/vm-usage", "settings.audit", "any"),
    ("GET", "image-catalog", "access.audit", "any"),
    ("POST", "images/{storage}/{name}/copy", "settings.images", "/settings/x"),
    ("GET", "archives", "access.audit", "any"),
    ("GET", "archives/{storage}", "access.audit", "any"),
    ("GET", "archives/{storage}/{name}", "settings.use", "/settings/x"),
    ("DELETE", "archives/{storage}/{name}", "settings.images", "/settings/x"),
    ("GET", "images", "access.audit", "any"),
    ("GET", "images/{storage}", "access.audit", "any"),
    ("POST", "images/{storage}", "settings.images", "/settings/x"),
    ("DELETE", "images/{storage}/{name}", "settings.images", "/settings/x"),
    ("GET", "interfaces/{node}", "node.audit", "/nodes/x"),
    ("GET", "attached-guests/{*path}", "settings.audit", "/settings/x"),
    ("GET", "tasks", "events.audit", "any"),
    ("GET", "tasks/{id}", "events.audit", "any"),
    ("GET", "tasks/{id}/follow", "access.audit", "any"),
    ("POST", "tasks/{id}/cancel", "access.audit", "any"),
    ("GET", "guests/{node}/{engine}/{key}/log", "guest.logs", "/nodes/x/guests/x"),
    ("GET", "guests/{node}/{engine}/{key}/consoles", "guest.console", "/nodes/x/guests/x"),
    ("POST", "guests/{node}/{engine}/{key}/password", "guest.agent", "/nodes/x/guests/x"),
    ("GET", "hosts/{node}/vm-host", "guest.audit", "any"),
    ("GET", "hosts/{node}/devices", "guest.audit", "any"),
    ("GET", "hosts/{node}/vm-setup", "guest.audit", "any"),
    ("GET", "vms/{node}/{uuid}", "guest.audit", "/nodes/x/guests/x"),
    ("GET", "vms/{node}/{uuid}/ssh", "guest.audit", "/nodes/x/guests/x"),
    ("POST", "vms", "guest.create", "any"),
    ("PATCH", "vms/{node}/{uuid}", "guest.modify", "/nodes/x/guests/x"),
    ("POST", "vms/{node}/{uuid}/clone", "guest.clone", "/nodes/x/guests/x"),
    ("POST", "vms/{node}/{uuid}/remove", "guest.modify", "/nodes/x/guests/x"),
    ("POST", "guests/{node}/{engine}/{key}/migrate", "guest.migrate", "/nodes/x/guests/x"),
    ("GET", "firewall", "guest.audit", "any"),
    ("PATCH", "firewall/rules", "dc.modify", "/"),
    ("PATCH", "firewall/definitions/{kind}/{name}", "dc.modify", "/"),
    ("DELETE", "firewall/definitions/{kind}/{name}", "dc.modify", "/"),
    ("GET", "firewall/test", "guest.audit", "any"),
    ("GET", "vms/{node}/{uuid}/firewall", "guest.audit", "/nodes/x/guests/x"),
    ("PATCH", "vms/{node}/{uuid}/firewall", "guest.modify", "/nodes/x/guests/x"),
    ("GET", "forwards", "node.audit", "any"),
    ("POST", "forwards/{node}", "node.modify", "/nodes/x"),
    ("DELETE", "forwards/{node}/{protocol}/{port}", "node.modify", "/nodes/x"),
    ("GET", "vm-health", "guest.audit", "any"),
    ("GET", "vm-statistics", "guest.audit", "any"),
    ("POST", "vms/{node}/{uuid}/acknowledge", "guest.power", "/nodes/x/guests/x"),
    ("GET", "failover", "guest.audit", "any"),
    ("POST", "failover/disarm", "guest.recover", "/"),
    ("POST", "failover/arm", "guest.recover", "/"),
    ("GET", "migrations", "guest.audit", "any"),
    ("POST", "vms/{node}/{uuid}/resolve-migration", "guest.migrate", "/nodes/x/guests/x"),
    ("GET", "guests/{node}/{engine}/{key}/snapshots", "guest.audit", "/nodes/x/guests/x"),
    ("POST", "guests/{node}/{engine}/{key}/snapshots", "guest.snapshot", "/nodes/x/guests/x"),
    (
        "POST",
        "guests/{node}/{engine}/{key}/snapshots/{snapshot}/rollback",
        "guest.snapshot",
        "/nodes/x/guests/x",
    ),
    (
        "POST",
        "guests/{node}/{engine}/{key}/snapshots/{snapshot}/remove",
        "guest.snapshot",
        "/nodes/x/guests/x",
    ),
    ("POST", "vms/{node}/{uuid}/backup", "guest.backup", "/nodes/x/guests/x"),
    ("GET", "vm-backups", "guest.backup", "any"),
    ("POST", "vm-backups/{node}/{storage}/{uuid}/{backup}/verify", "guest.backup", "any"),
    ("GET", "vm-backups/{node}/{storage}/{uuid}/{backup}/files", "guest.backup", "any"),
    ("POST", "vm-backups/{node}/{storage}/{uuid}/{backup}/restore", "guest.backup", "any"),
    ("POST", "vm-backups/restore-all", "guest.backup", "any"),
    ("POST", "vm-backups/{node}/{storage}/{uuid}/{backup}/remove", "guest.backup", "any"),
    ("GET", "vm-backups/coverage", "guest.audit", "any"),
    ("POST", "vm-backups/check", "guest.audit", "any"),
    ("GET", "backup-jobs", "guest.audit", "/"),
    ("POST", "backup-jobs", "guest.backup", "/"),
    ("PATCH", "backup-jobs/{job}", "guest.backup", "/"),
    ("POST", "backup-jobs/{job}/run", "guest.backup", "/"),
    ("DELETE", "backup-jobs/{job}", "guest.backup", "/"),
    ("POST", "vms/import", "guest.create", "/nodes/x"),
    ("POST", "vms/origins", "access.modify", "/"),
    ("POST", "vms/adopt", "guest.create", "/nodes/self"),
    ("GET", "hosts/{node}/recoverable-vms", "guest.recover", "/nodes/x"),
    ("POST", "hosts/{node}/recoverable-vms/{uuid}/recover", "guest.recover", "/nodes/x"),
    ("GET", "replication", "guest.audit", "any"),
    ("GET", "hosts/{node}/replicas", "guest.audit", "any"),
    ("DELETE", "hosts/{node}/replicas/{uuid}", "guest.migrate", "/nodes/x"),
    ("PATCH", "vms/{node}/{uuid}/replication", "guest.migrate", "/nodes/x/guests/x"),
    ("DELETE", "vms/{node}/{uuid}/replication", "guest.migrate", "/nodes/x/guests/x"),
    ("GET", "replication-jobs", "guest.audit", "/"),
    ("POST", "replication-jobs", "guest.migrate", "/"),
    ("PATCH", "replication-jobs/{job}", "guest.migrate", "/"),
    ("DELETE", "replication-jobs/{job}", "guest.migrate", "/"),
    ("GET", "affinity-rules", "guest.audit", "/"),
    ("POST", "affinity-rules", "dc.modify", "/"),
    ("PATCH", "affinity-rules/{rule}", "dc.modify", "/"),
    ("DELETE", "affinity-rules/{rule}", "dc.modify", "/"),
    ("GET", "balance", "guest.migrate", "/"),
    ("GET", "hosts/{node}/log", "node.logs", "/nodes/x"),
    ("GET", "doctor", "node.audit", "/nodes/self"),
    ("GET", "updates", "node.audit", "any"),
    ("GET", "updates/{node}", "node.audit", "/nodes/x"),
    ("GET", "rollout", "node.audit", "/"),
    ("POST", "rollout", "node.rollout", "/"),
    ("POST", "rollout/pause", "node.rollout", "/"),
    ("POST", "rollout/continue", "node.rollout", "/"),
    ("POST", "rollout/cancel", "node.rollout", "/"),
    ("POST", "backup/recovery-kit", "access.modify", "/"),
    ("POST", "backup/recovery-kit/confirm", "access.modify", "/"),
    ("GET", "backup-schedule", "dc.audit", "/"),
    ("POST", "backup-schedule", "access.modify", "/"),
    ("DELETE", "backup-schedule", "access.modify", "/"),
    ("GET", "usage", "member.audit", "any"),
    ("GET", "usage/history", "member.audit", "/"),
    ("GET", "hosts/{node}", "node.audit", "/nodes/x"),
    ("GET", "hosts/{node}/alerts", "node.audit", "/nodes/x"),
    ("POST", "hosts/{node}/alerts", "node.modify", "/nodes/x"),
    ("GET", "hosts/{node}/history", "node.audit", "/nodes/x"),
    ("GET", "hosts/{node}/history/{*path}", "settings.audit", "/settings/x"),
    ("GET", "guests/{node}/{engine}/{key}/history", "guest.audit", "/nodes/x/guests/x"),
    ("POST", "apply", "settings.modify", "any"),
    ("POST", "revert/{*path}", "settings.modify", "/settings/x"),
    ("POST", "revert", "settings.modify", "any"),
    ("GET", "verify", "settings.audit", "/"),
    ("GET", "history/{*path}", "settings.audit", "/settings/x"),
    ("GET", "deeds/{node}", "settings.audit", "any"),
    ("POST", "deeds/{node}", "settings.modify", "any"),
    ("GET", "conflicts", "settings.audit", "any"),
    ("POST", "settle/{*path}", "settings.modify", "/settings/x"),
    ("POST", "settings-compact", "node.modify", "/nodes/self"),
    ("GET", "events", "events.audit", "any"),
    ("GET", "watch", "settings.audit", "any"),
    ("GET", "acme/accounts", "cert.audit", "any"),
    ("GET", "acme/accounts/{name}", "cert.audit", "/certs"),
    ("POST", "acme/accounts/{name}", "cert.modify", "/certs"),
    ("PATCH", "acme/accounts/{name}", "cert.modify", "/certs"),
    ("POST", "acme/accounts/{name}/rollover", "cert.modify", "/certs"),
    ("POST", "acme/accounts/{name}/deactivate", "cert.modify", "/certs"),
    ("DELETE", "acme/accounts/{name}", "cert.modify", "/certs"),
    ("GET", "acme/plugins", "cert.audit", "any"),
    ("POST", "acme/plugins/{name}", "cert.modify", "/certs"),
    ("POST", "acme/plugins/{name}/test", "cert.modify", "/certs"),
    ("DELETE", "acme/plugins/{name}", "cert.modify", "/certs"),
    ("GET", "certs", "cert.audit", "any"),
    ("GET", "certs/{name}", "cert.audit", "/certs/x"),
    ("POST", "certs/{name}", "cert.modify", "/certs/x"),
    ("POST", "certs/{name}/plan", "cert.modify", "/certs/x"),
    ("POST", "certs/{name}/order", "cert.modify", "/certs/x"),
    ("POST", "certs/{name}/revoke", "cert.modify", "/certs/x"),
    ("POST", "certs/{name}/import", "cert.modify", "/certs/x"),
    ("DELETE", "certs/{name}", "cert.modify", "/certs/x"),
    ("GET", "ca", "cert.audit", "/certs"),
    ("POST", "ca", "cert.modify", "/certs"),
    ("POST", "ca/rotate", "cert.modify", "/certs"),
    ("GET", "self", "access.audit", "own"),
    ("GET", "access/users", "access.audit", "any"),
    ("POST", "access/users", "access.modify", "/access"),
    ("PATCH", "access/users/{user}", "access.modify", "/access/users/x"),
    ("DELETE", "access/users/{user}", "access.modify", "/access/users/x"),
    ("POST", "access/users/{user}/password", "access.keys", "/access/users/x"),
    ("POST", "access/users/{user}/totp", "access.keys", "/access/users/x"),
    ("GET", "access/users/{user}/can", "access.audit", "/access/users/x"),
    ("POST", "access/users/{user}/sign-out", "access.keys", "/access/users/x"),
    ("GET", "access/groups", "access.audit", "/access"),
    ("POST", "access/groups", "access.modify", "/"),
    ("PATCH", "access/groups/{group}", "access.modify", "/"),
    ("DELETE", "access/groups/{group}", "access.modify", "/"),
    ("GET", "access/roles", "access.audit", "/access"),
    ("POST", "access/roles", "access.modify", "/"),
    ("PATCH", "access/roles/{role}", "access.modify", "/"),
    ("DELETE", "access/roles/{role}", "access.modify", "/"),
    ("GET", "access/grants", "access.audit", "any"),
    ("POST", "access/grants", "access.modify", "/settings/x"),
    ("DELETE", "access/grants/{id}", "access.modify", "/"),
    ("GET", "access/tokens", "access.audit", "any"),
    ("POST", "access/tokens", "access.keys", "/access/users/x"),
    ("DELETE", "access/tokens/{token}", "access.keys", "/"),
    ("POST", "ui", "access.keys", "own"),
    ("GET", "access/realms", "access.audit", "/access"),
    ("POST", "access/realms", "access.modify", "/"),
    ("PATCH", "access/realms/{realm}", "access.modify", "/"),
    ("DELETE", "access/realms/{realm}", "access.modify", "/"),
    ("POST", "access/realms/{realm}/test", "access.modify", "/"),
    ("POST", "access/realms/{realm}/sync", "access.modify", "/"),
    ("POST", "access/realms/{realm}/users", "access.modify", "/"),
    ("DELETE", "access/realms/{realm}/users/{user}", "access.modify", "/"),
    ("GET", "access/sessions", "access.audit", "own"),
    ("DELETE", "access/sessions/{id}", "access.keys", "own"),
];

/// The kinds of callers under test. The privileges expected for each kind are hard-coded,
/// independently of the agent's permission logic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallerKind {
    /// A user with the role Administrator on `/`.
    Administrator,
    /// A user with the role Auditor on `/`.
    Auditor,
    /// A user with the role SettingsEditor on `/settings/storages`.
    Editor,
    /// A user without any grants.
    WithoutGrants,
    /// A user with the role Administrator on `/`, and a deny rule for all settings.
    SettingsDenied,
    /// A read-only token of the administrator.
    Reader,
    /// A local process that is neither root nor in the `peerage` group.
    UnprivilegedProcess,
}

impl CallerKind {
    /// Returns whether this caller has a privilege on a path.
    fn has_privilege(self, privilege: &str, path: &str) -> bool {
        let audits = privilege.ends_with(".audit");
        let is_key = privilege == "access.keys" || privilege == "access.audit";
        let own = path == "own" || (path == "any" && is_key);
        match self {
            Self::Administrator => true,
            // SettingsEditor does not grant this privilege, but denies it.
            _ if privilege == "settings.images" => false,
            Self::SettingsDenied => !privilege.starts_with("settings."),
            Self::Auditor => audits || (own && is_key),
            Self::UnprivilegedProcess => {
                let is_of_nodes = path == "any" || path.starts_with("/nodes");
                (["node.audit", "member.audit"].contains(&privilege) && is_of_nodes)
                    || (own && is_key)
            }
            Self::Reader => audits,
            Self::Editor => {
                let part = path == "any" || path.starts_with("/settings/storages");
                (privilege.starts_with("settings.") && part) || (own && is_key)
            }
            Self::WithoutGrants => own && is_key,
        }
    }
}

#[test]
fn each_operation_requires_its_documented_privilege() {
    let mut rows = REQUIRED_PRIVILEGES.to_vec();
    macro_rules! each {
        ($($operation:ty),*) => { $(
            let method = <$operation>::METHOD.name();
            let path = <$operation>::PATH;
            let row = rows.iter().position(|row| (row.0, row.1) == (method, path));
            let row = row.unwrap_or_else(|| panic!("{method} {path} has no row in REQUIRED_PRIVILEGES"));
            let (_, _, privilege, on) = rows.remove(row);
            let operation = example_request::<$operation>(&Examples::default());
            assert_eq!(<$operation>::PRIVILEGE.to_string(), privilege, "{method} {path}");
            assert_eq!(operation.requirement().privilege, <$operation>::PRIVILEGE);
            let is = match operation.resource() {
                Resource::Anywhere => on == "any",
                Resource::Own => on == "own",
                Resource::Root => on == "/",
                Resource::ThisNode => on == "/nodes/self",
                Resource::Node(_) => on == "/nodes/x",
                Resource::Guest { .. } => on == "/nodes/x/guests/x",
                Resource::Setting(_) => on == "/settings/x",
                Resource::Cert("") => on == "/certs",
                Resource::Cert(_) => on == "/certs/x",
                Resource::Access => on == "/access",
                Resource::Account(_) => on == "/access/users/x",
                Resource::Path(_) => on == "/settings/x",
                // The example names a grant or token that does not exist, so its permission path
                // falls back to `/`.
                Resource::Grant(_) | Resource::Token(_) => on == "/",
            };
            assert!(is, "{method} {path}: {} and not {on}", operation.resource());
            // The `any` check passes if the caller has the privilege on some path. That is only
            // safe for an operation that then checks each list item or each part of the request
            // separately.
            let checks_items = [Kind::Listed, Kind::Streamed].contains(&response_kind::<$operation>());
            // These are not plain lists, but their handlers check each entry.
            let checks_items = checks_items || path.starts_with("tasks") || path == "migrations" || path == "vm-health";
            // Its handler leaves out the VMs that the caller may not see.
            let checks_items = checks_items || path == "members/{node}/vms" || path == "failover";
            let checks_items = checks_items || path == "replication" || path == "hosts/{node}/replicas";
            // Their handlers leave out the rules and the guests that the caller may not see.
            let checks_items = checks_items || path == "firewall" || path == "firewall/test";
            // A pool is no `Resource`, so these handlers check its path, or else the node.
            let checks_items = checks_items || path.starts_with("pools") || path == "vms";
            // Only its manifest says whose VM a backup has.
            let checks_items = checks_items || path.starts_with("vm-backups");
            // Its handler accepts a privilege on the node, or on any of its VMs.
            let checks_items = checks_items || path.ends_with("vm-host") || path.ends_with("vm-setup");
            // Its handler accepts either of two privileges on the node.
            let checks_items = checks_items || path == "hosts/{node}/devices";
            // Its handler accepts any of three privileges on the storage.
            let checks_items = checks_items || matches!((method, path), ("GET", "images/{storage}" | "archives/{storage}"));
            assert!(checks_items || !operation.parts().is_empty() || on != "any", "{path}");
        )* };
    }
    operations!(each);
    assert!(rows.is_empty(), "rows without an operation: {rows:?}");
}

fn response_kind<O: Operation>() -> Kind {
    <O::Answer as Shape>::KIND
}

mod long {
    /// The second tier runs the same matrix with a local user added.
    #[tokio::test]
    #[ignore = "slow: `tests/run --long` runs it"]
    async fn permissions_hold_over_https_and_when_forwarded() {
        super::check_permission_matrix(false).await;
    }
}

/// Calls every operation as every kind of caller, and checks that it is allowed or denied as
/// expected. `with_local_user` adds an unprivileged local user as a caller, which requires root.
async fn check_permission_matrix(with_local_user: bool) {
    let (first, second) = Agent::start_pair().await;
    for words in [
        "user add ada",
        "user add audrey",
        "user add eddy",
        "user add newt",
        "user add barry",
        "grant add --to user:ada --role Administrator --path /",
        "grant add --to user:audrey --role Auditor --path /",
        "grant add --to user:eddy --role SettingsEditor --path /settings/storages",
        "grant add --to user:barry --role Administrator --path /",
        "grant add --to user:barry --role SettingsEditor --path / --deny",
    ] {
        first.run_cli_ok(words).await;
    }
    // Only the read-only caller uses an API token. The others sign in with a password, because a
    // session has all privileges of its user, whereas a token is limited by its scope.
    let mut callers =
        vec![(CallerKind::Reader, first.create_bearer_header("reader", "ada", "read").await)];
    for (who, name) in [
        (CallerKind::Administrator, "ada"),
        (CallerKind::Auditor, "audrey"),
        (CallerKind::Editor, "eddy"),
        (CallerKind::WithoutGrants, "newt"),
        (CallerKind::SettingsDenied, "barry"),
    ] {
        let run = format!("user passwd {name} --password-stdin");
        let output =
            first.run_cli_with_input(&run, "violet tram under cheese\n", Default::default()).await;
        assert!(output.err.contains("a new password"), "{output:?}");
        let form = format!("name={name}&password=violet+tram+under+cheese");
        callers.push((who, first.sign_in(&form).await.unwrap()));
    }
    second.wait_for_access_sync(&first).await;
    let mut request_count = 0;
    for (method, path, privilege, on) in REQUIRED_PRIVILEGES {
        // Streaming operations get an invalid query, so that they return right after the permission
        // check instead of staying open.
        let query = match *path {
            "events" | "watch" | "guest-changes" => "?nonsense=1",
            "who-has" => "?what=x",
            "access/users/{user}/can" => "?right=settings.audit&path=/",
            _ => "",
        };
        let path = fill_route_params(path) + query;
        // Send a malformed body, so that an allowed request changes nothing. The agent then only
        // checks whether the caller has the privilege on any path, which it does before it parses
        // the body.
        let has_body = ["POST", "PATCH"].contains(method);
        let (on, body) = if has_body { ("any", "{") } else { (*on, "") };
        let expect = |who: CallerKind, reply: &Reply, way: &str| {
            // Any status other than 403 counts as allowed. Most allowed requests fail with 400, but
            // the request for a sign-in link has no field that could be malformed.
            let may = who.has_privilege(privilege, on);
            // This needs every privilege, and has no body that could be rejected first.
            if who == CallerKind::SettingsDenied
                && (*method, &*path) == ("DELETE", "backup-schedule")
            {
                return assert_eq!(reply.status, 403, "{way}: {reply:?}");
            }
            assert_eq!(reply.status != 403, may, "{who:?} {way} {method} {path}: {reply:?}");
            if !may {
                let error = reply.json();
                assert_eq!(error["code"], "forbidden");
                let message = error["message"].as_str().unwrap();
                assert!(message.contains(privilege), "{message}");
                assert!(error["hint"].as_str().unwrap().len() > 5, "{error}");
            }
        };
        for (who, header) in &callers {
            let line = format!("{method} /api/v1/{path}");
            expect(*who, &first.request_with_auth(&line, header, body).await, "over HTTPS");
            let line = format!("{method} /api/v1/nodes/pve-2/{path}");
            expect(*who, &first.request_with_auth(&line, header, body).await, "through pve-1");
            request_count += 2;
        }
        if with_local_user {
            let line = format!("{method} /api/v1/{path}");
            expect(
                CallerKind::UnprivilegedProcess,
                &request_as_nobody(&first.socket, &line, body).await,
                "on the socket",
            );
            let line = format!("{method} /api/v1/nodes/pve-2/{path}");
            let reply = request_as_nobody(&first.socket, &line, body).await;
            expect(CallerKind::UnprivilegedProcess, &reply, "on the socket, through pve-1");
        }
        let line = format!("{method} /api/v1/{path}");
        let anonymous = first.request_https(&line, &[], body).await;
        assert_eq!(anonymous.status, 401, "{line}: {anonymous:?}");
    }
    assert!(request_count > 600, "{request_count}");
}

/// Backups are restricted because they contain all settings and, with `with_identity`, the private
/// keys that let another host impersonate the node.
#[tokio::test]
async fn backup_needs_full_access_and_its_keys_need_root() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("user add ada").await;
    agent.run_cli_ok("grant add --to user:ada --role Administrator --path /").await;
    let ada = agent.create_bearer_header("ci", "ada", "Administrator@/").await;
    let ask = async |body: &str| agent.request_with_auth("POST /api/v1/backup", &ada, body).await;
    assert_eq!(ask("{}").await.status, 200);
    let keys = ask(r#"{"with_identity": true}"#).await;
    assert!(keys.status == 403 && keys.body.contains("only root on this host"), "{keys:?}");
    agent
        .run_cli_ok("grant add --to user:ada --role SettingsEditor --path /settings/x --deny")
        .await;
    let barred = ask("{}").await;
    assert!(barred.status == 403 && barred.body.contains("settings.audit"), "{barred:?}");
}

/// An encrypted backup reveals every secret, including the TOTP keys that no privilege reveals.
#[tokio::test]
async fn encrypted_backup_needs_every_privilege() {
    let agent = Agent::start_with_cluster().await;
    for command in [
        "user add ada",
        "role add backups access.modify settings.audit secrets.audit",
        "grant add --to user:ada --role Administrator --path /",
    ] {
        agent.run_cli_ok(command).await;
    }
    let whole = agent.create_bearer_header("whole", "ada", "Administrator@/").await;
    let narrow = agent.create_bearer_header("narrow", "ada", "backups@/").await;
    let status = async |route: &str, token: &str, body: &str| {
        agent.request_with_auth(&format!("POST /api/v1/{route}"), token, body).await.status
    };
    let body = r#"{"passphrase": "violet tram"}"#;
    assert_eq!(status("backup", &narrow, "{}").await, 200);
    assert_eq!(status("backup/encrypted", &narrow, body).await, 403);
    assert_eq!(status("backup/encrypted", &whole, body).await, 200);
    assert_eq!(status("backup/encrypted", &whole, r#"{"passphrase": ""}"#).await, 400);
    assert_eq!(status("backup/encrypted?passphrase=violet", &whole, "{}").await, 400);
    agent.run_cli_ok("grant add --to user:ada --role Operator --path /nodes --deny").await;
    assert_eq!(status("backup/encrypted", &whole, body).await, 403);
}

/// Returns the path with a value in place of each parameter.
fn fill_route_params(path: &str) -> String {
    let path =
        path.replace("{engine}", "lxc").replace("{uuid}", "00000000-0000-4000-8000-000000000001");
    let path = path.replace("{backup}", "2027-01-31T020000Z-1a2b3c4d").replace("{snapshot}", "one");
    let words: Vec<&str> =
        path.split('/').map(|word| if word.starts_with('{') { "x" } else { word }).collect();
    words.join("/")
}

/// Sends a request as an unprivileged local user.
async fn request_as_nobody(socket: &Path, line: &str, body: &str) -> Reply {
    let stream = connect_as_nobody(socket).await;
    let request = build_http_request(line, &[], body);
    tokio::task::spawn_blocking(move || send_and_read_reply(stream, &request)).await.unwrap()
}

/// Connects as an unprivileged local user.
async fn connect_as_nobody(socket: &Path) -> UnixStream {
    assert!(rustix::process::geteuid().is_root(), "this test needs root");
    let socket = socket.to_owned();
    let connect = move || {
        // Connect from a separate thread, because the uid and gid are changed per thread and cannot
        // be changed back.
        let thread = std::thread::spawn(move || {
            let uid = Uid::from_raw(NOBODY);
            let gid = Gid::from_raw(NOBODY);
            set_thread_groups(&[]).unwrap();
            set_thread_res_gid(gid, gid, gid).unwrap();
            set_thread_res_uid(uid, uid, uid).unwrap();
            UnixStream::connect(socket).unwrap()
        });
        thread.join().unwrap()
    };
    let stream = tokio::task::spawn_blocking(connect).await.unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream
}

/// These are ignored instead of left out, so that all tiers share one build of this crate.
mod system {
    use std::io::{Read as _, Write as _};
    use std::path::PathBuf;

    use peerage_api::settings::SetFields;
    use serde_json::json;

    use super::*;

    mod long {
        #[tokio::test]
        #[cfg_attr(not(feature = "system"), ignore = "needs root: `tests/run --long` runs it")]
        async fn permissions_hold_for_local_users_too() {
            super::check_permission_matrix(true).await;
        }
    }

    #[tokio::test]
    #[cfg_attr(not(feature = "system"), ignore = "needs root: `tests/run --system` runs it")]
    async fn private_cluster_shows_local_users_only_status_and_members() {
        let first = Agent::start().await;
        first.run_cli_ok("create lab --private").await;
        let second = first.add_member("pve-2").await;
        let allowed = ["status", "members", "nodes/pve-1/status"];
        let refused = [
            "settings",
            "settings/x",
            "watch",
            "events",
            "invites",
            "guests",
            "certs",
            "access/groups",
            "access/sessions?user=x",
        ];
        for agent in [&first, &second] {
            let get = async |path| {
                request_as_nobody(&agent.socket, &format!("GET /api/v1/{path}"), "").await
            };
            for (paths, status) in [(&allowed[..], 200), (&refused, 403)] {
                for path in paths {
                    assert_eq!(get(*path).await.status, status, "{path}");
                }
            }
            assert_eq!(get("members").await.json().as_array().map(Vec::len), Some(2));
            assert_eq!(get("access/users").await.json(), json!([]));
            assert_eq!(get("access/grants").await.json(), json!([]));
        }
    }

    #[tokio::test]
    #[cfg_attr(not(feature = "system"), ignore = "needs root: `tests/run --system` runs it")]
    async fn group_member_writes_and_is_recorded_as_the_actor() {
        let (_folder, groups) = write_group_file(&format!("peerage:x:{NOBODY}:\n"));
        let agent = Agent::start_with_groups(groups).await;
        let created =
            request_as_nobody(&agent.socket, "POST /api/v1/create", r#"{"name": "lab"}"#).await;
        assert_eq!(created.status, 200, "{created:?}");
        request_as_nobody(&agent.socket, "PATCH /api/v1/settings/a", r#"{"set": {"x": 1}}"#).await;
        let history = agent.request("GET /api/v1/history/a", "").await.json();
        let actor = history[0]["actor"].as_str().unwrap();
        assert!(actor == "nobody" || actor == "uid 65534", "{history}");
    }

    /// Checks that group membership is evaluated for each request, and not only when the connection
    /// is opened.
    #[tokio::test]
    #[cfg_attr(not(feature = "system"), ignore = "needs root: `tests/run --system` runs it")]
    async fn group_removal_applies_to_an_open_connection() {
        let (_folder, groups) = write_group_file("peerage:x:64999:\n");
        let agent = Agent::start_with_groups(groups.clone()).await;
        agent.run_cli_ok("create lab").await;
        let mut open = connect_as_nobody(&agent.socket).await;
        for (id, status) in [(64_999, 403), (NOBODY, 200), (64_998, 403)] {
            std::fs::write(&groups, format!("peerage:x:{id}:\n")).unwrap();
            let line = "PATCH /api/v1/settings/a";
            let (received, back) = tokio::task::spawn_blocking(move || {
                let received = request_on_open_connection(&mut open, line, r#"{"set": {"x": 1}}"#);
                (received, open)
            })
            .await
            .unwrap();
            open = back;
            assert_eq!(received, status, "group {id}");
        }
    }

    #[tokio::test]
    #[cfg_attr(not(feature = "system"), ignore = "needs root: `tests/run --system` runs it")]
    async fn lists_and_streams_are_filtered_by_permission() {
        let agent = Agent::start().await;
        agent.run_cli_ok("create lab").await;
        agent.run_cli_ok("grant remove default:others").await;
        agent
            .run_cli_ok("grant add --to local:others --role Auditor --path /settings/storages")
            .await;
        let from = agent.node.changes().latest();
        for path in ["dns", "storages/nas1", "storages/nas2", "zone"] {
            let set = [("x".to_owned(), json!(1))].into();
            agent.call_as_root(SetFields { path: path.into(), set, ..SetFields::default() }).await;
        }
        let paths = |reply: &Reply| -> Vec<String> {
            let list = reply.json().as_array().unwrap().clone();
            list.iter().map(|document| document["path"].as_str().unwrap().to_owned()).collect()
        };
        let all = agent.request("GET /api/v1/settings", "").await;
        assert_eq!(paths(&all), ["dns", "storages/nas1", "storages/nas2", "zone"]);
        let seen = request_as_nobody(&agent.socket, "GET /api/v1/settings", "").await;
        assert_eq!(paths(&seen), ["storages/nas1", "storages/nas2"]);
        for (line, status) in [
            ("GET /api/v1/settings/storages/nas1", 200),
            ("GET /api/v1/settings/dns", 403),
            ("GET /api/v1/status", 403),
            ("PATCH /api/v1/settings/storages/nas1", 403),
        ] {
            let reply = request_as_nobody(&agent.socket, line, "").await;
            assert_eq!(reply.status, status, "{line}: {reply:?}");
        }
        let members = request_as_nobody(&agent.socket, "GET /api/v1/members", "").await;
        assert_eq!(members.body, "[]\n", "an auditor of other paths sees no member");

        let mut stream = connect_as_nobody(&agent.socket).await;
        let watch =
            build_http_request("GET /api/v1/watch", &[&format!("last-event-id: {from}")], "");
        let received = tokio::task::spawn_blocking(move || {
            stream.write_all(&watch).unwrap();
            let mut text = String::new();
            let mut piece = [0; 4096];
            while !text.contains("storages/nas2") {
                let length = stream.read(&mut piece).unwrap();
                assert!(length > 0, "{text}");
                text.push_str(&String::from_utf8_lossy(&piece[..length]));
            }
            text
        })
        .await
        .unwrap();
        assert!(received.contains("storages/nas1") && !received.contains("dns"), "{received}");
        // The stream also sends ids without data for the events that are hidden from the reader, so
        // that its position advances.
        assert!(
            received.matches("\nid: ").count() > received.matches("\ndata: ").count(),
            "{received}"
        );
    }

    fn write_group_file(text: &str) -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("group");
        std::fs::write(&file, text).unwrap();
        (folder, file)
    }

    /// Sends a request on a connection that stays open, and returns the response status.
    fn request_on_open_connection(stream: &mut UnixStream, line: &str, body: &str) -> u16 {
        let length = body.len();
        let text = format!("{line} HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n{body}");
        stream.write_all(text.as_bytes()).unwrap();
        let mut answer = String::new();
        let mut byte = [0];
        while !answer.ends_with("\r\n\r\n") {
            stream.read_exact(&mut byte).unwrap();
            answer.push(byte[0].into());
        }
        let length = answer.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.expect("its length").parse().unwrap()];
        stream.read_exact(&mut body).unwrap();
        answer.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap()
    }
}
