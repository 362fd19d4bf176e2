//! Finds dependency cycles between the modules of a crate by following `crate::`, `super::` and
//! `self::` paths.
//!
//! Sibling files and directories must not form a cycle. The parent module (`lib.rs`, `main.rs` or
//! `mod.rs`) is exempt: it may both use its children and be used by them.

use super::source::Source;
use std::collections::{BTreeMap, BTreeSet};

/// The path of a module or item, relative to the crate root.
type Path = Vec<String>;
/// Maps each module to the siblings that it uses.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// Returns a description of each cycle between sibling modules.
pub fn cycles(sources: &[Source]) -> Vec<String> {
    let mut crates: BTreeMap<&str, Crate> = BTreeMap::new();
    for source in sources
        .iter()
        .filter(|s| !s.path.contains("/tests/") && !s.path.contains("/benches/"))
    {
        let (name, file) = source.path["crates/".len()..]
            .split_once('/')
            .expect("the file is in a crate");
        let file = file.trim_start_matches("src/").trim_end_matches(".rs");
        let is_name = |part: &&str| !["lib", "main", "mod"].contains(part);
        let module = file.split('/').filter(is_name).map(str::to_owned).collect();
        crates
            .entry(name)
            .or_default()
            .modules
            .insert(module, source.code());
    }
    let mut problems = Vec::new();
    for (name, mut files) in crates {
        files.find_imports();
        for (folder, graph) in files.graphs() {
            let location = [vec![name.to_owned()], folder].concat().join("/");
            let cycle_paths = graph
                .keys()
                .filter_map(|start| shortest_cycle(&graph, start));
            // Report each cycle only once, starting from its alphabetically first member.
            let is_first = |route: &Vec<&str>| route.iter().all(|other| route[0] <= *other);
            problems.extend(
                cycle_paths
                    .filter(is_first)
                    .map(|route| format!("{location}: {}", route.join(" → "))),
            );
        }
    }
    problems
}

/// The modules of a crate.
#[derive(Default)]
struct Crate {
    /// The code of each module.
    modules: BTreeMap<Path, String>,
    /// Maps each imported name to its target.
    imports: BTreeMap<Path, Path>,
}

impl Crate {
    fn find_imports(&mut self) {
        for (module, code) in &self.modules {
            for (offset, _) in code.match_indices("use ") {
                let line_prefix = code[..offset]
                    .rsplit('\n')
                    .next()
                    .unwrap_or_default()
                    .trim();
                if !line_prefix.is_empty() && !line_prefix.starts_with("pub") {
                    continue;
                }
                for path in paths(&code[offset + "use ".len()..]) {
                    let child = [module.clone(), vec![path[0].clone()]].concat();
                    let target = if self.modules.contains_key(&child) {
                        Some([module.clone(), path].concat())
                    } else {
                        resolve_path(module, path)
                    };
                    if let Some((item, target)) =
                        target.and_then(|path| Some((path.last()?.clone(), path)))
                    {
                        self.imports
                            .insert([module.clone(), vec![item]].concat(), target);
                    }
                }
            }
        }
    }

    /// Returns the module that defines the item at `path`, following re-exports.
    fn defining_module(&self, path: &Path) -> Path {
        let mut path = path.clone();
        // An import may point to another import.
        for _ in 0..self.modules.len() {
            let inner = (1..=path.len()).find(|len| !self.modules.contains_key(&path[..*len]));
            let Some(inner) = inner else { break };
            match self
                .imports
                .get(&path[..inner])
                .filter(|target| **target != path[..inner])
            {
                Some(target) => path = [&target[..], &path[inner..]].concat(),
                None => {
                    path.truncate(inner - 1);
                    break;
                }
            }
        }
        path
    }

    /// Returns the dependency graph of each module's children.
    fn graphs(&self) -> BTreeMap<Path, Graph> {
        let mut graphs: BTreeMap<Path, Graph> = BTreeMap::new();
        for (module, code) in &self.modules {
            for keyword in ["crate::", "super::", "self::"] {
                let starts = code.match_indices(keyword).map(|(offset, _)| offset);
                let is_start = |offset: &usize| {
                    !code[..*offset].ends_with(|c: char| c.is_alphanumeric() || "_$:".contains(c))
                };
                for path in starts
                    .filter(is_start)
                    .flat_map(|offset| paths(&code[offset..]))
                {
                    let Some(path) = resolve_path(module, path) else {
                        continue;
                    };
                    let used = self.defining_module(&path);
                    let common_prefix_len = module
                        .iter()
                        .zip(&used)
                        .take_while(|(one, two)| one == two)
                        .count();
                    if let (Some(user), Some(used)) =
                        (module.get(common_prefix_len), used.get(common_prefix_len))
                    {
                        let graph = graphs
                            .entry(module[..common_prefix_len].to_vec())
                            .or_default();
                        graph.entry(used.clone()).or_default();
                        graph.entry(user.clone()).or_default().insert(used.clone());
                    }
                }
            }
        }
        graphs
    }
}

/// Resolves `path`, as written in `module`, relative to the crate root. Returns `None` for paths
/// into other crates.
fn resolve_path(module: &Path, path: Path) -> Option<Path> {
    let super_count = path.iter().take_while(|part| *part == "super").count();
    match path[0].as_str() {
        "crate" => Some(path[1..].to_vec()),
        "self" => Some([module, &path[1..]].concat()),
        "super" => Some(
            [
                &module[..module.len().checked_sub(super_count)?],
                &path[super_count..],
            ]
            .concat(),
        ),
        _ => None,
    }
}

/// Parses the paths at the start of `code`. For example, `a::{c, d}` yields `a::c` and `a::d`.
fn paths(code: &str) -> Vec<Path> {
    let mut found = Vec::new();
    read_paths(code, &[], &mut found);
    found
}

/// Adds the paths at the start of `code` to `found`, each prefixed with `prefix`. Returns the
/// remaining input.
fn read_paths<'a>(code: &'a str, prefix: &[String], found: &mut Vec<Path>) -> &'a str {
    let code = code.trim_start();
    if let Some(mut rest) = code.strip_prefix('{') {
        loop {
            rest = read_paths(rest, prefix, found);
            // Skips `as NAME`.
            let end = rest.find([',', '}']).unwrap_or(rest.len());
            match rest.split_at(end).1.strip_prefix(',') {
                Some(more) => rest = more,
                None => return rest.get(end + 1..).unwrap_or_default(),
            }
        }
    }
    let end = code
        .find(|c: char| !c.is_alphanumeric() && c != '_')
        .unwrap_or(code.len());
    let (name, rest) = code.split_at(end);
    // Both `a::{self}` and `a::*` are treated as `a`.
    let is_name = !name.is_empty() && (name != "self" || prefix.is_empty());
    let path = [prefix, &[name.to_owned()][..usize::from(is_name)]].concat();
    match rest.strip_prefix("::") {
        Some(inner) if is_name => read_paths(inner, &path, found),
        _ => {
            found.extend((!path.is_empty()).then_some(path));
            rest
        }
    }
}

/// Returns the shortest path from `start` back to itself.
fn shortest_cycle<'a>(graph: &'a Graph, start: &'a str) -> Option<Vec<&'a str>> {
    let mut cycle_paths = vec![vec![start]];
    let mut seen = BTreeSet::new();
    while !cycle_paths.is_empty() {
        let mut longer = Vec::new();
        for route in cycle_paths {
            for next in &graph[*route.last().expect("the route is not empty")] {
                let route = [&route[..], &[next]].concat();
                if next == start {
                    return Some(route);
                }
                if seen.insert(next) {
                    longer.push(route);
                }
            }
        }
        cycle_paths = longer;
    }
    None
}

#[test]
fn finds_cycles_between_files_and_folders() {
    let file = |path: &str, text: &str| Source {
        path: path.into(),
        text: text.into(),
    };
    let problems = cycles(&[
        file(
            "crates/x/src/lib.rs",
            "pub mod a;\npub mod b;\npub use b::Thing;\n",
        ),
        file("crates/x/src/a.rs", "use crate::{Thing, c};\n"),
        file(
            "crates/x/src/b/mod.rs",
            "mod deep;\nmod low;\npub use deep::Thing;\nuse low::{Low as L, Other};",
        ),
        file(
            "crates/x/src/b/deep.rs",
            "use super::{low::Low, Other};\nfn f() { crate::a::f() }\n",
        ),
        file(
            "crates/x/src/b/low.rs",
            "// super::deep\nfn f() { super::deep::f::<u8>() }\n",
        ),
        file(
            "crates/x/src/c.rs",
            "// crate::a\n#[cfg(test)]\nmod tests { use crate::a; }\n",
        ),
    ]);
    assert_eq!(problems, ["x: a → b → a", "x/b: deep → low → deep"]);
}
