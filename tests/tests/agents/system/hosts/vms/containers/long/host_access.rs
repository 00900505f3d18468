//! What a container may have of its host, and who may give it that.

use peerage_tests::hosts::Host;

use super::super::site::{Engine, TINY, container_site, engine, inside, instance};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

const AS_USER: &str = "runuser -u nobody -- peerage guest";

with_each_engine!(
    directories_and_nesting_are_only_as_root_lists_them,
    privileges_are_those_of_vms,
    device_is_only_as_root_names_it
);

fn allow_media_and_nesting(host: &Host) {
    run(
        host,
        r#"mkdir -p /home/media/films; echo film >/home/media/films/a; ln -s /etc /home/media/link
        sed -i 's,^directories = .*,directories = ["/home/media"],; s/^nesting = .*/nesting = true/' \
            /etc/peerage/helper.toml"#,
    );
}

fn directories_and_nesting_are_only_as_root_lists_them(kind: Engine) {
    let Some(site) = container_site(kind, 2) else { return };
    let first = &site[0];
    run(first, &format!("peerage guest create pve-1/a {TINY} --ip 10.7.0.5/24 --start"));
    let name = instance(first, "a");
    // The project refuses these to the engine's own client too.
    for arguments in [
        format!("config device add {name} etc disk source=/etc path=/host"),
        format!("config set {name} security.nesting=true"),
        format!("config set {name} raw.lxc=lxc.apparmor.profile=unconfined"),
    ] {
        refuses(first, &engine(&arguments), "peerage");
    }

    allow_media_and_nesting(first);
    let add = "peerage guest set a --add-mount";
    refuses(first, &format!("{add} /home/media2:/media"), "does not allow containers to see");
    refuses(first, &format!("{add} /home/media/link:/media"), "has no directory");
    run(
        first,
        &format!("{add} /home/media/films:/media:ro --nesting true; peerage guest restart a"),
    );
    assert_eq!(run(first, &inside("a", "cat /media/a")), "film");
    refuses(first, &inside("a", "touch /media/b"), "ead-only");

    prints(first, "peerage guest backup a --storage san", "leaves out /media");
    prints(first, "peerage guest backup list", "without /media");
    refuses(first, "peerage guest migrate a pve-2", "does not allow nesting");
    let restored = run(first, "peerage guest restore san/a pve-2/b --net none --start");
    assert!(restored.contains("nesting is turned off") && restored.contains("is left out"));
    refuses(first, &inside("b", "cat /media/a"), "No such file");

    // The host's files outlive each operation on the container.
    allow_media_and_nesting(&site[1]);
    run(first, "peerage guest snapshot add a one; peerage guest snapshot rollback a one --yes");
    prints(first, "peerage guest migrate a pve-2", "do not move");
    run(first, "peerage guest kill a; peerage guest remove a --yes");
    site.for_each_parallel(|host| assert_eq!(run(host, "cat /home/media/films/a"), "film"));
}

fn privileges_are_those_of_vms(kind: Engine) {
    let Some(site) = container_site(kind, 2) else { return };
    let host = &site[0];
    allow_media_and_nesting(host);
    let grant = |privileges: &str, path: &str| {
        let role = privileges.replace(['.', ' '], "-");
        run(host, &format!("peerage role add {role} {privileges} || true"));
        run(host, &format!("peerage grant add --to local:others --role {role} {path}"));
    };
    let create = format!("{AS_USER} create pve-1/a {TINY} --ip 10.7.0.5/24");
    run(host, "peerage pool add team");
    refuses(host, &create, "guest.");
    grant("guest.audit guest.create guest.modify guest.power", "/pools/team");
    refuses(host, &create, "settings.use");
    grant("settings.use", "/settings");
    refuses(host, &format!("{create} --mount /home/media:/media"), "guest.passthrough");
    prints(host, &format!("{create} --start"), "joins the pool team");
    refuses(host, &format!("{AS_USER} set a --add-mount /home/media:/media"), "guest.passthrough");
    refuses(host, &format!("{AS_USER} exec a -- true"), "guest.console");

    // Its pool and its own grants follow it, and end with it.
    let uuid = instance(host, "a").replace("ct-", "");
    grant("guest.console", &format!("/nodes/pve-1/guests/incus/{uuid}"));
    run(host, "peerage guest migrate a pve-2");
    wait_for(host, &format!("{AS_USER} exec -n pve-2/a -- hostname"), "a");
    run(host, &format!("{AS_USER} kill pve-2/a; {AS_USER} remove pve-2/a --yes"));
    wait_for(host, &format!("peerage grant list | grep {uuid} || echo none"), "none");

    // Root's other containers get none of the new operations.
    let own = engine("init --empty own --storage $pool").replace("--project peerage", "");
    run(host, &format!("pool=$({} | head -1 | cut -d, -f1); {own}", engine("storage list -f csv")));
    wait_for(host, "peerage guest list", "own");
    refuses(host, "peerage guest remove pve-1/own --yes", "only for");
    refuses(host, "peerage guest start pve-1/own", "helper allow guests");
}

fn device_is_only_as_root_names_it(kind: Engine) {
    let Some(site) = container_site(kind, 1) else { return };
    let host = &site[0];
    let read = |guest: &str| inside(guest, "head -c 3 /dev/dri/renderD200 | wc -c");
    run(host, &format!("peerage guest create pve-1/a {TINY} --ip 10.7.0.5/24 --start"));
    let by_hand = format!("config device add {} x unix-char source=/dev/zero", instance(host, "a"));
    refuses(host, &engine(&by_hand), "forbidden");
    refuses(host, "peerage guest set a --add-device gpu", "no device named gpu");
    refuses(host, "peerage device add gpu /dev/dri/renderD200", "no character device");

    run(
        host,
        "mkdir -p /dev/dri; ln -s /dev/zero /dev/dri/renderD200
        peerage device add gpu /dev/dri/renderD200; peerage device add tun /dev/net/tun
        peerage guest set a --add-device gpu --add-device tun",
    );
    assert_eq!(run(host, &read("a")), "3");
    prints(host, "peerage device list", "/dev/dri/renderD200");
    run(
        host,
        "peerage guest snapshot add a one; peerage guest snapshot rollback a one --yes
        peerage guest clone a b --start",
    );
    for guest in ["a", "b"] {
        assert_eq!(run(host, &read(guest)), "3");
        run(host, &inside(guest, "test -c /dev/net/tun"));
    }

    // The snapshot still has the device in the engine.
    run(host, "peerage device remove gpu; peerage device remove tun");
    run(host, &inside("a", "test ! -e /dev/dri/renderD200"));
    prints(host, "peerage guest hardware b", "runs without the device gpu");
    prints(host, "peerage guest snapshot rollback a one --yes; peerage guest hardware a", "disk0");
    run(host, &inside("a", "test ! -e /dev/dri/renderD200"));
    run(host, "peerage guest set b --remove-device gpu,tun; peerage guest set a --cores 1");
}
