//! One container through each operation.

use super::site::{Engine, TINY, container_site, engine, inside, instance, wait_until_settled};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

#[test]
fn container_is_created_changed_backed_up_migrated_and_removed() {
    let Some(site) = container_site(Engine::Lxd, 2) else { return };
    let first = &site[0];
    let second = &site[1];
    let create = format!("peerage guest create pve-1/dns {TINY} --ip 10.7.0.5/24 --start");
    refuses(second, &format!("{create} --nesting"), "does not allow nesting");
    refuses(
        second,
        &format!("{create} --mount /etc:/host"),
        "does not allow containers to see /etc",
    );
    prints(second, &create, "does not enforce the size");
    wait_for(second, "peerage guest list", "10.7.0.5");
    assert_eq!(run(second, &inside("dns", "echo one >/srv/data; hostname")), "dns");
    assert!(!run(second, &inside("dns", "cat /proc/self/uid_map")).contains("4294967295"));
    let privileged = format!("config set {} security.privileged=true", instance(first, "dns"));
    refuses(first, &engine(&privileged), "forbidden");

    run(second, "peerage guest snapshot add dns one; peerage guest backup dns --storage san");
    run(second, &inside("dns", "echo two >/srv/data"));
    run(second, "peerage guest set dns --memory 128M --name web; peerage guest migrate web pve-2");
    assert_eq!(run(first, &inside("pve-2/web", "cat /srv/data")), "two");
    run(first, "peerage guest snapshot rollback web one --yes");
    assert_eq!(run(first, &inside("web", "cat /srv/data")), "one");
    run(first, "peerage guest restore san/dns pve-1/old --net none --start");
    assert_eq!(run(first, &inside("old", "cat /srv/data")), "one");

    refuses(first, "peerage guest remove web --yes", "is running");
    run(
        first,
        "for name in web old; do peerage guest kill $name; peerage guest remove $name --yes; done",
    );
    assert_eq!([wait_until_settled(first), wait_until_settled(second)], [0, 0]);

    // This comes last, because the worker that reads the files stays for some minutes.
    prints(second, "peerage guest backup files san/dns /srv", "data");
    assert_eq!(run(second, "peerage guest backup files san/dns /srv/data --get --output -"), "one");
}
