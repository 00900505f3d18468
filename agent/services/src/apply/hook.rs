//! Hooks: commands that receive the paths of changed settings.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Path, Replica, Stamp};
use peerage_model::hands::Request;
use serde::{Deserialize, Serialize};

use super::due::read;
use super::ground::Ground;

/// Maximum number of document paths passed to one run of a command. They must fit into one request.
const TOLD_MAX: usize = 10_000;

/// Number of documents read per replica query. Each is cheap to read.
const LOOKED_AT: usize = 256;

/// The tag and stamp of each document, by path.
type There = BTreeMap<String, (String, Option<Stamp>)>;

/// The fields of a hook document.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Said {
    run: String,
    #[serde(default)]
    paths: Vec<String>,
}

/// A configured hook.
#[derive(Debug, Clone)]
pub(super) struct Hook {
    /// The name of a command in the node's allowlist.
    run: String,
    /// The watched paths, each including everything below it. Empty means all documents.
    paths: Vec<Path>,
}

/// A hook's checkpoint: the content tag of each document as last passed to the command.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Told {
    command: String,
    tags: BTreeMap<String, String>,
}

impl Hook {
    pub(super) fn new(said: Said) -> Self {
        let paths = said.paths.iter().filter_map(|path| Path::setting(path).ok());
        Self { run: said.run, paths: paths.collect() }
    }

    /// Returns whether the hook watches the document at `path`.
    pub(super) fn heeds(&self, path: &Path) -> bool {
        let is_named = || self.paths.iter().any(|named| path.is_at_or_below(named));
        !path.is_reserved() && (self.paths.is_empty() || is_named())
    }

    /// Returns the name of the command.
    pub(super) fn place(&self) -> &str {
        &self.run
    }

    /// Runs the command with the paths that changed since its last run. Returns the latest stamp
    /// that it covers.
    pub(super) async fn give(&self, me: &Path, ground: &Ground) -> Result<Option<Stamp>, String> {
        let (there, latest) = self.look(ground).await?;
        let mut told: Told = ground.records.of(me).await.unwrap_or_default();
        if told.command != self.run {
            told = Told { command: self.run.clone(), ..Told::default() };
        }
        // The hook may have watched more documents before.
        told.tags.retain(|path, _| Path::setting(path).is_ok_and(|path| self.heeds(&path)));
        let is_new = |path: &&String| there.get(*path).map(|(tag, _)| tag) != told.tags.get(*path);
        let changed: BTreeSet<String> =
            there.keys().chain(told.tags.keys()).filter(is_new).cloned().collect();
        for part in Vec::from_iter(changed).chunks(TOLD_MAX) {
            if let Some(mirror) = &ground.mirror {
                // Wait for the mirror, so that the command finds the changes in its files.
                let stamp = |path: &String| {
                    let stamp = there.get(path).and_then(|(_, stamp)| *stamp);
                    Some((Path::setting(path).ok()?, stamp))
                };
                mirror.reach(&part.iter().filter_map(stamp).collect()).await;
            }
            // A failed run may still have processed a new document, and must then be notified of
            // its removal.
            if part.iter().any(|path| !told.tags.contains_key(path)) {
                told.tags.extend(part.iter().map(|path| (path.clone(), String::new())));
                ground.records.keep(me, &told).await;
            }
            let input: String = part.iter().map(|path| format!("{path}\n")).collect();
            let (command, has_secrets) = (self.run.clone(), false);
            ground.hands.ask(&Request::Run { command, input, has_secrets, loads: None }).await?;
            for path in part {
                match there.get(path) {
                    Some((tag, _)) => drop(told.tags.insert(path.clone(), tag.clone())),
                    None => drop(told.tags.remove(path)),
                }
            }
            ground.records.keep(me, &told).await;
        }
        Ok(latest)
    }

    /// Returns the watched documents with their tags and stamps, and the latest stamp including
    /// removed documents. Reads in batches, because the agent does nothing else during a query.
    async fn look(&self, ground: &Ground) -> Result<(There, Option<Stamp>), String> {
        let hook = self.clone();
        let named = move |replica: &Replica| {
            let heeded = replica.kept_documents("").filter(|(path, _)| hook.heeds(path));
            heeded.map(|(path, _)| path.clone()).collect::<Vec<_>>()
        };
        let named = read(&ground.membership, named).await.ok_or("the agent is stopping")?;
        let (mut there, mut latest) = (There::new(), None);
        for batch in named.chunks(LOOKED_AT) {
            let batch = batch.to_vec();
            let look = move |replica: &Replica| {
                let documents =
                    batch.iter().filter_map(|path| Some((path, replica.document(path)?)));
                let tagged = documents.map(|(path, document)| {
                    let tag = document.exists().then(|| document.tag());
                    (path.to_string(), tag, document.stamp())
                });
                tagged.collect::<Vec<_>>()
            };
            for (path, tag, stamp) in
                read(&ground.membership, look).await.ok_or("the agent is stopping")?
            {
                latest = latest.max(stamp);
                there.extend(tag.map(|tag| (path, (tag, stamp))));
            }
        }
        Ok((there, latest))
    }
}
