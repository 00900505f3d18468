//! Runs nginx with a single server block on a test host.

use std::fs;
use std::sync::Arc;

use tempfile::TempDir;

use super::daemon::{Daemon, temp_dir_with};
use crate::netlab::Namespace;

const CONFIG: &str = "daemon off;
user root;
pid nginx.pid;
error_log stderr;
events {}
http {
    access_log off;
    client_body_temp_path temp;
    fastcgi_temp_path temp;
    proxy_temp_path temp;
    scgi_temp_path temp;
    uwsgi_temp_path temp;
    server { include server.conf; }
}
";

/// A running nginx.
#[derive(Debug)]
pub struct Nginx {
    _daemon: Daemon,
    folder: TempDir,
}

impl Nginx {
    /// Starts nginx with `server` as the body of its server block, which must listen on `port`.
    pub fn start(host: &Arc<Namespace>, port: u16, server: &str) -> Self {
        let folder = temp_dir_with(&[("nginx.conf", CONFIG), ("server.conf", server)]);
        let mut command = Daemon::command_with_death_signal("nginx");
        command.args(["-c", "nginx.conf", "-p"]).arg(folder.path());
        Self { _daemon: Daemon::start(command, host, folder.path(), port), folder }
    }

    /// Replaces the server directives. They take effect at the next reload.
    pub fn set_server_block(&self, server: &str) {
        fs::write(self.folder.path().join("server.conf"), server)
            .expect("the folder is the test's");
    }

    /// Returns the helper.toml entry for a command `nginx` that reloads this instance.
    pub fn helper_reload_entry(&self) -> String {
        let folder = self.folder.path().display();
        format!(
            "[command.nginx]\nrun = ['nginx', '-c', 'nginx.conf', '-p', '{folder}', '-s', 'reload']\n"
        )
    }
}
