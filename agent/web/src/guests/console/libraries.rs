//! Finds and serves xterm.js and noVNC. They are not part of the binary: the packages install them,
//! and a build with Cargo alone uses a configured directory or the distribution's.

use std::fs;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use axum::extract::{self, State};
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};
use peerage_api::guests::consoles::ConsoleKind;
use peerage_base::blocking::run_isolated;
use peerage_server::api::Agent;

/// The route of a library's files. The version only keeps a browser from using an outdated copy.
pub(super) const ROUTE: &str = "/libraries/{library}/{version}/{*file}";

/// How long a read may take. The directory can be on a share that hangs.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A JavaScript library.
pub(super) struct Library {
    pub(super) title: &'static str,
    /// Its directory in the packages, and its name in URLs.
    name: &'static str,
    /// The name of its npm package.
    package: &'static str,
    /// The version that `deploy/console` pins.
    version: &'static str,
    /// Where distributions install it.
    system_directories: &'static [&'static str],
    /// The files that a page loads: a script, and a stylesheet if it has one.
    entries: &'static [&'static str],
}

const XTERM: Library = Library {
    title: "xterm.js",
    name: "xterm",
    package: "@xterm/xterm",
    version: "6.0.0",
    system_directories: &["/usr/share/javascript/xterm", "/usr/share/nodejs/xterm"],
    entries: &["lib/xterm.js", "css/xterm.css"],
};

const NOVNC: Library = Library {
    title: "noVNC",
    name: "novnc",
    package: "@novnc/novnc",
    version: "1.7.0",
    system_directories: &["/usr/share/novnc", "/usr/share/webapps/novnc"],
    entries: &["core/rfb.js"],
};

const LIBRARIES: [&Library; 2] = [&XTERM, &NOVNC];

impl Library {
    /// Returns the library that displays a console.
    pub(super) fn for_console(kind: ConsoleKind) -> &'static Self {
        if kind == ConsoleKind::Screen { &NOVNC } else { &XTERM }
    }

    /// Returns the URLs of its script and its stylesheet, or `None` if it is not installed.
    pub(super) async fn entry_urls(&'static self, agent: &Agent) -> Option<Vec<String>> {
        let script = Path::new(self.entries[0]);
        let metadata = self
            .read(agent, move |directory| fs::metadata(locate(&directory, script)?).ok())
            .await?;

        // The URLs change when the script does, so that browsers do not use a cached copy.
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let version = hasher.hash_one((metadata.len(), metadata.modified().ok()));
        let urls = self
            .entries
            .iter()
            .map(|entry| format!("/libraries/{}/{version:x}/{entry}", self.name))
            .collect();
        Some(urls)
    }

    /// Calls `read` with the first directory that has the library.
    async fn read<T: Send + 'static>(
        &'static self,
        agent: &Agent,
        read: impl FnOnce(PathBuf) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let configured = agent.console_library_dir();
        let mut candidates =
            vec![configured.join(self.name), configured.join("node_modules").join(self.package)];
        candidates.extend(self.system_directories.iter().map(PathBuf::from));

        let result = run_isolated("web_libraries", READ_TIMEOUT, move || {
            let directory = candidates.into_iter().find(|path| self.is_installed_in(path))?;
            read(directory)
        });
        result.await.ok()?
    }

    fn is_installed_in(&self, directory: &Path) -> bool {
        self.entries.iter().all(|entry| locate(directory, entry.as_ref()).is_some())
    }
}

/// Finds a library's file. Debian's libjs-xterm has no subdirectories.
fn locate(directory: &Path, file: &Path) -> Option<PathBuf> {
    let nested = directory.join(file);
    let flat = directory.join(file.file_name()?);
    [nested, flat].into_iter().find(|path| path.is_file())
}

/// Returns the command that installs both libraries into a directory.
pub(super) fn install_command(directory: &Path) -> String {
    let packages =
        LIBRARIES.map(|Library { package: name, version, .. }| format!("{name}@{version}"));
    format!(r"npm install --prefix {directory:?} {}", packages.join(" "))
}

pub(super) async fn serve_file(
    State(agent): State<Agent>,
    extract::Path((name, _, file)): extract::Path<(String, String, PathBuf)>,
) -> Response {
    let Some(library) = LIBRARIES.into_iter().find(|library| library.name == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let Some(media_type) = content_type(&file) else {
        return StatusCode::NOT_FOUND.into_response();
    };

    let bytes = library.read(&agent, move |directory| fs::read(locate(&directory, &file)?).ok());
    let Some(bytes) = bytes.await else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let headers = [(CONTENT_TYPE, media_type), (CACHE_CONTROL, "private,max-age=86400")];
    (headers, bytes).into_response()
}

/// Returns the type of a file that may be served: a script or a stylesheet inside the library.
fn content_type(file: &Path) -> Option<&'static str> {
    let stays_inside = file.components().all(|part| matches!(part, Component::Normal(_)));
    if !stays_inside {
        return None;
    }
    match file.extension()?.to_str()? {
        "js" => Some("text/javascript"),
        "css" => Some("text/css"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_scripts_and_styles_inside_a_library_are_served() {
        assert_eq!(content_type("core/util/int.js".as_ref()), Some("text/javascript"));
        for file in ["vnc.html", "../other.js", "core/../../other.js", "/etc/other.js"] {
            assert_eq!(content_type(file.as_ref()), None, "{file}");
        }
    }

    #[test]
    fn suggested_versions_are_those_of_the_packages() {
        let manifest = fs::read_to_string(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../deploy/console/package.json"
        ))
        .unwrap();
        for Library { package: name, version, .. } in LIBRARIES {
            assert!(manifest.contains(&format!("{name:?}: {version:?}")), "{name}");
        }
    }
}
