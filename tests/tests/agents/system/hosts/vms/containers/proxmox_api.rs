//! The Proxmox API, with its real clients, which the scripts in `tests/proxmox` drive.

use std::process::Command;

use peerage_tests::hosts::Site;
use peerage_tests::wait::{LATER, until};
use serde_json::Value;

use super::site::{Engine, container_site};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/proxmox");
const CLIENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/proxmox-clients/bin");

struct ApiSite {
    site: Site,
    token: String,
}

impl ApiSite {
    fn new() -> Option<Self> {
        let site = container_site(Engine::Lxd, 2)?;
        site.for_each_parallel(|host| {
            drop(run(host, "peerage helper allow vms --yes; virsh capabilities"))
        });
        std::fs::copy(format!("{SCRIPTS}/setup"), site[0].path("/srv/setup")).unwrap();
        let token =
            site[0].shell("/srv/setup 2>/srv/setup.log || cat /srv/setup.log").trim().to_owned();
        assert!(token.starts_with("ada@pve!tools="), "{token}");
        let mut api = Self { site, token };
        for host in [0, 1] {
            until(
                "the API is served",
                LATER,
                || api.get(host, "version"),
                |reply| reply.contains("9.0"),
            );
        }
        Some(api)
    }

    fn get(&mut self, host: usize, path: &str) -> String {
        let request = format!(
            "curl -sk --noproxy '*' -H 'Authorization: PVEAPIToken={}' 'https://127.0.0.1:8006/api2/json/{path}'; true",
            self.token
        );
        self.site.network().host(host).run_shell(&request).unwrap()
    }

    fn run_script(&mut self, name: &str) {
        let mut command = Command::new(format!("{CLIENTS}/python"));
        command.arg(format!("{SCRIPTS}/{name}")).env_clear().envs([
            ("PATH", format!("{CLIENTS}:/usr/bin:/bin").as_str()),
            ("LANG", "C.UTF-8"),
            ("PYTHONDONTWRITEBYTECODE", "1"),
            ("PVE_HOSTS", "10.77.0.1 10.77.0.2"),
            ("PVE_TOKEN", &self.token),
        ]);
        self.site.network().host(0).enter_on_spawn(&mut command);
        assert!(command.status().expect(".ci/install installs the clients").success(), "{name}");
    }
}

#[test]
fn proxmoxer_manages_guests_through_either_node() {
    let Some(mut api) = ApiSite::new() else { return };
    api.run_script("life_cycle.py");
}

mod long {
    use super::*;

    #[test]
    fn ansible_the_exporter_and_packer_work() {
        let Some(mut api) = ApiSite::new() else { return };
        api.run_script("tools.py");
    }

    #[test]
    fn requests_of_the_terraform_providers_are_answered() {
        let Some(mut api) = ApiSite::new() else { return };
        api.run_script("replay.py");
    }

    #[test]
    fn vmids_survive_a_partition_a_restore_and_a_dead_node() {
        const SMALL: &str = "--disk local:8M --memory 32M --net none";
        let Some(mut api) = ApiSite::new() else { return };
        api.site.network().partition(&[&[0], &[1]]);
        api.site.for_each_parallel(|host| {
            let name = host.name();
            run(host, &format!("peerage guest create {name}/named-{name} --vmid 500 {SMALL}"));
            run(host, &format!("peerage guest create {name}/any-{name} {SMALL}"));
        });
        api.site.network().heal();
        wait_for(&api.site[0], "peerage status", "have the same VMID 500");
        let config = api.get(0, "nodes/pve-1/qemu/500/config");
        assert!(config.contains("several guests have the VMID 500"), "{config}");

        let first = &api.site[0];
        refuses(
            first,
            "peerage guest set any-pve-1 --vmid 502",
            "only if another guest has it too",
        );
        wait_for(first, "peerage guest set named-pve-2 --vmid 501", "was changed");
        wait_for(first, "peerage status | grep -c VMID", "0");
        refuses(first, &format!("peerage guest create again --vmid 501 {SMALL}"), "already exists");
        run(
            first,
            "peerage guest backup named-pve-1 --storage local; peerage guest remove named-pve-1 --yes
            peerage guest restore local/named-pve-1",
        );
        prints(first, "peerage guest hardware named-pve-1 | tr -s ' '", "vmid 500");

        api.site[1].power_cut();
        wait_for(&api.site[0], "peerage node show pve-2", "down");
        let list: Value = serde_json::from_str(&api.get(0, "cluster/resources?type=vm")).unwrap();
        let guests = list["data"].as_array().unwrap();
        let vmids = std::collections::BTreeSet::from_iter(
            guests.iter().map(|guest| guest["vmid"].as_u64()),
        );
        assert_eq!(
            (vmids.len(), &guests[1]["vmid"], &guests[1]["status"]),
            (4, &501.into(), &"unknown".into())
        );
        for path in [
            "nodes/pve-2/qemu",
            "nodes/pve-2/qemu/501/config",
            "nodes/pve-2/qemu/501/status/current",
        ] {
            let reply = api.get(0, path);
            assert!(
                reply.contains(r#""data":null"#) && !reply.contains("does not exist"),
                "{reply}"
            );
        }

        let first = &api.site[0];
        run(first, "peerage settings set options proxmox_api_port=8007");
        wait_for(first, "ss -ltn | grep -c :8006", "0");
        run(first, "systemd-run --unit other busybox httpd -f -p 8006 -h /srv");
        wait_for(first, "ss -ltn", ":8006");
        run(first, "peerage settings set options proxmox_api_port=8006");
        wait_for(first, "peerage status", "another program is using the TCP port");
        run(first, "systemctl stop other");
        until(
            "the port is taken over",
            LATER,
            || api.get(0, "version"),
            |reply| reply.contains("9.0"),
        );
    }
}
