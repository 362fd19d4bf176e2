//! Finds what is left of each pattern inside a given folder, so that two places can be compared.
//!
//! For example, `/work/*/secret` is `secret` inside `work/a`, and `*.key` is `**/*.key` everywhere.

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use unicode_normalization::UnicodeNormalization;

/// A pattern that is relative to the folder in which it applies.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InnerPattern {
    glob: String,
    /// True for a pattern that starts with `!`.
    pub(super) is_exception: bool,
}

impl InnerPattern {
    /// Returns true if this pattern is known to match all that `other` matches.
    pub(super) fn covers(&self, other: &Self) -> bool {
        let globs = [Some(&self.glob[..]), self.glob.strip_prefix("**/")];
        let mut globs = globs.into_iter().flatten();
        globs.any(|glob| glob == other.glob || Some(glob) == other.glob.strip_suffix('/'))
    }
}

/// Each way to split the patterns of one file into a folder and the rest.
pub(super) struct InnerPatterns {
    /// The whole patterns, which apply in the file's own folder.
    whole: BTreeSet<InnerPattern>,
    /// The rests, each with the subfolders in which they apply.
    by_folder: Vec<(Gitignore, BTreeSet<InnerPattern>)>,
}

impl InnerPatterns {
    /// Splits the translated patterns `globs`.
    pub(super) fn new(globs: &[String]) -> Self {
        let mut rests: BTreeMap<String, BTreeSet<InnerPattern>> = BTreeMap::new();
        for glob in globs {
            let glob: String = glob.nfc().collect();
            let is_exception = glob.starts_with('!');
            let glob = glob.trim_start_matches('!');

            let mut add = |folder: &str, rest: &str| {
                let glob = rest.to_owned();
                let pattern = InnerPattern { glob, is_exception };
                rests.entry(folder.to_owned()).or_default().insert(pattern);
            };
            let path = glob.trim_end_matches('/');
            for (slash, _) in path.match_indices('/') {
                let (folder, rest) = (&glob[..slash], &glob[slash + 1..]);
                // `**` can match further folders, so it stays a part of the rest.
                if rest == "**" || rest.starts_with("**/") {
                    add(&glob[..slash + "/**".len()], rest);
                }
                if !folder.ends_with("/**") {
                    add(folder, rest);
                }
            }
        }

        let whole = rests.remove("").unwrap_or_default();
        let mut by_folder = Vec::new();
        for (folder, patterns) in rests {
            // A slash between brackets separates no folders, and leaves an invalid pattern.
            let mut builder = GitignoreBuilder::new("");
            if let Ok(matcher) = builder.add_line(None, &folder).and_then(|it| it.build()) {
                by_folder.push((matcher, patterns));
            }
        }
        Self { whole, by_folder }
    }

    /// Returns the patterns that can match items in or below `folder`, whose path is in Unicode NFC.
    pub(super) fn inside(&self, folder: &[u8]) -> Vec<&InnerPattern> {
        if folder.is_empty() {
            return self.whole.iter().collect();
        }
        let path = OsStr::from_bytes(folder);
        let groups = self.by_folder.iter();
        let matching = groups.filter(|(matcher, _)| matcher.matched(path, true).is_ignore());
        matching.flat_map(|(_, patterns)| patterns).collect()
    }
}
