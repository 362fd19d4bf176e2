//! `larder search`: searches a project for files and folders by name.

use super::api_server::{ApiObject, ServerOption};
use crate::context::CliContext;
use crate::output::{Table, size};
use crate::project_path::ProjectPath;
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{Error, Result};
use larder_rest_proto::{FileEntry, FileType};
use larder_system::time::to_local;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Search a project for files and folders by name
#[derive(Args, Debug)]
pub struct SearchArgs {
    #[command(flatten)]
    server: ServerOption,
    /// Text to look for in names, ignoring case and accents
    text: String,
    /// Project name, ID or mount point
    #[arg(default_value = "home")]
    project: String,
    /// Maximum number of results
    #[arg(long, value_name = "N", default_value_t = 1000)]
    limit: usize,
}

impl SearchArgs {
    /// Lists the matching files and folders.
    ///
    /// # Errors
    /// `Invalid` for a limit of 0; errors from the requests.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let Self {
            server,
            text,
            project,
            limit,
        } = self;
        // An empty list would wrongly suggest that nothing matched.
        if limit == 0 {
            return Err(Error::invalid("--limit: expected 1 or more"));
        }

        let project_path = ProjectPath::parse(&project)?;
        let server = server.find_for(context, &project_path)?;
        let path = format!(
            "{}/search?q={}",
            server.project_api_path(&project_path.project)?,
            encoded(&text)
        );
        // Request one extra result to find out whether there are more.
        let mut files: Vec<ApiObject<FileEntry>> =
            server.list_up_to(&path, limit.saturating_add(1))?;
        let has_more = files.len() > limit;
        files.truncate(limit);

        let found = json!({ "files": files, "more": has_more });
        context.show(&found, |_: Value| format_results(&files, has_more))?;
        Ok(ExitCode::SUCCESS)
    }
}

fn format_results(files: &[ApiObject<FileEntry>], has_more: bool) -> String {
    if files.is_empty() {
        return "No matching files or folders\n".to_owned();
    }

    let mut table = Table::new(["Path", "Size", "Changed"]);
    for file in files.iter().map(|file| &file.entry) {
        let modified = to_local(&file.modified_at);
        if file.kind == FileType::Folder {
            table.add([format!("{}/", file.path), "-".to_owned(), modified]);
        } else {
            table.add([file.path.clone(), size(file.size), modified]);
        }
    }

    let more = if has_more {
        "\nThere are more results: use --limit N to see them\n"
    } else {
        ""
    };
    format!("{table}{more}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_a_limit_of_zero() {
        let project = "home".to_owned();
        let search = SearchArgs {
            server: ServerOption::default(),
            text: "a".to_owned(),
            project,
            limit: 0,
        };
        let rejected = search
            .run(&CliContext::default())
            .expect_err("a limit of 0 is invalid");
        assert_eq!(rejected.to_string(), "--limit: expected 1 or more");
    }

    #[test]
    fn files_are_listed_with_their_paths() {
        let found = json!([
            { "path": "Photos", "type": "folder", "size": 0, "modified_at": "now" },
            { "path": "Photos/a\u{1b}.jpg", "type": "file", "size": 5, "modified_at": "then" },
        ]);
        let found: Vec<ApiObject<FileEntry>> =
            serde_json::from_value(found).expect("the list is valid");
        assert_eq!(
            format_results(&found, true),
            "Path              Size  Changed\n\
             Photos/           -     now\n\
             Photos/a\\x1b.jpg  5 B   then\n\n\
             There are more results: use --limit N to see them\n"
        );
        assert_eq!(format_results(&[], false), "No matching files or folders\n");
    }
}
