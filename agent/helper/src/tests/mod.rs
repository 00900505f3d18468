//! Tests of the certificate requests, sent over a socket as the agent sends them.

mod challenges;
mod client;
mod deploy;
mod editing;
mod features;
mod legacy_file;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use tempfile::TempDir;
use tokio::net::UnixListener;

use super::HelperClient;
use super::server::HelperServer;

/// A helper with its own temporary directory. It stops with the test's runtime.
struct TestHelper {
    folder: TempDir,
    client: HelperClient,
}

impl TestHelper {
    fn with_allowlist(list: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket");
        let listener = UnixListener::bind(&socket).unwrap();
        let host = Self { folder, client: HelperClient::at(socket) };
        host.write_file("helper.toml", list);
        let work = HelperServer::new(host.path("helper.toml"));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(work.clone().handle_connection(stream));
            }
        });
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().canonicalize().unwrap().join(name)
    }

    /// Writes a file. `~/` in the text is replaced by the test directory.
    fn write_file(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text.replace("~/", self.path("").to_str().unwrap())).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    }

    fn read_file(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn file_mode(&self, name: &str) -> u32 {
        fs::metadata(self.path(name)).unwrap().permissions().mode() & 0o7777
    }

    fn list_dir(&self, folder: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(folder)).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, impl ToString>, expected: &str) {
    let why = outcome.unwrap_err().to_string();
    assert!(why.contains(expected) && !why.contains("hunter2") && !why.contains("BEGIN"), "{why}");
}
