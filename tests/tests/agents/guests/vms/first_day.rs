//! The pages that lead to the first VM: the checklist, the notices of hosts that are not set up,
//! and the Create VM form.

use peerage_tests::Fleet;
use peerage_tests::clients::https::WebSession;
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::mock::MockHost;
use super::{create_vm, fleet_with_hosts, run};

/// The capabilities that `peerage setup` allows.
const SETUP: [&str; 9] = [
    "guests",
    "storage",
    "network",
    "vms",
    "consoles",
    "migration",
    "snapshots",
    "backups",
    "logs",
];

const PASSWORD: &str = "violet tram under cheese";

fn allow(host: &MockHost, capabilities: &[&'static str]) {
    host.state().capabilities = Some(capabilities.to_vec());
}

pub(super) fn sign_in_with_role(fleet: &Fleet, name: &str, role: &str, path: &str) -> WebSession {
    run(fleet, &format!("user add {name}"));
    fleet[0]
        .run_cli_with_stdin(&["user", "passwd", name, "--password-stdin"], PASSWORD)
        .assert_exit(0);
    run(fleet, &format!("grant add --to user:{name} --role {role} --path {path}"));
    WebSession::with_password(&fleet[0], name, PASSWORD)
}

/// Returns the text between the first `start` and the next `end`.
#[track_caller]
pub(super) fn between<'p>(page: &'p str, start: &str, end: &str) -> &'p str {
    let (_, rest) = page.split_once(start).unwrap_or_else(|| panic!("no {start} in {page}"));
    rest.split(end).next().unwrap()
}

/// Waits until the steps of the checklist have these states, and returns the page.
#[track_caller]
fn wait_for_steps(fleet: &Fleet, session: &WebSession, url: &str, expected: &str) -> String {
    let states = |page: &str| {
        let steps = page.split(r#"<li id="step-"#).skip(1);
        Vec::from_iter(steps.map(|step| between(step, r#"data-state=""#, "\""))).join(" ")
    };
    until(expected, LATER, || session.get(&fleet[0], url), |page| states(page) == expected)
}

#[track_caller]
fn assert_names_setup_once(page: &str, sentence: &str) {
    assert!(page.contains(sentence), "{sentence}: {page}");
    assert_eq!(page.matches(">peerage setup<").count(), 1, "{page}");
    assert!(!page.contains("settings.use") && !page.contains("peerage-hands"), "{page}");
}

#[test]
fn checklist_follows_the_hosts_to_the_first_backup() {
    let (agents, hosts): (_, Vec<_>) =
        ["pve-1", "pve-2"].map(MockHost::with_agent).into_iter().unzip();
    let mut fleet = Fleet::create_from_agents(agents);
    for host in &hosts {
        allow(host, &[]);
    }
    let root = WebSession::as_root(&fleet[0]);
    let page = wait_for_steps(&fleet, &root, "/", "open done open open open open");
    assert_names_setup_once(&page, "VMs are not set up on pve-1, pve-2.");
    assert!(!page.contains("create-vm"));

    allow(&hosts[0], &SETUP);
    let page = wait_for_steps(&fleet, &root, "/", "open done open done open open");
    assert_names_setup_once(&page, "VMs are not set up on pve-2.");
    let storage_page = root.get(&fleet[0], "/storage");
    let first_storage = between(&storage_page, r#"id="first-storage" href=""#, "\"");
    assert!(first_storage.ends_with("nodes=pve-1"), "{first_storage}");
    let form = root.get(&fleet[0], &first_storage.replace("&amp;", "&"));
    assert!(
        form.contains(r#"value="/mnt/local""#) && form.contains(r#"value="backup" checked"#),
        "{form}"
    );

    allow(&hosts[1], &SETUP);
    run(&fleet, "storage add local type=dir path=/mnt/local content=images,backup");
    assert!(
        wait_for_steps(&fleet, &root, "/", "done done done done open open").contains("create-vm")
    );

    // A step that was done is observed again.
    allow(&hosts[1], &["storage"]);
    wait_for_steps(&fleet, &root, "/", "open done done done open open");

    let id = create_vm(&fleet[0], "pve-1", "web", &json!({}));
    fleet[1].stop();
    let page = wait_for_steps(&fleet, &root, "/", "unknown done done done done open");
    assert!(page.contains("There is no answer from pve-2."), "{page}");
    assert!(page.contains(&format!(r#"{id}/backups">Back up web"#)), "{page}");

    fleet[0].run_cli(&["guest", "backup", "pve-1/web", "--storage", "local"]).assert_exit(0);
    wait_for_steps(&fleet, &root, "/", "");
    wait_for_steps(&fleet, &root, "/?checklist", "unknown done done done done done");
}

#[test]
fn observation_of_a_host_is_reused_and_names_its_fault() {
    let (fleet, hosts) = fleet_with_hosts(2);
    allow(&hosts[0], &["vms", "shell"]);
    allow(&hosts[1], &SETUP);
    hosts[1].state().libvirt_error = Some("libvirt has crashed");
    let root = WebSession::as_root(&fleet[0]);
    let page = wait_for_steps(&fleet, &root, "/", "open done done done open open");
    assert!(page.contains("pve-2 allows VMs, but cannot run them: libvirt has crashed"), "{page}");

    const REQUESTS: usize = 10;
    hosts[0].state().workers.clear();
    for _ in 0..REQUESTS {
        let setup = fleet[0].client().get("hosts/pve-1/vm-setup?full=true").unwrap();
        assert_eq!(setup["capabilities"], json!(["vms"]));
    }
    let workers = hosts[0].state().workers.clone();
    let described = workers.iter().filter(|worker| worker["request"] == "describe_host").count();
    assert!(described < REQUESTS / 2, "{described} workers");

    // A node that does not say whether it is set up may still take the VM.
    hosts[0].state().capabilities = None;
    assert!(root.get(&fleet[0], "/guests/new?node=pve-2").contains(r#"id="vm-node""#));
}

#[test]
fn checklist_is_dismissed_on_all_nodes_and_respects_privileges() {
    let (fleet, hosts) = fleet_with_hosts(2);
    for host in &hosts {
        allow(host, &SETUP);
    }
    let root = WebSession::as_root(&fleet[0]);
    let elsewhere = WebSession::as_root(&fleet[1]);
    let is_shown = || elsewhere.get(&fleet[1], "/").contains(r#"id="checklist""#);
    assert!(is_shown());

    let auditor = sign_in_with_role(&fleet, "ada", "Auditor", "/");
    assert!(!auditor.get(&fleet[0], "/").contains(r#"id="checklist""#));
    let page =
        wait_for_steps(&fleet, &auditor, "/?checklist", "done done unknown unknown open open");
    assert!(!between(&page, r#"id="checklist""#, "</section>").contains("btn"), "{page}");
    assert_eq!(auditor.post(&fleet[0], "/checklist", "show=false").0, 403);
    let local = sign_in_with_role(&fleet, "bob", "Auditor", "/nodes/pve-1");
    assert!(!local.get(&fleet[0], "/?checklist").contains("step-hosts"));

    assert_eq!(root.post(&fleet[0], "/checklist", "show=false").0, 303);
    fleet.wait_converged();
    assert!(!is_shown());
    assert!(root.get(&fleet[0], "/").contains(r#"href="/?checklist""#));
    assert!(root.get(&fleet[0], "/?checklist").contains("Show on the Summary again"));
    root.post(&fleet[0], "/checklist", "show=true");
    fleet.wait_converged();
    assert!(is_shown());
}

#[test]
fn pages_that_cannot_work_name_the_hosts_and_one_command() {
    let (fleet, hosts) = fleet_with_hosts(2);
    let root = WebSession::as_root(&fleet[0]);
    let get = |url: &str| root.get(&fleet[0], url);
    for host in &hosts {
        allow(host, &[]);
    }
    for (url, sentence) in [
        ("/guests", "VMs are not set up on pve-1, pve-2."),
        ("/guests/new", "VMs are not set up on pve-1, pve-2."),
        ("/storage/nas1/content", "VMs are not set up on pve-1, pve-2."),
        ("/network", "Networking is not set up on pve-1, pve-2."),
        ("/backup", "Backups of VMs are not set up on pve-1, pve-2."),
        ("/backup/job", "Backups of VMs are not set up on pve-1, pve-2."),
    ] {
        assert_names_setup_once(&get(url), sentence);
    }
    assert!(get("/network").contains("own-bridges"));
    fleet[0].run_cli(&["network", "list"]).assert_stderr_contains(&["links --interfaces"]);

    allow(&hosts[0], &["storage", "vms"]);
    let vm = format!("/guests/pve-1/libvirt/{}", create_vm(&fleet[0], "pve-1", "web", &json!({})));
    until("the VM is listed", LATER, || get("/guests"), |page| page.contains("<b>web</b>"));
    for (tab, sentence) in [
        ("console", "Consoles are not set up on pve-1."),
        ("logs", "The logs of guests are not set up on pve-1."),
        ("backups", "Backups of VMs are not set up on pve-1."),
        ("migrate", "Migration is not set up on pve-1, pve-2."),
    ] {
        let page = get(&format!("{vm}/{tab}"));
        assert_names_setup_once(&page, sentence);
        assert!(!page.contains("helper allow"), "{page}");
    }

    allow(&hosts[0], &SETUP);
    hosts[0].state().migration_error = Some("the target has ended the migration");
    assert_names_setup_once(&get(&format!("{vm}/migrate")), "Migration is not set up on pve-2.");
    for url in ["/backup/job", &format!("{vm}/backups")] {
        assert!(get(url).contains("No storage is ready for backups."), "{url}");
    }
    run(&fleet, "storage add vault type=dir path=/mnt/vault content=backup");
    let job = get("/backup/job");
    assert!(job.contains(r#"value="vault""#) && !job.contains("not-set-up"), "{job}");
}

#[test]
fn create_form_prefers_images_reports_all_errors_and_keeps_the_password() {
    let (fleet, hosts) = fleet_with_hosts(2);
    let root = WebSession::as_root(&fleet[0]);
    let post = |form: &str| root.post(&fleet[0], "/guests/new", &format!("node=pve-1&{form}"));
    hosts[0].state().images = vec!["nas1/a.raw"];
    hosts[1].state().free_gib = 9;
    let is_preselected =
        |page: &String| page.contains("selected>pve-1<") && page.contains("selected>nas1/a.raw<");
    until("pve-1 is preselected", LATER, || root.get(&fleet[0], "/guests/new"), is_preselected);

    let (status, page) = post(
        "name=a+b&image=nas1/a.raw&memory=2000&memory_unit=GiB&cores=99&size=big&gateway=x&password=a-secret",
    );
    assert!(status == 400 && !page.contains("a-secret"), "{page}");
    for field in ["name", "memory", "cores", "size", "gateway"] {
        assert!(page.contains(&format!(r#"id="about-{field}""#)), "{field}: {page}");
    }
    assert_eq!(page.matches(r#"id="about-"#).count(), 5, "{page}");

    let token = between(&page, r#"name="kept_password" value=""#, "\"");
    let valid = format!("name=web&image=nas1/a.raw&memory=512&size=4&kept_password={token}");
    let (status, review) = post(&valid);
    assert!(status == 200 && review.contains(token) && !review.contains("a-secret"), "{review}");

    let other = sign_in_with_role(&fleet, "ada", "Administrator", "/");
    let (_, page) = other.post(&fleet[0], "/guests/new", &format!("node=pve-1&{valid}"));
    assert!(page.contains(r#"id="about-password""#), "{page}");

    assert_eq!(post(&format!("{valid}&_do=create")).0, 303);
    let workers = hosts[0].state().workers.clone();
    let is_job = |worker: &&serde_json::Value| {
        worker["request"]["create"].is_array() && worker["context"]["is_dry_run"] == false
    };
    let jobs = Vec::from_iter(workers.iter().filter(is_job));
    assert_eq!(jobs.len(), 1);
    let options = &jobs[0]["request"]["create"][1];
    assert_eq!(options["memory"], 512 << 20);
    assert_eq!(options["disks"][0]["size"], 4_u64 << 30);
    assert_eq!(options["cloud_init"]["password"], "a-secret");
    for step in ["", "back"] {
        let (_, page) = post(&format!("{valid}&_do={step}"));
        assert_eq!(page.matches("Enter it again").count(), 1, "a used password is forgotten");
    }
    assert!(post("image=far/b.raw&_do=reload").1.contains("selected>far/b.raw<"));
}
