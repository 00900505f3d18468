//! Mocks of the APIs that address whole RRsets.

use bytes::Bytes;
use hyper::Response;
use serde_json::{Value, json};

use super::mock::{Mock, Record, Request, SECRET, absolute, respond};
use crate::dns_providers::route53::{element, elements, unescape};
use crate::dns_providers::sigv4::Signer;

/// Returns the string at `pointer` in each element of an array.
fn strings(array: &Value, pointer: &str) -> Vec<String> {
    let string = |item: &Value| item.pointer(pointer).unwrap().as_str().unwrap().to_owned();
    array.as_array().unwrap().iter().map(string).collect()
}

/// Follows <https://desec.readthedocs.io/en/latest/dns/rrsets.html> and `domains.html`.
pub(super) fn desec(mock: &mut Mock, request: &Request<'_>) -> Response<Bytes> {
    if !request.has_token("Token") {
        return respond(401, json!({ "detail": "Invalid token." }));
    }
    match (request.method, &request.path[..]) {
        ("GET", ["domains", ""]) => {
            let name = format!(".{}", request.query("owns_qname").unwrap());
            let parents = mock.zones.iter().filter(|zone| name.ends_with(&format!(".{zone}")));
            let zone = parents.max_by_key(|zone| zone.len()).into_iter();
            respond(200, zone.map(|z| json!({ "name": z, "minimum_ttl": 3600 })).collect::<Value>())
        }
        ("GET", ["domains", zone, "rrsets", name, "TXT", ""]) if !name.is_empty() => {
            let name = absolute(name, zone);
            match mock.rrset(zone, &name).first() {
                Some(r) => {
                    respond(200, json!({ "ttl": r.ttl, "records": mock.contents(zone, &name) }))
                }
                None => respond(404, json!({ "detail": "Not found." })),
            }
        }
        ("PUT", ["domains", zone, "rrsets", ""]) => {
            let rrset = &request.json[0];
            let name = rrset["subname"].as_str().unwrap();
            let ttl = rrset["ttl"].as_u64().unwrap();
            assert!(rrset["type"] == "TXT" && name != "@" && ttl >= 3600);
            assert!(mock.replace(
                zone,
                &absolute(name, zone),
                &strings(&rrset["records"], ""),
                ttl
            ));
            respond(200, &request.json)
        }
        route => panic!("{route:?}"),
    }
}

/// Follows <https://api.gandi.net/docs/livedns/>.
pub(super) fn gandi(mock: &mut Mock, request: &Request<'_>) -> Response<Bytes> {
    let error = |code: u16, text: &str| respond(code, json!({ "code": code, "message": text }));
    let ["domains", zone, rest @ ..] = &request.path[..] else { panic!() };
    if !request.has_token("Bearer") && !request.has_token("Apikey") || mock.is_out_of_scope(zone) {
        return error(403, "Access was denied to this resource.");
    }
    let name = match rest {
        _ if !mock.has_zone(zone) => return error(404, "The resource could not be found."),
        [] => return respond(200, json!({ "fqdn": zone })),
        ["records", name, "TXT"] if !name.is_empty() => absolute(name, zone),
        route => panic!("{route:?}"),
    };
    match (request.method, mock.rrset(zone, &name).first()) {
        ("PUT", _) => {
            let values = strings(&request.json["rrset_values"], "");
            let ttl = request.json["rrset_ttl"].as_u64().unwrap();
            assert!(!values.is_empty() && ttl >= 300 && mock.replace(zone, &name, &values, ttl));
            respond(201, json!({ "message": "DNS Record Created" }))
        }
        (_, None) => error(404, "Can't find the DNS record"),
        ("GET", Some(r)) => {
            respond(200, json!({ "rrset_ttl": r.ttl, "rrset_values": mock.contents(zone, &name) }))
        }
        ("DELETE", _) => {
            mock.replace(zone, &name, &[], 0);
            respond(204, "")
        }
        route => panic!("{route:?}"),
    }
}

/// Follows <https://docs.hetzner.cloud/reference/cloud>. An action finishes when it is polled.
pub(super) fn hetzner(mock: &mut Mock, request: &Request<'_>) -> Response<Bytes> {
    let error = |status, code: &str| {
        respond(status, json!({ "error": { "code": code, "message": code.replace('_', " ") } }))
    };
    let action = |status: &str| json!({ "action": { "id": 7, "status": status, "error": null } });
    if !request.has_token("Bearer") {
        return error(401, "unauthorized");
    }
    let (zone, name, rest) = match &request.path[..] {
        ["actions", "7"] => {
            mock.is_unpublished = false;
            return respond(200, action("success"));
        }
        ["zones", name] => {
            let found = |id| respond(200, json!({ "zone": { "id": id, "name": name } }));
            return mock.zone_id(name).map_or(error(404, "not_found"), found);
        }
        ["zones", id, "rrsets", name, "TXT", rest @ ..] if !name.is_empty() => {
            (mock.zones[id.parse::<usize>().unwrap()].clone(), name, rest)
        }
        route => panic!("{route:?}"),
    };
    let name = absolute(name, &zone);
    let mut values = mock.contents(&zone, &name);
    let old_ttl = mock.rrset(&zone, &name).first().map(|record| record.ttl);
    let ttl = request.json["ttl"].as_u64().or(old_ttl).unwrap_or(3600);
    match (request.method, rest) {
        ("POST", ["actions", "add_records"]) => {
            values.extend(strings(&request.json["records"], "/value"))
        }
        _ if values.is_empty() => return error(404, "not_found"),
        ("POST", ["actions", "remove_records"]) => {
            values.retain(|value| !strings(&request.json["records"], "/value").contains(value));
        }
        ("GET", []) => {
            let records: Value = values.iter().map(|value| json!({ "value": value })).collect();
            return respond(200, json!({ "rrset": { "ttl": ttl, "records": records } }));
        }
        route => panic!("{route:?}"),
    }
    if ttl < 60
        || old_ttl.is_some_and(|old| old != ttl)
        || !mock.replace(&zone, &name, &values, ttl)
    {
        return error(422, "invalid_input");
    }
    mock.is_unpublished = true;
    respond(201, action("running"))
}

/// The content of the records that the PowerDNS mock treats as disabled.
pub(super) const DISABLED: &str = "\"disabled\"";

/// Follows <https://doc.powerdns.com/authoritative/http-api/zone.html> and the responses of version
/// 4.7. All zones are primary.
pub(super) fn powerdns(mock: &mut Mock, request: &Request<'_>) -> Response<Bytes> {
    if request.header("x-api-key") != SECRET {
        return respond(401, "Unauthorized");
    }
    let ["api", "v1", "servers", "localhost", rest @ ..] = &request.path[..] else {
        return respond(404, "Not Found");
    };
    let undot = |name: &str| name.strip_suffix('.').unwrap().to_owned();
    let show = |r: &Record| {
        json!({
            "zone_id": format!("{}.", r.zone), "name": format!("{}.", r.name), "type": "TXT",
            "content": r.content, "disabled": r.content == DISABLED,
        })
    };
    match (request.method, rest) {
        ("GET", ["zones"]) => {
            let zone = request.query("zone").filter(|zone| mock.has_zone(&undot(zone))).into_iter();
            let zones = zone.map(|zone| json!({ "id": zone, "name": zone, "kind": "Master" }));
            respond(200, zones.collect::<Value>())
        }
        ("GET", ["zones", zone]) => {
            let name = request.query("rrset_name").unwrap();
            let mut rrset = mock.rrset(&undot(zone), &undot(&name));
            rrset.retain(|record| record.content != DISABLED);
            let records: Value = rrset.iter().map(show).collect();
            let set = |ttl| json!({ "name": name, "type": "TXT", "ttl": ttl, "records": records });
            let rrsets: Value = rrset.iter().take(1).map(|record| set(record.ttl)).collect();
            respond(200, json!({ "rrsets": rrsets }))
        }
        ("GET", ["search-data"]) => {
            let name = request.query("q").unwrap();
            respond(
                200,
                mock.records.iter().filter(|r| r.name == name).map(show).collect::<Value>(),
            )
        }
        ("PATCH", ["zones", zone]) => {
            let rrset = &request.json["rrsets"][0];
            let name = undot(rrset["name"].as_str().unwrap());
            let records = &rrset["records"];
            let keeps_flag = |r: &Value| r["disabled"] == (r["content"] == DISABLED);
            assert!(records.as_array().unwrap().iter().all(keeps_flag));
            assert!(rrset["changetype"] == "REPLACE" && rrset["type"] == "TXT");
            let ttl = rrset["ttl"].as_u64().unwrap();
            assert!(mock.replace(&undot(zone), &name, &strings(records, "/content"), ttl));
            mock.is_unpublished = true;
            respond(204, "")
        }
        ("PUT", ["zones", _, "notify"]) => {
            mock.is_unpublished = false;
            respond(200, json!({ "result": "Notification queued" }))
        }
        route => panic!("{route:?}"),
    }
}

pub(super) fn route53_error(status: u16, code: &str, message: &str) -> Response<Bytes> {
    let error = format!("<Type>Sender</Type><Code>{code}</Code><Message>{message}</Message>");
    respond(status, format!("<ErrorResponse><Error>{error}</Error></ErrorResponse>"))
}

/// Follows <https://docs.aws.amazon.com/Route53/latest/APIReference/>. Each public zone is listed
/// after a private one of the same name.
pub(super) fn route53(mock: &mut Mock, request: &Request<'_>) -> Response<Bytes> {
    let mut expected = request.raw.clone();
    expected.headers.retain(|(name, _)| name == "content-type");
    let session_token = Some(request.header("x-amz-security-token")).filter(|t| !t.is_empty());
    let region = "us-east-1";
    let service = "route53";
    Signer { key_id: "public", secret_key: SECRET, session_token, region, service }
        .sign(&mut expected, mock.now());
    if expected != *request.raw {
        return route53_error(403, "SignatureDoesNotMatch", "The signature does not match.");
    }
    let ok = |root: &str, content: String| {
        let namespace = "https://route53.amazonaws.com/doc/2013-04-01/";
        respond(200, format!("<{root}Response xmlns=\"{namespace}\">{content}</{root}Response>"))
    };
    let ["2013-04-01", "hostedzone", rest @ ..] = &request.path[..] else { panic!() };
    let Some((id, rest)) = rest.split_first() else {
        let start: usize = request.query("marker").map_or(0, |marker| marker.parse().unwrap());
        let size: usize = request.query("maxitems").unwrap().parse().unwrap();
        let total = mock.zones.len() * 2;
        let end = start + size.min(100);
        let zone = |id: usize| {
            let name = &mock.zones[id / 2];
            let is_private = id.is_multiple_of(2);
            format!(
                "<HostedZone><Id>/hostedzone/Z{id}</Id><Name>{name}.</Name>\
                 <Config><PrivateZone>{is_private}</PrivateZone></Config></HostedZone>"
            )
        };
        let zones: String = (start..end.min(total)).map(zone).collect();
        let next =
            if end < total { format!("<NextMarker>{end}</NextMarker>") } else { String::new() };
        let tail = format!("<IsTruncated>{}</IsTruncated>{next}", end < total);
        return ok("ListHostedZones", format!("<HostedZones>{zones}</HostedZones>{tail}"));
    };
    let id: usize = id.strip_prefix('Z').unwrap().parse().unwrap();
    assert!(!id.is_multiple_of(2), "the zone is private");
    let zone = mock.zones[id / 2].clone();
    match (request.method, rest) {
        ("GET", ["rrset"]) => {
            let key =
                |name: &str| name.trim_end_matches('.').rsplit('.').collect::<Vec<_>>().join(".");
            let start = key(&request.query("name").unwrap());
            let following = mock.records.iter().filter(|r| r.zone == zone && key(&r.name) >= start);
            let rrset = following.min_by_key(|record| key(&record.name)).map(|first| {
                let show = |value: &String| {
                    let value =
                        value.replace('&', "&amp;").replace('<', "&#60;").replace('"', "&quot;");
                    format!("<ResourceRecord><Value>{value}</Value></ResourceRecord>")
                };
                let records: String = mock.contents(&zone, &first.name).iter().map(show).collect();
                format!(
                    "<ResourceRecordSet><Name>{}.</Name><Type>TXT</Type><TTL>{}</TTL>\
                     <ResourceRecords>{records}</ResourceRecords></ResourceRecordSet>",
                    first.name, first.ttl
                )
            });
            let list =
                format!("<ResourceRecordSets>{}</ResourceRecordSets>", rrset.unwrap_or_default());
            ok("ListResourceRecordSets", list)
        }
        ("POST", ["rrset", ""]) => {
            let field = |name| element(&request.raw.body, name).unwrap();
            let name = field("Name").trim_end_matches('.');
            let ttl = field("TTL").parse().unwrap();
            let values = elements(&request.raw.body, "Value");
            assert!(!values.is_empty() && !values.concat().contains('<'));
            let values: Vec<_> = values.into_iter().map(unescape).collect();
            let is_current =
                mock.contents(&zone, name) == values && mock.rrset(&zone, name)[0].ttl == ttl;
            let is_applied = match field("Action") {
                "UPSERT" => mock.replace(&zone, name, &values, ttl),
                "DELETE" => is_current && mock.replace(&zone, name, &[], ttl),
                action => panic!("{action}"),
            };
            if !is_applied {
                return route53_error(400, "InvalidChangeBatch", "The change is invalid.");
            }
            ok(
                "ChangeResourceRecordSets",
                "<ChangeInfo><Status>PENDING</Status></ChangeInfo>".into(),
            )
        }
        route => panic!("{route:?}"),
    }
}
