//! Mocks of the APIs that address each record by an ID.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use hyper::Response;
use serde_json::{Value, json};

use super::mock::{Mock, Record, Request, SECRET, START, absolute, respond, unquote};

/// Follows <https://developers.cloudflare.com/api/resources/dns/subresources/records/>.
pub(super) fn cloudflare(mock: &mut Mock, request: &Request<'_>) -> Response<Bytes> {
    let ok =
        |result: Value| respond(200, json!({ "success": true, "errors": [], "result": result }));
    let error = |status, code: u32, message: &str| {
        respond(
            status,
            json!({ "success": false, "errors": [{ "code": code, "message": message }] }),
        )
    };
    let key = [request.header("x-auth-email"), request.header("x-auth-key")];
    if !request.has_token("Bearer") && key != ["admin@example.com", SECRET] {
        return error(400, 6003, "Invalid request headers");
    }
    if request.path == ["zones"] {
        let name = request.query("name").unwrap();
        let is_in_account = request.query("account.id").is_none_or(|id| id == "account");
        let id = mock.zone_id(&name).filter(|_| is_in_account && !mock.is_out_of_scope(&name));
        let zone = |id: usize| json!({ "id": id.to_string(), "name": name, "status": "active" });
        return ok(id.into_iter().map(zone).collect());
    }
    let zone = mock.zones[request.path[1].parse::<usize>().unwrap()].clone();
    if mock.is_out_of_scope(&zone) {
        return error(403, 9109, "Unauthorized to access requested resource");
    }
    match (request.method, &request.path[..]) {
        ("GET", ["zones", id]) => ok(json!({ "id": id, "name": zone, "status": "active" })),
        ("GET", ["zones", _, "dns_records"]) => {
            let records = mock.rrset(&zone, &request.query("name.exact").unwrap()).into_iter();
            let show = |r: Record| json!({ "id": r.id.to_string(), "content": r.content });
            ok(request.page(records.map(show)).into())
        }
        ("POST", ["zones", _, "dns_records"]) => {
            let name = request.field("name");
            let content = request.field("content");
            let name = if name.ends_with(&zone) { name.to_owned() } else { absolute(name, &zone) };
            let ttl = request.json["ttl"].as_u64().unwrap();
            assert!(request.field("type") == "TXT" && unquote(content).is_some() && ttl >= 60);
            if mock.contents(&zone, &name).iter().any(|known| known == content) {
                return error(400, 81058, "An identical record already exists.");
            }
            ok(json!({ "id": mock.insert(&zone, &name, content, ttl).to_string() }))
        }
        ("DELETE", ["zones", _, "dns_records", id]) => match mock.delete(&zone, id) {
            true => ok(json!({ "id": id })),
            false => error(404, 81044, "Record does not exist."),
        },
        route => panic!("{route:?}"),
    }
}

/// Follows `specification/resources/domains` in <https://github.com/digitalocean/openapi>.
pub(super) fn digitalocean(mock: &mut Mock, request: &Request<'_>) -> Response<Bytes> {
    let error =
        |status, id: &str, text: &str| respond(status, json!({ "id": id, "message": text }));
    let not_found = error(404, "not_found", "The resource you requested could not be found.");
    if !request.has_token("Bearer") {
        return error(401, "unauthorized", "Unable to authenticate you.");
    }
    match (request.method, &request.path[..]) {
        (_, ["domains", zone, ..]) if !mock.has_zone(zone) => not_found,
        ("GET", ["domains", zone, "records"]) => {
            let records = match request.query("type").unwrap().as_str() {
                "SOA" => vec![json!({ "id": 0, "type": "SOA", "data": "1800" })],
                _ => {
                    let records = mock.rrset(zone, &request.query("name").unwrap()).into_iter();
                    request.page(records.map(|r| json!({ "id": r.id, "data": r.content })))
                }
            };
            respond(200, json!({ "domain_records": records }))
        }
        ("POST", ["domains", zone, "records"]) => {
            let name = request.field("name");
            let ttl = request.json["ttl"].as_u64().unwrap();
            assert!(request.field("type") == "TXT" && !name.is_empty() && ttl >= 30);
            let id = mock.insert(zone, &absolute(name, zone), request.field("data"), ttl);
            respond(201, json!({ "domain_record": { "id": id } }))
        }
        ("DELETE", ["domains", zone, "records", id]) => {
            if mock.delete(zone, id) {
                respond(204, "")
            } else {
                not_found
            }
        }
        route => panic!("{route:?}"),
    }
}

/// Follows `/domain/zone` in <https://eu.api.ovh.com/console/>, and the signature and error codes
/// of <https://github.com/ovh/python-ovh>. The server's clock is an hour ahead.
pub(super) fn ovh(mock: &mut Mock, request: &Request<'_>) -> Response<Bytes> {
    let error = |status, code: &str, text: &str| {
        respond(status, json!({ "errorCode": code, "message": text }))
    };
    let not_found = respond(404, json!({ "message": "This service does not exist" }));
    let time = (START + 3600 + mock.elapsed().as_secs()).to_string();
    if request.path == ["auth", "time"] {
        return respond(200, time);
    }
    if [request.header("x-ovh-application"), request.header("x-ovh-consumer")] != ["public", SECRET]
    {
        return error(403, "INVALID_CREDENTIAL", "This credential is not valid");
    }
    let signed = [SECRET, SECRET, request.method, &request.raw.url, &request.raw.body, &time];
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, signed.join("+").as_bytes());
    if request.header("x-ovh-timestamp") != time
        || request.header("x-ovh-signature") != format!("$1${}", HEXLOWER.encode(hash.as_ref()))
    {
        return error(400, "INVALID_SIGNATURE", "Invalid signature");
    }
    let ["domain", "zone", zone, rest @ ..] = &request.path[..] else { panic!() };
    let relative = |r: &Record| r.name.strip_suffix(zone).unwrap().trim_end_matches('.').to_owned();
    let mut records = mock.records.iter().filter(|record| record.zone == *zone);
    match (request.method, rest) {
        _ if mock.is_out_of_scope(zone) => {
            error(403, "NOT_GRANTED_CALL", "This call has not been granted")
        }
        _ if !mock.has_zone(zone) => not_found,
        ("GET", ["record"]) => {
            // A substring match stands in for the `LIKE` filter.
            let filter = request.query("subDomain").unwrap();
            let ids = records.filter(|record| relative(record).contains(&filter)).map(|r| r.id);
            respond(200, ids.collect::<Value>())
        }
        ("GET", ["record", id]) => match records.find(|record| record.id.to_string() == *id) {
            Some(r) => respond(200, json!({ "subDomain": relative(r), "target": r.content })),
            None => not_found,
        },
        ("POST", ["record"]) => {
            let name = request.field("subDomain");
            let ttl = request.json["ttl"].as_u64().unwrap();
            assert!(request.field("fieldType") == "TXT" && name != "@" && ttl >= 60);
            let target = Value::from(request.field("target")).to_string();
            mock.is_unpublished = true;
            respond(200, json!({ "id": mock.insert(zone, &absolute(name, zone), &target, ttl) }))
        }
        ("DELETE", ["record", id]) => {
            mock.is_unpublished = true;
            if mock.delete(zone, id) { respond(200, "null") } else { not_found }
        }
        ("POST", ["refresh"]) => {
            mock.is_unpublished = false;
            respond(200, "null")
        }
        route => panic!("{route:?}"),
    }
}

/// Follows <https://porkbun.com/api/json/v3/documentation>.
pub(super) fn porkbun(mock: &mut Mock, request: &Request<'_>) -> Response<Bytes> {
    let error = |status, code: &str, text: &str| {
        respond(status, json!({ "status": "ERROR", "code": code, "message": text }))
    };
    assert_eq!(request.method, "POST");
    if [request.field("apikey"), request.field("secretapikey")] != [SECRET; 2] {
        return error(400, "INVALID_API_KEYS_002", "Invalid API key. (002)");
    }
    let ["dns", action, zone, rest @ ..] = &request.path[..] else { panic!() };
    match (*action, rest) {
        _ if mock.is_out_of_scope(zone) => error(403, "DOMAIN_NOT_ALLOWED", "Not allowed."),
        _ if !mock.has_zone(zone) => error(400, "INVALID_DOMAIN", "Invalid domain."),
        ("retrieveByNameType", ["TXT", name @ ..]) => {
            let records = mock.rrset(zone, &absolute(&name.concat(), zone)).into_iter();
            let show = |r: Record| json!({ "id": r.id.to_string(), "content": r.content });
            let records: Value = records.map(show).collect();
            respond(200, json!({ "status": "SUCCESS", "records": records }))
        }
        ("create", []) => {
            let name = absolute(request.field("name"), zone);
            let content = request.field("content");
            let ttl = request.field("ttl").parse().unwrap();
            assert!(request.field("type") == "TXT" && ttl >= 600);
            if mock.contents(zone, &name).iter().any(|known| known == content) {
                return error(400, "DUPLICATE_RECORD", "The record already exists.");
            }
            let id = mock.insert(zone, &name, content, ttl);
            respond(200, json!({ "status": "SUCCESS", "id": id }))
        }
        ("delete", [id]) => match mock.delete(zone, id) {
            true => respond(200, json!({ "status": "SUCCESS" })),
            false => error(400, "INVALID_RECORD_ID", "Invalid record ID."),
        },
        route => panic!("{route:?}"),
    }
}
