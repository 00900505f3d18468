//! Uploading, listing and removing with the CLI.

use std::fs;
use std::io::Write as _;

use peerage_tests::clients::laptop::Laptop;
use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::process::anon_rss_bytes;
use peerage_tests::wait::{SOON, until};
use peerage_tests::{Fleet, ProcessOutput};
use serde_json::json;

use super::{ImageSite, MIB, output_without_eof, raw_disk, sha256, sha512};

#[test]
fn image_is_uploaded_listed_and_removed_through_another_node() {
    let (site, disk) = (ImageSite::new(Fleet::create(2)), raw_disk(3 * MIB + 512));
    fs::write(site.path("a+b.raw"), &disk).unwrap();

    let added =
        site.run(&format!("image add store a+b.raw --sha256 {}", sha256(&disk).to_uppercase()));

    added.assert_exit(0).assert_stderr_contains(&[
        "store/a+b.raw",
        "on pve-2 only",
        &sha256(&disk),
    ]);
    site.assert_stored("a+b.raw", disk.as_bytes());
    for line in ["", " store", " --node pve-2", " store --node pve-2"] {
        let image = &site.run(&format!("image list --json{line}")).assert_exit(0).json()[0];
        assert_eq!(
            json!([image["name"], image["node"], image["size"], image["sha256"]]),
            json!(["a+b.raw", "pve-2", disk.len(), sha256(&disk)])
        );
    }
    assert!(site.run("image list").stdout.contains("store/a+b.raw  pve-2"));
    site.run("image add store a+b.raw").assert_exit(4).assert_stderr_contains(&["already"]);

    let mut declined =
        TerminalSession::spawn(site.fleet[0].cli_command(&["image", "remove", "store/a+b.raw"]));
    declined.expect("store/a+b.raw on pve-2 permanently?").type_text("n\n").expect_exit(4);
    assert_eq!(
        site.run("image remove store/a+b.raw --json --yes").assert_exit(0).json()["format"],
        "raw"
    );
    site.run("image remove store/a+b.raw --yes").assert_exit(3);
    site.run("image remove store/a+b.raw").assert_exit(4).assert_stderr_contains(&["--yes"]);
    site.wait_until_empty();
}

/// See harvester/harvester#5578 for checksums, and bpg/terraform-provider-proxmox#188 for archives.
#[test]
fn wrong_upload_is_explained_and_leaves_nothing() {
    let (site, disk) = (ImageSite::new(Fleet::create(2)), raw_disk(MIB));
    fs::write(site.path("a.raw"), &disk).unwrap();
    fs::write(site.path("a.txt"), &disk).unwrap();
    fs::write(site.path("none.raw"), "").unwrap();
    fs::write(site.path("packed.img"), [b"\xfd7zXZ\0", &disk.as_bytes()[6..]].concat()).unwrap();
    let refused = |line: &str, texts: &[&str]| {
        let output = site.run(&format!("image add {line}"));
        assert_ne!(output.assert_stderr_contains(texts).code, 0, "{line}");
    };
    refused("store missing.raw", &["cannot read missing.raw"]);
    refused("store store", &["is a directory"]);
    refused("store a.raw --detach", &["leave out --detach"]);
    refused("nas a.raw", &["the storage nas does not exist"]);
    refused("store a.raw --node pve-1", &["store", "pve-1"]);
    refused(&format!("store a.raw --sha256 {:032}", 0), &["64"]);
    assert_eq!(site.fleet[1].client().get("tasks?action=image").unwrap()["tasks"], json!([]));
    refused(&format!("store a.raw --sha256 {}", sha256("")), &[&sha256(""), &sha256(&disk)]);
    refused("store a.txt", &["--name"]);
    refused("store none.raw", &["empty"]);
    refused("store packed.img", &["cannot be unpacked"]);
    site.helper.set_allowlist(&format!("[storage]\nfolders = [{:?}]", site.folder.path()));
    refused("store a.raw", &["helper allow vms"]);
    site.wait_until_empty();
}

#[test]
fn upload_is_verified_by_a_checksum_file_and_replaces_only_on_request() {
    let site = ImageSite::new(Fleet::create(2));
    let old = raw_disk(4096);
    let new = raw_disk(8192);
    let sums = format!("{}  other.raw\n{} *my disk.raw\n", sha512(&old), sha512(&new));
    fs::write(site.path("SUMS"), sums).unwrap();
    let add = |data: &str, flags: &[&str]| {
        let file = site.path("my disk.raw");
        fs::write(&file, data).unwrap();
        let mut command = site.fleet[0].cli_command(&["image", "add", "store", "my disk.raw"]);
        ProcessOutput::run(command.args(flags).current_dir(&site.folder), "")
    };

    add(&old, &["--checksum", "SUMS"]).assert_exit(2).assert_stderr_contains(&[&sha512(&new)]);
    add(&old, &["--sha512", &sha512(&old)]).assert_exit(0);
    add(&new, &["--checksum", "SUMS"]).assert_exit(4).assert_stderr_contains(&["--replace"]);
    add(&new, &["--sha512", &sha512(&old), "--replace"]).assert_exit(2);
    site.assert_stored("my-disk.raw", old.as_bytes());

    add(&new, &["--checksum", "SUMS", "--replace"]).assert_exit(0);
    site.assert_stored("my-disk.raw", new.as_bytes());
    assert_eq!(site.run("image list --json").json()[0]["sha256"], sha256(&new));
}

#[test]
fn interrupted_upload_ends_its_job_and_leaves_nothing() {
    let (mut site, disk) = (ImageSite::new(Fleet::create(2)), raw_disk(4 * MIB));
    let (mut child, task) = site.start_upload(disk.as_bytes());
    child.kill().and_then(|()| child.wait()).unwrap();
    assert!(site.wait_for_end(&task)["output"].to_string().contains("was interrupted"));
    site.wait_until_empty();

    let (child, task) = site.start_upload(disk.as_bytes());
    site.run(&format!("task cancel {task}")).assert_exit(0);
    output_without_eof(child).assert_exit(4).assert_stderr_contains(&["cancelled"]);
    assert_eq!(site.wait_for_end(&task)["status"], "interrupted");
    site.wait_until_empty();

    for node in [0, 1] {
        let (child, task) = site.start_upload(disk.as_bytes());
        site.fleet[node].kill();
        site.fleet[node].restart();
        output_without_eof(child).assert_stderr_contains(&["cut off"]);
        assert_ne!(site.wait_for_end(&task)["status"], "ok");
        site.wait_until_empty();
        site.wait_until_active();
    }
}

#[test]
fn upload_needs_constant_memory_and_lets_settings_replicate() {
    let (site, part) = (ImageSite::new(Fleet::create(2)), raw_disk(8 * MIB));
    let (mut child, _) = site.start_upload(part.as_bytes());
    let processes = [child.id(), site.fleet[0].pid(), site.fleet[1].pid()];
    let before = processes.map(anon_rss_bytes);
    for n in 0..4 {
        child.stdin.as_mut().unwrap().write_all(part.as_bytes()).unwrap();
        site.fleet[0].set_fields("app/x", json!({"n": n}));
        site.fleet.wait_for_fields("app/x", &json!({"n": n}));
    }
    for (before, after) in before.into_iter().zip(processes.map(anon_rss_bytes)) {
        assert!(after - before < (16 * MIB) as f64, "from {before} to {after} bytes");
    }
    ProcessOutput::from(child.wait_with_output().unwrap()).assert_exit(0);
    site.assert_stored("piped.raw", part.repeat(5).as_bytes());
}

#[test]
fn list_names_the_node_that_lacks_the_storage() {
    let site = ImageSite::new(Fleet::create(2));
    fs::write(site.path("a.raw"), raw_disk(MIB)).unwrap();
    // The first node has no helper to set it up.
    site.fleet[0].set_fields("storage/store", json!({"nodes": ["pve-1", "pve-2"]}));
    site.fleet.wait_converged();
    site.wait_until_active();
    assert_eq!(site.run("image add store a.raw --json").assert_exit(0).json()["node"], "pve-2");
    let list = site.run("image list").assert_exit(1);
    assert!(list.assert_stderr_contains(&["store on pve-1"]).stdout.contains("store/a.raw"));

    site.fleet[0].set_fields("storage/store", json!({"shared": true}));
    site.fleet.wait_converged();
    site.wait_until_active();
    assert!(site.run("image list").assert_exit(0).stdout.contains("(shared)"));
}

#[test]
fn iso_needs_its_content_type_and_is_listed_beside_copied_files() {
    let (site, mut iso) = (ImageSite::new(Fleet::create(2)), vec![0; MIB]);
    iso[0x8000..][..6].copy_from_slice(b"\x01CD001");
    fs::write(site.path("a.iso"), &iso).unwrap();
    site.run("image add store a.iso").assert_exit(0);
    fs::copy(site.path("store/template/iso/a.iso"), site.path("store/template/iso/b.iso")).unwrap();
    let copy = &site.run("image list --json").json()[1];
    assert_eq!(
        json!([copy["name"], copy["format"], copy["sha256"]]),
        json!(["b.iso", "iso", null])
    );

    site.fleet[1].set_fields("storage/store", json!({"content": ["images"]}));
    site.wait_until_active();
    site.run("image add store a.iso --name c.iso")
        .assert_exit(4)
        .assert_stderr_contains(&["content=images,iso"]);
}

#[test]
fn upload_shows_its_progress_until_ctrl_c() {
    let site = ImageSite::new(Fleet::create(2));
    // Its input is the terminal, so it cannot end by itself.
    let command = site.fleet[0].cli_command(&["image", "add", "store", "-", "--name", "a.raw"]);
    let mut terminal = TerminalSession::spawn(command);
    terminal.type_text("abc\n").expect("uploading: 4").expect("/s");
    let task = site.running_task();
    terminal.type_text("\x03");
    assert_eq!(site.wait_for_end(&task)["status"], "failed");
    site.wait_until_empty();
}

#[test]
fn laptop_uploads_through_one_node_to_another() {
    let site = ImageSite::new(Fleet::create(2));
    let laptop = Laptop::logged_in(&site.fleet[0]);
    let list = || laptop.run("image list store --node pve-2");
    until("pve-2 knows the token", SOON, list, |output| output.code == 0);
    let disk = raw_disk(3 * MIB);
    fs::write(laptop.path("disk.raw"), &disk).unwrap();
    laptop.run("image add store disk.raw").assert_exit(0);
    site.assert_stored("disk.raw", disk.as_bytes());
}
