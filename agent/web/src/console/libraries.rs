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
use peerage_api::consoles::ConsoleKind;
use peerage_base::blocking::run_isolated;
use peerage_server::api::Agent;

/// The route of a library's files. The version only keeps a browser from using an outdated copy.
pub(super) const ROUTE: &str = "/libraries/{library}/{version}/{*file}";

/// The directory can be on a share that hangs.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A JavaScript library.
pub(super) struct Library {
    pub(super) title: &'static str,
    /// Its directory in the packages, and its name in URLs.
    name: &'static str,
    /// Its npm package, and the version that `deploy/console` pins.
    package: (&'static str, &'static str),
    /// Where distributions install it.
    system_directories: &'static [&'static str],
    /// The files that a page loads: a script, and a stylesheet if it has one.
    entries: &'static [&'static str],
}

const XTERM: Library = Library {
    title: "xterm.js",
    name: "xterm",
    package: ("@xterm/xterm", "6.0.0"),
    system_directories: &["/usr/share/javascript/xterm", "/usr/share/nodejs/xterm"],
    entries: &["lib/xterm.js", "css/xterm.css"],
};

const NOVNC: Library = Library {
    title: "noVNC",
    name: "novnc",
    package: ("@novnc/novnc", "1.7.0"),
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
        let script = self
            .read(agent, |directory| {
                fs::metadata(locate(&directory, self.entries[0].as_ref())?).ok()
            })
            .await?;
        let version = BuildHasherDefault::<DefaultHasher>::default()
            .hash_one((script.len(), script.modified().ok()));
        Some(
            self.entries
                .iter()
                .map(|entry| format!("/libraries/{}/{version:x}/{entry}", self.name))
                .collect(),
        )
    }

    /// Calls `read` with the first directory that has the library.
    async fn read<T: Send + 'static>(
        &'static self,
        agent: &Agent,
        read: impl FnOnce(PathBuf) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let configured = agent.console_library_dir();
        let own =
            [configured.join(self.name), configured.join("node_modules").join(self.package.0)];
        let mut directories =
            own.into_iter().chain(self.system_directories.iter().map(PathBuf::from));
        let find =
            move || {
                read(directories.find(|it| {
                    self.entries.iter().all(|entry| locate(it, entry.as_ref()).is_some())
                })?)
            };
        run_isolated("web_libraries", READ_TIMEOUT, find).await.ok()?
    }
}

/// Finds a library's file. Debian's libjs-xterm has no subdirectories.
fn locate(directory: &Path, file: &Path) -> Option<PathBuf> {
    [directory.join(file), directory.join(file.file_name()?)].into_iter().find(|it| it.is_file())
}

/// Returns the command that installs both libraries into a directory.
pub(super) fn install_command(directory: &Path) -> String {
    let packages =
        LIBRARIES.map(|Library { package: (name, version), .. }| format!("{name}@{version}"));
    format!(r"npm install --prefix {directory:?} {}", packages.join(" "))
}

pub(super) async fn serve_file(
    State(agent): State<Agent>,
    extract::Path((name, _, file)): extract::Path<(String, String, PathBuf)>,
) -> Response {
    let response = async {
        let library = LIBRARIES.into_iter().find(|it| it.name == name)?;
        let headers =
            [(CONTENT_TYPE, content_type(&file)?), (CACHE_CONTROL, "private,max-age=86400")];
        Some((
            headers,
            library
                .read(&agent, move |directory| fs::read(locate(&directory, &file)?).ok())
                .await?,
        ))
    };
    response.await.ok_or(StatusCode::NOT_FOUND).into_response()
}

/// Returns the type of a file that may be served: a script or a stylesheet inside the library.
fn content_type(file: &Path) -> Option<&'static str> {
    match file.extension()?.to_str()? {
        _ if !file.components().all(|it| matches!(it, Component::Normal(_))) => None,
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
        for Library { package: (name, version), .. } in LIBRARIES {
            assert!(manifest.contains(&format!("{name:?}: {version:?}")), "{name}");
        }
    }
}
