//! Templates meet the files of a real host: existing ones, links, mounts, and several for one
//! program.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

use peerage_tests::Agent;
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use super::consumers::{
    CONF, agent_with_helper, create_conf_dir, read_or_empty, wait_for_apply_error, wait_for_content,
};

const SECRET_CONF: &str = "[[folder]]\npath = 'DIR/conf'\nsecrets = true\n";

fn create_file(file: &Path, mode: u32) {
    fs::write(file, "old").unwrap();
    fs::set_permissions(file, Permissions::from_mode(mode)).unwrap();
}

fn mode_of(file: &Path) -> u32 {
    fs::metadata(file).unwrap().mode() & 0o7777
}

fn set_secret(agent: &Agent, path: &str) {
    agent.run_cli(&["settings", "set", "--secret", path, "password=hunter2"]).assert_exit(0);
}

fn wait_until_applied(agent: &Agent, path: &str) {
    until(path, LATER, || agent.reason_not_applied(path), Value::is_null);
}

#[test]
fn existing_file_keeps_the_mode_that_its_template_does_not_name() {
    let (agent, _helper) = agent_with_helper("pve-1", SECRET_CONF);
    let conf = create_conf_dir(&agent);
    set_secret(&agent, "app");
    for (name, before, fields, after) in [
        ("private", 0o600, json!({}), 0o600),
        ("setuid", 0o4755, json!({}), 0o755),
        ("named", 0o600, json!({"mode": "0644"}), 0o644),
        ("grouped", 0o640, json!({"secrets": ["app"]}), 0o640),
        ("public", 0o644, json!({"secrets": ["app"]}), 0o600),
    ] {
        let (file, mut fields) = (conf.join(name), fields);
        create_file(&file, before);
        (fields["file"], fields["text"], fields["wait"]) = (json!(file), json!("new"), json!(0));
        agent.set_fields(&format!("templates/{name}"), fields);
        wait_for_content(&file, "new");
        assert_eq!(mode_of(&file), after, "{name}");
    }
}

#[test]
fn file_does_not_inherit_what_another_template_planted() {
    let (agent, _helper) = agent_with_helper("pve-1", SECRET_CONF);
    let file = create_conf_dir(&agent).join("db");
    agent.set_fields(
        "templates/planted",
        json!({"file": file, "text": "a", "mode": "0660", "wait": 0}),
    );
    wait_for_content(&file, "a");
    agent.run_cli(&["settings", "unset", "templates/planted"]).assert_exit(0);
    agent.set_fields(
        "templates/db",
        json!({"file": file, "text": "b", "secrets": ["app"], "wait": 0}),
    );
    wait_for_content(&file, "b");
    assert_eq!(mode_of(&file), 0o600);
}

#[test]
fn secrets_entry_covers_the_documents_below_it() {
    let (agent, _helper) = agent_with_helper("pve-1", SECRET_CONF);
    let file = create_conf_dir(&agent).join("db");
    set_secret(&agent, "app/db");
    set_secret(&agent, "apple");
    let text = "{{ setting('app/db').password|tojson }}";
    agent.set_fields(
        "templates/db",
        json!({"file": file, "text": text, "secrets": "app", "wait": 0}),
    );
    wait_for_content(&file, "\"hunter2\"");
    agent.set_fields("templates/db", json!({"text": "{{ setting('app/db').password }}"}));
    wait_for_content(&file, "hunter2");
    agent.set_fields("templates/db", json!({"text": "{{ setting('apple').password|tojson }}"}));
    wait_for_apply_error(&agent, "templates/db", "undefined value");
    assert_eq!(read_or_empty(&file), "hunter2");
}

#[test]
fn files_of_one_program_are_checked_and_reloaded_together() {
    let commands = "[command.reload]\nrun = ['sh', '-c', '(cat DIR/conf/*; echo) >>DIR/loaded']\n\
                    [command.check]\nrun = ['sh', '-c', 'if grep -q X DIR/conf/f3; then echo first; echo last; exit 1; fi']\n";
    let (agent, _helper) = agent_with_helper("pve-1", &format!("{CONF}{commands}"));
    let (conf, loaded) = (create_conf_dir(&agent), agent.temp_file_path("loaded"));
    agent.set_fields("app", json!({"v": "a", "last": ""}));
    let template = |n| {
        let text = if n == 3 {
            "{{ setting('app').v }}{{ setting('extra').v }}"
        } else {
            "{{ setting('app').v }}"
        };
        let fields = json!({"file": conf.join(format!("f{n}")), "text": text, "check": "check", "reload": "reload"});
        (format!("templates/f{n}"), fields)
    };
    let all =
        Value::from_iter((0..6).map(template).chain([("extra".to_owned(), json!({"v": ""}))]));
    agent.run_cli_with_stdin(&["settings", "apply", "-f", "-"], &all.to_string()).assert_exit(0);
    wait_for_content(&loaded, "aaaaaa\n");
    agent.set_fields("app", json!({"v": "b"}));
    wait_for_content(&loaded, "aaaaaa\nbbbbbb\n");

    let broken = json!({"app": {"v": "c"}, "extra": {"v": "X"}}).to_string();
    agent.run_cli_with_stdin(&["settings", "apply", "-f", "-"], &broken).assert_exit(0);
    wait_for_apply_error(&agent, "templates/f0", r"first\nlast");

    // Repairing one file also installs the others, which had been rejected with it.
    agent.set_fields("extra", json!({"v": ""}));
    (0..6).for_each(|n| wait_until_applied(&agent, &format!("templates/f{n}")));
    assert_eq!(read_or_empty(&loaded), "aaaaaa\nbbbbbb\ncccccc\n");
    assert_eq!(fs::read_dir(&conf).unwrap().count(), 6, "no temporary file is left");
}

#[test]
fn check_output_is_hidden_if_an_unchanged_file_of_the_program_has_secrets() {
    let check = "[command.check]\nrun = ['sh', '-c', 'cat DIR/conf/*; ! grep -q bad DIR/conf/*']\n";
    let (agent, _helper) = agent_with_helper("pve-1", &format!("{SECRET_CONF}{check}"));
    let (secret, plain) = (create_conf_dir(&agent).join("a"), create_conf_dir(&agent).join("b"));
    set_secret(&agent, "app");
    let text = "{{ setting('app').password }}";
    agent.set_fields(
        "templates/secret",
        json!({"file": secret, "text": text, "secrets": ["app"], "check": "check"}),
    );
    wait_until_applied(&agent, "templates/secret");
    agent.set_fields("templates/plain", json!({"file": plain, "text": "bad", "check": "check"}));
    wait_for_apply_error(&agent, "templates/plain", "changed: ");
    assert!(!agent.reason_not_applied("templates/plain").to_string().contains("hunter2"));
}

#[test]
fn configured_paths_may_be_links_and_files_in_any_encoding() {
    let (agent, _helper) =
        agent_with_helper("pve-1", &format!("{CONF}[follow.hosts]\nblock = 'DIR/hosts'\n"));
    let (real, latin1) = (agent.temp_file_path("real"), b"127.0.0.1 localhost # B\xfcro\r\n");
    fs::set_permissions(agent.temp_file_path(""), Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(&real).unwrap();
    fs::write(real.join("hosts"), latin1).unwrap();
    symlink("real", agent.temp_file_path("conf")).unwrap();
    symlink("real/hosts", agent.temp_file_path("hosts")).unwrap();

    agent.set_fields(
        "templates/app",
        json!({"file": agent.temp_file_path("conf/a"), "text": "new", "wait": 0}),
    );
    wait_for_content(&real.join("a"), "new");
    agent.set_fields("hosts", json!({"entries": {"nas": ["10.0.0.9"]}}));
    wait_until_applied(&agent, "hosts");
    let hosts = fs::read(real.join("hosts")).unwrap();
    assert!(
        hosts.starts_with(latin1) && String::from_utf8_lossy(&hosts).contains("10.0.0.9 nas\n")
    );
    assert!(agent.temp_file_path("hosts").is_symlink());
}

#[test]
fn internal_certificate_has_its_issuer_in_the_chain_file() {
    let (agent, _helper) = agent_with_helper("pve-1", SECRET_CONF);
    let folder = create_conf_dir(&agent);
    agent.run_cli(&["ca", "init", "--permit", "example.org"]).assert_exit(0);
    agent.set_fields(
        "certs/www",
        json!({"type": "internal", "names": ["www.example.org"], "folder": folder}),
    );
    let root = agent.document_fields("ca")["certificate"].take();
    wait_for_content(&folder.join("current/chain.pem"), root.as_str().unwrap());
}

#[cfg(feature = "system")]
mod system {
    use peerage_tests::hosts::{HostKit, Site};
    use rustix::fs::{XattrFlags, getxattr, setxattr};

    use super::*;

    #[test]
    fn bind_mounts_owners_and_extended_attributes_survive() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::with_cluster(&kit, 1);
        let host = &site[0];
        let allowlist = "[[folder]]\npath = '/etc/app'\n[follow.hosts]\nblock = '/etc/hosts'\n\
                         [command.check]\nrun = ['grep', '-q', 'good', '/etc/app/mounted']\n";
        fs::write(host.path("/etc/peerage/helper.toml"), allowlist).unwrap();
        host.shell(
            "mkdir /etc/app && cd /etc/app && echo '127.0.0.1 localhost' >/srv/hosts && echo old >/srv/app \
             && touch mounted /etc/hosts && mount --bind /srv/hosts /etc/hosts && mount --bind /srv/app mounted \
             && install -o nobody -g nogroup -m 0640 /dev/null owned",
        );
        let owned = host.path("/etc/app/owned");
        setxattr(&owned, "user.origin", b"ansible", XattrFlags::empty()).unwrap();
        let wait_for = |line: &str, expected: &str| {
            until(line, LATER, || host.shell(line), |output| output.contains(expected));
        };

        host.shell("peerage settings set hosts 'entries={\"nas\": [\"10.0.0.9\"]}'");
        wait_for("cat /srv/hosts", "10.0.0.9 nas");
        host.shell("peerage settings set templates/owned file=/etc/app/owned text=new");
        wait_for(
            "cat /etc/app/owned; stat -c ' %U %G %a' /etc/app/owned",
            "new nobody nogroup 640",
        );
        assert_eq!(getxattr(&owned, "user.origin", &mut [0_u8; 16][..]), Ok(7));

        host.shell(
            "peerage settings set templates/mounted file=/etc/app/mounted text=good check=check",
        );
        wait_for("peerage settings status templates/mounted --json; cat /srv/app", "good");
        host.shell("peerage settings set templates/mounted text=bad");
        wait_for("peerage settings status templates/mounted --json", "changed: ");
        wait_for("cat /srv/app; find /etc -name '.*.peerage-*' | wc -l", "good0");
    }
}
