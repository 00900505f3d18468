//! An import in Chromium.

use peerage_tests::programs::browser::DisplayMode;
use peerage_tests::wait::LATER;

use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::backup_site::{add_storage, backup_site};
use crate::system::hosts::vms::import_site::{UUID, compare_and_remove, write_vma};
use crate::system::hosts::vms::site::{run, wait_for};

#[test]
fn archive_is_uploaded_imported_and_removed_by_clicking() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    write_vma(
        host,
        "args: <i>x</i>\nusb0: host=1-2\nnet0: virtio=BC:24:11:00:01:00,bridge=vmbr0,trunks=2",
    );
    add_storage(&site, "vault", "true");
    run(
        host,
        "mkdir -p /mnt/vault/dump; cp /srv/web.vma /mnt/vault/dump/vzdump-qemu-100-2027_01_31-02_00_00.vma",
    );

    in_browser(host, |browser| {
        browser.open_page("/storage/vault/content");
        browser.wait_for_text("#archives", "vzdump-qemu-100");
        browser.open_page("/guests");
        browser.click("#import-vm");
        browser.wait_for_text("#archives", "vzdump-qemu-100");
        browser.click("#archive-storages [href*=nas1]");
        browser.type_into("#upload-file", host.path("/srv/web.vma").to_str().unwrap());
        browser.click("#upload-start");
        browser.wait_for_text_within(LATER, "#archives", "web.vma");

        for mode in [DisplayMode::Phone, DisplayMode::Chinese, DisplayMode::Plain] {
            let inspect =
                |page: &str| browser.inspect_page(&format!("import-{page}-{}", mode.as_str()));
            browser.set_display_mode(mode);
            browser.open_page("/storage/nas1/archives");
            inspect("archives");
            browser.open_page("/storage/nas1/content");
            browser.click("#archives a");
            browser.wait_for_text("main", "<i>x</i>");
            browser.click("#vm-net0 [value=backend]");
            browser.click("#import button");
            browser.wait_for_text_within(LATER, "#help-drop", "--drop args");
            inspect("form");
            browser.fill_input("#vm-drop", "args");
            browser.click("#import button");
            browser.wait_for_text_within(LATER, "#differences", "trunks=2");
            browser.wait_for_text("#plan", "bc:24:11:00:01:00");
            inspect("review");
        }
        browser.click("[name=consent]");
        browser.click("#differences .primary");
        wait_for(host, "peerage task list --status ok", "guest.import");
        browser.open_page(&format!("/guests/pve-1/libvirt/{UUID}/hardware"));
        browser.wait_for_text("#notes", "<b>shop</b>");
        browser.wait_for_text("main", "no-agent-channel");

        // An archive whose VM cannot be read at all still has a way out.
        write_vma(host, "cores: two");
        run(host, "peerage archive add san /srv/web.vma");
        browser.open_page("/storage/san/archives/web.vma/import");
        browser.fill_input("#drop", "cores");
        browser.click("#unreadable button");
        browser.wait_for_text("#import", "vmbr0");

        browser.open_page("/storage/nas1/archives");
        browser.click("#archives [href*=remove]");
        browser.click("#remove-archive button");
        wait_for(host, "peerage archive list nas1", "no archives");
    });
    compare_and_remove(host, "web");
}
