//! Hooks: commands that are told which settings have changed.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Path, Replica, Stamp};
use peerage_model::hands::Request;
use serde::{Deserialize, Serialize};

use super::due::read;
use super::ground::Ground;

/// How many documents a command is told of in one run. Their paths must fit into a request.
const TOLD_MAX: usize = 10_000;

/// How many documents are looked at in one go. That takes little for each.
const LOOKED_AT: usize = 256;

/// Documents with their tags and stamps.
type There = BTreeMap<String, (String, Option<Stamp>)>;

/// A hook, as its document says it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Said {
    run: String,
    #[serde(default)]
    paths: Vec<String>,
}

/// A hook at work.
#[derive(Debug, Clone)]
pub(super) struct Hook {
    /// The name of a command that root lists on the node.
    run: String,
    /// The documents that it is told of, with all below them; all documents where none is named.
    paths: Vec<Path>,
}

/// What the command was told of: each document with its tag, which changes with what the document says.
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

    /// Whether it is told of a document.
    pub(super) fn heeds(&self, path: &Path) -> bool {
        let is_named = || self.paths.iter().any(|named| path.is_at_or_below(named));
        !path.is_reserved() && (self.paths.is_empty() || is_named())
    }

    /// What it runs.
    pub(super) fn place(&self) -> &str {
        &self.run
    }

    /// Tells its command what has changed since it was told last, and answers with the latest stamp that it knows.
    pub(super) async fn give(&self, me: &Path, ground: &Ground) -> Result<Option<Stamp>, String> {
        let (there, latest) = self.look(ground).await?;
        let mut told: Told = ground.records.of(me).await.unwrap_or_default();
        if told.command != self.run {
            told = Told { command: self.run.clone(), ..Told::default() };
        }
        // It may have followed more documents before.
        told.tags.retain(|path, _| Path::setting(path).is_ok_and(|path| self.heeds(&path)));
        let is_new = |path: &&String| there.get(*path).map(|(tag, _)| tag) != told.tags.get(*path);
        let changed: BTreeSet<String> =
            there.keys().chain(told.tags.keys()).filter(is_new).cloned().collect();
        for part in Vec::from_iter(changed).chunks(TOLD_MAX) {
            if let Some(mirror) = &ground.mirror {
                // The command finds in the files what it is told of.
                let stamp = |path: &String| {
                    let stamp = there.get(path).and_then(|(_, stamp)| *stamp);
                    Some((Path::setting(path).ok()?, stamp))
                };
                mirror.reach(&part.iter().filter_map(stamp).collect()).await;
            }
            // A run that fails may have taken a new document all the same: then it must hear of its removal.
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

    /// The documents that it is told of, each with its tag and its stamp, and the latest stamp of all, also of those
    /// that are gone. It reads some at a time, since the agent does nothing else meanwhile.
    async fn look(&self, ground: &Ground) -> Result<(There, Option<Stamp>), String> {
        let hook = self.clone();
        let named = move |replica: &Replica| {
            let heeded = replica.kept_documents("").filter(|(path, _)| hook.heeds(path));
            heeded.map(|(path, _)| path.clone()).collect::<Vec<_>>()
        };
        let named = read(&ground.membership, named).await.ok_or("the agent stops")?;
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
                read(&ground.membership, look).await.ok_or("the agent stops")?
            {
                latest = latest.max(stamp);
                there.extend(tag.map(|tag| (path, (tag, stamp))));
            }
        }
        Ok((there, latest))
    }
}
