//! Maps the zones, vnets and subnets in sdn/ to `network/`.

use serde_json::Value;

use super::datacenter::without_host_bits;
use super::syntax::{Section, split_properties};
use super::{ConfigDir, MANAGED_BY_PVE};
use crate::import::documents::Draft;
use crate::import::report::Report;

pub(super) fn map_networks(dir: &ConfigDir, report: &mut Report) -> Vec<Draft> {
    let [zones, vnets, subnets, controllers] = ["zones", "vnets", "subnets", "controllers"]
        .map(|name| dir.sections(&format!("sdn/{name}.cfg"), report));
    let mut drafts = Vec::new();
    for zone in &zones {
        let mut draft = map_zone(zone, &controllers);
        draft.path = format!("network/{}", zone_name(&vnets, &zone.id));
        drafts.push(draft);
    }
    for vnet in &vnets {
        let mut draft = vnet.to_draft("network");
        if let Some(zone) = draft.take("zone") {
            draft.set("zone", zone_name(&vnets, &zone));
        }
        drafts.push(draft);
    }
    for subnet in &subnets {
        let mut draft = map_subnet(subnet);
        let zone = subnet.id.split('-').next().unwrap_or_default();
        let is_vxlan = zones.iter().any(|known| known.id == zone && known.kind == "vxlan");
        if is_vxlan && draft.take("gateway").is_some() {
            let reason =
                "in a vxlan zone it is a router's address, which peerage would give to every node";
            report.skip(&format!("gateway of subnet {}", subnet.id), reason);
        }
        drafts.push(draft);
    }
    for controller in &controllers {
        let reason = "peerage has no controllers; an evpn zone takes only their asn and peers";
        report.skip(&format!("controller {}", controller.id), reason);
    }
    for draft in &mut drafts {
        draft.disable(MANAGED_BY_PVE);
    }
    drafts
}

/// Zones and vnets share one namespace here. A vnet keeps its name, which is that of its bridge.
fn zone_name(vnets: &[Section], id: &str) -> String {
    if vnets.iter().any(|vnet| vnet.id == id) { format!("{id}-zone") } else { id.to_owned() }
}

fn map_zone(zone: &Section, controllers: &[Section]) -> Draft {
    let mut draft = zone.to_draft("network");
    // The value names the DHCP server's implementation.
    if draft.take("dhcp").is_some() {
        draft.set("dhcp", true);
    }
    let name = draft.take("controller");
    if let Some(controller) =
        controllers.iter().find(|controller| Some(&controller.id) == name.as_ref())
    {
        let fields = controller.to_draft("network").fields.into_iter();
        draft.fields.extend(fields.filter(|(field, _)| field == "asn" || field == "peers"));
    }
    draft
}

fn map_subnet(subnet: &Section) -> Draft {
    let mut draft = subnet.to_draft("network");
    // The ID is ZONE-ADDRESS-PREFIX. A document's name cannot have the colons of IPv6.
    draft.path = draft.path.replace(':', ".");
    if let [prefix, address, _] = subnet.id.rsplitn(3, '-').collect::<Vec<_>>()[..] {
        let cidr = format!("{address}/{prefix}");
        draft.set("cidr", without_host_bits(&cidr).unwrap_or(cidr));
    }
    if draft.take("dhcp-range").is_some() {
        let ranges = subnet.values("dhcp-range").into_iter().map(|text| {
            let bounds = split_properties(text, "");
            Value::from_iter(
                bounds.map(|(key, address)| (key.trim_end_matches("-address"), address)),
            )
        });
        draft.set("dhcp-range", Value::from_iter(ranges));
    }
    draft
}
