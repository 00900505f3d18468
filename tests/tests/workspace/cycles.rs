//! Checks that the files of each directory import each other without cycles, so that they can be
//! read bottom-up.
//!
//! Cargo enforces this between crates. This test does so for each module directory inside a crate.
//! A subdirectory counts as one file. The parent module (`lib.rs`, `mod.rs`, or the file named
//! after the directory) and tests are excluded. A name that the parent re-exports is attributed to
//! the file that defines it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use peerage_tests::binary;

use super::imports::{
    Name, crate_local_paths, declares_module, imports, production_code, resolve_path,
};
use super::manifests::workspace_crates;

/// Source texts, each with its module path relative to the file or subdirectory that contains it.
type Sources = Vec<(Name, String)>;

#[test]
fn sibling_modules_have_no_import_cycles() {
    let mut folders = Vec::new();
    for member in workspace_crates().iter().filter(|member| !member.folder.starts_with("tests")) {
        let src = format!("{}/src", member.folder);
        collect_module_dirs(&binary::workspace_root().join(&src), &src, &[], &mut folders);
    }
    for name in ["agent/mesh/src", "agent/mesh/src/wire"] {
        let folder = folders.iter().find(|folder| folder.name == name).unwrap();
        assert!(folder.files.keys().any(|file| !folder.imports_of(file).is_empty()), "{name}");
    }
    let cycles = folders.iter().map(|folder| (&folder.name, folder.cyclic_imports()));
    let cycles: BTreeMap<_, _> = cycles.filter(|(_, imports)| !imports.is_empty()).collect();
    assert!(cycles.is_empty(), "these imports form cycles: {cycles:#?}");
}

#[test]
fn cycle_is_found_in_every_import_syntax() {
    let parent = "mod a;\nmod b;\nmod c;\npub use a::{A, X as Y};\nuse crate::top::b::B;";
    let cycle = |a: &str, b: &str| {
        let files = [("a", a), ("b", b), ("c", "")];
        let files = files.map(|(name, text)| (name.to_owned(), vec![(vec![], text.to_owned())]));
        Folder::new("src/top", &["top"], parent, files.into()).cyclic_imports()
    };
    for to_a in
        ["use super::a::X;", "use super::{a, c::C};", "use super::Y;", "fn f(_: super::A) {}"]
    {
        for to_b in ["use crate::top::{\n    b::Z,\n};", "use crate::top::B;", "use super::b;"] {
            assert_eq!(cycle(to_b, to_a), ["a -> b", "b -> a"], "{to_a} {to_b}");
            assert!(cycle(to_b, "").is_empty() && cycle("", to_a).is_empty(), "{to_a} {to_b}");
        }
    }
    // Items of the parent, other directories, comments and tests do not create a cycle.
    let tests = "#[cfg(test)]\nmod tests {\n    use super::a::A;\n}\nfn f() {}";
    for none in ["use super::Top;", "use crate::b::B;", "// super::a", "use super::C;", tests] {
        assert!(cycle("use super::b::B;", none).is_empty(), "{none}");
    }
}

#[test]
fn nested_imports_count_for_their_subdirectory() {
    let sub = ("sub".to_owned(), vec![(vec!["x".to_owned()], "use super::super::a;".to_owned())]);
    let a = ("a".to_owned(), vec![(vec![], "use super::sub::x::X;".to_owned())]);
    let folder = Folder::new("src/top", &["top"], "mod a;\nmod sub;", [sub, a].into());
    assert_eq!(folder.cyclic_imports(), ["a -> sub", "sub -> a"]);
}

/// A directory of modules.
struct Folder {
    /// Path relative to the workspace root.
    name: String,
    /// The path of the parent module.
    module: Name,
    /// Maps each name that the parent module imports from one of its files to that file.
    reexports: BTreeMap<String, String>,
    files: BTreeMap<String, Sources>,
}

impl Folder {
    fn new(
        name: &str,
        module: &[&str],
        parent: &str,
        mut files: BTreeMap<String, Sources>,
    ) -> Self {
        let module: Name = module.iter().map(ToString::to_string).collect();
        let parent = production_code(parent);
        files.retain(|file, _| parent.lines().any(|line| declares_module(line, file)));
        let mut reexports = BTreeMap::new();
        for (path, alias) in imports(&parent) {
            let path = resolve_path(&path, &module).unwrap_or(path);
            let below = path.strip_prefix(&module[..]).unwrap_or(&path);
            if let [file, .., last] = below
                && files.contains_key(file)
            {
                reexports.insert(alias.unwrap_or(last.clone()), file.clone());
            }
        }
        Self { name: name.to_owned(), module, reexports, files }
    }

    /// Returns the other files of this directory that `file` refers to.
    fn imports_of(&self, file: &str) -> BTreeSet<&str> {
        let mut imported = BTreeSet::new();
        for (below, text) in &self.files[file] {
            let module = [&self.module[..], &[file.to_owned()], below].concat();
            for path in crate_local_paths(&production_code(text)) {
                let Some(path) = resolve_path(&path, &module) else { continue };
                let Some([first, ..]) = path.strip_prefix(&self.module[..]) else { continue };
                let owner = self.files.get_key_value(first).map(|(file, _)| file);
                imported.extend(owner.or(self.reexports.get(first)).map(String::as_str));
            }
        }
        imported.remove(file);
        imported
    }

    /// Returns each import that lies on a cycle, as `from -> to`.
    fn cyclic_imports(&self) -> Vec<String> {
        let graph: BTreeMap<&str, _> =
            self.files.keys().map(|file| (file.as_str(), self.imports_of(file))).collect();
        let reaches = |from: &str, to: &str| {
            let (mut seen, mut next) = (BTreeSet::<&str>::new(), vec![from]);
            while let Some(file) = next.pop() {
                next.extend(graph[file].iter().filter(|imported| seen.insert(imported)));
            }
            seen.contains(to)
        };
        let edges = graph.iter().flat_map(|(from, all)| all.iter().map(move |to| (from, to)));
        let cyclic = edges.filter(|(from, to)| reaches(to, from));
        cyclic.map(|(from, to)| format!("{from} -> {to}")).collect()
    }
}

/// Adds the directory at `path` and its subdirectories to `folders`, and returns all sources in it.
fn collect_module_dirs(
    path: &Path,
    name: &str,
    module: &[&str],
    folders: &mut Vec<Folder>,
) -> Sources {
    let mut files: BTreeMap<String, Sources> = BTreeMap::new();
    let mut parent = fs::read_to_string(path.with_extension("rs")).ok();
    for entry in fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        let stem = path.file_stem().unwrap().to_str().unwrap();
        if path.is_dir() {
            let module = [module, &[stem]].concat();
            let sources = collect_module_dirs(&path, &format!("{name}/{stem}"), &module, folders);
            files.entry(stem.to_owned()).or_default().extend(sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            match stem {
                "lib" | "mod" => parent = Some(text),
                _ => files.entry(stem.to_owned()).or_default().push((Vec::new(), text)),
            }
        }
    }
    let mut all = Sources::new();
    for (file, sources) in files.iter().filter(|(file, _)| *file != "tests") {
        let below = |path: &Name| [std::slice::from_ref(file), path].concat();
        all.extend(sources.iter().map(|(path, text)| (below(path), text.clone())));
    }
    if let Some(parent) = parent {
        if !module.contains(&"tests") {
            folders.push(Folder::new(name, module, &parent, files));
        }
        all.push((Vec::new(), parent));
    }
    all
}
