//! The table of routes, from which the guide's table is generated too.

use axum::http::Method;
use futures_util::future::BoxFuture;
use peerage_guest::vm::import::pve_config::decode_percent;

use crate::call::{Call, Data};
use crate::error::{Error, Result};
use crate::guests::{config, copies, creation, disks, power, snapshots, status};
use crate::params::Params;
use crate::{access, cluster, pools, storage, tasks};

/// What the letter at the start of a pattern stands for. `{type}` is `qemu` or `lxc`.
const PREFIXES: [(char, &str); 5] = [
    ('N', "/nodes/{node}"),
    ('G', "/nodes/{node}/{type}/{vmid}"),
    ('Q', "/nodes/{node}/qemu/{vmid}"),
    ('C', "/nodes/{node}/lxc/{vmid}"),
    ('S', "/nodes/{node}/storage/{storage}"),
];

/// The list of parameters of a route that takes the options of a guest, and checks them itself.
const OPTIONS: &str = "*";

pub(crate) enum Handler {
    Ticket,
    Upload,
    Call(fn(Call) -> BoxFuture<'static, Result<Data>>),
}

pub(crate) struct Route {
    method: &'static str,
    pattern: &'static str,
    /// The parameters that it takes besides those of its path. A handler may ignore one that has no effect
    /// on a guest.
    parameters: &'static str,
    pub(crate) handler: Handler,
}

macro_rules! route {
    ($method:ident $pattern:literal, $parameters:expr, $handler:path) => {
        Route {
            method: stringify!($method),
            pattern: $pattern,
            parameters: $parameters,
            handler: Handler::Call(|call| Box::pin($handler(call))),
        }
    };
}

#[rustfmt::skip]
static ROUTES: &[Route] = &[
    route!(GET "/version", "", cluster::version),
    Route { method: "POST", pattern: "/access/ticket", parameters: "username password realm otp tfa-challenge", handler: Handler::Ticket },
    route!(GET "/access/users", "full", access::list_users),
    route!(GET "/access/permissions", "path userid", access::list_permissions),
    route!(GET "/cluster/resources", "type", cluster::list_resources),
    route!(GET "/cluster/status", "", cluster::status),
    route!(GET "/cluster/nextid", "vmid", cluster::next_id),
    route!(GET "/cluster/backup-info/not-backed-up", "", cluster::list_not_backed_up),
    route!(GET "/cluster/config/qdevice", "", cluster::empty_object),
    route!(GET "/cluster/ha/resources", "type", cluster::empty_list),
    route!(GET "/cluster/ha/resources/{sid}", "", cluster::no_such_resource),
    route!(GET "/pools", "poolid type", pools::list),
    route!(POST "/pools", "poolid comment", pools::create),
    route!(PUT "/pools", "poolid comment vms storage delete allow-move", pools::change),
    route!(DELETE "/pools", "poolid", pools::remove),
    route!(GET "/pools/{poolid}", "type", pools::show),
    route!(PUT "/pools/{poolid}", "comment vms storage delete allow-move", pools::change),
    route!(DELETE "/pools/{poolid}", "", pools::remove),
    route!(GET "/storage", "type", storage::list_configs),
    route!(GET "/storage/{storage}", "", storage::list_configs),
    route!(GET "/nodes", "", cluster::list_nodes),
    route!(GET "N/version", "", cluster::version),
    route!(GET "N/network", "type", cluster::list_interfaces),
    route!(GET "N/subscription", "", cluster::subscription),
    route!(GET "N/replication", "guest", cluster::empty_list),
    route!(GET "N/replication/{id}/status", "", cluster::no_such_resource),
    route!(GET "N/tasks", "start limit vmid typefilter userfilter since until errors source", tasks::list_tasks),
    route!(GET "N/tasks/{upid}/status", "", tasks::task_status),
    route!(GET "N/tasks/{upid}/log", "start limit", tasks::task_log),
    route!(GET "N/storage", "storage content enabled format", storage::list_of_node),
    route!(GET "S/status", "", storage::status),
    route!(GET "S/content", "content vmid", storage::list_content),
    route!(GET "S/content/{volume}", "", storage::show_volume),
    route!(DELETE "S/content/{volume}", "delay", storage::remove_volume),
    Route { method: "POST", pattern: "S/upload", parameters: "content filename checksum checksum-algorithm", handler: Handler::Upload },
    route!(POST "S/download-url", "content filename url checksum checksum-algorithm compression verify-certificates", storage::download),
    route!(POST "N/vzdump", copies::BACKUP_PARAMETERS, copies::back_up),
    route!(GET "N/{type}", "full", status::list),
    route!(POST "N/{type}", OPTIONS, creation::create),
    route!(DELETE "G", "purge destroy-unreferenced-disks force", creation::remove),
    route!(POST "G/clone", "newid name hostname description pool target storage full format bwlimit snapname", creation::clone),
    route!(POST "G/template", "", config::make_template),
    route!(GET "G/config", "current", config::show),
    route!(PUT "G/config", OPTIONS, config::change_and_wait),
    route!(POST "Q/config", OPTIONS, config::change),
    route!(GET "G/pending", "", config::show_pending),
    route!(PUT "Q/cloudinit", "", config::regenerate_cloud_init),
    route!(PUT "G/resize", "disk size digest", disks::resize),
    route!(POST "Q/move_disk", "disk storage delete format bwlimit digest", disks::move_disk),
    route!(PUT "Q/unlink", "idlist force", disks::unlink),
    route!(GET "G/status/current", "", status::show),
    route!(POST "G/status/start", "timeout skiplock", power::start),
    route!(POST "G/status/stop", "timeout skiplock keepActive overrule-shutdown", power::stop),
    route!(POST "G/status/shutdown", "timeout skiplock keepActive forceStop", power::shut_down),
    route!(POST "G/status/reboot", "timeout", power::reboot),
    route!(POST "Q/status/reset", "skiplock", power::reset),
    route!(POST "G/status/suspend", "skiplock todisk", power::suspend),
    route!(POST "G/status/resume", "skiplock nocheck", power::resume),
    route!(GET "G/snapshot", "", snapshots::list),
    route!(POST "G/snapshot", "snapname description vmstate", snapshots::create),
    route!(POST "G/snapshot/{snapname}/rollback", "start", snapshots::roll_back),
    route!(DELETE "G/snapshot/{snapname}", "force", snapshots::remove),
    route!(POST "G/migrate", "target targetstorage target-storage bwlimit online restart timeout force with-local-disks with-conntrack-state migration_type", copies::migrate),
    route!(GET "Q/agent/network-get-interfaces", "", status::list_vm_interfaces),
    route!(POST "Q/agent/ping", "", status::ping_agent),
    route!(GET "C/interfaces", "", status::list_container_interfaces),
];

/// Returns the route of a request, and the parameters in its path.
pub(crate) fn find_route(method: &Method, path: &str) -> Option<(&'static Route, Params)> {
    let segments =
        Vec::from_iter(path.split('/').filter(|segment| !segment.is_empty()).map(decode_percent));
    let mut routes = ROUTES.iter().filter(|route| route.method == method);
    routes.find_map(|route| Some((route, route.read_path(&segments)?)))
}

impl Route {
    fn parts(&self) -> impl Iterator<Item = &'static str> {
        let prefix = PREFIXES
            .iter()
            .find_map(|(letter, start)| Some([*start, self.pattern.strip_prefix(*letter)?]));
        let halves = prefix.unwrap_or(["", self.pattern]);
        halves.into_iter().flat_map(|half| half.split('/')).filter(|part| !part.is_empty())
    }

    fn read_path(&self, mut segments: &[String]) -> Option<Params> {
        let mut found = Vec::new();
        for part in self.parts() {
            // A volume has slashes.
            let (taken, rest) = segments.split_at_checked(if part == "{volume}" {
                segments.len().max(1)
            } else {
                1
            })?;
            segments = rest;
            let is_type = ["qemu", "lxc"].contains(&taken[0].as_str());
            match part.strip_prefix('{').and_then(|name| name.strip_suffix('}')) {
                Some("type") if !is_type => return None,
                None if part != taken[0] => return None,
                // The braces keep it apart from the parameter `type`.
                Some("type") | None if is_type => found.push(("{type}", taken)),
                Some(name) => found.push((name, taken)),
                None => {}
            }
        }
        let params = found.into_iter().map(|(name, taken)| (name.to_owned(), taken.join("/")));
        segments.is_empty().then(|| Params(params.collect()))
    }

    /// Joins the parameters of the path and the others, and refuses those that the route does not take.
    pub(crate) fn combine(&self, mut of_path: Params, others: Params) -> Result<Params> {
        for (name, value) in others.0 {
            let is_taken = self.parameters.split_whitespace().any(|known| known == name)
                || (self.parameters == OPTIONS && !name.starts_with('{'));
            match of_path.0.get(&name) {
                Some(same) if *same == value => {}
                Some(_) => return Err(Error::at(&name, "it differs from the path")),
                None if is_taken => drop(of_path.0.insert(name, value)),
                None => return Err(Error::unsupported(&name)),
            }
        }
        Ok(of_path)
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    #[test]
    fn guide_has_the_table_of_routes() {
        const HEADER: &str = "| route | parameters |\n| --- | --- |\n";
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../guide/proxmox-api.md");
        let page = std::fs::read_to_string(path).unwrap();
        let mut expected = format!("{}{HEADER}", page.split_once(HEADER).unwrap().0);
        for Route { method, pattern, parameters, .. } in ROUTES {
            let names = Vec::from_iter(parameters.split_whitespace()).join(", ");
            let names = if *parameters == OPTIONS { "the guest's options" } else { &names };
            writeln!(expected, "| `{method} {pattern}` | {names} |").unwrap();
        }
        if std::env::var_os("PEERAGE_WRITE_GUIDE").is_some() {
            return std::fs::write(path, expected).unwrap();
        }
        assert!(
            page == expected,
            "the table is outdated: run this test with PEERAGE_WRITE_GUIDE=1"
        );
    }

    #[test]
    fn path_is_read_as_clients_write_it() {
        let read =
            |path| find_route(&Method::GET, path).map(|(route, params)| (route.pattern, params.0));
        let (_, params) = read("//nodes/a/storage/local/content/local:iso/a%2Bb.iso/").unwrap();
        assert_eq!(params["volume"], "local:iso/a+b.iso");
        let (pattern, params) = read("/nodes/qemu/lxc/100/interfaces").unwrap();
        assert_eq!(
            (pattern, &*params["node"], &*params["{type}"]),
            ("C/interfaces", "qemu", "lxc")
        );
        assert_eq!(read("/nodes/a/qemu/100/interfaces"), None);
        assert_eq!(read("/nodes/a/openvz"), None);
    }
}
