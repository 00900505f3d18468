//! A real browser (Chromium by its WebDriver) in front of an agent's pages, as a person uses them.
//!
//! Whatever the browser complains about fails the test: an error of the script, something that the
//! content policy forbids, an answer of the 5xx kind. One browser runs at a time, since each takes a core.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fantoccini::elements::Element;
use fantoccini::error::CmdError;
use fantoccini::wd::WebDriverCompatibleCommand;
use fantoccini::{Client, ClientBuilder, Locator};
use hyper::Method;
use hyper_util::client::legacy::connect::HttpConnector;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use url::{ParseError, Url};

use crate::agent::die_with_parent;
use crate::patience::{SOON, eventually};
use crate::skip::missing;
use crate::{Agent, Ran, binary, require_programs};

/// One browser at a time.
static TURN: Mutex<()> = Mutex::new(());

/// How wide and high its window is at first.
const WINDOW: (u32, u32) = (1400, 900);

/// How a page is looked at.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Look {
    /// On a screen, in light colours, in English.
    #[default]
    Plain,
    /// In dark colours.
    Dark,
    /// On a phone.
    Phone,
    /// In Traditional Chinese.
    Chinese,
    /// Without scripts.
    NoScript,
}

impl Look {
    /// All looks.
    pub const ALL: [Self; 5] =
        [Self::Plain, Self::Dark, Self::Phone, Self::Chinese, Self::NoScript];

    /// Its word, as pictures are named by it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Dark => "dark",
            Self::Phone => "phone",
            Self::Chinese => "chinese",
            Self::NoScript => "no-script",
        }
    }
}

/// A browser. It ends with the value.
pub struct Browser {
    runtime: Runtime,
    client: Client,
    driver: Child,
    /// The origin of the pages that it looks at, such as `https://127.0.0.1:4748`.
    origin: String,
    /// Holds the roots that it trusts.
    _home: Option<TempDir>,
    _turn: MutexGuard<'static, ()>,
}

/// A command that only Chromium's driver knows.
#[derive(Debug)]
struct OfChromium {
    path: &'static str,
    body: Value,
}

impl WebDriverCompatibleCommand for OfChromium {
    fn endpoint(&self, base: &Url, session: Option<&str>) -> Result<Url, ParseError> {
        base.join(&format!("session/{}/{}", session.unwrap_or_default(), self.path))
    }

    fn method_and_body(&self, _: &Url) -> (Method, Option<String>) {
        (Method::POST, Some(self.body.to_string()))
    }
}

impl Browser {
    /// A browser before this agent's first page, signed in by a link of the agent's host.
    ///
    /// # Panics
    /// It does not start, or the agent lets nobody in.
    pub fn before(agent: &Agent) -> Self {
        let mut browser = Self::start();
        browser.sign_in(agent);
        browser
    }

    /// A browser without a page.
    ///
    /// # Panics
    /// It does not start.
    pub fn start() -> Self {
        Self::launch(None)
    }

    /// A browser that checks certificates, and trusts these roots (PEM) beside the public ones.
    ///
    /// # Panics
    /// It does not start.
    pub fn trusting(roots: &[&str]) -> Self {
        let home = tempfile::tempdir().expect("a folder can be made");
        let store = home.path().join(".pki/nssdb");
        fs::create_dir_all(&store).expect("the folder can be written");
        let certutil = || {
            let mut command = Command::new("certutil");
            command.args(["-d", &format!("sql:{}", store.display())]);
            command
        };
        require_programs(&["certutil"]);
        Ran::run(certutil().args(["-N", "--empty-password"]), "").exits(0);
        for (index, root) in roots.iter().enumerate() {
            Ran::run(
                certutil().args(["-A", "-a", "-t", "C,,", "-n", &format!("root-{index}")]),
                root,
            )
            .exits(0);
        }
        Self::launch(Some(home))
    }

    /// Without a home of its own it takes any certificate.
    fn launch(home: Option<TempDir>) -> Self {
        require_programs(&["chromedriver"]);
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let mut driver = Command::new("chromedriver");
        driver.arg("--port=0").stdout(Stdio::piped()).stderr(Stdio::null());
        driver.envs(home.iter().map(|home| ("HOME", home.path())));
        die_with_parent(&mut driver);
        let mut driver = driver.spawn().expect("the driver starts");
        let said = BufReader::new(driver.stdout.take().expect("it is piped")).lines();
        let port = said.map_while(Result::ok).find_map(|line| {
            let port = line.split_once("successfully on port ")?.1;
            port.trim_end_matches('.').parse::<u16>().ok()
        });
        let port = port.expect("the driver tells its port");
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().expect("a runtime starts");
        let mut arguments = vec![
            "--headless=new".to_owned(),
            "--disable-gpu".into(),
            "--disable-dev-shm-usage".into(),
            "--disable-quic".into(),
            "--no-first-run".into(),
            "--disable-background-networking".into(),
            "--disable-component-update".into(),
            "--disable-sync".into(),
            "--lang=en".into(),
            format!("--window-size={},{}", WINDOW.0, WINDOW.1),
        ];
        if rustix::process::geteuid().is_root() {
            // Chromium's sandbox does not run as root.
            arguments.push("--no-sandbox".to_owned());
        }
        let wishes = json!({
            "acceptInsecureCerts": home.is_none(),
            "goog:loggingPrefs": {"browser": "ALL"},
            "goog:chromeOptions": {"args": arguments},
        });
        let Value::Object(wishes) = wishes else { unreachable!("it is an object") };
        let connecting = async {
            let mut builder = ClientBuilder::new(HttpConnector::new());
            builder.capabilities(wishes).connect(&format!("http://127.0.0.1:{port}")).await
        };
        let client = runtime.block_on(connecting).expect("the browser starts");
        Self { runtime, client, driver, origin: String::new(), _home: home, _turn: turn }
    }

    /// Opens a sign-in link of the agent's host, and signs in by it.
    ///
    /// # Panics
    /// The agent lets nobody in.
    pub fn sign_in(&mut self, agent: &Agent) {
        let link = agent.cli(&["ui", "--json"]).exits(0).json()["url"].clone();
        let link = link.as_str().expect("a link is a text").to_owned();
        self.origin = link.split("/sign-in").next().unwrap_or_default().to_owned();
        self.goto(&link);
        self.click("form:has(#link) button");
        self.shows("nav, .two-ways", "");
    }

    /// Signs in by a password.
    ///
    /// # Panics
    /// The agent does not let the user in.
    pub fn sign_in_as(&mut self, agent: &Agent, name: &str, password: &str) {
        self.sign_in(agent);
        self.click(".who summary");
        self.click("form[action='/sign-out'] button");
        self.type_into("#name", name);
        self.type_into("#password", password);
        self.click("#main form button");
        self.shows("nav.tree", "");
    }

    /// Opens a page of the agent.
    ///
    /// # Panics
    /// The browser complains about it.
    #[track_caller]
    pub fn open(&self, path: &str) {
        self.goto(&format!("{}{path}", self.origin));
        self.is_content();
    }

    /// Opens the sign-in page of an agent, and returns the browser's warning, if there is one.
    pub fn warning_at(&self, agent: &Agent) -> Option<String> {
        let url = format!("https://localhost:{}/sign-in", agent.status()["web"]["port"]);
        self.devtools("Page.navigate", json!({"url": url}))["errorText"].as_str().map(str::to_owned)
    }

    fn goto(&self, url: &str) {
        self.runtime.block_on(self.client.goto(url)).expect("the browser goes there");
    }

    /// Whatever the browser has complained about since the last look.
    pub fn complaints(&self) -> Vec<String> {
        let log = self.of_chromium("se/log", json!({"type": "browser"}));
        let entries = log.as_array().cloned().unwrap_or_default();
        let is_grave = |entry: &&Value| entry["level"] == "SEVERE";
        entries.iter().filter(is_grave).map(|entry| entry["message"].to_string()).collect()
    }

    /// Checks that the browser complains about nothing.
    ///
    /// # Panics
    /// It does.
    #[track_caller]
    pub fn is_content(&self) {
        let complaints = self.complaints();
        assert!(complaints.is_empty(), "{}: {complaints:#?}", self.path());
    }

    /// The path and the query of the page.
    pub fn path(&self) -> String {
        let url = self.runtime.block_on(self.client.current_url());
        let url = url.map(|url| url.to_string()).unwrap_or_default();
        url.strip_prefix(&self.origin).unwrap_or(&url).to_owned()
    }

    fn of_chromium(&self, path: &'static str, body: Value) -> Value {
        let answer = self.runtime.block_on(self.client.issue_cmd(OfChromium { path, body }));
        answer.expect("Chromium's driver knows it")
    }

    /// A command of the browser's own protocol.
    pub fn devtools(&self, command: &str, parameters: Value) -> Value {
        self.of_chromium("goog/cdp/execute", json!({"cmd": command, "params": parameters}))
    }

    /// Looks at the next pages so.
    pub fn look(&self, look: Look) {
        let (width, height) = if look == Look::Phone { (390, 844) } else { WINDOW };
        let is_phone = look == Look::Phone;
        self.devtools(
            "Emulation.setDeviceMetricsOverride",
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": is_phone}),
        );
        let colours = if look == Look::Dark { "dark" } else { "light" };
        let feature = json!({"name": "prefers-color-scheme", "value": colours});
        self.devtools("Emulation.setEmulatedMedia", json!({"features": [feature]}));
        let without = look == Look::NoScript;
        self.devtools("Emulation.setScriptExecutionDisabled", json!({"value": without}));
        let language = if look == Look::Chinese { "zh-Hant" } else { "en" };
        self.devtools(
            "Network.setCookie",
            json!({"name": "language", "value": language, "url": self.origin, "secure": true}),
        );
    }

    async fn found(&self, css: &str) -> Result<Element, CmdError> {
        self.client.find(Locator::Css(css)).await
    }

    /// Waits until an element holds this text, and returns all that it holds.
    ///
    /// # Panics
    /// It never does.
    #[track_caller]
    pub fn shows(&self, css: &str, text: &str) -> String {
        self.shows_within(SOON, css, text)
    }

    /// As [`Self::shows`], within this time.
    ///
    /// # Panics
    /// It never does.
    #[track_caller]
    pub fn shows_within(&self, bound: Duration, css: &str, text: &str) -> String {
        eventually(&format!("{css} shows {text:?}"), bound, || match self.text(css) {
            Some(shown) if shown.contains(text) => Ok(shown),
            other => Err((self.path(), other)),
        })
    }

    /// The text of an element, in one line; `None` where there is none.
    pub fn text(&self, css: &str) -> Option<String> {
        let text = async { self.found(css).await.ok()?.text().await.ok() };
        let text = self.runtime.block_on(text)?;
        Some(text.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    /// How many elements there are of a kind.
    pub fn count(&self, css: &str) -> usize {
        let found = self.runtime.block_on(self.client.find_all(Locator::Css(css)));
        found.map_or(0, |found| found.len())
    }

    /// Waits until something can be done with an element, and does it.
    #[track_caller]
    fn act<F>(&self, css: &str, act: impl Fn(Element) -> F)
    where
        F: Future<Output = Result<(), CmdError>>,
    {
        eventually(&format!("{css} can be used"), SOON, || {
            self.runtime.block_on(async { act(self.found(css).await?).await })
        });
    }

    /// Clicks on an element.
    ///
    /// # Panics
    /// There is none, or it cannot be clicked.
    #[track_caller]
    pub fn click(&self, css: &str) {
        self.act(css, |element| async move {
            // WebDriver does not scroll to an element that lies under the bar at the bottom.
            let script = "arguments[0].scrollIntoView({block: 'nearest'})";
            self.client.execute(script, vec![json!(element)]).await?;
            element.click().await
        });
    }

    /// Types into an element, after what stands there.
    ///
    /// # Panics
    /// There is none, or it takes no text.
    #[track_caller]
    pub fn type_into(&self, css: &str, text: &str) {
        self.act(css, |element| async move { element.send_keys(text).await });
    }

    /// Types into an element, in place of what stands there.
    ///
    /// # Panics
    /// There is none, or it takes no text.
    #[track_caller]
    pub fn fill(&self, css: &str, text: &str) {
        self.act(css, |element| async move {
            element.clear().await?;
            element.send_keys(text).await
        });
    }

    /// Runs a script in the page, and returns what it returns.
    ///
    /// # Panics
    /// It fails.
    #[track_caller]
    pub fn run(&self, script: &str) -> Value {
        let run = self.runtime.block_on(self.client.execute(script, Vec::new()));
        run.unwrap_or_else(|error| panic!("{script}: {error}"))
    }

    /// Keeps a picture of the whole page in the folder that [`pictures`] names.
    ///
    /// # Panics
    /// It cannot be written.
    pub fn picture(&self, name: &str) {
        let size = self.devtools("Page.getLayoutMetrics", json!({}))["cssContentSize"].clone();
        let clip = json!({
            "x": 0, "y": 0, "width": size["width"], "height": size["height"], "scale": 1,
        });
        let shot = json!({"format": "png", "captureBeyondViewport": true, "clip": clip});
        let shot = self.devtools("Page.captureScreenshot", shot);
        let data = shot["data"].as_str().unwrap_or_default();
        let png = data_encoding::BASE64.decode(data.as_bytes()).expect("a picture is base64");
        fs::create_dir_all(pictures()).expect("the target folder can be written");
        fs::write(pictures().join(format!("{name}.png")), png).expect("a picture can be written");
    }

    /// What axe-core finds wrong for people who use a page by other means than their eyes and a mouse:
    /// its serious and critical findings.
    ///
    /// # Panics
    /// `PEERAGE_AXE` is not set, or the file cannot be read.
    pub fn barriers(&self) -> Vec<String> {
        let file = std::env::var_os("PEERAGE_AXE");
        let file =
            file.unwrap_or_else(|| missing("PEERAGE_AXE, the path of axe-core's axe.min.js"));
        let axe = fs::read_to_string(file).expect("PEERAGE_AXE names axe.min.js");
        self.run(&axe);
        let script = "const done = arguments[arguments.length - 1];
            axe.run().then((found) => done(found.violations
                .filter((rule) => ['serious', 'critical'].includes(rule.impact))
                .flatMap((rule) => rule.nodes.map((node) =>
                    `${rule.id}: ${node.html.slice(0, 200)} ${node.any[0]?.message ?? ''}`))));";
        let found = self.runtime.block_on(self.client.execute_async(script, Vec::new()));
        let found = found.expect("axe-core runs");
        let found = found.as_array().cloned().unwrap_or_default();
        found.iter().map(|found| found.as_str().unwrap_or_default().to_owned()).collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.picture("failed");
            eprintln!("--- the page is in {}", pictures().join("failed.png").display());
        }
        let _ = self.runtime.block_on(self.client.clone().close());
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}

/// The folder of the pictures, which git ignores.
pub fn pictures() -> PathBuf {
    binary::workspace().join("target/pages")
}
