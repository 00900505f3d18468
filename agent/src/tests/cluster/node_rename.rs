//! Tests of what follows a node to its new name.

use crate::tests::agent::Agent;

#[tokio::test]
async fn rename_changes_backup_jobs_only_with_guest_backup() {
    let agent = Agent::start_with_cluster().await;
    for command_line in [
        "settings set storage/vault type=dir path=/mnt/vault content=backup",
        "guest backup-job add nightly --storage vault --target node:pve-1",
        "user add ada",
        "role add renamer member.modify",
        "role add keeper member.modify guest.backup",
        "grant add --to user:ada --role renamer --path /",
    ] {
        agent.run_cli_ok(command_line).await;
    }
    let auth_header = agent.create_bearer_header("ci", "ada", "keeper@/").await;
    let jobs_after_rename = async |old: &str, new: &str| {
        let line = format!("PATCH /api/v1/members/{old}");
        let body = format!(r#"{{"name": "{new}"}}"#);
        let reply = agent.request_with_auth(&line, &auth_header, &body).await;
        assert_eq!(reply.status, 200, "{reply:?}");
        agent.request("GET /api/v1/backup-jobs", "").await.body
    };

    let jobs = jobs_after_rename("pve-1", "web").await;
    assert!(jobs.contains("node:pve-1"), "{jobs}");

    jobs_after_rename("web", "pve-1").await;
    agent.run_cli_ok("grant add --to user:ada --role keeper --path /").await;
    let jobs = jobs_after_rename("pve-1", "db").await;
    assert!(jobs.contains("node:db"), "{jobs}");
}
