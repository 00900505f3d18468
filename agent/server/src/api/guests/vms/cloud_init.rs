//! Adds the default DNS servers to a request's cloud-init options.

use peerage_api::ApiResult;
use peerage_api::guests::vms::{CloudInitOptions, CloudInitSetting, VmDetails};
use peerage_guest::vm::VmRequest;
use peerage_vms::DefaultDns;

use super::planner::Planner;
use crate::api::Agent;

impl Agent {
    /// Gives the request DNS servers if its plan has a fixed address and none, and plans it again.
    /// Only the plan shows what a clone inherits, or what a change leaves.
    pub(super) async fn add_default_dns(
        &self,
        planner: &mut Planner<'_>,
        mut request: VmRequest,
        mut plan: VmDetails,
    ) -> ApiResult<(VmRequest, VmDetails)> {
        if let Some(options) = options_without_dns(&mut request)
            && let Some(settings) = &plan.cloud_init
            && let Some(card) = plan.nets.first()
            && !settings.addresses.is_empty()
            && settings.dns.is_empty()
            && let Some(default) = self.vms.default_dns(&card.network, settings).await?
        {
            planner.notes.push(describe_choice(&default, &self.node.name()));
            options.dns = match default {
                DefaultDns::OfSubnet(_, server) => vec![server],
                DefaultDns::OfHost(servers) => servers,
            };
            plan = planner.plan(&request).await?;
        }
        Ok((request, plan))
    }
}

/// Returns the request's options if they set an address or a gateway, and leave the DNS servers
/// open.
fn options_without_dns(request: &mut VmRequest) -> Option<&mut CloudInitOptions> {
    let options = match request {
        VmRequest::Create(_, options) => &mut options.cloud_init,
        VmRequest::Clone(.., options) => &mut options.cloud_init,
        VmRequest::Change(_, changes) => {
            if changes.clear_cloud_init.contains(&CloudInitSetting::Dns) {
                return None;
            }
            &mut changes.cloud_init
        }
        _ => return None,
    };
    let sets_network = !options.addresses.is_empty() || !options.gateways.is_empty();
    if sets_network && options.dns.is_empty() { Some(options) } else { None }
}

fn describe_choice(default: &DefaultDns, node: &str) -> String {
    match default {
        DefaultDns::OfSubnet(subnet, server) => {
            format!("the guest gets the DNS server of the subnet {subnet}: {server}")
        }
        DefaultDns::OfHost(servers) => {
            let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
            let servers = servers.join(", ");
            format!("the guest gets the DNS servers of its node {node}: {servers}")
        }
    }
}
