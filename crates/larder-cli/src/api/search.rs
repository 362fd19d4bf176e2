//! `larder search`: searches for files and folders by name.

use super::api_server::{ApiObject, ServerOption};
use super::folders::{self, PathArgument};
use crate::context::CliContext;
use crate::output::{Table, size};
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{Error, Result};
use larder_rest_proto::{FileEntry, FileType};
use larder_system::time::to_local;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::ExitCode;

/// The number of matches to request at a time. Those outside the folder are dropped.
const BATCH_SIZE: usize = 1000;

/// Search for files and folders by name
#[derive(Args, Debug)]
pub struct SearchArgs {
    #[command(flatten)]
    server: ServerOption,
    /// Text to look for in names, ignoring case and accents
    text: String,
    /// Folder to search, in a mount or as a project path such as photos/2026 [default: all your
    /// projects]
    path: Option<PathBuf>,
    /// Maximum number of results
    #[arg(long, value_name = "N", default_value_t = 1000)]
    limit: usize,
}

/// A match, and its path as it is printed.
type Match = (String, ApiObject<FileEntry>);

impl SearchArgs {
    /// Lists the matching files and folders.
    ///
    /// # Errors
    /// `Invalid` for a limit of 0; errors from the requests.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        // An empty list would wrongly suggest that nothing matched.
        if self.limit == 0 {
            return Err(Error::invalid("--limit: expected 1 or more"));
        }

        let mut matches = Vec::new();
        for folder in folders::expand(context, &self.server, self.path.as_deref())? {
            self.search(context, &folder, &mut matches)?;
        }
        let has_more = matches.len() > self.limit;
        matches.truncate(self.limit);

        let files: Vec<_> = matches.iter().map(|(_, file)| file).collect();
        let found = json!({ "files": files, "more": has_more });
        context.show(&found, |_: Value| format_results(&matches, has_more))?;
        Ok(ExitCode::SUCCESS)
    }

    /// Adds the matches in one folder, until there are more than the limit.
    fn search(
        &self,
        context: &CliContext,
        folder: &PathArgument,
        matches: &mut Vec<Match>,
    ) -> Result<()> {
        let server = self.server.find_for(context, &folder.target)?;
        let project = server.project_api_path(&folder.target.project)?;
        let request = format!("{project}/search?q={}", encoded(&self.text));

        let mut after = None;
        while matches.len() <= self.limit {
            let page = server.page::<ApiObject<FileEntry>>(&request, after, BATCH_SIZE)?;
            for mut file in page.items {
                if folder.named().contains(&file.entry.path) {
                    file.fields
                        .insert("project".into(), json!(folder.target.project));
                    matches.push((folder.named().pasteable(&file.entry.path), file));
                }
            }
            after = page.next_cursor;
            if after.is_none() {
                break;
            }
        }
        Ok(())
    }
}

fn format_results(matches: &[Match], has_more: bool) -> String {
    if matches.is_empty() {
        return "No matching files or folders\n".to_owned();
    }

    let mut table = Table::new(["Path", "Size", "Changed"]);
    for (path, ApiObject { entry: file, .. }) in matches {
        let modified = to_local(&file.modified_at);
        if file.kind == FileType::Folder {
            table.add([format!("{path}/"), "-".to_owned(), modified]);
        } else {
            table.add([path.clone(), size(file.size), modified]);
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
    use crate::api::api_server::object;

    #[test]
    fn rejects_a_limit_of_zero() {
        let search = SearchArgs {
            server: ServerOption::default(),
            text: "a".to_owned(),
            path: None,
            limit: 0,
        };
        let rejected = search
            .run(&CliContext::default())
            .expect_err("a limit of 0 is invalid");
        assert_eq!(rejected.to_string(), "--limit: expected 1 or more");
    }

    #[test]
    fn files_are_listed_with_their_paths() {
        let found = [
            json!({ "path": "Photos", "type": "folder", "size": 0, "modified_at": "now" }),
            json!({ "path": "Photos/a\u{1b}.jpg", "type": "file", "size": 5, "modified_at": "then" }),
        ];
        let found: Vec<Match> = found
            .into_iter()
            .map(object::<FileEntry>)
            .map(|file| (file.entry.path.clone(), file))
            .collect();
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
