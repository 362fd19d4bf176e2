//! `larder admin manifest`: lists the files that are on this device.

use crate::context::CliContext;
use crate::output::{self, size};
use crate::{escape, progress};
use clap::Args;
use larder_core::Result;
use larder_daemon::control::client::decode;
use larder_daemon::control::manifest::{LocalFile, ManifestResponse};
use larder_daemon::control::protocol::ControlRequest;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

/// List the files stored on this device, with their hashes
#[derive(Args, Debug)]
pub struct ManifestArgs {
    /// File or folder in a mount [default: the current directory, or else the root of the only
    /// mount]
    path: Option<PathBuf>,
    /// Also hash files larger than about 100 KiB, which requires reading them
    #[arg(long)]
    hash: bool,
}

impl ManifestArgs {
    /// Prints files as they are found, one per line. With `--json`, the lines form a single array.
    ///
    /// # Errors
    /// `NotFound`; errors from the request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (store, path) = context.resolve_on_device(self.path.as_deref())?;
        let mut out = std::io::stdout().lock();
        let mut is_first = true;
        let mut after = None;
        loop {
            let request = ControlRequest::Manifest {
                path: path.clone(),
                after,
                reads: self.hash,
            };
            let ManifestResponse { files, next } =
                decode(&progress::send_request(&store, request)?)?;
            let text = if context.options.json {
                json_array_fragment(&files, is_first, next.is_none())
            } else {
                files.iter().map(format_file).collect()
            };
            let is_output_open = output::write(&mut out, &text)?;
            if !is_output_open || next.is_none() {
                return Ok(ExitCode::SUCCESS);
            }
            is_first = false;
            after = next;
        }
    }
}

fn format_file(file: &LocalFile) -> String {
    let hash = file.hash.as_deref().unwrap_or("-");
    format!(
        "{hash:64}  {:>9}  {}\n",
        size(file.size),
        escape::line(&file.path)
    )
}

/// Formats the next part of a streamed JSON array, with one element per line.
fn json_array_fragment(files: &[LocalFile], is_first: bool, is_last: bool) -> String {
    let mut text = String::new();
    for (index, file) in files.iter().enumerate() {
        text.push_str(if is_first && index == 0 { "[" } else { ",\n" });
        text.push_str(&json!(file).to_string());
    }
    if is_last {
        text.push_str(if is_first && files.is_empty() {
            "[]\n"
        } else {
            "]\n"
        });
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_form_one_json_array() {
        let file = |path: &str| LocalFile {
            path: path.to_owned(),
            ..LocalFile::default()
        };
        let parts = [
            json_array_fragment(&[file("/a"), file("/b")], true, false),
            json_array_fragment(&[file("/c")], false, false),
            json_array_fragment(&[], false, true),
        ];
        let all: Vec<LocalFile> =
            serde_json::from_str(&parts.concat()).expect("the text is valid JSON");
        assert_eq!(
            all.iter()
                .map(|file| file.path.as_str())
                .collect::<Vec<_>>(),
            ["/a", "/b", "/c"]
        );
        assert_eq!(json_array_fragment(&[], true, true), "[]\n");
    }
}
