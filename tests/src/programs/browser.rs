//! Drives the web UI with a real browser (Chromium over WebDriver).
//!
//! Any browser error fails the test: a script error, a Content Security Policy violation or a 5xx
//! response. `.config/nextest.toml` limits how many browsers run at once.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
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

use crate::agent::kill_on_parent_exit;
use crate::skip::fail_missing_dependency;
use crate::wait::{SOON, eventually};
use crate::{Agent, ProcessOutput, binary, require_programs};

/// Initial window width and height, in pixels.
const WINDOW: (u32, u32) = (1400, 900);

/// The display conditions that the browser emulates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DisplayMode {
    /// Desktop, light theme, English.
    #[default]
    Plain,
    /// Dark theme.
    Dark,
    /// A phone screen.
    Phone,
    /// Traditional Chinese.
    Chinese,
    /// JavaScript disabled.
    NoScript,
}

impl DisplayMode {
    /// All modes.
    pub const ALL: [Self; 5] =
        [Self::Plain, Self::Dark, Self::Phone, Self::Chinese, Self::NoScript];

    /// Returns the name used in screenshot file names.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Dark => "dark",
            Self::Phone => "phone",
            Self::Chinese => "chinese",
            Self::NoScript => "no-script",
        }
    }
}

/// A running browser, closed on drop.
pub struct Browser {
    runtime: Runtime,
    client: Client,
    driver: Child,
    /// The origin of the web UI under test, such as `https://127.0.0.1:4748`.
    origin: String,
    /// A temporary home directory for the browser, which holds the root certificates that it
    /// trusts.
    _home: Option<TempDir>,
    /// The `TMPDIR` of the driver and the browser, which do not remove their files when killed.
    _temp_dir: TempDir,
}

/// A Chromium-specific WebDriver command.
#[derive(Debug)]
struct ChromiumCommand {
    path: &'static str,
    body: Value,
}

impl WebDriverCompatibleCommand for ChromiumCommand {
    fn endpoint(&self, base: &Url, session: Option<&str>) -> Result<Url, ParseError> {
        base.join(&format!("session/{}/{}", session.unwrap_or_default(), self.path))
    }

    fn method_and_body(&self, _: &Url) -> (Method, Option<String>) {
        (Method::POST, Some(self.body.to_string()))
    }
}

impl Browser {
    /// Starts a browser and signs in to `agent` with a login link.
    ///
    /// # Panics
    /// If the browser does not start or the sign-in fails.
    pub fn start_signed_in(agent: &Agent) -> Self {
        let mut browser = Self::start();
        browser.sign_in(agent);
        browser
    }

    /// Starts a browser without opening a page.
    ///
    /// # Panics
    /// If the browser does not start.
    pub fn start() -> Self {
        Self::launch(None)
    }

    /// Starts a browser that verifies certificates, and trusts `roots` (PEM) in addition to the
    /// public ones.
    ///
    /// # Panics
    /// If the browser does not start.
    pub fn with_roots(roots: &[&str]) -> Self {
        let home = tempfile::tempdir().expect("a folder can be made");
        let store = home.path().join(".pki/nssdb");
        fs::create_dir_all(&store).expect("the folder can be written");
        let certutil = || {
            let mut command = Command::new("certutil");
            command.args(["-d", &format!("sql:{}", store.display())]);
            command
        };
        require_programs(&["certutil"]);
        ProcessOutput::run(certutil().args(["-N", "--empty-password"]), "").assert_exit(0);
        for (index, root) in roots.iter().enumerate() {
            ProcessOutput::run(
                certutil().args(["-A", "-a", "-t", "C,,", "-n", &format!("root-{index}")]),
                root,
            )
            .assert_exit(0);
        }
        Self::launch(Some(home))
    }

    /// Launches Chromium. Without `home` it accepts any certificate.
    fn launch(home: Option<TempDir>) -> Self {
        require_programs(&["chromedriver"]);
        let temp_dir = tempfile::tempdir().expect("a folder can be made");
        let (driver, port) = start_driver(home.as_ref(), &temp_dir);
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
        let capabilities = json!({
            // In milliseconds. On a busy host, axe-core needs more than the default of 30 s.
            "timeouts": {"script": 300_000},
            "acceptInsecureCerts": home.is_none(),
            "goog:loggingPrefs": {"browser": "ALL"},
            "goog:chromeOptions": {"args": arguments},
        });
        let Value::Object(capabilities) = capabilities else { unreachable!("it is an object") };
        let connecting = async {
            let mut builder = ClientBuilder::new(HttpConnector::new());
            builder.capabilities(capabilities).connect(&format!("http://127.0.0.1:{port}")).await
        };
        let client = runtime.block_on(connecting).expect("the browser starts");
        Self { runtime, client, driver, origin: String::new(), _home: home, _temp_dir: temp_dir }
    }

    /// Signs in with a login link from `peerage ui`.
    ///
    /// # Panics
    /// If the sign-in fails.
    pub fn sign_in(&mut self, agent: &Agent) {
        self.sign_in_with_link(&agent.run_cli(&["ui", "--json"]).assert_exit(0).json());
    }

    /// Signs in with the output of `peerage ui --json`.
    ///
    /// # Panics
    /// If the sign-in fails.
    pub fn sign_in_with_link(&mut self, output: &Value) {
        let link = &output["url"];
        let link = link.as_str().expect("a link is a text").to_owned();
        self.origin = link.split("/sign-in").next().unwrap_or_default().to_owned();
        self.goto(&link);
        self.click("form:has(#link) button");
        self.wait_for_text("nav, .two-ways", "");
    }

    /// Signs in with a password.
    ///
    /// # Panics
    /// If the sign-in fails.
    pub fn sign_in_with_password(&mut self, agent: &Agent, name: &str, password: &str) {
        self.sign_in(agent);
        self.switch_user(name, password);
    }

    /// Signs out, and signs in with a password.
    ///
    /// # Panics
    /// If the sign-in fails.
    pub fn switch_user(&self, name: &str, password: &str) {
        self.click(".who summary");
        self.click("form[action='/sign-out'] button");
        self.type_into("#name", name);
        self.type_into("#password", password);
        self.click("#main form button");
        self.wait_for_text("nav.tree", "");
    }

    /// Opens a page of the web UI.
    ///
    /// # Panics
    /// If the browser logs an error.
    #[track_caller]
    pub fn open_page(&self, path: &str) {
        self.goto(&format!("{}{path}", self.origin));
        self.assert_no_errors();
    }

    /// Opens the sign-in page of an agent, and returns the browser's navigation error, such as a
    /// certificate warning, if there is one.
    pub fn sign_in_page_error(&self, agent: &Agent) -> Option<String> {
        let url = format!("https://localhost:{}/sign-in", agent.status()["web"]["port"]);
        self.send_devtools_command("Page.navigate", json!({"url": url}))["errorText"]
            .as_str()
            .map(str::to_owned)
    }

    fn goto(&self, url: &str) {
        self.runtime.block_on(self.client.goto(url)).expect("the browser goes there");
    }

    /// Returns the severe console messages logged since the last call.
    pub fn console_errors(&self) -> Vec<String> {
        let log = self.send_chromium_command("se/log", json!({"type": "browser"}));
        let entries = log.as_array().cloned().unwrap_or_default();
        let is_severe = |entry: &&Value| {
            // A form that shows a validation error has the status 400, which is not a fault.
            // Chromium also ends its requests whenever its host gains an interface or an address.
            let harmless = ["a status of 400", "net::ERR_NETWORK_CHANGED"];
            let message = entry["message"].to_string();
            entry["level"] == "SEVERE" && !harmless.iter().any(|text| message.contains(text))
        };
        entries.iter().filter(is_severe).map(|entry| entry["message"].to_string()).collect()
    }

    /// Asserts that the browser has logged no errors.
    ///
    /// # Panics
    /// If it has.
    #[track_caller]
    pub fn assert_no_errors(&self) {
        let errors = self.console_errors();
        assert!(errors.is_empty(), "{}: {errors:#?}", self.current_path());
    }

    /// Returns the path and query of the current page.
    pub fn current_path(&self) -> String {
        let url = self.runtime.block_on(self.client.current_url());
        let url = url.map(|url| url.to_string()).unwrap_or_default();
        url.strip_prefix(&self.origin).unwrap_or(&url).to_owned()
    }

    fn send_chromium_command(&self, path: &'static str, body: Value) -> Value {
        let answer = self.runtime.block_on(self.client.issue_cmd(ChromiumCommand { path, body }));
        answer.expect("Chromium's driver knows it")
    }

    /// Sends a Chrome DevTools Protocol command.
    pub fn send_devtools_command(&self, command: &str, parameters: Value) -> Value {
        self.send_chromium_command(
            "goog/cdp/execute",
            json!({"cmd": command, "params": parameters}),
        )
    }

    /// Sets the display mode for subsequent pages.
    pub fn set_display_mode(&self, mode: DisplayMode) {
        let (width, height) = if mode == DisplayMode::Phone { (390, 844) } else { WINDOW };
        let is_phone = mode == DisplayMode::Phone;
        self.send_devtools_command(
            "Emulation.setDeviceMetricsOverride",
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": is_phone}),
        );
        let colours = if mode == DisplayMode::Dark { "dark" } else { "light" };
        let feature = json!({"name": "prefers-color-scheme", "value": colours});
        self.send_devtools_command("Emulation.setEmulatedMedia", json!({"features": [feature]}));
        let without = mode == DisplayMode::NoScript;
        self.send_devtools_command(
            "Emulation.setScriptExecutionDisabled",
            json!({"value": without}),
        );
        let language = if mode == DisplayMode::Chinese { "zh-Hant" } else { "en" };
        self.send_devtools_command(
            "Network.setCookie",
            json!({"name": "language", "value": language, "url": self.origin, "secure": true}),
        );
    }

    /// Finds an element by CSS selector. If `css` starts with `//`, it is an XPath expression, and the
    /// last match that is displayed is returned: a dialog or form follows the button that opens it.
    async fn find_element(&self, css: &str) -> Result<Element, CmdError> {
        if !css.starts_with("//") {
            return self.client.find(Locator::Css(css)).await;
        }
        for element in self.client.find_all(Locator::XPath(css)).await?.into_iter().rev() {
            if element.is_displayed().await? {
                return Ok(element);
            }
        }
        Err(CmdError::WaitTimeout)
    }

    /// Clicks the link, button or label that shows `text`.
    #[track_caller]
    pub fn click_text(&self, text: &str) {
        let is_control = "self::a or self::button or self::summary or self::label";
        self.click(&format!(
            "//*[{is_control}][descendant-or-self::*/text()[normalize-space()={text:?}]]"
        ));
    }

    /// Replaces the text of the input with this label.
    #[track_caller]
    pub fn fill_field(&self, label: &str, text: &str) {
        self.fill_input(&labelled(label), text);
    }

    /// Chooses the option that starts with `option` in the list with this label.
    #[track_caller]
    pub fn choose_option(&self, label: &str, option: &str) {
        self.click(&format!("{}/option[starts-with(., {option:?})]", labelled(label)));
    }

    /// Waits until the field with this label is invalid, has the focus, and shows `text` as its error.
    #[track_caller]
    pub fn wait_for_field_error(&self, label: &str, text: &str) {
        let input = format!("{}[@aria-invalid='true']", labelled(label));
        self.wait_for_text(
            &format!("{input}/ancestor::div[contains(@class, 'field')][1]//p[@class='err']"),
            text,
        );
        eventually("the field has the focus", SOON, || {
            let focused = self.run_script("return document.activeElement.ariaInvalid");
            if focused == "true" { Ok(()) } else { Err(focused) }
        });
    }

    /// Waits until an element contains `text`, and returns its full text.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn wait_for_text(&self, css: &str, text: &str) -> String {
        self.wait_for_text_within(SOON, css, text)
    }

    /// Waits until an element contains `text`, like [`Self::wait_for_text`], with an explicit
    /// timeout.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn wait_for_text_within(&self, timeout: Duration, css: &str, text: &str) -> String {
        eventually(&format!("{css} shows {text:?}"), timeout, || match self.element_text(css) {
            Some(shown) if shown.contains(text) => Ok(shown),
            other => {
                self.reload_after_network_change();
                Err((self.current_path(), other))
            }
        })
    }

    /// Leaves the error page that Chromium shows if its host gains an interface, such as a VM's tap,
    /// while a page loads. A user's Chromium does that by itself, but not one that is automated.
    fn reload_after_network_change(&self) {
        if self.element_text(".error-code").as_deref() == Some("ERR_NETWORK_CHANGED") {
            // The caller's next attempt shows whether it has worked.
            let _ = self.runtime.block_on(self.client.refresh());
        }
    }

    /// Returns an element's text with whitespace collapsed, or `None` if there is no such element.
    pub fn element_text(&self, css: &str) -> Option<String> {
        let text = async { self.find_element(css).await.ok()?.text().await.ok() };
        let text = self.runtime.block_on(text)?;
        Some(text.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    /// Counts the elements that match a selector.
    pub fn count_elements(&self, css: &str) -> usize {
        let found = self.runtime.block_on(self.client.find_all(Locator::Css(css)));
        found.map_or(0, |found| found.len())
    }

    /// Retries an action on an element until it succeeds.
    #[track_caller]
    fn retry_element_action<F>(&self, css: &str, act: impl Fn(Element) -> F)
    where
        F: Future<Output = Result<(), CmdError>>,
    {
        eventually(&format!("{css} can be used"), SOON, || {
            self.runtime.block_on(async { act(self.find_element(css).await?).await })
        });
    }

    /// Clicks an element.
    ///
    /// # Panics
    /// If it is missing or not clickable.
    #[track_caller]
    pub fn click(&self, css: &str) {
        self.retry_element_action(css, |element| async move {
            // Scroll explicitly, because WebDriver does not scroll to an element that is covered by
            // the page's fixed bottom bar.
            let script = "arguments[0].scrollIntoView({block: 'nearest'})";
            self.client.execute(script, vec![json!(element)]).await?;
            element.click().await
        });
    }

    /// Appends text to an input.
    ///
    /// # Panics
    /// If it is missing or does not accept text.
    #[track_caller]
    pub fn type_into(&self, css: &str, text: &str) {
        self.retry_element_action(css, |element| async move { element.send_keys(text).await });
    }

    /// Replaces the text of an input.
    ///
    /// # Panics
    /// If it is missing or does not accept text.
    #[track_caller]
    pub fn fill_input(&self, css: &str, text: &str) {
        self.retry_element_action(css, |element| async move {
            element.clear().await?;
            element.send_keys(text).await
        });
    }

    /// Runs a script in the page and returns its result.
    ///
    /// # Panics
    /// If the script fails.
    #[track_caller]
    pub fn run_script(&self, script: &str) -> Value {
        let run = self.runtime.block_on(self.client.execute(script, Vec::new()));
        run.unwrap_or_else(|error| panic!("{script}: {error}"))
    }

    /// Saves a full-page screenshot in [`screenshot_dir`].
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn save_screenshot(&self, name: &str) {
        let size = self.send_devtools_command("Page.getLayoutMetrics", json!({}))["cssContentSize"]
            .clone();
        let clip = json!({
            "x": 0, "y": 0, "width": size["width"], "height": size["height"], "scale": 1,
        });
        let shot = json!({"format": "png", "captureBeyondViewport": true, "clip": clip});
        let shot = self.send_devtools_command("Page.captureScreenshot", shot);
        let data = shot["data"].as_str().unwrap_or_default();
        let png = data_encoding::BASE64.decode(data.as_bytes()).expect("a picture is base64");
        fs::create_dir_all(screenshot_dir()).expect("the target folder can be written");
        fs::write(screenshot_dir().join(format!("{name}.png")), png)
            .expect("a picture can be written");
    }

    /// Returns the serious and critical accessibility violations that axe-core finds on the page.
    ///
    /// # Panics
    /// If `PEERAGE_AXE` is not set or the file cannot be read.
    pub fn accessibility_violations(&self) -> Vec<String> {
        let file = std::env::var_os("PEERAGE_AXE");
        let file = file.unwrap_or_else(|| {
            fail_missing_dependency("PEERAGE_AXE, the path of axe-core's axe.min.js")
        });
        let axe = fs::read_to_string(file).expect("PEERAGE_AXE names axe.min.js");
        self.run_script(&axe);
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

    /// Saves a screenshot, and asserts that the page is accessible and has logged no error.
    ///
    /// # Panics
    /// If it is not.
    #[track_caller]
    pub fn inspect_page(&self, name: &str) {
        self.save_screenshot(name);
        assert_eq!(self.accessibility_violations(), [""; 0], "{name}");
        // A refused form has such a status.
        let errors = self.console_errors();
        assert!(errors.iter().all(|it| it.contains("status of 40")), "{errors:?}");
    }
}

/// Starts ChromeDriver, and returns it with its port.
///
/// It takes a free IPv6 port, and exits if the IPv4 port of the same number is in use. That happens
/// while other tests open connections, so it is started again.
fn start_driver(home: Option<&TempDir>, temp_dir: &TempDir) -> (Child, u16) {
    const ATTEMPTS_MAX: usize = 10;
    let mut printed = Vec::new();
    for _ in 0..ATTEMPTS_MAX {
        let mut driver = Command::new("chromedriver");
        driver.arg("--port=0").stdout(Stdio::piped()).stderr(Stdio::null());
        driver.envs(home.map(|home| ("HOME", home.path()))).env("TMPDIR", temp_dir.path());
        kill_on_parent_exit(&mut driver);
        let mut driver = driver.spawn().expect("the driver starts");
        let lines = BufReader::new(driver.stdout.take().expect("it is piped")).lines();
        let port = lines.map_while(Result::ok).find_map(|line| {
            printed.push(line.clone());
            line.split_once("successfully on port ")?.1.trim_end_matches('.').parse().ok()
        });
        match port {
            Some(port) => return (driver, port),
            None => printed.push(format!("{:?}", driver.wait())),
        }
    }
    panic!("the driver does not start: {printed:#?}")
}

impl Drop for Browser {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.save_screenshot("failed");
            eprintln!("--- the page is in {}", screenshot_dir().join("failed.png").display());
        }
        let _ = self.runtime.block_on(self.client.clone().close());
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}

/// Returns the screenshot directory, which git ignores.
pub fn screenshot_dir() -> PathBuf {
    binary::workspace_root().join("target/pages")
}

/// Returns an XPath expression for the control with this label. A row of a list has it as `aria-label`.
fn labelled(label: &str) -> String {
    format!(
        "//*[@id=//label[text()[normalize-space()={label:?}]]/@for or (@aria-label={label:?} and @name)]"
    )
}
