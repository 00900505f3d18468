//! Checks the pages' accessibility, layout, escaping and translation.

use peerage_tests::programs::browser::{DisplayMode, screenshot_dir};
use peerage_tests::{Browser, Fleet};

use super::populated_cluster;

/// Names and paths of a member's web UI pages. The second tier checks the first six.
const PAGES: &[(&str, &str)] = &[
    ("summary", "/"),
    ("add-storage", "/add/storage?type=nfs"),
    ("cluster", "/cluster"),
    ("node", "/nodes/pve-2"),
    ("network", "/network?open=network/dmz"),
    ("permissions", "/permissions?user=ada&right=settings.modify&path=/settings/storages"),
    ("storage", "/storage?open=storage/nas2"),
    ("tasks", "/tasks"),
    ("updates", "/updates"),
    ("backup", "/backup"),
    ("backup-job", "/backup/job"),
    ("backup-schedule", "/backup-schedule"),
    ("replication", "/replication"),
    ("replication-job", "/replication/job"),
    ("affinity", "/affinity"),
    ("affinity-rule", "/affinity/rule"),
    ("node-logs", "/nodes/pve-2/logs"),
    ("node-disks", "/nodes/pve-2/disks"),
    ("node-devices", "/nodes/pve-2/devices"),
    ("node-network", "/nodes/pve-2/network"),
    ("node-guests", "/nodes/pve-2/guests"),
    ("options", "/options"),
    ("edit-options", "/settings/options?field=tag-style"),
    ("notifications", "/notifications"),
    ("files", "/files"),
    ("add-administrator", "/add-administrator"),
    ("add-account", "/acme/add-account"),
    ("document", "/settings/storages/nas1"),
    ("conflicts", "/conflicts"),
    ("settings", "/settings"),
    ("history", "/history/storages/nas1"),
    ("apply-status", "/apply-status/storages/nas1"),
    ("import", "/import"),
    ("earlier", "/earlier"),
    ("checks", "/checks"),
    ("reachability", "/reachability"),
    ("events", "/events"),
    ("doctor", "/doctor"),
    ("find", "/find?q=nas"),
    ("join-information", "/join-information"),
    ("account", "/account"),
    ("rename", "/nodes/pve-2/rename"),
    ("remove", "/remove?node=pve-2"),
    ("leave", "/leave"),
    ("remove-document", "/remove-document/storages/nas1"),
    ("user", "/users/ada"),
    ("group", "/groups/ops"),
    ("role", "/roles/Operator"),
    ("end-grant", "/permissions/end/default:root"),
    ("certs", "/certs"),
    ("cert", "/certs/db"),
    ("add-cert", "/edit-cert"),
    ("revoke-cert", "/certs/db/revoke"),
    ("acme-accounts", "/acme/accounts"),
    ("acme-plugins", "/acme/plugins"),
    ("add-plugin", "/acme/edit-plugin?type=rfc2136"),
    ("ca", "/ca"),
    ("guide", "/guide"),
    ("guide-topic", "/guide/first-steps"),
    ("for-programs", "/api"),
];

#[test]
fn main_pages_are_accessible() {
    check_pages(&PAGES[..2], &PAGES[..1]);
}

/// Checks the accessibility and the translation of `pages`, and `in_all_modes` in each display mode.
fn check_pages(pages: &[(&str, &str)], in_all_modes: &[(&str, &str)]) {
    let fleet = populated_cluster();
    for words in [
        "ca init",
        "cert add db db.internal --ca internal shape=shared folder=/etc/ssl/db --detach",
        "acme plugin add http standalone",
        "settings set storage/nas2 type=nfs server=192.0.2.9 export=/vm content=iso,images",
        "settings set network/campus type=vxlan",
        "settings set network/dmz type=vnet zone=campus tag=25",
        "settings set network/dmz-v4 type=subnet vnet=dmz cidr=10.20.0.0/24 gateway=10.20.0.1",
        "settings set notify/mail type=sendmail mailto=ops@example.org",
    ] {
        fleet[0].run_cli(&words.split(' ').collect::<Vec<_>>()).assert_exit(0);
    }
    let browser = Browser::start_signed_in(&fleet[0]);
    let mut faults = Vec::new();
    for mode in DisplayMode::ALL {
        browser.set_display_mode(mode);
        let pages = if mode == DisplayMode::Plain { pages } else { in_all_modes };
        for (name, path) in pages {
            browser.open_page(path);
            browser.save_screenshot(&format!("{name}-{}", mode.as_str()));
            let found = page_problems(&browser, mode).into_iter();
            faults.extend(found.map(|fault| format!("{name}, {}: {fault}", mode.as_str())));
        }
    }
    browser.set_display_mode(DisplayMode::Chinese);
    for (name, path) in pages.iter().filter(|(name, _)| !["guide", "for-programs"].contains(name)) {
        browser.open_page(path);
        faults.extend(english_prose(&browser).into_iter().map(|text| format!("{name}: {text}")));
    }
    assert!(faults.is_empty(), "{faults:#?}");
    assert!(screenshot_dir().join("summary-dark.png").exists());
}

/// Returns the texts of the page that have three English words in a row, outside of commands and of
/// parts that are marked as English.
fn english_prose(browser: &Browser) -> Vec<String> {
    let texts = browser.run_script(
        "const elements = [...document.querySelectorAll('body *')]
            .filter((it) => !it.closest('code, textarea, [lang=en]:not([data-untranslated])'));
         return elements
            .flatMap((it) => [...it.childNodes].map((node) => node.nodeValue).concat(it.title, it.placeholder, it.ariaLabel))
            .filter((text) => /[A-Za-z]{2,} [a-z]{2,} [a-z]{2,}/.test(text ?? '') && !text.includes('onerror'))",
    );
    serde_json::from_value(texts).unwrap()
}

/// Returns the XSS, layout and accessibility problems of the current page in the given display
/// mode.
pub(super) fn page_problems(browser: &Browser, mode: DisplayMode) -> Vec<String> {
    let mut faults = Vec::new();
    if browser.run_script("return document.title") == "owned" {
        faults.push("a name was taken for a script".to_owned());
    }
    let widths = browser.run_script(
        "const root = document.documentElement; return root.scrollWidth - root.clientWidth",
    );
    if widths.as_i64() > Some(0) {
        faults.push(format!("it scrolls sideways by {widths} pixels"));
    }
    let clipped = browser.run_script(
        "return [...document.querySelectorAll('main .panel')].filter((it) => it.scrollWidth > it.clientWidth + 1).map((it) => [...it.querySelectorAll('*')].findLast((part) => part.getBoundingClientRect().right > it.getBoundingClientRect().right)?.outerHTML.slice(0, 150) ?? it.id).join()",
    );
    if clipped != "" {
        faults.push(format!("panels cut off their content: {clipped}"));
    }
    // Skip the remaining checks when JavaScript is disabled, because they run scripts in the page.
    if mode != DisplayMode::NoScript {
        faults
            .extend(Some(undersized_click_targets(browser)).filter(|targets| !targets.is_empty()));
        faults.extend(browser.accessibility_violations());
    }
    faults
}

/// Returns the click targets smaller than 24 pixels (WCAG 2.2, success criterion 2.5.8), except
/// inline links.
fn undersized_click_targets(browser: &Browser) -> String {
    let found = browser.run_script(
        "return [...document.querySelectorAll('button, summary, select, input:not([type=hidden])')]
            .filter((target) => target.checkVisibility() && !target.closest('label'))
            .filter((target) => target.type !== 'checkbox' && target.type !== 'radio')
            .filter((target) => {
                const { width, height } = target.getBoundingClientRect();
                return width > 1 && (width < 24 || height < 24);
            })
            .map((target) => target.outerHTML.slice(0, 120)).join('; ')",
    );
    found.as_str().unwrap_or_default().to_owned()
}

mod long {
    use super::*;

    #[test]
    fn pages_are_accessible_in_every_display_mode() {
        check_pages(PAGES, PAGES);
    }

    /// These pages have long lines of code, and wide tables.
    #[test]
    fn guide_and_api_reference_are_accessible_on_a_phone() {
        let fleet = Fleet::create(1);
        let browser = Browser::start_signed_in(&fleet[0]);
        browser.set_display_mode(DisplayMode::Phone);
        let mut faults = Vec::new();
        for path in ["/guide/first-steps", "/guide/realms", "/api"] {
            browser.open_page(path);
            let problems = page_problems(&browser, DisplayMode::Phone);
            faults.extend(problems.iter().map(|problem| format!("{path}: {problem}")));
        }
        assert!(faults.is_empty(), "{faults:#?}");
    }
}
