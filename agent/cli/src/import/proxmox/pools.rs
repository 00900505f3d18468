//! Imports the pools of user.cfg, and puts their guests into them.
//!
//! A pool of the same name may be somebody else's, so it is used only if its comment shows that an
//! import created it. Otherwise the guests get the pool's permissions and backup jobs one by one.

use std::collections::{BTreeMap, BTreeSet};

use peerage_api::ApiError;
use peerage_api::access::pools::{AddPool, AddPoolGuest, ListPools, Pool, Quota};
use peerage_api::guests::{Engine, Guest};

use super::ConfigDir;
use super::access::{ImportedPool, UserConfig, is_marked, mark_comment};
use crate::Client;
use crate::import::history::History;
use crate::import::report::{Outcome, Report};

/// Maximum length of the name of a pool, in characters.
const NAME_CHARS_MAX: usize = 64;

/// The state of the import of pools.
pub(super) struct PoolImport<'a> {
    config: &'a UserConfig,
    client: &'a Client,
    history: &'a mut History,
    /// What the cluster had before the import.
    existing: Vec<Pool>,
    /// The imported pools, by their names in Proxmox VE.
    pub(super) imported: BTreeMap<String, ImportedPool>,
}

impl<'a> PoolImport<'a> {
    /// Adds the pools that the cluster lacks.
    ///
    /// # Errors
    /// Only those that end the import.
    pub(super) async fn add_pools(
        config: &'a UserConfig,
        client: &'a Client,
        history: &'a mut History,
        report: &mut Report,
    ) -> Result<Self, ApiError> {
        let mut import =
            Self { config, client, history, existing: Vec::new(), imported: BTreeMap::new() };
        if config.pools.is_empty() {
            return Ok(import);
        }
        match client.call(&ListPools {}).await {
            Ok(existing) => import.existing = existing,
            Err(error) => return report.reject("pools", error).map(|()| import),
        }

        for (original, comment) in &config.pools {
            // Pools are not nested here.
            let name = import.current_name(original).unwrap_or_else(|| original.replace('/', "."));
            if import.add_pool(original, &name, comment, report).await? {
                let pool = ImportedPool { name, guests: BTreeSet::new(), has_containers: false };
                import.imported.insert(original.clone(), pool);
            }
        }

        for pool in client.call(&ListPools {}).await? {
            for (original, _) in import.imported.iter().filter(|(_, new)| new.name == pool.name) {
                import.history.insert_pool(original, &pool.id);
            }
        }
        Ok(import)
    }

    /// Returns the name of the pool that an earlier import has added, which may have been renamed.
    fn current_name(&self, original: &str) -> Option<String> {
        let mut pools = self.existing.iter();
        let pool = pools.find(|pool| self.history.pool_origin(&pool.id) == Some(original))?;
        Some(pool.name.clone())
    }

    /// Returns the name of the imported pool of a guest.
    pub(super) fn name_for(&self, vmid: &str) -> Option<&str> {
        Some(&self.imported.get(self.config.pool_of(vmid)?)?.name)
    }

    /// Puts the guests of members into their pools, and the `copies` of VMs, which are by VMID.
    ///
    /// # Errors
    /// Only those that end the import.
    pub(super) async fn add_guests(
        &mut self,
        dir: &ConfigDir,
        nodes: &BTreeMap<String, BTreeSet<String>>,
        members: &BTreeSet<String>,
        copies: &BTreeMap<String, Guest>,
        report: &mut Report,
    ) -> Result<(), ApiError> {
        for (node, id) in nodes.iter().flat_map(|(node, ids)| ids.iter().map(move |id| (node, id)))
        {
            let Some(original) = self.config.pool_of(id) else { continue };
            let Some(name) = self.name_for(id).map(str::to_owned) else { continue };
            let request = |node: &str, engine, key: &str| AddPoolGuest {
                pool: name.clone(),
                node: node.to_owned(),
                engine,
                key: key.to_owned(),
                allow_move: false,
            };

            let mut placements = Vec::new();
            if members.contains(node) {
                let item = format!("guest {id} in pool {original}");
                placements.push((item, request(node, Engine::Pve, id)));
            }
            if let Some(copy) = copies.get(id) {
                let item = format!("copy of guest {id} in pool {original}");
                placements.push((item, request(&copy.node_id, copy.engine, &copy.key)));
            }

            // A guest that was taken out counts as placed. Otherwise it would get the pool's
            // permissions as its own. Its copy stays out too.
            let was_taken_out = placements.iter().any(|(item, request)| {
                let is_in_pool = self.current_pool(request).is_some_and(|pool| pool.name == name);
                !is_in_pool && self.history.was_removed(item, report)
            });
            let mut is_placed = true;
            if !was_taken_out {
                for (item, request) in placements {
                    if self.add_guest(&item, request, report).await? {
                        self.history.insert(&item);
                    } else {
                        is_placed = false;
                    }
                }
            }

            if let Some(pool) = self.imported.get_mut(original) {
                pool.has_containers |= dir.is_container(node, id);
                if is_placed {
                    pool.guests.insert(id.clone());
                }
            }
        }
        Ok(())
    }

    /// Returns whether the pool exists now, and is from an import.
    async fn add_pool(
        &self,
        original: &str,
        name: &str,
        comment: &str,
        report: &mut Report,
    ) -> Result<bool, ApiError> {
        let item = format!("pool {original}");
        let is_valid = name.starts_with(char::is_alphanumeric)
            && name.chars().count() <= NAME_CHARS_MAX
            && name.chars().all(|c| c.is_alphanumeric() || "._-".contains(c));
        // Unlike Proxmox VE, peerage ignores case.
        let is_repeated = self.imported.values().any(|pool| pool.name.eq_ignore_ascii_case(name));
        if !is_valid || is_repeated {
            let reason = "its name is invalid here, or that of another pool, so its permissions go \
                          to its guests";
            report.skip(&item, reason);
            return Ok(false);
        }

        if let Some(pool) = self.existing.iter().find(|pool| pool.name.eq_ignore_ascii_case(name)) {
            let is_imported = pool.name == name
                && is_marked(&pool.comment)
                && self.history.pool_origin(&pool.id).is_none_or(|origin| origin == original);
            if is_imported {
                report.record(Outcome::Unchanged, &item, "");
            } else {
                let reason = "the name is taken by a pool that was not imported, so its permissions \
                              go to its guests";
                report.record(Outcome::Kept, &item, reason);
            }
            return Ok(is_imported);
        }

        let request = AddPool {
            name: name.to_owned(),
            comment: Some(mark_comment(comment)),
            quota: Quota::default(),
        };
        if !report.send(&item, &request, self.client).await? {
            return Ok(false);
        }
        let note = if name == original { String::new() } else { format!("as {name}") };
        report.record(Outcome::Added, &item, &note);
        Ok(true)
    }

    /// Returns the pool that the guest of `request` was in before the import.
    fn current_pool(&self, request: &AddPoolGuest) -> Option<&Pool> {
        self.existing.iter().find(|pool| {
            pool.guests.iter().any(|guest| {
                let is_on_node = guest.node == request.node || guest.node_id == request.node;
                is_on_node && guest.engine == request.engine && guest.key == request.key
            })
        })
    }

    /// Returns whether the guest is in the pool now. It stays in any other pool.
    async fn add_guest(
        &self,
        item: &str,
        request: AddPoolGuest,
        report: &mut Report,
    ) -> Result<bool, ApiError> {
        if let Some(pool) = self.current_pool(&request) {
            let is_there = pool.name == request.pool;
            if is_there {
                report.record(Outcome::Unchanged, item, "");
            } else {
                report.record(Outcome::Kept, item, &format!("it is in the pool {}", pool.name));
            }
            return Ok(is_there);
        }

        let mut outcome = Outcome::Added;
        if !report.is_dry_run() {
            match self.client.call(&request).await {
                Ok(moved) if moved.changed => {}
                Ok(_) => outcome = Outcome::Unchanged,
                Err(error) => return report.reject(item, error).map(|()| false),
            }
        }
        report.record(outcome, item, "");
        Ok(true)
    }
}
