//! `larder admin manifest`: lists the files that are on this device.

use crate::cli::context::CliContext;
use crate::cli::output::{self, size};
use crate::cli::{escape, progress};
use crate::control::client::decoded;
use crate::control::manifest::{LocalFile, ManifestAnswer};
use crate::control::protocol::ControlRequest;
use clap::Args;
use larder_core::Result;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

/// List the files that are on this device, with their hashes
#[derive(Args, Debug)]
pub struct ManifestArgs {
    /// File or folder in a mount [default: the current one, else the top of the only mount]
    path: Option<PathBuf>,
    /// Read files of more than about 100 KiB, too, because their hash is not stored
    #[arg(long)]
    hash: bool,
}

impl ManifestArgs {
    /// Prints the files as they are found: a line for each, and with `--json` one array.
    ///
    /// # Errors
    /// `NotFound`; errors of the request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (store, path) = context.resolve_on_device(self.path.as_deref())?;
        let mut out = std::io::stdout().lock();
        let mut is_first = true;
        let mut after = None;
        loop {
            let request = ControlRequest::Manifest { path: path.clone(), after, reads: self.hash };
            let ManifestAnswer { files, next } = decoded(&progress::ask(&store, request)?)?;
            let text = if context.common.json {
                part_of_array(&files, is_first, next.is_none())
            } else {
                files.iter().map(line).collect()
            };
            if !output::write(&mut out, &text)? || next.is_none() {
                return Ok(ExitCode::SUCCESS);
            }
            is_first = false;
            after = next;
        }
    }
}

fn line(file: &LocalFile) -> String {
    let hash = file.hash.as_deref().unwrap_or("-");
    format!("{hash:64}  {:>9}  {}\n", size(file.size), escape::line(&file.path))
}

/// Returns the next part of a JSON array with one element in a line.
fn part_of_array(files: &[LocalFile], is_first: bool, is_last: bool) -> String {
    let mut text = String::new();
    for (index, file) in files.iter().enumerate() {
        text.push_str(if is_first && index == 0 { "[" } else { ",\n" });
        text.push_str(&json!(file).to_string());
    }
    if is_last {
        text.push_str(if is_first && files.is_empty() { "[]\n" } else { "]\n" });
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_one_array() {
        let file = |path: &str| LocalFile { path: path.to_owned(), ..LocalFile::default() };
        let parts = [
            part_of_array(&[file("/a"), file("/b")], true, false),
            part_of_array(&[file("/c")], false, false),
            part_of_array(&[], false, true),
        ];
        let all: Vec<LocalFile> = serde_json::from_str(&parts.concat()).expect("the text is valid JSON");
        assert_eq!(all.iter().map(|file| file.path.as_str()).collect::<Vec<_>>(), ["/a", "/b", "/c"]);
        assert_eq!(part_of_array(&[], true, true), "[]\n");
    }
}
