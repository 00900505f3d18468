//! Commands, files and passwords in VMs, through another node and a real helper.

use std::fs::{self, Permissions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use peerage_api::guests::guest_agent::FileTransfer;
use peerage_tests::clients::https::{WebSession, request_with_token};
use peerage_tests::helper::HelperProcess;
use peerage_tests::programs::dockerd::engines_config;
use peerage_tests::wait::{SOON, until};
use peerage_tests::{Agent, Fleet, ProcessOutput};
use serde_json::json;
use tempfile::TempDir;

use super::fake_vms::FakeVms;
use super::{wait_for_task, wait_until_gone};

const PASSWORD: &str = "correct: horse 密碼";

struct Cluster {
    fleet: Fleet,
    helper: HelperProcess,
    /// An allowlist with everything about guests but `[guest-agent]`.
    other_tables: String,
    vms: Arc<Mutex<FakeVms>>,
    guest_dir: TempDir,
}

impl Cluster {
    fn start() -> Self {
        let agent = Agent::new("pve-2");
        let socket = agent.temp_file_path("libvirt.sock");
        let guest_dir = tempfile::tempdir().unwrap();
        let vms = FakeVms::serve(&socket, guest_dir.path());
        let other_tables = format!(
            "[guests]\npower = ['libvirt']\nat.libvirt = {socket:?}\n[consoles]\nengines = ['libvirt']\n[shell]\n"
        );
        let agent = agent.with_config(&engines_config(&[("libvirt", socket)]));
        let fleet = Fleet::create_from_agents(vec![Agent::new("pve-1"), agent]);
        let helper =
            HelperProcess::start_for_agent(&fleet[1], &format!("{other_tables}[guest-agent]\n"));
        let show = || fleet[0].run_cli(&["guest", "show", "pve-2/web"]).code;
        until("the VM is listed", SOON, show, |code| *code == 0);
        Self { fleet, helper, other_tables, vms, guest_dir }
    }

    fn guest(&self, args: &[&str], stdin: &str) -> ProcessOutput {
        self.fleet[0].run_cli_with_stdin(&[&["guest"], args].concat(), stdin)
    }

    #[track_caller]
    fn assert_fails(&self, args: &[&str], texts: &[&str]) -> ProcessOutput {
        let output = self.guest(args, "secret\n");
        output.assert_stderr_contains(texts);
        assert_ne!(output.code, 0, "{output:?}");
        output
    }

    /// Waits until the guests have no open file and no FIFO.
    #[track_caller]
    fn wait_until_clean(&self) {
        let remains =
            || (self.vms.lock().unwrap().files.len(), hidden_files(self.guest_dir.path()));
        until("nothing is left in the guest", SOON, remains, |remains| *remains == (0, 0));
    }
}

fn hidden_files(directory: &Path) -> usize {
    let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().starts_with('.')).count()
}

fn mode_of(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn command_in_a_vm_behaves_as_in_a_container() {
    let cluster = Cluster::start();
    let script = "cat; echo \"$0\" >/dev/stderr; exit 7";
    for vm in ["web", "win"] {
        let output = cluster.guest(&["exec", vm, "--", "sh", "-c", script, "a  $b"], "in\n");
        assert_eq!((output.code, &*output.stdout), (7, "in\n"), "{vm}: {output:?}");
        assert!(output.stderr.ends_with("a  $b\n"), "{vm}: {output:?}");
        cluster.guest(&["exec", vm, "--", "sh", "-c", "kill -9 $$"], "").assert_exit(137);
    }
    assert!(cluster.vms.lock().unwrap().processes.is_empty());
    cluster.guest(&["exec", "web", "no-such-program"], "").assert_exit(127);
    let many = "0123456789".repeat(30_000);
    assert_eq!(cluster.guest(&["exec", "web", "--", "wc", "-c"], &many).stdout.trim(), "300000");
    cluster
        .guest(&["exec", "win", "cat"], &many)
        .assert_exit(255)
        .assert_stderr_contains(&["at most"]);

    // The command answers while its input is open, outlasts a freeze and a pause, and ends with its client.
    let script = "echo $$; read line; echo $line; exec sleep 600";
    let mut command =
        cluster.fleet[0].cli_command(&["guest", "exec", "web", "--", "sh", "-c", script]);
    let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(client.stdout.take().unwrap()).lines();
    let pid = lines.next().unwrap().unwrap();
    cluster.vms.lock().unwrap().frozen_calls = 5;
    cluster.vms.lock().unwrap().paused_calls = 5;
    client.stdin.as_mut().unwrap().write_all(b"thawed\n").unwrap();
    assert_eq!(lines.next().unwrap().unwrap(), "thawed");
    client.kill().unwrap();
    client.wait().unwrap();
    wait_until_gone(&pid);
    cluster.wait_until_clean();

    for (vm, texts) in [
        ("bare", ["no channel", "--upgrade-hardware"]),
        ("mute", ["does not answer", "qemu-guest-agent"]),
        ("rhel", ["does not allow guest-exec", "/etc/sysconfig/qemu-ga"]),
        ("liar", ["response", "cannot be read"]),
        ("held", ["is paused", "guest resume"]),
        ("off", ["is not running", "guest start"]),
    ] {
        cluster.assert_fails(&["exec", vm, "id"], &texts).assert_exit(255);
    }
    cluster.assert_fails(&["exec", "--tty", "web", "id"], &["guest console"]);

    cluster.helper.set_allowlist(&cluster.other_tables);
    for args in [
        &["exec", "web", "id"][..],
        &["passwd", "web", "root", "--password-stdin"],
        &["copy", "web:/etc/hostname", cluster.guest_dir.path().to_str().unwrap()],
    ] {
        cluster.assert_fails(args, &["helper allow guest-agent"]);
    }
}

#[test]
fn file_is_copied_whole_or_not_at_all() {
    let cluster = Cluster::start();
    let local_dir = tempfile::tempdir().unwrap();
    let inside = cluster.guest_dir.path().to_str().unwrap();
    let source = local_dir.path().join("a $b.bin");
    let copy = local_dir.path().join("copy");
    let [source_text, copy_text] = [&source, &copy].map(|path| path.to_str().unwrap());
    let contents = Vec::from_iter((0..300_000).map(|_| rand::random::<u8>()));
    fs::write(&source, &contents).unwrap();
    fs::set_permissions(&source, Permissions::from_mode(0o666)).unwrap();

    let uploaded = cluster.guest_dir.path().join("a $b.bin");
    cluster.guest(&["copy", source_text, &format!("pve-2/web:{inside}")], "").assert_exit(0);
    assert!(fs::read(&uploaded).unwrap() == contents);
    assert_eq!(mode_of(&uploaded), 0o644);
    wait_for_task(&cluster.fleet[0], "guest.upload", "ok");
    cluster.guest(&["copy", source_text, r"win:C:\b.bin"], "").assert_exit(0);
    cluster.guest(&["copy", source_text, &format!("confined:{inside}/c.bin")], "").assert_exit(0);
    assert!(fs::read(cluster.guest_dir.path().join("c.bin")).unwrap() == contents);

    fs::write(&copy, "old").unwrap();
    fs::set_permissions(&copy, Permissions::from_mode(0o640)).unwrap();
    // Without root, the test keeps its own user.
    let _ = chown(&copy, Some(4711), Some(4711));
    let owner = copy.metadata().unwrap().uid();
    let report = cluster.guest(&["copy", r"win:C:\b.bin", copy_text, "--json"], "").assert_exit(0);
    assert_eq!(report.json()["bytes"], 300_000);
    assert_eq!((copy.metadata().unwrap().uid(), mode_of(&copy)), (owner, 0o640));
    wait_for_task(&cluster.fleet[0], "guest.download", "ok");

    cluster.assert_fails(&["copy", &format!("web:{inside}/missing"), copy_text], &["No such file"]);
    cluster.assert_fails(&["copy", &format!("web:{inside}"), copy_text], &["Is a directory"]);
    let broken =
        cluster.assert_fails(&["copy", &format!("liar:{inside}/b.bin"), copy_text], &["<b>broken"]);
    assert!(!broken.stderr.contains('\x1b'));
    cluster.assert_fails(&["copy", source_text, &format!("web:{inside}/no/x")], &["no directory"]);
    cluster.assert_fails(&["copy", "web:/x", &format!("{copy_text}s/")], &["no such directory"]);
    // Like a link that the kernel protects, this one has a path but cannot be followed.
    let link = format!("{inside}/link");
    symlink("victim", &link).unwrap();
    cluster.assert_fails(&["copy", source_text, &format!("web:{link}")], &["cannot be followed"]);
    cluster.assert_fails(&["copy", &format!("web:{inside}/b.bin"), &link], &["cannot be followed"]);
    cluster.assert_fails(&["copy", source_text, copy_text], &["GUEST:PATH", "must be absolute"]);
    assert!(fs::read(&copy).unwrap() == contents);
    assert_eq!(hidden_files(local_dir.path()), 0);
    cluster.wait_until_clean();
}

#[test]
fn upload_keeps_links_and_modes_and_the_old_file_if_it_is_cut_off() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    let link = directory.path().join("link");
    fs::write(&file, "old").unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
    symlink("file", &link).unwrap();
    let path = link.to_str().unwrap().to_owned();
    let words = FileTransfer::Write { path, name: "x".into(), size: 5, mode: 0o755 }.command();
    for (input, code, expected) in [("wh", 1, "old"), ("whole", 0, "whole")] {
        let mut command = std::process::Command::new(&words[0]);
        ProcessOutput::run(command.args(&words[1..]), input).assert_exit(code);
        assert_eq!(fs::read_to_string(&file).unwrap(), expected);
        assert_eq!((mode_of(&file), link.is_symlink()), (0o640, true));
        assert_eq!(hidden_files(directory.path()), 0);
    }
}

#[test]
fn password_needs_its_privilege_and_is_not_logged() {
    let cluster = Cluster::start();
    let fleet = &cluster.fleet;
    let line = format!("{PASSWORD}\n");
    cluster.guest(&["passwd", "web", "root", "--password-stdin"], &line).assert_exit(0);
    assert_eq!(cluster.vms.lock().unwrap().passwords, [PASSWORD]);
    let task = wait_for_task(&fleet[0], "guest.password", "ok").to_string();
    assert!(task.contains("password of root") && !task.contains("horse"), "{task}");
    cluster.assert_fails(&["passwd", "web", "bob", "--password-stdin"], &["no such user"]);
    wait_for_task(&fleet[0], "guest.password", "failed");
    cluster.assert_fails(&["passwd", "web", "a:b", "--password-stdin"], &["without a colon"]);

    let run = |line: &str| fleet[0].run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0).stdout;
    run("user add ada");
    run("grant add --to user:ada --role Administrator --path /");
    run("role add inside guest.agent guest.audit");
    run("role add screen guest.console");
    let [general, vm_administrator, inside] =
        ["Administrator", "VmAdministrator", "inside"].map(|role| {
            run(&format!("token add t-{} --user ada --scope {role}@/", role.to_lowercase()))
        });
    fleet.wait_converged();
    let guest = cluster.guest(&["show", "web", "--json"], "").json();
    let key = guest.pointer("/guest/key").or(guest.get("key")).unwrap().as_str().unwrap();
    let page = format!("/guests/pve-2/libvirt/{key}");
    let body = json!({"user": "root", "password": "by token"}).to_string();
    let set = |token: &str| {
        request_with_token(&fleet[0], token.trim(), &format!("POST /api/v1{page}/password"), &body)
    };
    for token in [&general, &vm_administrator] {
        let (status, response) = set(token);
        assert!(status == 403 && response.contains("guest.agent"), "{response}");
    }
    let (status, response) = set(&inside);
    assert_eq!(status, 200, "{response}");
    run("grant add --to user:ada --role screen --path /nodes/pve-2 --deny");
    assert_eq!(set(&inside).0, 403);

    let session = WebSession::as_root(&fleet[0]);
    let form = format!("{page}/password");
    assert!(session.get(&fleet[0], &page).contains("Reset password"));
    let (status, html) = session.post(&fleet[0], &form, "user=root&new=page-one&repeated=page-two");
    assert!(status == 400 && html.contains("differ") && !html.contains("page-one"), "{html}");
    let (_, html) = session.post(&fleet[0], &form, "user=root&new=page-one&repeated=page-one");
    assert!(html.contains("The password of root was set."), "{html}");
    assert_eq!(cluster.vms.lock().unwrap().passwords, [PASSWORD, "by token", "page-one"]);
}
