//! The Content page in Chromium, behind nginx with the guide's configuration.

use std::fs;

use peerage_guide::Topic;
use peerage_tests::acme::{Nginx, private_host, temp_dir_with};
use peerage_tests::programs::browser::DisplayMode;
use peerage_tests::programs::servers::{Protocol, RecordingServer};
use peerage_tests::{Browser, require_programs};
use serde_json::json;

use super::isolated_site;
use crate::images::downloads::{LOCAL, response};
use crate::images::{ImageSite, MIB, raw_disk, sha256};

fn cancel_upload(browser: &Browser, site: &ImageSite) {
    fs::write(site.path("slow.raw"), raw_disk(4 * MIB)).unwrap();
    // The file's second half is never read, so the upload cannot end before the click.
    browser.run_script(
        "File.prototype.slice = function (start, end) { return start < this.size / 2 \
         ? Blob.prototype.slice.call(this, start, end) : { arrayBuffer: () => new Promise(() => {}) }; };",
    );
    browser.type_into("#upload-file", site.path("slow.raw").to_str().unwrap());
    browser.click("#upload-start");
    browser.wait_for_text("#upload-status", "50%");
    browser.save_screenshot("content-uploading");
    browser.click("#upload-cancel");
    browser.wait_for_text("#upload-status", "cancelled");
    site.wait_until_empty();
    browser.assert_no_errors();
    browser.open_page("/storage/store/content");
}

fn upload(browser: &Browser, site: &ImageSite) {
    let disk = raw_disk(5 * MIB + 512);
    fs::write(site.path("my disk.raw"), &disk).unwrap();
    browser.type_into("#upload-file", site.path("my disk.raw").to_str().unwrap());
    browser.fill_input("#upload-sha256", "abc");
    browser.click("#upload-start");
    browser.wait_for_text("#upload-error", "hexadecimal digits");
    browser.fill_input("#upload-name", "disk.raw");
    browser.fill_input("#upload-sha256", &sha256(&disk));
    browser.click("#upload-start");
    browser.wait_for_text("#image-task", "on pve-2 only");
    browser.wait_for_text("#images", "SHA-256");
    browser.click("[data-key='disk.raw'] summary");
    browser.wait_for_text("#images", &sha256(&disk));
    site.assert_stored("disk.raw", disk.as_bytes());
}

fn download(browser: &Browser, site: &ImageSite) {
    let server = RecordingServer::start(Protocol::Http);
    server.reply_once("GET /disk.raw ", &response(MIB, &raw_disk(MIB)));
    site.allow(LOCAL);
    browser.fill_input("#download-url", &format!("http://127.0.0.1:{}/disk.raw", server.port));
    browser.click("#download button");
    browser.wait_for_text("#download .notice", "already");
    browser.fill_input("#download-name", "cloud.img");
    browser.click("#download button");
    browser.wait_for_text("#images", "cloud.img");
    browser.wait_for_text("#image-task", "on pve-2 only");

    site.run(&format!("settings set images mirror=http://127.0.0.1:{}", server.port))
        .assert_exit(0);
    site.fleet.wait_converged();
    server.reply_once("SHA512SUMS ", "HTTP/1.1 404 Not Found\r\n\r\n");
    browser.click("#catalog button");
    browser.wait_for_text("#image-task", "trixie/latest/SHA512SUMS");
}

/// This role may not read the settings, and so lacks the usual Storage page.
fn open_as_vm_administrator(browser: &Browser, site: &ImageSite) {
    let password = "violet tram under cheese";
    site.run("user add ada").assert_exit(0);
    site.fleet[0]
        .run_cli_with_stdin(&["user", "passwd", "ada", "--password-stdin"], password)
        .assert_exit(0);
    site.run("grant add --to user:ada --role VmAdministrator --path /").assert_exit(0);
    site.fleet.wait_converged();
    browser.switch_user("ada", password);
    browser.click("nav a[href='/storage/content']");
    browser.click("#image-storages a");
}

mod long {
    use super::*;

    #[test]
    fn content_page_uploads_downloads_and_removes_behind_nginx() {
        require_programs(&["nginx"]);
        let Some(network) = private_host() else { return };
        let site = isolated_site(&network);
        let key = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let folder = temp_dir_with(&[
            ("fullchain.pem", &key.cert.pem()),
            ("privkey.pem", &key.signing_key.serialize_pem()),
        ]);
        let snippet =
            Topic::named("proxies").unwrap().text.split_once("```nginx\nserver {").unwrap().1;
        let server = snippet.split_once("}\n```").unwrap().0;
        let _nginx = Nginx::start(
            &network,
            443,
            &server.replace("/etc/ssl/dc", folder.path().to_str().unwrap()),
        );
        let link = site.run("ui --json").json();
        let (_, secret) = link["url"].as_str().unwrap().split_once('#').unwrap();
        network.run_inside(|| {
            let mut browser = Browser::start();
            browser
                .sign_in_with_link(&json!({"url": format!("https://127.0.0.1/sign-in#{secret}")}));
            browser.open_page("/storage");
            browser.click("a[href='/storage/store/content']");
            browser.wait_for_text("#images", "no images yet");
            cancel_upload(&browser, &site);
            upload(&browser, &site);
            download(&browser, &site);
            // Chromium logs the status of the refused download.
            assert_eq!(browser.console_errors().len(), 1);
            assert_eq!(browser.accessibility_violations(), [""; 0]);
            browser.save_screenshot("content");
            browser.set_display_mode(DisplayMode::Phone);
            browser.open_page("/storage/store/content");
            browser.save_screenshot("content-phone");

            browser.set_display_mode(DisplayMode::Plain);
            open_as_vm_administrator(&browser, &site);
            browser.click("[data-key='disk.raw'] a[href*='/remove']");
            browser.click("#remove-image button");
            browser.wait_for_text("#image-task", "store/disk.raw from the node pve-2");
            assert!(!site.path("store/import/disk.raw").exists());
        });
    }
}
