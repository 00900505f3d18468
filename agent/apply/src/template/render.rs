//! Renders templates into file contents. The language is Jinja, implemented by `minijinja`.
//!
//! A template reads settings through two functions: `setting("storage/nas1")` returns one document,
//! and `settings("storage")` returns all documents below a path, keyed by the rest of their path.
//! `members` is the list of nodes, and `node` is this one. A template's dependencies are only
//! discovered while it renders, so rendering is repeated until all of them are loaded.
//!
//! Anyone who can write settings can write a template that exhausts memory or recurses without
//! limit, so each one is rendered in a subprocess with resource limits.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _, Write};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use minijinja::value::{Serde, Value};
use minijinja::{Environment, Error, ErrorKind, context};
use peerage_base::process::{RunError, Runner};
use peerage_crdt::Path;
use rustix::process::{Resource, Rlimit, setrlimit};
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::sync::Semaphore;
use tracing::warn;

use super::jinja;
use crate::lock;
use crate::snapshot::Fields;

/// The first argument that selects the render subprocess.
pub const RENDER: &str = "@render";

/// Memory limit of the render subprocess, in bytes.
const MEMORY_MAX: u64 = 128 * 1024 * 1024;
const CPU_SECONDS_MAX: u64 = 3;

/// Wall-clock timeout for the render subprocess. It is much longer than the CPU limit because a
/// busy host gives the process only a share of the CPU.
const RENDER_TIMEOUT: Duration = Duration::from_secs(60);

/// Number of templates that one subprocess compiles.
const COMPILED_AT_ONCE: usize = 16;

/// Maximum size of a rendered file, in bytes.
const FILE_BYTES_MAX: usize = 1024 * 1024;

/// Maximum output of the render subprocess, in bytes. JSON can make a file six times as long.
const OUTCOME_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// A dependency of a template: one document, or all documents below a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TemplateDependency {
    pub(crate) path: String,
    pub(crate) is_below: bool,
}

impl TemplateDependency {
    /// Returns whether the dependency covers the document at `path`.
    pub(crate) fn covers(&self, path: &Path) -> bool {
        match path.as_str().strip_prefix(&self.path) {
            Some(rest) if self.is_below => rest.starts_with('/'),
            rest => rest == Some(""),
        }
    }
}

/// A member as templates see it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TemplateMember {
    pub(crate) name: String,
    pub(crate) id: String,
    /// The member's addresses without ports, best first.
    pub(crate) addresses: Vec<String>,
}

/// A template with the data for all its known dependencies.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RenderJob {
    /// The path of the template, for messages.
    pub(crate) name: String,
    pub(crate) text: String,
    pub(crate) needs: BTreeSet<TemplateDependency>,
    pub(crate) documents: BTreeMap<String, Fields>,
    pub(crate) members: Vec<TemplateMember>,
    pub(crate) node: Option<TemplateMember>,
    /// Whether any fields are secrets, which error messages must not quote.
    pub(crate) has_secrets: bool,
}

/// The result of a render.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RenderOutcome {
    /// The file contents, and the dependencies that were used.
    Text { text: String, needs: BTreeSet<TemplateDependency> },
    /// The template has a dependency that was not supplied.
    Needs(TemplateDependency),
    /// The template is invalid, or refers to something that does not exist.
    Wrong(String),
}

/// Why the subprocess has returned no outcome.
#[derive(Debug, thiserror::Error)]
enum SubprocessError {
    /// A template exceeds a limit. In a batch, it is unknown which one.
    #[error("{0}")]
    Limit(&'static str),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What the subprocess is asked to do.
#[derive(Serialize, Deserialize)]
enum SubprocessJob<R> {
    Render(R),
    /// Compile these templates, given by name and text.
    Compile(Vec<(String, String)>),
}

/// Compiles templates, given by name and text, and returns the first error. Even compiling needs the
/// subprocess, because it evaluates constant expressions.
pub async fn find_syntax_error(templates: &[(String, String)]) -> Option<String> {
    static ONE_AT_A_TIME: Semaphore = Semaphore::const_new(1);
    for batch in templates.chunks(COMPILED_AT_ONCE) {
        let _permit = ONE_AT_A_TIME.acquire().await;
        match run_subprocess(&SubprocessJob::Compile(batch.to_vec())).await {
            Ok(RenderOutcome::Wrong(why)) => return Some(why),
            Err(SubprocessError::Limit(why)) => {
                let names = Vec::from_iter(batch.iter().map(|(name, _)| name.as_str()));
                return Some(format!("{}: {why}", names.join(" or ")));
            }
            Ok(_) => {}
            // The write must not depend on this node's ability to start a process. The nodes that
            // render the template report any error.
            Err(error) => warn!("cannot check the syntax of {}: {error}", batch[0].0),
        }
    }
    None
}

/// Renders a template in a subprocess.
pub(crate) async fn render_in_subprocess(job: &RenderJob) -> io::Result<RenderOutcome> {
    match run_subprocess(&SubprocessJob::Render(job)).await {
        Ok(outcome) => Ok(outcome),
        Err(SubprocessError::Limit(why)) => Ok(RenderOutcome::Wrong(why.to_owned())),
        Err(SubprocessError::Io(error)) => Err(error),
    }
}

async fn run_subprocess(job: &SubprocessJob<&RenderJob>) -> Result<RenderOutcome, SubprocessError> {
    let mut command = Command::new("/proc/self/exe");
    let request = serde_json::to_vec(job).map_err(io::Error::from)?;
    command.arg(RENDER).env_clear();
    let runner =
        Runner::new(command, RENDER_TIMEOUT).input(&request).redirect_stderr(Stdio::null());

    match runner.capture(OUTCOME_BYTES_MAX).await {
        Ok(captured) if captured.is_input_cut && !captured.status.success() => {
            Err(SubprocessError::Limit("the template's input is too large to render into one file"))
        }
        Ok(captured) if captured.status.success() => {
            Ok(serde_json::from_slice(&captured.stdout).map_err(io::Error::from)?)
        }
        Ok(_) | Err(RunError::OutputTooLarge(_)) => Err(SubprocessError::Limit(
            "the template needs too much memory or time, or is nested too deeply",
        )),
        Err(RunError::TimedOut(_)) => {
            Err(SubprocessError::Limit("the template takes too long to render"))
        }
        Err(error) => Err(io::Error::other(error).into()),
    }
}

/// Renders the job on standard input and prints the result.
///
/// # Errors
/// If the job cannot be read, or the resource limits cannot be set.
pub fn render_main() -> io::Result<()> {
    for (resource, max) in
        [(Resource::Data, MEMORY_MAX), (Resource::Cpu, CPU_SECONDS_MAX), (Resource::Core, 0)]
    {
        setrlimit(resource, Rlimit { current: Some(max), maximum: Some(max) })?;
    }
    let mut request = Vec::new();
    io::stdin().read_to_end(&mut request)?;
    let outcome = match serde_json::from_slice(&request)? {
        SubprocessJob::Render(job) => render_in_process(job),
        SubprocessJob::Compile(templates) => compile_in_process(&templates),
    };
    io::stdout().write_all(&serde_json::to_vec(&outcome)?)
}

fn compile_in_process(templates: &[(String, String)]) -> RenderOutcome {
    for (name, text) in templates {
        let compiled = jinja::environment()
            .and_then(|environment| environment.template_from_named_str(name, text).map(drop));
        if let Err(error) = compiled {
            let line = error.line().unwrap_or(1);
            let detail = error.detail().unwrap_or_default();
            return RenderOutcome::Wrong(format!(
                "{name}: line {line} of text: {}: {detail}",
                error.kind()
            ));
        }
    }
    RenderOutcome::Text { text: String::new(), needs: BTreeSet::new() }
}

fn render_in_process(job: RenderJob) -> RenderOutcome {
    let RenderJob { name, text, needs, documents, members, node, has_secrets } = job;
    let values = documents.into_iter().map(|(path, fields)| (path, Value::from(Serde(&fields))));
    let settings = TemplateSettings {
        needs,
        documents: values.collect(),
        used: Mutex::default(),
        missing: Mutex::default(),
    };
    let settings = Arc::new(settings);
    let mut output = BoundedOutput(Vec::new());
    let context = context! { members => Serde(members), node => Serde(node) };
    let rendered = template_environment(&settings).and_then(|environment| {
        let template = environment.template_from_named_str(&name, &text)?;
        template.render_captured_to(context, &mut output).map(drop)
    });
    if let Some(need) = lock(&settings.missing).take() {
        return RenderOutcome::Needs(need);
    }
    match rendered {
        Err(error) if has_secrets => {
            let line = error.line().unwrap_or_default();
            RenderOutcome::Wrong(format!(
                "{} in line {line}; details are hidden because the template uses secrets",
                error.kind()
            ))
        }
        Err(error) => RenderOutcome::Wrong(error_chain(&error)),
        Ok(()) => {
            let needs = std::mem::take(&mut *lock(&settings.used));
            RenderOutcome::Text { text: String::from_utf8_lossy(&output.0).into_owned(), needs }
        }
    }
}

fn template_environment(settings: &Arc<TemplateSettings>) -> Result<Environment<'static>, Error> {
    let mut environment = jinja::environment()?;
    let for_setting = settings.clone();
    environment.add_function("setting", move |path: &str| for_setting.document(path));
    let for_settings = settings.clone();
    environment.add_function("settings", move |path: &str| for_settings.documents_below(path));
    Ok(environment)
}

fn error_chain(error: &Error) -> String {
    let mut message = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        message = format!("{message}: {error}");
        cause = error.source();
    }
    message
}

/// The settings that are available to a template.
#[derive(Debug)]
struct TemplateSettings {
    /// The dependencies for which `documents` is complete.
    needs: BTreeSet<TemplateDependency>,
    documents: BTreeMap<String, Value>,
    used: Mutex<BTreeSet<TemplateDependency>>,
    /// The first dependency that the template requested and that was not supplied.
    missing: Mutex<Option<TemplateDependency>>,
}

impl TemplateSettings {
    fn document(&self, path: &str) -> Result<Value, Error> {
        let is_below = false;
        let path = self.require_dependency(path, is_below)?;
        self.documents
            .get(&path)
            .cloned()
            .ok_or_else(|| template_error(format!("there is no document {path}")))
    }

    fn documents_below(&self, path: &str) -> Result<Value, Error> {
        let is_below = true;
        let path = self.require_dependency(path.trim_end_matches('/'), is_below)?;
        let below = self.documents.iter().filter_map(|(other, fields)| {
            let rest = other.strip_prefix(&path)?.strip_prefix('/')?;
            Some((rest.to_owned(), fields.clone()))
        });
        Ok(Value::from(below.collect::<BTreeMap<String, Value>>()))
    }

    /// Records the use of a dependency, and returns its validated path. If it was not supplied,
    /// records it as missing and fails the render.
    fn require_dependency(&self, path: &str, is_below: bool) -> Result<String, Error> {
        let path =
            Path::setting(path).map_err(|error| template_error(error.to_string()))?.to_string();
        let need = TemplateDependency { path: path.clone(), is_below };
        if self.needs.contains(&need) {
            lock(&self.used).insert(need);
            return Ok(path);
        }
        lock(&self.missing).get_or_insert(need);
        Err(template_error(format!("{path} has not been loaded yet")))
    }
}

fn template_error(message: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, message)
}

/// An output buffer limited to [`FILE_BYTES_MAX`].
struct BoundedOutput(Vec<u8>);

impl Write for BoundedOutput {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        if self.0.len() + more.len() > FILE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the file is longer than {FILE_BYTES_MAX} bytes"
            )));
        }
        self.0.extend_from_slice(more);
        Ok(more.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Renders with these documents, repeating until all dependencies are supplied, as the template
    /// consumer does.
    fn render_with_documents(
        text: &str,
        documents: &serde_json::Value,
        has_secrets: bool,
    ) -> Result<String, String> {
        let all: BTreeMap<String, Fields> = serde_json::from_value(documents.clone()).unwrap();
        let mut needs = BTreeSet::new();
        loop {
            let is_needed = |path: &str| {
                let path = Path::setting(path).unwrap();
                needs.iter().any(|need: &TemplateDependency| need.covers(&path))
            };
            let documents = all.iter().filter(|(path, _)| is_needed(path));
            let job = RenderJob {
                name: "templates/web.html".into(),
                text: text.into(),
                documents: documents.map(|(path, fields)| (path.clone(), fields.clone())).collect(),
                needs: needs.clone(),
                members: Vec::new(),
                node: None,
                has_secrets,
            };
            match render_in_process(job) {
                RenderOutcome::Text { text, .. } => return Ok(text),
                RenderOutcome::Needs(need) => assert!(needs.insert(need), "it is asked for once"),
                RenderOutcome::Wrong(why) => return Err(why),
            }
        }
    }

    #[test]
    fn template_reads_one_document_or_all_below_a_path() {
        let documents = json!({
            "app/a": {"port": 1, "tags": ["<x>", "y"]}, "app/b": {"port": 2}, "apple": {"port": 3},
        });
        let text = "{% for name, app in settings('app')|items %}\n{{ name }}={{ app.port }}\n{% endfor %}\n\
                    {{ setting('app/a').tags|join(',') }} {{ setting('app/b').tags|default('none') }}\n";
        assert_eq!(
            render_with_documents(text, &documents, false).unwrap(),
            "a=1\nb=2\n<x>,y none\n"
        );
        let text = "{% if settings('none') %}a{% else %}b{% endif %}";
        assert_eq!(render_with_documents(text, &documents, false).unwrap(), "b");
    }

    #[test]
    fn errors_name_the_line_hide_secrets_and_enforce_limits() {
        let documents = json!({"app/a": {"port": 1, "password": "hunter2"}});
        let render_error = |text: &str| render_with_documents(text, &documents, false).unwrap_err();
        let error = render_error("\n\n{{ setting('app/none').port }}");
        assert!(error.contains("there is no document app/none") && error.contains(":3"), "{error}");
        assert!(render_error("{{ setting('app/a').host }}").contains("undefined"));
        assert!(render_error("{{ setting('@member/x') }}").contains("invalid operation"));
        let endless =
            "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}";
        assert!(render_error(endless).contains("fuel"), "{}", render_error(endless));
        let long = "{% for a in range(2000) %}{{ 'x' * 1000 }}{% endfor %}";
        assert!(render_error(long).contains("longer than"), "{}", render_error(long));

        let leaking = "{{ setting(setting('app/a').password) }}";
        assert!(render_error(leaking).contains("hunter2"));
        let error = render_with_documents(leaking, &documents, true).unwrap_err();
        assert!(!error.contains("hunter2") && error.contains("line 1"), "{error}");
    }

    #[test]
    fn common_jinja_idioms_work() {
        let documents = json!({"app/a": {"hosts": "a b", "port": 1}});
        for (text, expected) in [
            ("{% macro m() %}a{% endmacro %}{{ m() }}", "a"),
            ("{% for k, v in {'a': 1}.items() %}{{ k }}{% endfor %}", "a"),
            ("{{ setting('app/a').hosts.split()[1].upper() }}", "B"),
            ("{{ setting('app/a').hosts|urlencode }}", "a%20b"),
            ("{{ setting('app/a').get('tls', 'off') }}", "off"),
            ("{% for n in [1, 2] %}{{ n }}{{ ',' if not loop.last }}{% endfor %}", "1,2"),
            ("{{ ['a', 'b' if false]|join('-') }}{{ ('x' if false)|string }}", "a-"),
            ("{% for n in [1, 2] %}{{ n }}{% break %}{% endfor %}", "1"),
            (
                "{% if setting('app/a').tls %}on{% endif %}{{ setting('app/a').tls is defined|int }}",
                "0",
            ),
            (
                "{{ {'b': [1]}|tojson(indent=0)|length > 0 and 'ok' }} {{ ['a', 'b']|join('-') }}",
                "ok a-b",
            ),
        ] {
            assert_eq!(
                render_with_documents(text, &documents, false).as_deref(),
                Ok(expected),
                "{text}"
            );
        }
    }

    #[test]
    fn missing_value_is_an_error_wherever_it_is_used() {
        let uses = "X; [X]; {'k': X}; X ~ 'a'; 'a' + X; X|tojson; {'k': X}|tojson; ['a', X]|join; X|urlencode; \
                    {'k': X}|urlencode; X|string; X|pprint; '%s'|format(X); X|upper; X|lower; X|trim; X|title; \
                    X|capitalize; X|int; X|float; X|length; X|list; X|indent; X|e; X|safe; X|first; X|lines; \
                    X|split; X|join; X|sort; X|sum; X|round; X|abs; X|items; X|dictsort; X|reverse; \
                    X|replace('a', 'b'); 'a'|replace('a', X); ','.join([X]); '{}'.format(X); X.upper(); \
                    [setting('app/a')]|map(attribute='password')|join; X|truncate; X|striptags";
        let render = |expression: &str| {
            let text =
                format!("{{{{ {} }}}}", expression.replace('X', "setting('app/a').password"));
            render_with_documents(&text, &json!({"app/a": {"port": 1}}), false)
        };
        let silent =
            Vec::from_iter(uses.split("; ").filter(|expression| render(expression).is_ok()));
        assert_eq!(silent, [""; 0]);
    }

    /// Here the subprocess is the test program, which succeeds without reading its input. The input
    /// exceeds a pipe's buffer, so writing it always fails.
    #[tokio::test]
    async fn subprocess_that_ignores_its_input_is_no_fault_of_the_template() {
        let template = ("templates/a".to_owned(), "x".repeat(2 << 20));
        assert_eq!(find_syntax_error(&[template]).await, None);
    }
}
