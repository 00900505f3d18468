//! Transfers in network namespaces, beside an older node, and with long waits.

mod browser;
mod formats;

use std::io::Write as _;
use std::sync::Arc;

use peerage_tests::acme::private_host;
use peerage_tests::netlab::{Families, Namespace};
use peerage_tests::programs::servers::{Protocol, RecordingServer};
use peerage_tests::{Agent, Fleet, Lab, Layout, ProcessOutput};
use serde_json::json;

use super::downloads::redirect;
use super::{ImageSite, MIB, raw_disk};

/// Builds a site on the usual ports of a namespace that has only a loopback interface.
fn isolated_site(network: &Arc<Namespace>) -> ImageSite {
    let agent = |n| {
        let agent = Agent::new(&format!("pve-{n}")).in_network(network);
        agent
            .args(&["--listen", &format!("127.0.0.{n}:4747")])
            .env("PEERAGE_WEB", &format!("127.0.0.{n}:4748"))
    };
    ImageSite::new(Fleet::create_from_agents(vec![agent(1), agent(2)]))
}

#[test]
fn upload_continues_when_the_mesh_moves_to_another_network() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(2).networks(2).families(Families::V4))
    else {
        return;
    };
    let (site, disk) = (ImageSite::new(Fleet::create_in_lab(&lab)), raw_disk(12 * MIB));
    let mut parts = disk.as_bytes().chunks(4 * MIB);
    let (mut child, _) = site.start_upload(parts.next().unwrap());
    // A part is more than all buffers hold, so some of it must cross the remaining network.
    for (network, part) in parts.enumerate() {
        lab.cut_link(1, network);
        child.stdin.as_mut().unwrap().write_all(part).unwrap();
        lab.restore_link(1, network);
    }
    ProcessOutput::from(child.wait_with_output().unwrap()).assert_exit(0);
    site.assert_stored("piped.raw", disk.as_bytes());
}

#[test]
fn redirect_to_loopback_is_refused() {
    let Some(network) = private_host() else { return };
    let site = isolated_site(&network);
    network.run_inside(|| {
        let [proxy, server] = [Protocol::Http; 2].map(RecordingServer::start);
        site.fleet[1].set_fields("options", json!({"http_proxy": format!("http://127.0.0.1:{}", proxy.port), "no_proxy": "127.0.0.1"}));
        proxy.reply_once("GET http://images.invalid/a.raw ", &redirect(&format!("http://127.0.0.1:{}/", server.port)));
        let output = site.run("image add store http://images.invalid/a.raw").assert_exit(4);
        output.assert_stderr_contains(&["redirects to", "local_downloads"]);
        assert!(server.received().is_empty());
    });
}

mod long {

    use super::*;
    use crate::images::downloads::start_stalling_download;
    use crate::images::output_without_eof;

    #[test]
    fn stalled_transfers_end_and_leave_nothing() {
        let site = ImageSite::new(Fleet::create(2));
        let (child, upload) = site.start_upload(raw_disk(MIB).as_bytes());
        let (_stream, download) = start_stalling_download(&site);
        for task in [upload, download] {
            assert!(site.wait_for_end(&task)["output"].to_string().contains("no data arrived"));
        }
        output_without_eof(child).assert_exit(1);
        site.wait_until_empty();
    }
}
