//! Remembers which local folders an [`Upload`](super::Upload) has copied into which folders of a
//! project.
//!
//! For example, Anna copies `trip`, shares it, and copies it again with more photos. That has to
//! work, whereas her folder `public` must not be merged into Ben's shared folder of that name.

use larder_core::{ChunkId, Error, NodeId, Result};
use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// The file with one line for each copy, which is a hash of the local path and the server's node.
const COPIED_FOLDERS_FILE: &str = "copied-folders";
/// Beyond this many lines, the file starts anew.
const MAX_COPIED_FOLDERS: usize = 200_000;

/// The folders that have been copied into one project.
pub(super) struct CopiedFolders {
    file: PathBuf,
    known: HashSet<String>,
}

impl CopiedFolders {
    /// Reads the record in the project's state directory `dir`.
    pub(super) fn read(dir: &Path) -> Result<Self> {
        let file = dir.join(COPIED_FOLDERS_FILE);
        let bytes = match std::fs::read(&file) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|e| Error::io(file.display().to_string(), e))?,
        };
        let text = String::from_utf8_lossy(&bytes);
        let known = text.lines().map(str::to_owned).collect();
        Ok(Self { file, known })
    }

    /// Returns true if the folder with the absolute path `local` has been copied into `node`.
    pub(super) fn contains(&self, local: &[u8], node: NodeId) -> bool {
        self.known.contains(&line(local, node))
    }

    /// Adds `copies`, each as an absolute path and a node. Other uploads may be adding theirs.
    pub(super) fn add<'a>(
        self,
        copies: impl Iterator<Item = (&'a [u8], NodeId)>,
    ) -> io::Result<()> {
        let mut lines: HashSet<String> = copies.map(|(local, node)| line(local, node)).collect();
        if lines.is_subset(&self.known) {
            return Ok(());
        }

        let mut file = File::options().create(true).append(true).open(&self.file)?;
        if self.known.len() > MAX_COPIED_FOLDERS {
            file.set_len(0)?;
        } else {
            lines.retain(|line| !self.known.contains(line));
        }
        let text: String = lines.into_iter().map(|line| line + "\n").collect();
        file.write_all(text.as_bytes())
    }
}

fn line(local: &[u8], node: NodeId) -> String {
    let hash = ChunkId::from_body(&[&node.0.to_be_bytes()[..], local].concat());
    format!("{:016x}", hash.prefix())
}
