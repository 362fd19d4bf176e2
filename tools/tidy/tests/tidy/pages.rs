//! Finds dead links in the documentation.

use super::source::{Source, files};
use std::path::Path;

/// Returns all Markdown files of the repository, sorted by path.
fn pages(root: &Path) -> Vec<Source> {
    files(root, &[""], |path| {
        path.extension().is_some_and(|extension| extension == "md")
    })
}

/// Returns the links to files that do not exist.
pub fn dead_links(root: &Path) -> Vec<String> {
    let mut problems = Vec::new();
    for page in pages(root) {
        let file = root.join(&page.path);
        let folder = file.parent().expect("a page has a folder");
        // Splitting at code fences alternates between prose and code blocks. Only the prose is
        // checked.
        for part in page.text.split("```").step_by(2) {
            for link in part
                .split("](")
                .skip(1)
                .filter_map(|rest| rest.split([')', '#']).next())
            {
                if !link.is_empty() && !link.contains("://") && !folder.join(link).exists() {
                    problems.push(format!("{}: {link} does not exist", page.path));
                }
            }
        }
    }
    problems
}

/// Reports paths under `docs/` that `source` mentions in backquotes but that do not exist.
pub fn missing_pages(root: &Path, source: &Source) -> Vec<String> {
    let names = source
        .text
        .split('`')
        .filter(|name| name.starts_with("docs/"));
    let missing = names.filter(|name| !root.join(name).exists());
    missing
        .map(|name| format!("{}: {name} does not exist", source.path))
        .collect()
}
