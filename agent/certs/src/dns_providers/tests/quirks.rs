//! Behaviour that is specific to one provider.

use peerage_certs_proto::DnsProvider;
use peerage_egress::ConnectionError;
use serde_json::json;

use super::conformance::FIRST;
use super::mock::{Mock, NAME, SECRET, respond};
use super::rrset_apis::{DISABLED, route53_error};
use crate::dns_providers::ProviderError;

#[tokio::test(start_paused = true)]
async fn alternative_credentials_work() {
    let cloudflare = Mock::new(DnsProvider::Cloudflare).with("CF_Token", "");
    let gandi = Mock::new(DnsProvider::Gandi).with("GANDI_LIVEDNS_TOKEN", "");
    let hetzner = Mock::new(DnsProvider::Hetzner).with("HETZNER_TOKEN", "");
    let route53 = Mock::new(DnsProvider::Route53);
    for (mut mock, header, start) in [
        (
            cloudflare.with("CF_Key", SECRET).with("CF_Email", "admin@example.com"),
            "x-auth-key",
            SECRET,
        ),
        (gandi.with("GANDI_LIVEDNS_KEY", SECRET), "authorization", "Apikey "),
        (hetzner.with("HETZNER_Token", SECRET), "authorization", "Bearer "),
        (route53.with("AWS_SESSION_TOKEN", "session"), "x-amz-security-token", "session"),
    ] {
        mock.add(NAME, FIRST).await.unwrap();
        assert_eq!(mock.served("example.com", NAME), [FIRST]);
        assert!(mock.requests[0].headers.iter().any(|h| h.0 == header && h.1.starts_with(start)));
    }
}

#[tokio::test(start_paused = true)]
async fn cloudflare_zone_id_applies_only_to_names_in_that_zone() {
    let mut mock = Mock::new(DnsProvider::Cloudflare).with("CF_Zone_ID", "1");
    mock.add(NAME, FIRST).await.unwrap();
    assert!(mock.requests.iter().all(|request| !request.url.contains("/zones?")));
    mock.add("_acme-challenge.example.co.uk", FIRST).await.unwrap();
    assert_eq!(mock.served("example.co.uk", "_acme-challenge.example.co.uk"), [FIRST]);
}

#[tokio::test(start_paused = true)]
async fn cloudflare_account_id_restricts_the_zone_search() {
    let mock = |id| Mock::new(DnsProvider::Cloudflare).with("CF_Account_ID", id);
    mock("account").add(NAME, FIRST).await.unwrap();
    assert!(matches!(mock("other").add(NAME, FIRST).await, Err(ProviderError::NoZone { .. })));
}

#[tokio::test(start_paused = true)]
async fn stale_record_list_does_not_fail_a_change() {
    let cloudflare = |list| json!({ "success": true, "result": list });
    let porkbun = |list| json!({ "status": "SUCCESS", "records": list });
    let gone = json!([{ "id": "99", "content": FIRST }]);
    for (provider, index, empty, stale) in [
        (DnsProvider::Cloudflare, 2, cloudflare(json!([])), cloudflare(gone.clone())),
        (DnsProvider::Porkbun, 1, porkbun(json!([])), porkbun(gone)),
    ] {
        let mut mock = Mock::new(provider);
        mock.add(NAME, FIRST).await.unwrap();
        mock.faults.insert(mock.requests.len() + index, Ok(respond(200, empty)));
        mock.add(NAME, FIRST).await.unwrap();
        mock.faults.insert(mock.requests.len() + index, Ok(respond(200, stale)));
        mock.remove(NAME, FIRST).await.unwrap();
        assert_eq!(mock.served("example.com", NAME), [FIRST]);
    }
}

#[tokio::test(start_paused = true)]
async fn busy_codes_in_the_body_are_retried() {
    for (provider, response) in [
        (DnsProvider::Route53, route53_error(400, "Throttling", "Rate exceeded")),
        (DnsProvider::Route53, route53_error(400, "PriorRequestNotComplete", "Wait.")),
        (DnsProvider::Hetzner, respond(423, json!({ "error": { "code": "locked" } }))),
    ] {
        let mut mock = Mock::new(provider);
        mock.faults.insert(2, Ok(response));
        mock.add(NAME, FIRST).await.unwrap();
        assert_eq!(mock.served("example.com", NAME), [FIRST]);
    }
}

#[tokio::test(start_paused = true)]
async fn desec_field_error_is_quoted() {
    let mut mock = Mock::new(DnsProvider::Desec);
    mock.faults.insert(2, Ok(respond(400, json!([{ "non_field_errors": ["CNAME conflict"] }]))));
    let error = mock.add(NAME, FIRST).await.unwrap_err().to_string();
    assert!(error.contains("CNAME conflict"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn hetzner_action_is_not_polled_forever() {
    let mut mock = Mock::new(DnsProvider::Hetzner);
    let running = json!({ "action": { "id": 7, "status": "running" } });
    mock.faults.extend((4..200).map(|index| (index, Ok(respond(200, &running)))));
    assert!(matches!(mock.add(NAME, FIRST).await, Err(ProviderError::Busy { .. })));
}

#[tokio::test(start_paused = true)]
async fn ovh_repeats_a_failed_refresh() {
    let mut mock = Mock::new(DnsProvider::Ovh);
    mock.faults.insert(4, Err(ConnectionError::NoResponse("timed out".to_owned())));
    mock.add(NAME, FIRST).await.unwrap_err();
    assert!(mock.is_unpublished);
    mock.add(NAME, FIRST).await.unwrap();
    assert_eq!(mock.served("example.com", NAME), [FIRST]);
}

#[tokio::test(start_paused = true)]
async fn porkbun_domain_without_api_access_is_explained() {
    let mut mock = Mock::new(DnsProvider::Porkbun);
    let body = json!({ "status": "ERROR", "message": "Domain is not opted in to API access." });
    mock.faults.insert(1, Ok(respond(400, body)));
    let error = mock.add(NAME, FIRST).await.unwrap_err().to_string();
    assert!(error.contains("API Access is enabled"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn powerdns_keeps_disabled_records() {
    let mut mock = Mock::new(DnsProvider::PowerDns);
    mock.insert("example.com", NAME, DISABLED, 60);
    mock.add(NAME, FIRST).await.unwrap();
    mock.remove(NAME, FIRST).await.unwrap();
    assert_eq!(mock.contents("example.com", NAME), [DISABLED]);
}

#[tokio::test(start_paused = true)]
async fn powerdns_uses_its_variables_and_top_level_zones() {
    let mut mock = Mock::new(DnsProvider::PowerDns).with("PDNS_Ttl", "5");
    mock.zones.push("internal".to_owned());
    mock.add("_acme-challenge.host.internal", FIRST).await.unwrap();
    assert_eq!((mock.records[0].zone.as_str(), mock.records[0].ttl), ("internal", 5));
    let error = mock.with("PDNS_ServerId", "other").add(NAME, FIRST).await.unwrap_err();
    assert!(error.to_string().contains("PDNS_ServerId"), "{error}");
}
