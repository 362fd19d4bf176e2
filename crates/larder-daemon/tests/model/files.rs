//! The file operations that all clients have, and the edits that applications build from them.

use crate::operation::{Edit, SaveStyle};
use crate::tree::{Content, Tree, is_within, parent};
use larder_core::Result;
use std::collections::BTreeMap;

pub trait Files {
    fn write(&mut self, path: &str, bytes: &[u8]) -> Result<()>;
    fn make_folder(&mut self, path: &str) -> Result<()>;
    fn rename(&mut self, from: &str, to: &str) -> Result<()>;
    fn copy(&mut self, from: &str, to: &str) -> Result<()>;
    /// Removes a file, or a folder with everything in it.
    fn remove(&mut self, path: &str) -> Result<()>;
}

impl Edit {
    pub fn source(&self) -> &str {
        let (Self::Save(path, _) | Self::Move(path, _) | Self::Copy(path, _) | Self::Delete(path)) =
            self;
        path
    }

    /// Returns the path that the edit creates, replaces or deletes.
    pub fn target(&self) -> &str {
        let (Self::Save(path, _) | Self::Move(_, path) | Self::Copy(_, path) | Self::Delete(path)) =
            self;
        path
    }

    /// Returns the files that a user who sees `view` expects after the edit.
    pub fn expected_files(&self, view: &Tree, content: Content) -> BTreeMap<String, Content> {
        let mut files = view.files.clone();
        match self {
            Self::Save(path, style) => {
                if *style == SaveStyle::Backup {
                    files.remove(&format!("{path}~"));
                }
                files.insert(path.clone(), content);
            }
            Self::Move(from, to) => files = view.files_after_move(from, to),
            Self::Copy(from, to) => {
                files.insert(to.clone(), view.files[from]);
            }
            Self::Delete(root) => files.retain(|path, _| !is_within(path, root)),
        }

        files
    }

    /// Returns true if the edit makes sense to a user who sees `view`.
    pub fn is_possible(&self, view: &Tree) -> bool {
        match self {
            Self::Save(path, SaveStyle::Backup) => view.files.contains_key(path),
            Self::Save(path, _) => view.has_path(crate::tree::project(path)),
            Self::Move(from, to) => {
                view.has_path(from) && !view.folders.contains_key(to) && !is_within(to, from)
            }
            Self::Copy(from, to) => view.files.contains_key(from) && !view.has_path(to),
            Self::Delete(path) => view.has_path(path),
        }
    }

    /// Makes the edit on a client that shows `view`.
    pub fn apply(&self, files: &mut dyn Files, view: &Tree, content: Content) -> Result<()> {
        if let Self::Save(to, _) | Self::Move(_, to) | Self::Copy(_, to) = self {
            make_folders(files, view, parent(to))?;
        }

        match self {
            Self::Save(path, style) => save(files, path, *style, content),
            Self::Move(from, to) => files.rename(from, to),
            Self::Copy(from, to) => files.copy(from, to),
            Self::Delete(path) => files.remove(path),
        }
    }
}

pub fn make_folders(files: &mut dyn Files, view: &Tree, path: &str) -> Result<()> {
    if view.has_path(path) {
        return Ok(());
    }
    make_folders(files, view, parent(path))?;
    files.make_folder(path)
}

fn save(files: &mut dyn Files, path: &str, style: SaveStyle, content: Content) -> Result<()> {
    let bytes = &content.bytes();
    match style {
        SaveStyle::InPlace => files.write(path, bytes),
        SaveStyle::Replace => {
            let temporary = format!("{path}.{:x}.tmp", content.chunk().prefix() as u32);
            if let Err(error) = files.write(&temporary, bytes) {
                // The file may not have been created.
                let _ = files.remove(&temporary);
                return Err(error);
            }
            files.rename(&temporary, path)
        }
        SaveStyle::Backup => {
            let backup = format!("{path}~");
            files.rename(path, &backup)?;
            if let Err(error) = files.write(path, bytes) {
                files.rename(&backup, path)?;
                return Err(error);
            }
            files.remove(&backup)
        }
    }
}
