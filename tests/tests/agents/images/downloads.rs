//! Downloads from mock servers on the loopback interface.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};

use peerage_tests::programs::servers::{Protocol, RecordingServer};
use peerage_tests::wait::{SOON, eventually, until};
use peerage_tests::{Agent, Fleet};
use serde_json::json;

use super::{ImageSite, MIB, raw_disk, sha256, sha512};

pub(super) const LOCAL: &str = "local_downloads = true";

pub(super) fn response(length: usize, body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{body}")
}

pub(super) fn redirect(location: &str) -> String {
    format!("HTTP/1.1 302 Found\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n")
}

fn first_chunk(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n", body.len())
}

/// Starts a download whose server falls silent halfway. Returns its connection and the task.
pub(super) fn start_stalling_download(site: &ImageSite) -> (TcpStream, String) {
    site.allow(LOCAL);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let line = format!("image add store http://{}/a.raw --detach", listener.local_addr().unwrap());
    let task = site.run(&line).assert_exit(0).stdout.trim().to_owned();
    let (mut stream, _) = eventually("the node connects", SOON, || listener.accept());
    BufReader::new(&stream).lines().map(Result::unwrap).find(String::is_empty);
    stream.write_all(response(2 * MIB, &raw_disk(MIB)).as_bytes()).unwrap();
    let half = json!({"done": MIB, "total": 2 * MIB});
    until("half has arrived", SOON, || site.task(&task), |it| it["job"]["progress"] == half);
    (stream, task)
}

/// See dmacvicar/terraform-provider-libvirt#992: a redirect to a body without a length.
#[test]
fn download_follows_redirects_and_keeps_its_secrets() {
    let [origin, mirror] = [Protocol::Http, Protocol::Https].map(RecordingServer::start);
    let (agent, disk) = (Agent::new("pve-2"), raw_disk(MIB));
    let trusted = agent.temp_file_path("trusted.pem");
    let agents = vec![Agent::new("pve-1"), agent.env("SSL_CERT_FILE", trusted.to_str().unwrap())];
    let site = ImageSite::new(Fleet::create_from_agents(agents));
    site.allow(LOCAL);
    let download = || {
        origin.reply_once("GET /d/a.raw?key=hush1 ", &redirect("../moved"));
        origin.reply_once(
            "GET /moved ",
            &redirect(&format!("https://localhost:{}/hush2?hush3", mirror.port)),
        );
        site.run(&format!(
            "image add store http://hush4:hush5@127.0.0.1:{}/d/a.raw?key=hush1",
            origin.port
        ))
    };
    mirror.reply_once("GET /hush2?hush3 ", &(first_chunk(&disk) + "0\r\n\r\n"));

    download().assert_exit(1).assert_stderr_contains(&["not trusted"]);
    fs::write(trusted, &mirror.certificate).unwrap();
    download().assert_exit(0).assert_stderr_contains(&["/d/a.raw", &sha256(&disk)]);

    site.assert_stored("a.raw", disk.as_bytes());
    origin.wait_for(&["GET /moved ", "authorization: Basic aHVzaDQ6aHVzaDU="]);
    assert_eq!(mirror.count_occurrences("authorization"), 0);
    let tasks = site.run("task list --json").json();
    let tasks = tasks
        .as_array()
        .unwrap()
        .iter()
        .map(|it| site.task(it["id"].as_str().unwrap()).to_string());
    let logs = String::from_iter(tasks.chain(site.fleet.iter().map(Agent::log_tail)));
    assert!(logs.contains("/d/a.raw") && !logs.contains("hush"), "{logs}");
}

/// See OpenNebula/one#5336: a short download was reported as successful.
#[test]
fn failed_download_is_explained_and_leaves_nothing() {
    let (site, disk) = (ImageSite::new(Fleet::create(2)), raw_disk(MIB));
    let server = RecordingServer::start(Protocol::Http);
    site.allow(&format!("{LOCAL}\nmax_disk = '1G'"));
    let (line, unmarked) = (
        format!("image add store http://127.0.0.1:{}/a.img", server.port),
        format!("HTTP/1.0 200 OK\r\n\r\n{disk}"),
    );
    let page = format!("{:1024}", "<!DOCTYPE html><html>Sign in</html>");
    for (replies, text) in [
        (vec![response(2 * MIB, &disk)], "before the download was complete"),
        (vec![first_chunk(&disk)], "before the download was complete"),
        (vec![unmarked.clone()], "does not mark the end"),
        (vec![response(2048 * MIB, "")], "max_disk"),
        (vec![response(page.len(), &page)], "page"),
        (vec!["HTTP/1.1 404 Not Found\r\n\r\n".to_owned()], "404 Not Found"),
        (vec![redirect("/a.img"); 11], "more than 10 times"),
        (vec![redirect(&format!("ftp://127.0.0.1:{}/", server.port))], "https:// or http://"),
    ] {
        replies.iter().for_each(|reply| server.reply_once("GET /a.img ", reply));
        assert_ne!(site.run(&line).assert_stderr_contains(&[text]).code, 0);
    }
    let (_stream, task) = start_stalling_download(&site);
    site.run(&format!("task cancel {task}")).assert_exit(0);
    assert_eq!(site.wait_for_end(&task)["status"], "interrupted");
    site.wait_until_empty();

    server.reply_once("GET /a.img ", &unmarked);
    site.run(&format!("{line} --sha256 {}", sha256(&disk))).assert_exit(0);
}

#[test]
fn download_from_loopback_needs_roots_permission_with_or_without_a_proxy() {
    let (site, disk) = (ImageSite::new(Fleet::create(2)), raw_disk(MIB));
    let [server, proxy] = [Protocol::Http; 2].map(RecordingServer::start);
    let download =
        |host: &str| site.run(&format!("image add store http://{host}:{}/a.raw", server.port));
    let assert_refused = || {
        for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]", "0x7f.1"] {
            download(host).assert_exit(4).assert_stderr_contains(&["local_downloads"]);
        }
    };
    assert_refused();
    site.fleet[1]
        .set_fields("options", json!({"http_proxy": format!("http://127.0.0.1:{}", proxy.port)}));
    assert_refused();
    assert!(proxy.received().is_empty());

    site.allow(LOCAL);
    proxy.reply_once("GET http://127.0.0.1:", &response(MIB, &disk));
    download("127.0.0.1").assert_exit(0);
    assert!(server.received().is_empty());
}

#[test]
fn catalog_image_comes_from_the_mirror_and_is_replaced_only_if_it_has_changed() {
    let site = ImageSite::new(Fleet::create(2));
    let mirror = RecordingServer::start(Protocol::Http);
    site.allow(LOCAL);
    site.fleet[1]
        .set_fields("images", json!({"mirror": format!("http://127.0.0.1:{}/m/", mirror.port)}));
    let directory = "GET /m/cloud.debian.org/images/cloud/trixie/latest";
    let file = "debian-13-generic-amd64.qcow2";
    let publish_checksum = |disk: &str| {
        let sums = format!("{}  {file}.xz\n{}  {file}\n", sha512(""), sha512(disk));
        mirror.reply_once(&format!("{directory}/SHA512SUMS "), &response(sums.len(), &sums));
    };
    let publish = |disk: &str| {
        mirror.reply_once(&format!("{directory}/{file} "), &response(disk.len(), disk))
    };
    // The mock server sends only text, which a qcow2 image is not.
    let add =
        |flags: &str| site.run(&format!("image add store debian-13 --name debian.raw{flags}"));
    let old = raw_disk(4096);
    let new = raw_disk(8192);

    assert!(site.run("image catalog").assert_exit(0).stdout.contains("debian-13"));
    mirror.reply_once("SHA512SUMS ", "HTTP/1.1 404 Not Found\r\n\r\n");
    add("").assert_exit(1).assert_stderr_contains(&["SHA512SUMS", "404", "setting `images`"]);
    publish_checksum(&old);
    mirror.reply_once(&format!("{directory}/{file} "), "HTTP/1.1 404 Not Found\r\n\r\n");
    let missing = add("").assert_exit(1);
    assert!(!missing.stderr.contains("needs a mirror"), "{}", missing.stderr);
    missing.assert_stderr_contains(&["404", "setting `images`"]);
    publish_checksum(&new);
    publish(&old);
    add("").assert_exit(2).assert_stderr_contains(&["SHA-512", "should be"]);
    site.wait_until_empty();

    publish_checksum(&old);
    publish(&old);
    add("").assert_exit(0);
    publish_checksum(&old);
    add(" --replace").assert_exit(0).assert_stderr_contains(&["up to date"]);
    assert_eq!(mirror.count_occurrences(&format!("{directory}/{file} ")), 3);

    publish_checksum(&new);
    publish(&new);
    add(" --replace").assert_exit(0);
    site.assert_stored("debian.raw", new.as_bytes());
}
