//! Finds cycles between the files and folders of a crate, from their `crate::`, `super::` and `self::` paths.
//!
//! Files of one folder must not depend on each other in a cycle, and neither must folders. The file that
//! declares the others (`lib.rs`, `main.rs`, `mod.rs`) may use them and be used by them.

use super::source::Source;
use std::collections::{BTreeMap, BTreeSet};

/// The path of a module or an item from the root of its crate.
type Path = Vec<String>;
/// What each file or folder of one folder uses of the others.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// Describes the cycles between files or folders of the same folder.
pub fn cycles(sources: &[Source]) -> Vec<String> {
    let mut crates: BTreeMap<&str, Crate> = BTreeMap::new();
    for source in sources.iter().filter(|s| !s.path.contains("/tests/") && !s.path.contains("/benches/")) {
        let (name, file) = source.path["crates/".len()..].split_once('/').expect("the file is in a crate");
        let file = file.trim_start_matches("src/").trim_end_matches(".rs");
        let is_name = |part: &&str| !["lib", "main", "mod"].contains(part);
        let module = file.split('/').filter(is_name).map(str::to_owned).collect();
        crates.entry(name).or_default().modules.insert(module, source.code());
    }
    let mut faults = Vec::new();
    for (name, mut files) in crates {
        files.find_imports();
        for (folder, graph) in files.graphs() {
            let place = [vec![name.to_owned()], folder].concat().join("/");
            let ways = graph.keys().filter_map(|start| way_back(&graph, start));
            // A cycle is reported once: from its first member.
            let is_first = |way: &Vec<&str>| way.iter().all(|other| way[0] <= *other);
            faults.extend(ways.filter(is_first).map(|way| format!("{place}: {}", way.join(" → "))));
        }
    }
    faults
}

/// The modules of a crate.
#[derive(Default)]
struct Crate {
    /// The code of each module.
    modules: BTreeMap<Path, String>,
    /// What the imports of each module stand for.
    imports: BTreeMap<Path, Path>,
}

impl Crate {
    fn find_imports(&mut self) {
        for (module, code) in &self.modules {
            for (at, _) in code.match_indices("use ") {
                let before = code[..at].rsplit('\n').next().unwrap_or_default().trim();
                if !before.is_empty() && !before.starts_with("pub") {
                    continue;
                }
                for path in paths(&code[at + "use ".len()..]) {
                    let child = [module.clone(), vec![path[0].clone()]].concat();
                    let target = if self.modules.contains_key(&child) {
                        Some([module.clone(), path].concat())
                    } else {
                        from_root(module, path)
                    };
                    if let Some((item, target)) = target.and_then(|path| Some((path.last()?.clone(), path))) {
                        self.imports.insert([module.clone(), vec![item]].concat(), target);
                    }
                }
            }
        }
    }

    /// Returns the module that defines what `path` names.
    fn defining(&self, path: &Path) -> Path {
        let mut path = path.clone();
        // An import may lead to another one.
        for _ in 0..self.modules.len() {
            let inner = (1..=path.len()).find(|len| !self.modules.contains_key(&path[..*len]));
            let Some(inner) = inner else { break };
            match self.imports.get(&path[..inner]).filter(|target| **target != path[..inner]) {
                Some(target) => path = [&target[..], &path[inner..]].concat(),
                None => {
                    path.truncate(inner - 1);
                    break;
                }
            }
        }
        path
    }

    /// Returns for each folder what its members use of each other.
    fn graphs(&self) -> BTreeMap<Path, Graph> {
        let mut graphs: BTreeMap<Path, Graph> = BTreeMap::new();
        for (module, code) in &self.modules {
            for keyword in ["crate::", "super::", "self::"] {
                let starts = code.match_indices(keyword).map(|(at, _)| at);
                let is_start =
                    |at: &usize| !code[..*at].ends_with(|c: char| c.is_alphanumeric() || "_$:".contains(c));
                for path in starts.filter(is_start).flat_map(|at| paths(&code[at..])) {
                    let Some(path) = from_root(module, path) else { continue };
                    let used = self.defining(&path);
                    let common = module.iter().zip(&used).take_while(|(one, two)| one == two).count();
                    if let (Some(user), Some(used)) = (module.get(common), used.get(common)) {
                        let graph = graphs.entry(module[..common].to_vec()).or_default();
                        graph.entry(used.clone()).or_default();
                        graph.entry(user.clone()).or_default().insert(used.clone());
                    }
                }
            }
        }
        graphs
    }
}

/// Returns the path from the root of the crate of a path in `module`; `None` if it leads to another crate.
fn from_root(module: &Path, path: Path) -> Option<Path> {
    let ups = path.iter().take_while(|part| *part == "super").count();
    match path[0].as_str() {
        "crate" => Some(path[1..].to_vec()),
        "self" => Some([module, &path[1..]].concat()),
        "super" => Some([&module[..module.len().checked_sub(ups)?], &path[ups..]].concat()),
        _ => None,
    }
}

/// Returns the paths at the start of `code`: a::c and a::d for `a::{c, d}`.
fn paths(code: &str) -> Vec<Path> {
    let mut found = Vec::new();
    read_paths(code, &[], &mut found);
    found
}

/// Adds the paths at the start of `code`, each behind `before`. Returns the rest.
fn read_paths<'a>(code: &'a str, before: &[String], found: &mut Vec<Path>) -> &'a str {
    let code = code.trim_start();
    if let Some(mut rest) = code.strip_prefix('{') {
        loop {
            rest = read_paths(rest, before, found);
            // Skips `as NAME`.
            let end = rest.find([',', '}']).unwrap_or(rest.len());
            match rest.split_at(end).1.strip_prefix(',') {
                Some(more) => rest = more,
                None => return rest.get(end + 1..).unwrap_or_default(),
            }
        }
    }
    let end = code.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(code.len());
    let (name, rest) = code.split_at(end);
    // `a::{self}` names `a`, as `a::*` does here.
    let is_name = !name.is_empty() && (name != "self" || before.is_empty());
    let path = [before, &[name.to_owned()][..usize::from(is_name)]].concat();
    match rest.strip_prefix("::") {
        Some(inner) if is_name => read_paths(inner, &path, found),
        _ => {
            found.extend((!path.is_empty()).then_some(path));
            rest
        }
    }
}

/// Returns the shortest path from `start` back to itself.
fn way_back<'a>(graph: &'a Graph, start: &'a str) -> Option<Vec<&'a str>> {
    let mut ways = vec![vec![start]];
    let mut seen = BTreeSet::new();
    while !ways.is_empty() {
        let mut longer = Vec::new();
        for way in ways {
            for next in &graph[*way.last().expect("the way is not empty")] {
                let way = [&way[..], &[next]].concat();
                if next == start {
                    return Some(way);
                }
                if seen.insert(next) {
                    longer.push(way);
                }
            }
        }
        ways = longer;
    }
    None
}

#[test]
fn cycles_of_files_and_folders_are_found() {
    let file = |path: &str, text: &str| Source { path: path.into(), text: text.into() };
    let faults = cycles(&[
        file("crates/x/src/lib.rs", "pub mod a;\npub mod b;\npub use b::Thing;\n"),
        file("crates/x/src/a.rs", "use crate::{Thing, c};\n"),
        file(
            "crates/x/src/b/mod.rs",
            "mod deep;\nmod low;\npub use deep::Thing;\nuse low::{Low as L, Other};",
        ),
        file("crates/x/src/b/deep.rs", "use super::{low::Low, Other};\nfn f() { crate::a::f() }\n"),
        file("crates/x/src/b/low.rs", "// super::deep\nfn f() { super::deep::f::<u8>() }\n"),
        file("crates/x/src/c.rs", "// crate::a\n#[cfg(test)]\nmod tests { use crate::a; }\n"),
    ]);
    assert_eq!(faults, ["x: a → b → a", "x/b: deep → low → deep"]);
}
