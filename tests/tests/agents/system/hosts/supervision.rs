//! Supervision by systemd of an agent that hangs, crashes or cannot start.

use peerage_tests::fleet::DATA_CENTER;
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, SOON, until};
use rustix::process::Signal;
use serde_json::json;

fn journal_of_systemd(host: &Host) -> String {
    host.shell("journalctl --no-pager --quiet --output=cat UNIT=peerage.service _PID=1")
}

mod long {
    use super::*;

    #[test]
    fn invalid_config_is_logged_and_not_retried() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::booted(&kit, 1);
        let host = &site[0];
        host.install();
        host.shell("echo 'lisen = \"[::]:4747\"' >>/etc/peerage/peerage.toml");
        assert_ne!(
            host.run(&["systemctl", "restart", "peerage"]).code,
            0,
            "whoever restarts it hears"
        );

        until("it failed", SOON, || host.unit_property("ActiveState"), |state| state == "failed");
        assert_eq!(host.unit_property("NRestarts"), "0");
        let words = ["lisen", "/etc/peerage/peerage.toml", "peerage config show"];
        let logged = || host.journal(&["--priority=err"]);
        until("the journal says why", SOON, logged, |logged| {
            words.iter().all(|word| logged.contains(word))
        });

        host.shell("sed -i /lisen/d /etc/peerage/peerage.toml && systemctl restart peerage");
        host.wait_ready();
    }

    #[test]
    fn reload_changes_log_level_without_restart() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::booted(&kit, 1);
        let host = &site[0];
        host.install();
        let before = host.unit_property("MainPID");
        host.shell(
            "echo 'log = \"debug\"' >>/etc/peerage/peerage.toml && systemctl reload peerage",
        );
        let logged = || host.journal(&[]);
        until("the journal says so", SOON, logged, |logged| {
            logged.contains("the log level is now \"debug\"")
        });
        assert_eq!(host.unit_property("MainPID"), before);
        host.wait_ready();
    }

    #[test]
    fn hung_or_crashed_agent_restarts_with_its_data() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::booted(&kit, 1);
        let host = &site[0];
        host.install();
        assert_eq!(host.unit_property("WatchdogUSec"), "1min");
        host.cli(&["create", DATA_CENTER]).assert_exit(0);
        host.set_fields("storages/nas1", json!({ "server": "10.0.0.9" })).unwrap();
        // Shorten the watchdog timeout to speed up the test. The drop-in is removed once it has
        // fired, so that a stall of the host does not end later runs.
        let folder = "/run/systemd/system/peerage.service.d";
        host.shell(&format!("mkdir -p {folder}"));
        host.shell(&format!("printf '[Service]\\nWatchdogSec=10s\\n' >{folder}/soon.conf"));
        host.shell("systemctl daemon-reload && systemctl restart peerage");

        for (fatal, cause) in [
            (Signal::STOP, "Watchdog timeout"),
            (Signal::KILL, "status=9/KILL"),
            (Signal::ABORT, "status=6/ABRT"),
            // The agent exits cleanly on these signals, but systemd must still restart it. Only
            // `systemctl stop` stops the unit.
            (Signal::TERM, "Scheduled restart job"),
            (Signal::QUIT, "Scheduled restart job"),
        ] {
            let before = host.unit_property("MainPID");
            host.signal_agent(fatal);
            let process = || host.unit_property("MainPID");
            until(&format!("systemd acts on {fatal:?}"), LATER, process, |now| *now != before);
            host.shell(&format!("rm -f {folder}/soon.conf && systemctl daemon-reload"));
            let process = || host.unit_property("MainPID");
            until(&format!("it runs again after {fatal:?}"), LATER, process, |now| now != "0");
            host.wait_ready();
            assert_eq!(
                host.document_fields("storages/nas1"),
                json!({ "server": "10.0.0.9" }),
                "{fatal:?}"
            );
            let logged = || journal_of_systemd(host);
            until("the journal says why", SOON, logged, |logged| logged.contains(cause));
        }
    }
}
