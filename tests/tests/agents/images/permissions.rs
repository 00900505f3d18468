//! Who may list, add and remove images.

use std::net::Ipv4Addr;

use peerage_tests::Fleet;
use peerage_tests::clients::https::{connect_https, request_with_token};
use peerage_tests::wait::{SOON, until};
use tokio_tungstenite::tungstenite::{self, ClientRequestBuilder, Message};

use super::{ImageSite, raw_disk};

/// Returns a token of the new user `name`, who has `privilege` on one storage.
pub(super) fn create_token(site: &ImageSite, name: &str, privilege: &str, storage: &str) -> String {
    let outputs = [
        format!("user add {name}"),
        format!("role add {name} {privilege} access.audit"),
        format!("grant add --to user:{name} --role {name} --path /settings/storage/{storage}"),
        format!("token add {name} --user {name} --scope {name}@/"),
    ]
    .map(|line| site.run(&line).assert_exit(0));
    site.fleet.wait_converged();
    outputs[3].stdout.trim().to_owned()
}

#[test]
fn privileges_apply_to_one_storage() {
    let site = ImageSite::new(Fleet::create(2));
    for (name, privilege, storage, can_list, can_change) in [
        ("ada", "settings.images", "store", true, true),
        ("bob", "settings.use", "store", true, false),
        ("cy", "settings.audit settings.modify", "store", true, false),
        ("dee", "settings.images", "other", false, false),
    ] {
        let token = create_token(&site, name, privilege, storage);
        let request = |method, path, body| {
            request_with_token(
                &site.fleet[0],
                &token,
                &format!("{method} /api/v1/images{path}"),
                body,
            )
        };
        assert_eq!(request("GET", "", "").1.contains(r#""nodes":["pve-2"]"#), can_list, "{name}");
        assert_eq!(request("GET", "/store", "").0, if can_list { 200 } else { 404 }, "{name}");
        for (method, path, body) in [
            ("POST", "/store", r#"{"url": ""}"#),
            ("GET", "/store/a.raw/upload", ""),
            ("DELETE", "/store/a.raw", ""),
        ] {
            assert_eq!(request(method, path, body).0 != 403, can_change, "{name} {method}");
        }
        site.run(&format!("grant add --to user:{name} --role Auditor --path /settings --deny"))
            .assert_exit(0);
        assert_eq!(request("GET", "/store", "").0, 404, "{name}");
    }
}

/// The client follows the guide's description of the protocol.
#[test]
fn upload_fails_if_it_is_short_or_loses_its_privilege() {
    let site = ImageSite::new(Fleet::create(2));
    let token = create_token(&site, "ada", "settings.images", "store");
    for is_short in [true, false] {
        let url = "wss://localhost/api/v1/images/store/a.raw/upload?size=8192".parse().unwrap();
        let request =
            ClientRequestBuilder::new(url).with_header("Authorization", format!("Bearer {token}"));
        let stream = connect_https(&site.fleet[0], Ipv4Addr::LOCALHOST).unwrap();
        let (mut socket, _) = tungstenite::client(request, stream).unwrap();
        until(
            "it is open",
            SOON,
            || socket.read().unwrap().to_string(),
            |it| it.contains("opened"),
        );
        let task = site.running_task();
        socket.send(Message::binary(format!("\0{}", raw_disk(4096)))).unwrap();
        if is_short {
            socket.send(Message::text(r#"{"type": "eof"}"#)).unwrap();
        } else {
            site.run("grant add --to user:ada --role ada --path / --deny").assert_exit(0);
        }
        let error = until(
            "it fails",
            SOON,
            || socket.read().unwrap().to_string(),
            |it| it.contains("error"),
        );
        assert_eq!(error.contains("forbidden"), !is_short, "{error}");
        assert_eq!(site.wait_for_end(&task)["status"], "failed");
        site.wait_until_empty();
    }
}
