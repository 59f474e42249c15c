//! Checks the order of the modules: there are no circular imports, and every module imports only
//! from lower layers.
//!
//! The layers are read from the tables in `docs/internals/architecture.md`, so there is no second
//! list. An import of a re-exported name (`pub use`) counts as one from the file that defines it.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The module path inside a package; empty for `lib.rs`.
type Module = Vec<String>;
/// Which modules each module imports from.
type Imports = BTreeMap<Module, BTreeSet<Module>>;

const PACKAGES: &[&str] = &[
    "server/os",
    "server/alloc",
    "server/engine",
    "server/config",
    "server/resp",
    "server/backup",
    "server/blocking",
    "server/store",
    "server/tls",
    "server/raft",
    "server/cluster",
    "server/commands",
    "server",
    "redlock-client",
];

/// The packages, and folders of packages, that have a row of layers.
const LAYERED: [(&str, Option<&str>); 6] = [
    ("server/engine", None),
    ("server/raft", None),
    ("server/cluster", None),
    ("server", None),
    ("redlock-client", None),
    ("redlock-client", Some("net")),
];

/// Files of tests. They may import anything.
const TESTS: &[&str] =
    &["tests", "testing", "model", "oracle_tests", "cve_tests", "work_tests", "sim"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// A path of names, as in `crate::keyspace::View`.
type Names = Vec<String>;

/// Reads the paths of a use tree: `a::{b, c::d}` names `a::b` and `a::c::d`.
fn read_tree(text: &str, at: &mut usize, mut names: Names, found: &mut Vec<Names>) {
    let skip_spaces = |at: &mut usize| {
        *at += text[*at..].len() - text[*at..].trim_start().len();
    };
    loop {
        skip_spaces(at);
        if text[*at..].starts_with('{') {
            *at += 1;
            loop {
                skip_spaces(at);
                if text[*at..].is_empty() || text[*at..].starts_with('}') {
                    *at += 1;
                    return;
                }
                let before = *at;
                read_tree(text, at, names.clone(), found);
                skip_spaces(at);
                if text[*at..].starts_with("as ") {
                    *at += text[*at..].find([',', '}']).unwrap_or(0);
                }
                *at += usize::from(text[*at..].starts_with(',') || *at == before);
            }
        }
        let is_part = |c: char| c.is_alphanumeric() || c == '_' || c == '*';
        let len = text[*at..].find(|c| !is_part(c)).unwrap_or(text[*at..].len());
        names.push(text[*at..*at + len].to_owned());
        *at += len;
        if !text[*at..].starts_with("::") {
            found.push(names);
            return;
        }
        *at += 2;
    }
}

/// A module's imports and the rest of its code, without comments and unit tests.
struct Code {
    /// Whether each import is `pub`, and its paths.
    uses: Vec<(bool, Vec<Names>)>,
    body: String,
}

impl Code {
    fn read(text: &str) -> Self {
        let mut lines = text.lines().peekable();
        let mut code = String::new();
        while let Some(line) = lines.next() {
            if line.trim() == "#[cfg(test)]" || line.contains(r#"feature = "simulation""#) {
                let is_module = lines.peek().is_some_and(|next| next.trim_end().ends_with('{'));
                if is_module {
                    break;
                }
                lines.next();
            } else if !line.trim_start().starts_with("//") {
                code.push_str(line);
                code.push('\n');
            }
        }
        let (mut uses, mut body) = (Vec::new(), String::new());
        let mut statement = String::new();
        for line in code.lines() {
            let start = line.trim_start();
            let visible = start.strip_prefix("pub").and_then(|rest| rest.split_once("use "));
            let begins = start.starts_with("use ")
                || visible.is_some_and(|(scope, _)| scope.trim().is_empty() || scope.contains('('));
            if statement.is_empty() && !begins {
                body.push_str(line);
                body.push('\n');
                continue;
            }
            statement.push_str(line);
            if line.trim_end().ends_with(';') {
                let (scope, tree) = statement.split_once("use ").unwrap();
                let mut found = Vec::new();
                read_tree(tree.trim_end_matches(';'), &mut 0, Vec::new(), &mut found);
                uses.push((!scope.trim().is_empty(), found));
                statement.clear();
            }
        }
        Self { uses, body }
    }

    /// The paths in the body that begin with one of these names.
    fn paths(&self, begins: impl Fn(&str) -> bool) -> Vec<Names> {
        let mut found = Vec::new();
        for (colons, _) in self.body.match_indices("::") {
            let before = &self.body[..colons];
            let is_part = |c: char| c.is_alphanumeric() || c == '_';
            let at = before.rfind(|c| !is_part(c)).map_or(0, |at| at + 1);
            let is_inside = before[..at].ends_with([':', '.']);
            if !is_inside && begins(&before[at..]) {
                read_tree(&self.body, &mut { at }, Vec::new(), &mut found);
            }
        }
        found
    }

    fn names(&self, word: &str) -> bool {
        let is_part = |c: char| c.is_alphanumeric() || c == '_';
        self.body.match_indices(word).any(|(at, _)| {
            !self.body[..at].ends_with(is_part)
                && !self.body[at + word.len()..].starts_with(is_part)
        })
    }
}

fn read_modules(dir: &Path, module: &Module, found: &mut BTreeMap<Module, Code>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let stem = path.file_stem().unwrap().to_str().unwrap().to_owned();
        let mut own = module.clone();
        if !["mod", "lib"].contains(&stem.as_str()) {
            own.push(stem.clone());
        }
        if TESTS.contains(&stem.as_str()) || stem == "main" {
            continue;
        }
        if path.is_dir() {
            read_modules(&path, &own, found);
        } else if path.extension().is_some_and(|end| end == "rs") {
            found.insert(own, Code::read(&fs::read_to_string(&path).unwrap()));
        }
    }
}

/// Resolves a path to a module. Returns it and the remaining names of the path.
fn lead(modules: &BTreeMap<Module, Code>, from: &Module, path: &Names) -> (Module, Names) {
    let mut rest = path.as_slice();
    let mut module = from.clone();
    if rest[0] == "crate" {
        module.clear();
        rest = &rest[1..];
    }
    while let Some(first) = rest.first() {
        match first.as_str() {
            "self" => {}
            "super" => drop(module.pop()),
            name => {
                module.push(name.to_owned());
                if !modules.contains_key(&module) {
                    module.pop();
                    break;
                }
            }
        }
        rest = &rest[1..];
    }
    (module, rest.to_vec())
}

fn imports_of(package: &str) -> Imports {
    let mut modules = BTreeMap::new();
    read_modules(&root().join(package).join("src"), &Vec::new(), &mut modules);
    // The names that each module re-exports, and the modules that they come from.
    let mut passed_on: BTreeMap<(Module, String), Module> = BTreeMap::new();
    for (module, code) in &modules {
        for path in code.uses.iter().filter(|(public, _)| *public).flat_map(|(_, paths)| paths) {
            let (target, rest) = lead(&modules, module, path);
            let name = rest.first().or(target.last()).cloned();
            if let Some(name) = name.filter(|_| target != *module) {
                passed_on.insert((module.clone(), name), target);
            }
        }
    }
    let mut imports = Imports::new();
    for (module, code) in &modules {
        let is_here = |name: &str| {
            let mut child = module.clone();
            child.push(name.to_owned());
            ["crate", "self", "super"].contains(&name) || modules.contains_key(&child)
        };
        // `use crate::value::lock;` lets the body say `lock::count`.
        let mut aliases: BTreeMap<String, Module> = BTreeMap::new();
        for path in code.uses.iter().flat_map(|(_, paths)| paths).filter(|path| is_here(&path[0])) {
            let (target, rest) = lead(&modules, module, path);
            if let (Some(name), []) = (target.last(), &rest[..]) {
                aliases.insert(name.clone(), target);
            }
        }
        let mut paths = code.paths(is_here);
        for path in code.paths(|name| aliases.contains_key(name) && !is_here(name)) {
            let inside = aliases[&path[0]].iter().chain(&path[1..]).cloned();
            paths.push(std::iter::once("crate".to_owned()).chain(inside).collect());
        }
        for (public, found) in &code.uses {
            let used = found
                .iter()
                .filter(|path| is_here(&path[0]) && (!public || code.names(path.last().unwrap())));
            paths.extend(used.cloned());
        }
        let mut targets = BTreeSet::new();
        for path in paths {
            let (mut target, rest) = lead(&modules, module, &path);
            // A path that ends at a module imports no definition. The names used from it are found
            // elsewhere.
            let Some(name) = rest.first() else { continue };
            while let Some(origin) = passed_on.get(&(target.clone(), name.clone())) {
                target = origin.clone();
            }
            targets.insert(target);
        }
        targets.remove(module);
        imports.insert(module.clone(), targets);
    }
    imports
}

fn shown(module: &Module) -> String {
    if module.is_empty() { "lib".to_owned() } else { module.join("::") }
}

#[test]
fn no_files_import_one_another_in_a_circle() {
    let mut found = Vec::new();
    for package in PACKAGES {
        let mut imports = imports_of(package);
        assert!(!imports.is_empty(), "{package} has no modules");
        // A module that imports none of the remaining ones is in no circle.
        loop {
            let left: BTreeSet<Module> = imports.keys().cloned().collect();
            let before = imports.len();
            imports.retain(|_, targets| targets.iter().any(|target| left.contains(target)));
            if imports.len() == before {
                for (module, targets) in &imports {
                    let targets: Vec<_> =
                        targets.iter().filter(|one| left.contains(*one)).map(shown).collect();
                    found.push(format!("{package}: {} -> {}", shown(module), targets.join(", ")));
                }
                break;
            }
        }
    }
    assert!(found.is_empty(), "these are in a circle, or lead to one:\n{}", found.join("\n"));
}

/// The layers of a package, lowest first, as architecture.md has them:
/// ``| `server/engine` | `command`, `error` · `reply` · … |``
fn layers_of(package: &str) -> Vec<BTreeSet<String>> {
    let text = fs::read_to_string(root().join("docs/internals/architecture.md")).unwrap();
    if package == "server" {
        return layers_of_server(&text);
    }
    let start = format!("| `{package}` | `");
    let row = text.lines().find(|line| line.starts_with(&start) && line.contains('·'));
    let row = row.unwrap_or_else(|| panic!("architecture.md has no layers of {package}"));
    let modules = row.split('|').nth(2).unwrap().split('·');
    modules.map(|layer| layer.split('`').skip(1).step_by(2).map(str::to_owned).collect()).collect()
}

/// The server has a row for each folder: ``| 4 | `route` | … |``
fn layers_of_server(text: &str) -> Vec<BTreeSet<String>> {
    let mut layers: BTreeMap<u32, BTreeSet<String>> = BTreeMap::new();
    for line in text.lines() {
        let cells: Vec<_> = line.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect();
        if let ["", layer, folder, ..] = cells[..]
            && let Ok(layer) = layer.parse()
        {
            layers.entry(layer).or_default().insert(folder.to_owned());
        }
    }
    layers.into_values().collect()
}

#[test]
fn imports_point_down() {
    let mut found = Vec::new();
    for (package, folder) in LAYERED {
        let row = folder.map_or(package.to_owned(), |folder| format!("{package}/src/{folder}"));
        let layers = layers_of(&row);
        // The part of the package or of its folder that a module belongs to.
        let part = |module: &Module| match folder {
            None => module.first().cloned(),
            Some(folder) => module.get(1).filter(|_| module[0] == folder).cloned(),
        };
        let layer = |part: &String| {
            let layer = layers.iter().position(|parts| parts.contains(part));
            layer.unwrap_or_else(|| panic!("{row}: `{part}` is in no layer"))
        };
        for (module, targets) in imports_of(package) {
            for target in &targets {
                if let (Some(from), Some(to)) = (part(&module), part(target))
                    && from != to
                    && layer(&to) >= layer(&from)
                {
                    found.push(format!("{row}: {} -> {}", shown(&module), shown(target)));
                }
            }
        }
    }
    assert!(found.is_empty(), "imports from the same layer or one above:\n{}", found.join("\n"));
}
