//! The guests in `peerage top`.

use peerage_tests::clients::laptop::Laptop;
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::{create_vm, fleet_with_hosts, run};

#[test]
fn top_has_the_running_guests_that_its_user_may_see() {
    let (fleet, _hosts) = fleet_with_hosts(1);
    for (name, start) in [("web", true), ("db", true), ("idle", false)] {
        create_vm(&fleet[0], "pve-1", name, &json!({"start": start}));
    }
    let table = || run(&fleet, "top").stdout;
    let table = until("both VMs have statistics", LATER, table, |table| {
        table.matches("85.0 MiB of 512 MiB").count() == 2
    });
    assert!(table.contains("pve-1/web") && !table.contains("idle"), "{table}");
    let rows = run(&fleet, "top --json").json();
    assert_eq!(rows[0]["guests"][0]["statistics"]["memory_used_bytes"], 85 << 20, "{rows}");

    for line in [
        "user add ada",
        "pool add dev",
        "pool add-guest dev web",
        "grant add --to user:ada --role VmUser --path /pools/dev",
    ] {
        run(&fleet, line);
    }
    let token = run(&fleet, "token add ci --user ada --scope VmUser@/pools/dev").stdout;
    let laptop = Laptop::default();
    laptop.log_in(&fleet[0], token.trim()).assert_exit(0);
    let rows = laptop.run("top --json").assert_exit(0).json();
    assert_eq!((&rows[0]["node"], &rows[0]["cpu"]), (&json!("pve-1"), &json!(null)), "{rows}");
    let guests = rows[0]["guests"].as_array().unwrap();
    assert_eq!(Vec::from_iter(guests.iter().map(|guest| &guest["name"])), [&json!("web")]);
}
