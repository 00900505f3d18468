//! Tests of the web UI's tree, menu, search and sorting.

use peerage_cli::Terminal;

use crate::tests::agent::Agent;

const PASSWORD: &str = "violet tram under cheese";

/// Returns the part of a page between two markers.
fn part<'p>(page: &'p str, start: &str, end: &str) -> &'p str {
    page.split_once(start)
        .and_then(|(_, rest)| rest.split(end).next())
        .unwrap_or_else(|| panic!("no {start} in {page}"))
}

#[tokio::test]
async fn user_with_a_role_on_one_node_sees_that_node_in_the_tree() {
    let first = Agent::start_with_cluster().await;
    let _second = first.add_member_with_guest("pve-2").await;
    first.run_cli_with_input("user add ada --password-stdin", PASSWORD, Terminal::default()).await;
    first.run_cli_ok("role add Power guest.audit guest.power").await;
    first.run_cli_ok("grant add --to user:ada --role Power --path /nodes/pve-2").await;
    let who =
        first.sign_in(&format!("name=ada&password={}", PASSWORD.replace(' ', "+"))).await.unwrap();
    assert!(first.get_page("/", &who).await.head.contains("location: /nodes/"));
    let page = first.get_page("/nodes/pve-2/guests", &who).await.body;
    let tree = part(&page, "<nav class=\"tree\"", "</nav>");
    assert!(tree.contains("pve-2") && !tree.contains("pve-1"), "{tree}");
    assert_eq!(first.get_page("/nodes/pve-1/guests", &who).await.status, 404);
}

#[tokio::test]
async fn link_with_a_former_name_leads_to_the_node() {
    let agent = Agent::start_with_cluster().await;
    let who = agent.sign_in_as_root().await;
    let id =
        agent.run_cli_ok("status --json").await.json()["node"]["id"].as_str().unwrap().to_owned();
    agent.run_cli_ok("node rename pve-1 rack-1").await;
    agent.run_cli_ok("node rename rack-1 rack-2").await;
    for (old, new) in [
        ("/nodes/pve-1", format!("/nodes/{id}")),
        ("/nodes/rack-1/audit?x=1", format!("/nodes/{id}/audit?x=1")),
    ] {
        let reply = agent.get_page(old, &who).await;
        assert!(reply.head.contains(&format!("location: {new}")), "{reply:?}");
    }
    assert_eq!(agent.get_page("/nodes/rack-2", &who).await.status, 200);
    assert_eq!(agent.get_page("/nodes/rack-3", &who).await.status, 404);
}

#[tokio::test]
async fn search_finds_users_groups_certificates_and_pages() {
    let agent = Agent::start_with_cluster().await;
    let who = agent.sign_in_as_root().await;
    for line in [
        "user add shop-admin",
        "group add shop-team",
        "ca init",
        "cert add www shop.internal --ca internal --detach",
    ] {
        agent.run_cli_ok(line).await;
    }
    for (query, links) in [
        ("shop", &["/users/", "/groups/", "/certs/www"][..]),
        ("nfs", &["/add/storage?type=nfs"]),
        ("metric", &["/metric-servers"]),
    ] {
        let page = agent.get_page(&format!("/find?q={query}"), &who).await.body;
        let results = part(&page, "<main", "</main>");
        links.iter().for_each(|link| {
            assert!(results.contains(&format!("href=\"{link}")), "{link}: {results}")
        });
    }
}

#[tokio::test]
async fn columns_sort_in_both_directions_with_numbers_by_value() {
    let agent = Agent::start_with_cluster().await;
    let who = agent.sign_in_as_root().await;
    for (id, fields) in [
        ("disk10", "type=btrfs path=/a"),
        ("disk9", "type=zfspool pool=b"),
        ("disk11", "type=dir path=/c"),
    ] {
        agent.run_cli_ok(&format!("settings set storage/{id} {fields}")).await;
    }
    for (query, order) in
        [("", ["9", "10", "11"]), ("sort=-id", ["11", "10", "9"]), ("sort=type", ["10", "11", "9"])]
    {
        let page = agent.get_page(&format!("/storage?{query}"), &who).await.body;
        let rows = page
            .split("<tr class=\"\" data-key=\"storage/disk")
            .skip(1)
            .map(|row| row.split('"').next().unwrap());
        assert_eq!(Vec::from_iter(rows), order, "{query}: {page}");
    }
}
