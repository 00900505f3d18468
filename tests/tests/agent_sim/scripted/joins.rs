//! Joins over a link with a long round trip.

use std::time::Duration;

use serde_json::json;

use super::harness::{TIMEOUT, simulate};

const ROUND_TRIP: Duration = Duration::from_millis(400);

/// Size of each of three settings. Together they are five times QUIC's initial congestion window.
const SETTING_BYTES: usize = 20_000;

/// The handshake, the request and the admission. The dial-back runs beside them.
#[test]
fn join_takes_three_round_trips_with_settings_beyond_the_initial_window() {
    simulate(|cluster| {
        cluster.form(1);
        let document = json!({ "x": "y".repeat(SETTING_BYTES) });
        for path in ["a/1", "a/2", "a/3"] {
            cluster.set_fields(0, path, &document);
        }
        let joiner = cluster.add_host();
        cluster.wait_until("the joiner starts", TIMEOUT, |cluster| cluster.running().len() == 2);
        cluster.set_latency(0, joiner, ROUND_TRIP / 2);

        let started = cluster.now();
        cluster.join(joiner, 0);

        let round_trips = (cluster.now() - started).div_duration_f64(ROUND_TRIP);
        assert!((3.0..4.0).contains(&round_trips), "{round_trips}");
        assert_eq!(cluster.fields(joiner, "a/3"), document);
    });
}
