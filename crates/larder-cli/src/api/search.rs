//! `larder search`: finds files and folders of a project by a part of their name.

use super::team_server::{Described, ServerOption};
use crate::cli::context::CliContext;
use crate::cli::output::{Table, size};
use crate::cli::project_path::ProjectPath;
use crate::time::local;
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{Error, Result};
use larder_messages::{FileEntry, FileType};
use serde_json::{Value, json};
use std::process::ExitCode;

/// Find files and folders of a project by a part of their name
#[derive(Args, Debug)]
pub struct SearchArgs {
    #[command(flatten)]
    server: ServerOption,
    /// Part of the name; case and accents make no difference
    text: String,
    /// Name or id of the project, or its mount
    #[arg(default_value = "home")]
    project: String,
    /// Maximum number of files and folders
    #[arg(long, value_name = "N", default_value_t = 1000)]
    limit: usize,
}

impl SearchArgs {
    /// Lists the files and folders.
    ///
    /// # Errors
    /// `Invalid` for a limit of 0; errors of the calls.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let Self { server, text, project, limit } = self;
        // An empty list would look as if nothing had such a name.
        if limit == 0 {
            return Err(Error::invalid("--limit: expected 1 or more"));
        }
        let place = ProjectPath::parse(&project)?;
        let server = server.find_for(context, &place)?;
        let path = format!("{}/search?q={}", server.project(&place.project)?, encoded(&text));
        let mut files: Vec<Described<FileEntry>> = server.list_up_to(&path, limit.saturating_add(1))?;
        let has_more = files.len() > limit;
        files.truncate(limit);
        let found = json!({ "files": files, "more": has_more });
        context.show(&found, |_: Value| listed(&files, has_more))?;
        Ok(ExitCode::SUCCESS)
    }
}

fn listed(files: &[Described<FileEntry>], has_more: bool) -> String {
    if files.is_empty() {
        return "No file or folder has such a name\n".to_owned();
    }
    let mut table = Table::new(["Path", "Size", "Changed"]);
    for FileEntry { path, kind, size: size_bytes, modified_at, .. } in files.iter().map(|file| &file.entry) {
        let is_folder = *kind == FileType::Folder;
        let path = if is_folder { format!("{path}/") } else { path.clone() };
        let size = if is_folder { "-".to_owned() } else { size(*size_bytes) };
        table.add([path, size, local(modified_at)]);
    }
    let more = if has_more { "\nThere are more: --limit N lists up to N\n" } else { "" };
    format!("{table}{more}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_for_no_file_at_all_is_refused() {
        let project = "home".to_owned();
        let search = SearchArgs { server: ServerOption::default(), text: "a".to_owned(), project, limit: 0 };
        let refused = search.run(&CliContext::default()).expect_err("it could list nothing");
        assert_eq!(refused.to_string(), "--limit: expected 1 or more");
    }

    #[test]
    fn files_are_listed_with_their_paths() {
        let found = json!([
            { "path": "Photos", "type": "folder", "size": 0, "modified_at": "now" },
            { "path": "Photos/a\u{1b}.jpg", "type": "file", "size": 5, "modified_at": "then" },
        ]);
        let found: Vec<Described<FileEntry>> = serde_json::from_value(found).expect("the list is valid");
        assert_eq!(
            listed(&found, true),
            "Path              Size  Changed\n\
             Photos/           -     now\n\
             Photos/a\\x1b.jpg  5 B   then\n\n\
             There are more: --limit N lists up to N\n"
        );
        assert_eq!(listed(&[], false), "No file or folder has such a name\n");
    }
}
