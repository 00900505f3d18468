//! The instances, snapshots, projects and pools of Incus's REST API (`doc/rest-api.yaml`), on Btrfs.
//!
//! Each object is a file in the machine's directory `incus`, and each volume a directory in its pool.
//! Every request ends at once, so there are no background operations.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use peerage_engines::IncusAnswer;
use peerage_vm::{Result, fail};
use rustix::process::{getegid, geteuid};
use serde_json::{Value, json};

use super::machine::Machine;
use crate::system::incus::IncusApi;

const STOPPED: u32 = 102;
const RUNNING: u32 = 103;
const FROZEN: u32 = 110;

pub(super) struct FakeIncus(pub(super) Arc<Machine>);

impl IncusApi for FakeIncus {
    fn socket(&self) -> Result<&Path> {
        unreachable!("only LVM and ZFS need the socket")
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Result<Option<IncusAnswer>> {
        let path = path.split('?').next().unwrap().replace("/snapshots/", "@");
        let segments: Vec<&str> = path.split('/').skip(2).collect();
        let name = match method {
            "GET" => "read_incus",
            "DELETE" => "delete_instance",
            _ => "change_incus",
        };
        let metadata = self.0.call(name, &path, || match method {
            "GET" => Ok(self.get(&segments)),
            _ => self.change(method, &segments, body).map(|()| Some(Value::Null)),
        })?;
        Ok(metadata.map(|metadata| IncusAnswer { metadata, ..IncusAnswer::default() }))
    }
}

impl FakeIncus {
    fn get(&self, segments: &[&str]) -> Option<Value> {
        match segments {
            [] => Some(json!({"environment": {}})),
            ["operations"] => Some(json!({})),
            ["storage-pools"] => {
                let pools = self.list("storage-pools-").into_iter();
                pools.map(|name| self.read("storage-pools", &name)).collect()
            }
            ["instances", name, "snapshots"] => Some(json!(self.snapshots(name))),
            [kind, name] => self.read(kind, name),
            _ => panic!("GET {segments:?}"),
        }
    }

    fn change(&self, method: &str, segments: &[&str], body: &Value) -> Result<()> {
        let new_name = body["name"].as_str().unwrap_or_default();
        match (method, segments) {
            ("POST", ["instances"]) => self.create(new_name, body)?,
            ("POST", [kind]) => self.write(kind, new_name, body),
            ("PUT", ["projects", name]) => {
                self.update("projects", name, &json!({"config": body["config"]}))?;
            }
            ("PUT", ["instances", name, "state"]) => self.power(name, body)?,
            ("PUT", ["instances", name]) => match body["restore"].as_str() {
                Some(snapshot) => self.copy(&format!("{name}@{snapshot}"), name)?,
                None => self.update("instances", name, body)?,
            },
            ("POST", ["instances", name, "snapshots"]) => {
                self.copy(name, &format!("{name}@{new_name}"))?;
            }
            ("POST", ["instances", name]) => {
                assert_eq!(self.read("instances", new_name), None);
                self.copy(name, new_name)?;
                for snapshot in self.snapshots(name) {
                    self.copy(&format!("{name}@{snapshot}"), &format!("{new_name}@{snapshot}"))?;
                }
                self.delete(name)?;
            }
            ("DELETE", ["instances", name]) => self.delete(name)?,
            _ => panic!("{method} {segments:?}"),
        }
        Ok(())
    }

    fn create(&self, name: &str, body: &Value) -> Result<()> {
        assert_eq!(self.read("instances", name), None);
        // The container's root is whoever runs the test.
        let id_map = json!([
            {"Isuid": true, "Isgid": false, "Hostid": geteuid().as_raw(), "Nsid": 0, "Maprange": 1},
            {"Isuid": false, "Isgid": true, "Hostid": getegid().as_raw(), "Nsid": 0, "Maprange": 1},
        ]);
        let mut instance =
            json!({"status_code": STOPPED, "config": body["config"], "devices": body["devices"]});
        instance["config"]["volatile.last_state.idmap"] = json!(id_map.to_string());
        self.write("instances", name, &instance);

        let volume = self.volume(name)?;
        match body["source"]["source"].as_str() {
            Some(source) => copy_tree(&self.volume(source)?, &volume),
            None => fs::create_dir_all(volume).unwrap(),
        }
        Ok(())
    }

    fn power(&self, name: &str, body: &Value) -> Result<()> {
        let status = match body["action"].as_str().unwrap() {
            "stop" => STOPPED,
            "freeze" => FROZEN,
            _ => RUNNING,
        };
        self.update("instances", name, &json!({"status_code": status}))
    }

    /// Replaces `target` with a stopped copy of an instance or a snapshot.
    fn copy(&self, source: &str, target: &str) -> Result<()> {
        let mut instance = self.require("instances", source)?;
        instance["status_code"] = json!(STOPPED);
        self.write("instances", target, &instance);
        let volume = self.volume(target)?;
        if volume.exists() {
            fs::remove_dir_all(&volume).unwrap();
        }
        copy_tree(&self.volume(source)?, &volume);
        Ok(())
    }

    fn delete(&self, name: &str) -> Result<()> {
        if self.require("instances", name)?["status_code"] != STOPPED {
            fail!(Failed, "the instance is running");
        }
        for snapshot in self.snapshots(name) {
            self.delete(&format!("{name}@{snapshot}"))?;
        }
        fs::remove_dir_all(self.volume(name)?).unwrap();
        fs::remove_file(self.file("instances", name)).unwrap();
        Ok(())
    }

    fn volume(&self, name: &str) -> Result<PathBuf> {
        let instance = self.require("instances", name)?;
        let pool = instance["devices"]["root"]["pool"].as_str().unwrap();
        let pool = self.require("storage-pools", pool)?;
        let kind = if name.contains('@') { "containers-snapshots" } else { "containers" };
        let source = pool["config"]["source"].as_str().unwrap();
        Ok(format!("{source}/{kind}/peerage_{}", name.replace('@', "/")).into())
    }

    fn snapshots(&self, name: &str) -> Vec<String> {
        self.list(&format!("instances-{name}@"))
    }

    /// Returns the rest of each file name that starts with `prefix`.
    fn list(&self, prefix: &str) -> Vec<String> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.0.path("incus")).unwrap() {
            let file = entry.unwrap().file_name().into_string().unwrap();
            names.extend(file.strip_prefix(prefix).map(str::to_owned));
        }
        names.sort();
        names
    }

    fn update(&self, kind: &str, name: &str, fields: &Value) -> Result<()> {
        let mut object = self.require(kind, name)?;
        object.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        self.write(kind, name, &object);
        Ok(())
    }

    fn require(&self, kind: &str, name: &str) -> Result<Value> {
        let Some(object) = self.read(kind, name) else { fail!(Failed, "{name} does not exist") };
        Ok(object)
    }

    fn read(&self, kind: &str, name: &str) -> Option<Value> {
        Some(serde_json::from_slice(&fs::read(self.file(kind, name)).ok()?).unwrap())
    }

    fn write(&self, kind: &str, name: &str, object: &Value) {
        fs::write(self.file(kind, name), object.to_string()).unwrap();
    }

    fn file(&self, kind: &str, name: &str) -> String {
        self.0.path(&format!("incus/{kind}-{name}"))
    }
}

fn copy_tree(source: &Path, target: &Path) {
    fs::create_dir_all(target).unwrap();
    for entry in fs::read_dir(source).unwrap() {
        let entry = entry.unwrap();
        let copy = target.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_tree(&entry.path(), &copy);
        } else {
            fs::copy(entry.path(), copy).unwrap();
        }
    }
}
