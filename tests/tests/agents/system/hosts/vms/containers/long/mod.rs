//! The tests of containers with a real distribution, with many faults, or with both engines.

/// Declares a test with LXD and one with Incus for each of these functions.
macro_rules! with_each_engine {
    ($($test:ident),+) => {
        mod lxd {
            $(#[test] fn $test() { super::$test(super::Engine::Lxd) })+
        }
        mod incus {
            $(#[test] fn $test() { super::$test(super::Engine::Incus) })+
        }
    };
}

mod crashes;
mod disks;
mod firewall_import;
mod firewall_pages;
mod full_storage;
mod health;
mod host_access;
mod image_file;
mod images;
mod in_doubt;
mod operations;
mod pages;
mod replication;
mod stale;
mod story;

use peerage_tests::hosts::{Host, Site};

use super::site::wait_until_applied;
use crate::system::hosts::vms::site::run;

/// Gives a container's /srv each kind of file and of metadata.
const MAKE_FILES: &str =
    "cd /srv; echo data >file; chown 1000:33 file; ln file hard; ln -s file soft
    setfacl -m u:1001:rw,u:1002:r,g:44:r,g:45:rw file; setfattr -n user.note -v 0x0a00ff file
    chmod u+s file; mkdir dir; setfacl -d -m u:1001:rwx dir; mkfifo fifo; truncate -s 1G sparse
    cp /bin/true program; setcap cap_net_raw+ep program";

const DESCRIBE_FILES: &str = "cd /srv; stat -c \"%N %F %a %u %g %h %s\" * / /etc/shadow; cat hard
    getfacl -n file dir; getfattr -e hex -d file; getcap program; test $(stat -c %b sparse) -lt 99";

/// Stores a root from mmdebstrap on `local`. That of Debian 12 has ifupdown, and that of Debian 13
/// systemd-networkd.
fn add_debian(host: &Host, release: u32) {
    let roots = std::env::var("PEERAGE_CONTAINER_ROOTS").expect("`tests/run --long` sets it");
    let name = format!("debian-{release}.tar.zst");
    std::fs::copy(format!("{roots}/{name}"), host.path(&format!("/srv/{name}"))).unwrap();
    run(host, &format!("peerage image add local /srv/{name}"));
}

/// Adds the vnet `nat`, on which each host has the address 10.50.0.1 and a DHCP server.
fn add_nat_network(site: &Site) {
    run(
        &site[0],
        r#"peerage network add natzone type=simple dhcp=true
        peerage network add nat type=vnet zone=natzone
        peerage network add nat4 type=subnet vnet=nat cidr=10.50.0.0/24 gateway=10.50.0.1 \
            'dhcp-range=[{"start": "10.50.0.100", "end": "10.50.0.200"}]'"#,
    );
    wait_until_applied(site, "network/nat4");
}
mod upgrade;
