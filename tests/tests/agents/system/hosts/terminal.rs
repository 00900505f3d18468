//! Interactive prompts on a terminal.

use std::io::{Read, Write};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;

use peerage_tests::agent::wait_with_timeout;
use peerage_tests::fleet::DATA_CENTER;
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, SOON, until};

/// A command running on a host's pseudo-terminal.
struct Dialog {
    command: Child,
    input: ChildStdin,
    transcript: Arc<Mutex<String>>,
}

impl Dialog {
    /// Runs `line` on a new pseudo-terminal.
    fn spawn(host: &Host, line: &str) -> Self {
        let mut script =
            host.command(&["script", "--quiet", "--return", "--command", line, "/dev/null"]);
        script.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut command = script.spawn().unwrap();
        let (input, mut output) = (command.stdin.take().unwrap(), command.stdout.take().unwrap());
        let shown = Arc::new(Mutex::new(String::new()));
        let screen = shown.clone();
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(length @ 1..) = output.read(&mut bytes) {
                screen.lock().unwrap().push_str(&String::from_utf8_lossy(&bytes[..length]));
            }
        });
        Self { command, input, transcript: shown }
    }

    /// Waits until the output contains the given prompt, and returns all output.
    #[track_caller]
    fn expect_prompt(&self, prompt: &str) -> String {
        let shown = || self.transcript.lock().unwrap().clone();
        until(&format!("it asks {prompt:?}"), SOON, shown, |shown| shown.contains(prompt))
    }

    fn send_line(&mut self, line: &str) {
        writeln!(self.input, "{line}").unwrap();
    }

    /// Waits for the command to exit with `code`, and returns all output.
    #[track_caller]
    fn expect_exit(mut self, code: i32) -> String {
        let ended = wait_with_timeout(&mut self.command, LATER);
        let shown = self.transcript.lock().unwrap().clone();
        assert_eq!(ended.and_then(|status| status.code()), Some(code), "{shown}");
        shown
    }
}

mod long {
    use super::*;

    #[test]
    fn password_prompt_does_not_echo() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::booted(&kit, 2);
        site.for_each_parallel(Host::install);
        site[0].cli(&["create", DATA_CENTER]).assert_exit(0);
        let invite = site[0].cli(&["invite", "--no-secret", "--json"]).assert_exit(0).json();
        let (token, password) =
            (invite["token"].as_str().unwrap(), invite["password"].as_str().unwrap());

        let mut dialog = Dialog::spawn(&site[1], &format!("peerage join {token}"));
        let shown = dialog.expect_prompt("[y/N]");
        assert!(shown.contains(DATA_CENTER), "it shows what is joined: {shown}");
        dialog.send_line("y");
        dialog.expect_prompt("Password");
        dialog.send_line(password);
        let shown = dialog.expect_exit(0);
        assert!(!shown.contains(password), "{shown}");
        site.wait_all_alive();

        let mut dialog = Dialog::spawn(&site[1], "peerage settings set credentials/db value=-");
        dialog.expect_prompt("value: ");
        dialog.send_line("hunter2");
        assert!(!dialog.expect_exit(0).contains("hunter2"));
        let kept = site[1]
            .cli(&["settings", "get", "credentials/db", "--reveal", "--json"])
            .assert_exit(0)
            .json();
        assert_eq!(kept["fields"]["value"], "hunter2");
    }
}
