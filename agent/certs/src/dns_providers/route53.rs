//! Amazon Route 53, following `ListHostedZones`, `ListResourceRecordSets` and
//! `ChangeResourceRecordSets` in the Amazon Route 53 API Reference
//! (<https://docs.aws.amazon.com/Route53/latest/APIReference/>).

use super::client::{Client, Dialect, Outcome, encode};
use super::sigv4::Signer;
use super::txt::{TTL, TxtUpdate};
use super::{ProviderError, Transport};

/// The page size of the zone list. A page must fit the response size limit.
const ZONES_PER_PAGE: usize = 100;
/// How many pages of zones are read.
const MAX_ZONE_PAGES: usize = 100;

/// The predefined entities of XML. `&` is first, so that escaping does not escape its own output.
const ENTITIES: [(&str, &str); 5] =
    [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("\"", "&quot;"), ("'", "&apos;")];

const DIALECT: Dialect = Dialect {
    advice: "check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN and this node's \
             clock; the key needs route53:ListHostedZones, route53:ListResourceRecordSets and \
             route53:ChangeResourceRecordSets",
    // These come with HTTP 400.
    classify: |reply| match element(&reply.text, "Code")? {
        "Throttling" | "ThrottlingException" | "PriorRequestNotComplete" => Some(Outcome::Busy),
        "ExpiredToken" | "IncompleteSignature" | "RequestExpired" => Some(Outcome::Unauthorized),
        _ => None,
    },
    message: |reply| element(&reply.text, "Message").map(unescape),
};

pub(super) async fn apply(
    update: &TxtUpdate<'_>,
    transport: &mut impl Transport,
) -> Result<(), ProviderError> {
    let signer = Signer {
        key_id: update.required("AWS_ACCESS_KEY_ID"),
        secret_key: update.required("AWS_SECRET_ACCESS_KEY"),
        session_token: update.optional("AWS_SESSION_TOKEN"),
        // Route 53 is a global service, which is signed for this region.
        region: "us-east-1",
        service: "route53",
    };
    let mut client = Client::new(update, transport, &DIALECT)
        .with_authenticator(move |request, elapsed| signer.sign(request, update.now + elapsed));
    let zone_id = find_zone_id(update, &mut client).await?;
    let path = format!("/2013-04-01/hostedzone/{}/rrset", encode(&zone_id));
    let name = format!("{}.", update.fqdn);

    let reply = client.get(&format!("{path}?maxitems=1&name={name}&type=TXT")).await?;
    if !reply.text.contains("<ListResourceRecordSetsResponse") {
        return Err(update.unexpected());
    }
    // The query sets where the list starts, so it returns the next RRset if ours does not exist.
    let rrset = element(&reply.text, "ResourceRecordSet")
        .filter(|set| element(set, "Name") == Some(&name) && element(set, "Type") == Some("TXT"))
        .unwrap_or_default();
    let old: Vec<_> = elements(rrset, "Value").into_iter().map(unescape).collect();
    let ttl = element(rrset, "TTL").and_then(|ttl| ttl.parse().ok()).unwrap_or(TTL);
    let Some(new) = update.edit_rrset(old.clone()) else { return Ok(()) };

    // A deletion must repeat the current TTL and values.
    let (action, values) = if new.is_empty() { ("DELETE", old) } else { ("UPSERT", new) };
    let records: String = values
        .iter()
        .map(|value| format!("<ResourceRecord><Value>{}</Value></ResourceRecord>", escape(value)))
        .collect();
    let body = format!(
        "<ChangeResourceRecordSetsRequest xmlns=\"https://route53.amazonaws.com/doc/2013-04-01/\">\
         <ChangeBatch><Changes><Change><Action>{action}</Action><ResourceRecordSet>\
         <Name>{name}</Name><Type>TXT</Type><TTL>{ttl}</TTL>\
         <ResourceRecords>{records}</ResourceRecords>\
         </ResourceRecordSet></Change></Changes></ChangeBatch></ChangeResourceRecordSetsRequest>"
    );
    let reply = client.send("POST", &format!("{path}/"), Some(("application/xml", body))).await?;
    let reply = client.check(reply)?;
    element(&reply.text, "ChangeInfo").map(drop).ok_or_else(|| update.unexpected())
}

/// Returns the ID of the longest public zone that contains the record.
///
/// It pages through `ListHostedZones`, because a policy that was written for acme.sh need not allow
/// `ListHostedZonesByName`.
async fn find_zone_id(
    update: &TxtUpdate<'_>,
    client: &mut Client<'_, impl Transport>,
) -> Result<String, ProviderError> {
    let candidates = update.zone_candidates();
    let mut matches = Vec::new();
    let mut marker = String::new();
    for _ in 0..MAX_ZONE_PAGES {
        let path = format!("/2013-04-01/hostedzone?{marker}maxitems={ZONES_PER_PAGE}");
        let page = client.get(&path).await?.text;
        for zone in elements(&page, "HostedZone") {
            let name = element(zone, "Name").unwrap_or_default().trim_end_matches('.');
            if let Some(rank) = candidates.iter().position(|candidate| candidate.zone == name)
                && element(zone, "PrivateZone") != Some("true")
                && let Some(id) = element(zone, "Id")
            {
                matches.push((rank, id.trim_start_matches("/hostedzone/").to_owned()));
            }
        }
        match (element(&page, "IsTruncated"), element(&page, "NextMarker")) {
            (Some("true"), Some(next)) => marker = format!("marker={}&", encode(&unescape(next))),
            (Some("false"), _) => {
                let best = matches.into_iter().min_by_key(|(rank, _)| *rank);
                return best.map(|(_, id)| id).ok_or_else(|| update.no_zone());
            }
            _ => return Err(update.unexpected()),
        }
    }
    Err(update.too_many("hosted zones"))
}

/// Returns the raw content of each element with this name. A scan suffices, because the elements
/// that are read have no attributes and do not nest within themselves.
pub(super) fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let open = format!("<{name}>");
    let close = format!("</{name}>");
    xml.split(&open).skip(1).filter_map(|rest| Some(rest.split_once(&close)?.0)).collect()
}

pub(super) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    elements(xml, name).first().copied()
}

fn escape(text: &str) -> String {
    ENTITIES.iter().fold(text.to_owned(), |text, (plain, entity)| text.replace(plain, entity))
}

/// Resolves predefined entities and numeric character references.
pub(super) fn unescape(xml: &str) -> String {
    let mut parts = xml.split('&');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let resolved =
            part.split_once(';').and_then(|(name, rest)| Some((resolve_reference(name)?, rest)));
        let (character, rest) = resolved.unwrap_or(('&', part));
        text.push(character);
        text.push_str(rest);
    }
    text
}

/// Resolves the text between `&` and `;`.
fn resolve_reference(name: &str) -> Option<char> {
    let Some(number) = name.strip_prefix('#') else {
        let known = ENTITIES.iter().find(|(_, entity)| entity.trim_matches(['&', ';']) == name);
        return known?.0.chars().next();
    };
    let code = match number.strip_prefix('x') {
        Some(hex) => u32::from_str_radix(hex, 16).ok()?,
        None => number.parse().ok()?,
    };
    char::from_u32(code)
}
