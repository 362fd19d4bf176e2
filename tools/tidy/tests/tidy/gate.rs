//! Checks `tests/gate`, the list of system tests that every change must pass.

use std::fs;
use std::path::Path;

/// Returns a problem for each feature in the README that has no test in the gate.
pub fn untested_features(root: &Path) -> Vec<String> {
    let gate = fs::read_to_string(root.join("tests/gate")).expect("the list is read");
    let readme = fs::read_to_string(root.join("README.md")).expect("the README is read");
    let section = readme
        .split("\n## ")
        .find(|section| section.starts_with("Features"))
        .expect("the README lists features");

    let mut problems = Vec::new();
    for item in section.split("\n- ").skip(1) {
        let name = item
            .split("**")
            .nth(1)
            .expect("the feature has a name in bold");
        let heading = format!("# {}", name.trim_end_matches('.'));
        let first_entry = gate.lines().skip_while(|line| *line != heading).nth(1);
        if !first_entry.is_some_and(is_test) {
            problems.push(format!("tests/gate has no test under `{heading}`"));
        }
    }
    problems
}

/// Returns a problem for each entry that names no test, which nextest would silently ignore.
pub fn unknown_tests(root: &Path) -> Vec<String> {
    let gate = fs::read_to_string(root.join("tests/gate")).expect("the list is read");

    let mut problems = Vec::new();
    for test in gate.lines().filter(|line| is_test(line)) {
        let (module, function) = test.rsplit_once("::").expect("the test is in a module");
        let path = root.join("tests/system").join(module.replace("::", "/"));
        let source = fs::read_to_string(path.with_extension("rs"))
            .or_else(|_| fs::read_to_string(path.join("mod.rs")))
            .unwrap_or_default();
        if !source.contains(&format!("fn {function}()")) {
            problems.push(format!("tests/gate names {test}, which does not exist"));
        }
    }
    problems
}

fn is_test(line: &str) -> bool {
    !line.is_empty() && !line.starts_with('#')
}
