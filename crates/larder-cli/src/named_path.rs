//! Prints the paths of a project in the way that the user has named that project.
//!
//! Servers and devices report paths from the top of a project, such as `/Trips`. No other program
//! accepts that form, and a command on the server would look for it in `home`.

use crate::location::Location;
use crate::target;
use larder_core::DrivePath;
use larder_system::shell::shell_quote;
use std::path::{Path, PathBuf};

/// A file or folder as the user has named it.
#[derive(Clone, Copy)]
pub struct NamedPath<'a> {
    /// The command's argument: a path in a mount, or `PROJECT/PATH`.
    pub argument: &'a Path,
    /// The path in its project, in the REST API's format.
    pub path: &'a str,
}

impl NamedPath<'_> {
    /// Returns true if `path`, in the REST API's format, is this path or is below it.
    pub fn contains(&self, path: &str) -> bool {
        Path::new(path.trim_matches('/')).starts_with(self.path.trim_matches('/'))
    }

    /// Returns `path`, which is in the same project, in a form that can be pasted into a shell.
    pub fn pasteable(&self, path: &str) -> String {
        let (mut full, depth) = if self.contains(path) {
            (self.argument.to_owned(), self.depth())
        } else {
            (self.project_root(), 0)
        };

        let path = DrivePath::from_text(path).unwrap_or_default();
        for name in path.names().iter().skip(depth) {
            full.push(name.to_string());
        }
        pasteable(&full)
    }

    fn depth(&self) -> usize {
        self.path.split('/').filter(|name| !name.is_empty()).count()
    }

    fn project_root(&self) -> PathBuf {
        // A relative path such as `.` may leave out the folders above it.
        let has_all_names = self.argument.ends_with(self.path.trim_matches('/'))
            && self.argument.components().count() > self.depth();
        let written = target::absolute(self.argument).map(|path| target::normalize(&path));
        let mut root = match (written, Location::parse(self.argument)) {
            // So may a symlink into a mount.
            (Ok(written), Ok(Location::Mounted { local, .. })) if local != written => local,
            (Ok(written), _) if !has_all_names => written,
            _ => self.argument.to_owned(),
        };

        for _ in 0..self.depth() {
            root.pop();
        }
        root
    }
}

/// Returns a local path in a form that can be pasted into a shell.
pub fn pasteable(path: &Path) -> String {
    shell_quote(&path.to_string_lossy())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn print(argument: &str, path: &str, other: &str) -> String {
        let argument = Path::new(argument);
        NamedPath { argument, path }.pasteable(other)
    }

    #[test]
    fn paths_continue_the_argument() {
        for (argument, path, expected) in [
            ("home", "", "'home/Trips/New York'"),
            ("/mnt/home/Trips/", "Trips", "'/mnt/home/Trips/New York'"),
            (".", "Trips", "'./New York'"),
        ] {
            assert_eq!(print(argument, path, "Trips/New York"), expected);

            let argument = Path::new(argument);
            let named = NamedPath { argument, path };
            assert_eq!(named.contains("Trips 2/a"), path.is_empty());
        }
    }

    #[test]
    fn paths_outside_the_argument_start_at_its_project() {
        assert_eq!(print("photos/2026/a", "2026/a", "b"), "photos/b");
        assert_eq!(print("/mnt/home/a/", "a", "b/c"), "/mnt/home/b/c");
        assert_eq!(print("/a/b", "a/b", "c"), "/c");
        assert_eq!(print("../a/b", "a/b", ""), "..");

        // Tests run in the crate's directory, which stands for the top of the project here.
        let expected = pasteable(&Path::new(env!("CARGO_MANIFEST_DIR")).join("b"));
        assert_eq!(print("a", "a", "b"), expected);
        assert_eq!(print("..", "", "b"), "../b");
    }
}
