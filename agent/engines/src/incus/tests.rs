use std::future::pending;

use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

use super::*;

#[test]
fn instance_in_error_is_not_off_and_profiles_count() {
    let instance = json!({
        "name": "db", "type": "virtual-machine", "status": "Error", "status_code": 112,
        "config": {}, "expanded_config": {"boot.autostart": "on"},
    });
    let guest = to_guest(serde_json::from_value(instance).unwrap());
    assert!(guest.is_halted_by_error() && !guest.state.is_off());
    assert_eq!(guest.manager.unwrap().kind, ManagerKind::Autostart);
}

/// Serves one running container, whose state takes longer than a listing waits.
async fn serve_slow_state(stream: UnixStream) -> io::Result<()> {
    let mut lines = BufReader::new(stream).lines();
    while let Some(line) = lines.next_line().await? {
        let Some(path) = line.strip_prefix("GET ") else { continue };
        let metadata = if path.contains("/state") {
            sleep(STATE_TIMEOUT * 2).await;
            json!({"pid": 7})
        } else if path.contains("/instances") {
            json!([{"name": "a", "status": "Running", "status_code": 103}])
        } else {
            json!({})
        };
        let body = json!({"metadata": metadata}).to_string();
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        lines.get_mut().write_all(response.as_bytes()).await?;
    }
    Ok(())
}

#[tokio::test]
async fn slow_state_arrives_without_an_event() {
    let dir = tempfile::tempdir().unwrap();
    let site = EngineSite::at_configured_path(Engine::Incus.into(), dir.path().join("socket"));
    let listener = UnixListener::bind(&site.place).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_slow_state(stream));
        }
    });
    let mut incus = Incus::new(&site);
    incus.events = Some((Arc::default(), AbortOnDropHandle::new(tokio::spawn(pending()))));
    let watch = async {
        while incus.list_guests().await.unwrap()[0].pid != Some(7) {
            assert!(incus.wait_for_change().await);
        }
    };
    timeout(Duration::from_secs(60), watch).await.expect("the process ID is listed");
}

#[test]
fn boolean_key_is_read_in_each_spelling() {
    for (value, is_on) in [("true", true), ("YES", true), ("1", true), ("on", true), ("off", false)]
    {
        let instance = serde_json::json!({
            "name": "a", "status": "Running", "status_code": 103,
            "expanded_config": {"migration.stateful": value},
        });
        let instance: super::Instance = serde_json::from_value(instance).unwrap();
        assert_eq!(instance.is_enabled("migration.stateful"), is_on, "{value}");
    }
}
