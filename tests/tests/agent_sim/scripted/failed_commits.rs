//! Writes whose commit fails. A setting is pushed while it is synced, so other nodes can hold a
//! change that its writer has lost.

use std::time::Duration;

use peerage_api::ApiError;
use peerage_api::settings::SetFields;
use serde_json::{Value, json};

use super::harness::{Cluster, TIMEOUT, simulate};

/// The time after which a cluster has finished the writes that follow its forming.
const SETTLE: Duration = Duration::from_secs(30);

fn failed_write(cluster: &mut Cluster, path: &str) -> ApiError {
    let set = [("x".into(), 1.into())].into();
    let write = SetFields { path: path.into(), set, ..SetFields::default() };
    cluster.call(0, write).map(drop).expect_err("the commit fails")
}

#[test]
fn write_that_a_full_disk_refuses_reaches_no_node() {
    simulate(|cluster| {
        cluster.form(3);
        cluster.run_for(SETTLE);
        cluster.host(0).disk.fail_next_commit();

        let error = failed_write(cluster, "a/refused");

        assert!(!error.message.contains("other nodes"), "{error:?}");
        cluster.wait_converged(TIMEOUT);
        for host in 0..3 {
            assert_eq!(cluster.fields(host, "a/refused"), Value::Null);
        }
    });
}

#[test]
fn change_that_its_writer_has_lost_returns_to_it() {
    simulate(|cluster| {
        cluster.form(3);
        cluster.run_for(SETTLE);
        cluster.host(0).disk.fail_next_sync();

        let error = failed_write(cluster, "a/lost");
        assert!(error.message.contains("other nodes may have received"), "{error:?}");
        assert_eq!(cluster.fields(0, "a/lost"), Value::Null);
        cluster.kill(0);
        cluster.restart(0);
        cluster.set_fields(0, "a/next", &json!({"x": 2}));

        cluster.wait_converged(TIMEOUT);
        for host in 0..3 {
            assert_eq!(cluster.fields(host, "a/lost"), json!({"x": 1}));
            assert_eq!(cluster.fields(host, "a/next"), json!({"x": 2}));
        }
    });
}
