//! Opens and closes the port, as the settings say.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use peerage_base::task::spawn;
use peerage_certs::WebCertificate;
use peerage_node::node::Node;
use peerage_server::api::Agent;
use peerage_server::http::{Web, bind_web, serve_web};
use peerage_settings::{effective_fields, system_record};
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::http::router;

const DEFAULT_PORT: u16 = 8006;

/// The pause before a port that is taken is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The program that has the default port on a host of Proxmox VE.
const PVE_PROXY: &str = "/usr/bin/pveproxy";

/// The listener, which has the address, the certificate and the trusted proxies of the web UI.
pub struct Listener {
    /// This node.
    pub node: Arc<Node>,
    /// The address of the web UI, unless that is turned off.
    pub address: Option<IpAddr>,
    /// The certificate.
    pub certificate: WebCertificate,
    /// The addresses of the trusted proxies.
    pub proxies: Arc<[IpAddr]>,
    /// Their networks.
    pub proxy_networks: Vec<IpNet>,
}

impl Listener {
    /// Serves the API whenever `options` turns it on, until `shutdown`.
    pub async fn run(self, agent: Agent, shutdown: CancellationToken) {
        loop {
            let port = self.wanted_port().await;
            let mut notice = None;
            let stop = shutdown.child_token();
            if let Some(port) = port {
                match self.bind(port).await {
                    Ok(web) => drop(spawn(serve_web(
                        web,
                        self.proxy_networks.clone(),
                        router(agent.clone()),
                        stop.clone(),
                    ))),
                    Err(text) => notice = Some(text),
                }
            }
            let has_failed = notice.is_some();
            self.node.notices().set(NoticeTopic::ProxmoxApi, notice);

            tokio::select! {
                () = shutdown.cancelled() => return,
                () = self.wait_for_other_port(port) => stop.cancel(),
                () = sleep(RETRY_INTERVAL), if has_failed => {}
            }
        }
    }

    async fn bind(&self, port: u16) -> Result<Web, NoticeText> {
        let failure = |why: &str, hint| {
            NoticeText::new(format!("the Proxmox API is not served: {why}"), hint)
        };
        let other_port =
            "choose another port with `peerage settings set options proxmox_api_port=PORT`";
        let Some(address) = self.address else {
            return Err(failure(
                "the web UI is off",
                "set web_listen in this node's configuration",
            ));
        };
        // At boot, the agent could take the port before Proxmox VE does.
        if port == DEFAULT_PORT && Path::new(PVE_PROXY).exists() {
            return Err(failure(
                "Proxmox VE is installed here, and needs the port 8006",
                other_port,
            ));
        }
        let bound = bind_web(SocketAddr::new(address, port)).await;
        let listener = bound.map_err(|error| failure(&error.to_string(), other_port))?;
        Ok(Web {
            listener,
            certificate: self.certificate.clone(),
            proxies: self.proxies.clone(),
            offers_http2: false,
        })
    }

    async fn wanted_port(&self) -> Option<u16> {
        let membership = self.node.membership()?;
        let roster = membership.roster();
        let read = membership.replica.read(move |replica| {
            let path = system_record::path("options");
            let fields = effective_fields(&path, replica.document(&path)?, &roster);
            let port =
                fields.get("proxmox_api_port").and_then(|port| port.as_u64()?.try_into().ok());
            (*fields.get("proxmox_api")? == true).then_some(port.unwrap_or(DEFAULT_PORT))
        });
        read.await.ok().flatten()
    }

    async fn wait_for_other_port(&self, current: Option<u16>) {
        let mut memberships = self.node.watch_membership();
        loop {
            let views = memberships
                .borrow_and_update()
                .as_ref()
                .map(|membership| membership.replica.views());
            let revision = views.as_ref().map(|views| views.borrow().revisions.options);
            if self.wanted_port().await != current {
                return;
            }
            let options_change = async {
                views?
                    .wait_for(|views| Some(views.revisions.options) != revision)
                    .await
                    .ok()
                    .map(drop)
            };
            tokio::select! {
                Some(()) = options_change => {}
                Ok(()) = memberships.changed() => {}
                else => std::future::pending().await,
            }
        }
    }
}
