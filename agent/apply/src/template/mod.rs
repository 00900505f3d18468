//! Templates: local files that are generated from the settings.
//!
//! A run reads the documents that the template depends on and has `render` produce the text. If that
//! differs from the installed file, it is staged in the `file_group` of its program.

mod jinja;
pub(crate) mod render;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use peerage_access_proto::approval;
use peerage_cluster::roster::{self, Roster};
use peerage_crdt::{Path, Replica, Stamp};
use peerage_helper_proto::{CommandError, FileAttributes, FilesRequest, GeneratedFile, NewFile};
use peerage_settings::effective_fields;
use peerage_types::address::Address;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::sleep;
use tracing::info;

use self::render::{
    RenderJob, RenderOutcome, TemplateDependency, TemplateMember, render_in_subprocess,
};
use super::checkpoint::hash_strings;
use super::context::ApplyContext;
use super::error::{ApplyError, DocumentError};
use super::file_group::{RenderPermit, StagedFile};
use super::queue::{BATCH_MAX, query_replica};
use super::snapshot::{DocumentSnapshot, Fields, to_json};
use crate::lock;

/// Maximum number of individual dependencies of a template. A template that needs more can read all
/// documents below a path.
const DEPENDENCIES_MAX: usize = 100;

/// Maximum size of the settings that a template reads, in bytes of JSON.
const INPUT_BYTES_MAX: usize = 8 * 1024 * 1024;

/// How long a render waits, after its template was edited, for its task to be replaced before it
/// reports a failure.
const REPLACED_WITHIN: Duration = Duration::from_secs(5);

/// Default mode of a generated file that contains no secrets.
const MODE: &str = "0644";
const MODE_WITH_SECRETS: &str = "0600";

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct TemplateSpec {
    text: String,
    file: PathBuf,
    mode: Option<String>,
    owner: Option<String>,
    group: Option<String>,
    /// The documents whose secrets the template is allowed to read.
    #[serde(default)]
    secrets: BTreeSet<String>,
    check: Option<String>,
    reload: Option<String>,
}

impl TemplateSpec {
    /// Returns whether this is still the stored version of the document. An approval covers only
    /// the stored version.
    fn matches_stored_document(&self, replica: &Replica, path: &Path, roster: &Roster) -> bool {
        let fields =
            replica.document(path).map(|document| effective_fields(path, document, roster));
        let stored = fields.and_then(|fields| Self::deserialize(Value::from_iter(fields)).ok());
        stored.as_ref() == Some(self)
    }

    /// Reads documents, with the secrets that the template may see. Returns `None` if it has secrets
    /// and was edited meanwhile.
    fn read_batch(
        &self,
        replica: &Replica,
        template_path: &Path,
        roster: &Roster,
        batch: &[Path],
    ) -> Result<Option<Vec<InputDocument>>, DocumentError> {
        if !self.secrets.is_empty() {
            if !self.matches_stored_document(replica, template_path, roster) {
                return Ok(None);
            }
            approval::check(replica, template_path)?;
        }

        let prefixes = approval::approved_secret_prefixes(replica, template_path);
        let mut inputs = Vec::new();
        for path in batch {
            let with_secrets = self.secrets.contains(path.as_str())
                || prefixes.iter().any(|prefix| {
                    path.as_str().strip_prefix(prefix).is_some_and(|rest| rest.starts_with('/'))
                });
            let snapshot = DocumentSnapshot::from_replica(replica, path, roster, with_secrets);
            let stamp = replica.document(path).and_then(|document| document.stamp());
            inputs.push((path.to_string(), stamp, snapshot));
        }
        Ok(Some(inputs))
    }
}

/// The path, the stamp and the contents of a document that a template reads.
type InputDocument = (String, Option<Stamp>, Result<Option<DocumentSnapshot>, DocumentError>);

#[derive(Debug)]
pub(super) struct Template {
    spec: TemplateSpec,
    /// The dependencies of the last render.
    dependencies: Mutex<BTreeSet<TemplateDependency>>,
    /// Whether the last render has failed.
    has_render_failed: AtomicBool,
    /// Whether the last installation has failed. Its retries are not logged.
    has_install_failed: AtomicBool,
}

/// The fields of the documents that a template depends on, by path.
type TemplateInputs = BTreeMap<String, Fields>;

impl Template {
    pub(super) fn new(spec: TemplateSpec) -> Self {
        Self {
            spec,
            dependencies: Mutex::default(),
            has_render_failed: false.into(),
            has_install_failed: false.into(),
        }
    }

    /// Returns whether the template depends on the document at `path`.
    pub(super) fn watches(&self, path: &Path) -> bool {
        lock(&self.dependencies).iter().any(|need| need.covers(path))
    }

    /// Returns the path of the generated file.
    pub(super) fn destination(&self) -> String {
        self.spec.file.display().to_string()
    }

    /// Renders and installs the file. Returns the latest stamp among its inputs.
    pub(super) async fn render_and_install(
        &self,
        template_path: &Path,
        permit: RenderPermit,
        context: &ApplyContext,
    ) -> Result<Option<Stamp>, CommandError> {
        // After a failure, start without the old dependencies, since they could be too large and no
        // longer needed.
        // The flag is set in advance, and cleared after a success.
        let needs = if self.has_render_failed.swap(true, Relaxed) {
            BTreeSet::new()
        } else {
            lock(&self.dependencies).clone()
        };
        let (text, latest) = self.render_text(template_path, needs, context).await?;
        self.has_render_failed.store(false, Relaxed);

        let spec = &self.spec;
        let has_secrets = self.has_secrets();
        let mode =
            spec.mode.as_deref().unwrap_or(if has_secrets { MODE_WITH_SECRETS } else { MODE });
        let file = NewFile {
            path: spec.file.clone(),
            text,
            mode: u32::from_str_radix(mode, 8)
                .map_err(|_| format!("{mode} is not a valid file mode"))?,
            owner: spec.owner.clone(),
            group: spec.group.clone(),
            has_secrets,
            check: spec.check.clone(),
        };
        let json = serde_json::to_string(&file).map_err(|error| error.to_string())?;
        let digest = hash_strings([json.as_str(), spec.reload.as_deref().unwrap_or_default()]);
        let file = GeneratedFile {
            file,
            inherited: self.inherited_attributes(context).await?,
            hides_output: permit.group_has_secrets()
                || self.commands().any(|command| context.secret_commands.contains(command)),
        };

        // If the same file was installed and loaded before, only a manual edit needs a repair.
        if context.checkpoints.load(template_path).await.as_ref() == Some(&digest) {
            let request = FilesRequest::CompareFiles(vec![file.clone()]);
            let compared = context.helper.request_files(&request).await??;
            // The helper reports for each file whether it differs.
            let is_unchanged = compared.files == [Ok(false)];
            if is_unchanged {
                self.has_install_failed.store(false, Relaxed);
                return Ok(latest);
            }
        }

        let is_retry = self.has_install_failed.swap(true, Relaxed);
        if !is_retry {
            info!(template = %template_path, file = %spec.file.display(), "installing the file");
        }
        let staged = StagedFile {
            template: template_path.clone(),
            file,
            reload: spec.reload.clone(),
            digest,
        };
        permit.install(staged, &context.helper, &context.checkpoints).await?;
        self.has_install_failed.store(false, Relaxed);
        info!(template = %template_path, file = %spec.file.display(), "the file is in effect");
        Ok(latest)
    }

    /// Returns the attributes that the file keeps from an existing one: those that no template has
    /// ever named for it. Otherwise a user who may not read secrets could write a template that
    /// takes ownership of the file, remove it, and so own the file of a template with secrets.
    async fn inherited_attributes(
        &self,
        context: &ApplyContext,
    ) -> Result<FileAttributes, ApplyError> {
        let key = Path::setting(&hash_strings([self.destination().as_str()]))
            .map_err(DocumentError::Name)?;
        let recorded: Option<FileAttributes> = context.named_attributes.load(&key).await;
        let named_before = match recorded {
            Some(recorded) => recorded,
            None => {
                let file = self.destination();
                query_replica(&context.membership, move |replica| {
                    attributes_named_in_history(replica, &file)
                })
                .await
                .ok_or(DocumentError::Stopping)?
            }
        };
        let named = FileAttributes {
            owner: named_before.owner || self.spec.owner.is_some(),
            group: named_before.group || self.spec.group.is_some(),
            mode: named_before.mode || self.spec.mode.is_some(),
        };
        if Some(named) != recorded || !context.named_attributes.is_saved(&key) {
            context.named_attributes.save(&key, &named).await;
        }
        // A save that could not reach the disk shows only in `is_saved`.
        if !context.named_attributes.is_saved(&key) {
            return Err(ApplyError::DataDirectory);
        }
        Ok(FileAttributes { owner: !named.owner, group: !named.group, mode: !named.mode })
    }

    pub(super) fn has_secrets(&self) -> bool {
        !self.spec.secrets.is_empty()
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = &String> {
        self.spec.check.iter().chain(&self.spec.reload)
    }

    /// Returns the command that identifies the program which reads the file.
    pub(super) fn program(&self) -> Option<&str> {
        self.spec.reload.as_deref().or(self.spec.check.as_deref())
    }

    /// Renders the file. Returns its contents and the latest stamp among its inputs.
    async fn render_text(
        &self,
        template_path: &Path,
        mut needs: BTreeSet<TemplateDependency>,
        context: &ApplyContext,
    ) -> Result<(String, Option<Stamp>), ApplyError> {
        let roster = context.membership.roster();

        let mut members: Vec<_> = roster.current().map(template_member).collect();
        members.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        loop {
            // Register the dependencies first, so that any later change triggers another run.
            lock(&self.dependencies).extend(needs.iter().cloned());
            // Render one template at a time, because each can read a lot of data.
            let render_guard = context.rendering.lock().await;
            let (documents, latest) = self.read_inputs(template_path, &needs, context).await?;
            let job = RenderJob {
                name: template_path.to_string(),
                text: self.spec.text.clone(),
                needs: needs.clone(),
                documents,
                members: members.clone(),
                node: roster.member(&context.membership.me).map(template_member),
                has_secrets: self.has_secrets(),
            };
            let rendered = render_in_subprocess(&job).await;
            drop(render_guard);
            let outcome = rendered
                .map_err(|error| ApplyError::Render(format!("it cannot be rendered: {error}")))?;
            match outcome {
                RenderOutcome::Text { text, needs } => {
                    *lock(&self.dependencies) = needs;
                    return Ok((text, latest));
                }
                RenderOutcome::Wrong(why) => return Err(ApplyError::Render(why)),
                RenderOutcome::Needs(_) if needs.len() >= DEPENDENCIES_MAX => {
                    return Err(ApplyError::Invalid(format!(
                        "the template reads more than {DEPENDENCIES_MAX} documents individually: \
                         read a whole section at once, as in `settings(\"storage\")`"
                    )));
                }
                RenderOutcome::Needs(need) => drop(needs.insert(need)),
            }
        }
    }

    /// Reads the documents that the template depends on. Works in batches, because a query blocks
    /// the agent's only thread. A change between two batches triggers another run.
    async fn read_inputs(
        &self,
        template_path: &Path,
        needs: &BTreeSet<TemplateDependency>,
        context: &ApplyContext,
    ) -> Result<(TemplateInputs, Option<Stamp>), ApplyError> {
        let needs = needs.clone();
        let paths = query_replica(&context.membership, move |replica| {
            let mut paths = BTreeSet::new();
            for need in &needs {
                let below = replica.stored_documents(&need.path).map(|(path, _)| path);
                paths.extend(below.filter(|path| need.covers(path)).cloned());
            }
            paths
        });
        let paths = paths.await.ok_or(DocumentError::Stopping)?;

        let mut documents = TemplateInputs::new();
        let mut latest = None;
        let mut bytes = 0;
        for batch in Vec::from_iter(paths).chunks(BATCH_MAX) {
            let batch = batch.to_vec();
            let roster = context.membership.roster();
            let spec = self.spec.clone();
            let template_path = template_path.clone();
            let snapshots = query_replica(&context.membership, move |replica| {
                spec.read_batch(replica, &template_path, &roster, &batch)
            })
            .await
            .ok_or(DocumentError::Stopping)??;
            let Some(snapshots) = snapshots else {
                // The template was edited meanwhile. Wait for this task to be replaced by one for
                // the new version, so that no failure is reported.
                sleep(REPLACED_WITHIN).await;
                let why = "the template was changed while it was being rendered";
                return Err(ApplyError::Render(why.to_owned()));
            };
            for (path, stamp, snapshot) in snapshots {
                latest = latest.max(stamp);
                let snapshot =
                    snapshot.map_err(|why| ApplyError::Input { path: path.clone(), why })?;
                let Some(snapshot) = snapshot else { continue };
                bytes += to_json(&snapshot.public_fields).len();
                if bytes > INPUT_BYTES_MAX {
                    return Err(ApplyError::Invalid(format!(
                        "the template reads more than {INPUT_BYTES_MAX} bytes of settings"
                    )));
                }
                documents.insert(path, snapshot.decrypted_fields.unwrap_or(snapshot.public_fields));
            }
        }
        Ok((documents, latest))
    }
}

/// Returns the attributes that templates for `file` have named, as far as their history goes. This
/// covers the time before the node kept its own record.
fn attributes_named_in_history(replica: &Replica, file: &str) -> FileAttributes {
    let mut named = FileAttributes::default();
    for (_, document) in replica.stored_documents("templates/") {
        let values =
            |field| document.history().filter_map(move |(change, _)| change.set.get(field));
        if values("file").any(|value| value == file) {
            named.owner |= values("owner").next().is_some();
            named.group |= values("group").next().is_some();
            named.mode |= values("mode").next().is_some();
        }
    }
    named
}

fn template_member(member: &roster::Member) -> TemplateMember {
    TemplateMember {
        name: member.name.clone(),
        id: member.id.to_string(),
        addresses: member.addresses.iter().map(Address::host).collect(),
    }
}
