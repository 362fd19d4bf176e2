//! Runs applications that keep an existing file open, and later save through the same descriptor.

use super::World;
use super::errors::Attempt;
use crate::operation::{Client, Edit, SaveStyle};
use crate::oracle::{Checked, Invariant};
use crate::tree::{Content, FILE_BYTES, FolderId, moved};
use larder_drive::Handle;
use std::fs::File;

/// A file that is open for reading and writing.
pub struct Document {
    /// The path that the client's user knows the file by.
    pub path: String,
    /// The folders above the file when it was opened.
    folders: Vec<FolderId>,
    content: Content,
    descriptor: Descriptor,
}

enum Descriptor {
    Mount(Handle),
    Local(File),
}

impl World {
    pub(super) fn open_document(&mut self, client: Client, path: &str) -> Checked<bool> {
        let view = self.views.get(&client).cloned().unwrap_or_default();
        let Some(&content @ Content::Written(_)) = view.files.get(path) else {
            return Ok(false);
        };
        if self.documents.contains_key(&client)
            || self.open_content(client) == Some(content)
            || content.size_bytes() != FILE_BYTES
        {
            return Ok(false);
        }

        let opened = match client {
            Client::Laptop(user) => {
                let replica = self.laptop_mut(user).replica(path);
                replica.open_document(path).map(Descriptor::Mount)
            }
            _ => self.folders[&client.user()]
                .open_document(path)
                .map(Descriptor::Local),
        };
        let descriptor = match opened {
            Ok(descriptor) => descriptor,
            Err(error) => {
                return self.check_change(client, &Attempt::at(path, &[content]), Err(error));
            }
        };

        self.documents.insert(
            client,
            Document {
                path: path.to_owned(),
                folders: view.folders_above(path).cloned().collect(),
                content,
                descriptor,
            },
        );
        Ok(true)
    }

    /// Reads the open file of `client`, overwrites it with `new`, and closes it.
    pub(super) fn save_document(&mut self, client: Client, new: Content) -> Checked<bool> {
        let Some(document) = self.documents.remove(&client) else {
            return Ok(false);
        };
        let Document {
            path,
            folders,
            content,
            descriptor,
        } = document;
        let before = self.views[&client].clone();

        let user = client.user();
        let outcome = match descriptor {
            Descriptor::Mount(handle) => self
                .laptop_mut(user)
                .replica(&path)
                .save_document(handle, new),
            Descriptor::Local(file) => self.folders[&user].save_document(file, new),
        };
        if let Ok(found) = &outcome {
            Invariant::OpenFilesKeepTheirContent.check(*found == content, || {
                format!("{client} opened {content:?}, but read {found:?}")
            })?;
        }
        self.members.wrote(user, &path, new);
        self.members.scatter([content]);
        if !self.check_change(client, &Attempt::at(&path, &[new]), outcome.map(drop))? {
            return Ok(false);
        }

        self.work.removed(client, content, &path);
        self.work.wrote(client, &path, new);
        self.links.replaced(content, new);
        let edit = Edit::Save(path, SaveStyle::InPlace);
        self.links
            .edited(client, &edit, &before, &self.views[&client]);
        // If someone else has deleted the file, the laptop shows it again only after it is sent.
        if matches!(client, Client::Laptop(_)) && self.views[&client].count(new) == 0 {
            self.links.wrote_unsent(client, new, &folders);
        }
        self.observe_shared_folders();
        Ok(true)
    }

    /// Closes the open file of `client` without saving it.
    pub(super) fn close_document(&mut self, client: Client) -> Checked {
        if let Some(document) = self.documents.remove(&client)
            && let Descriptor::Mount(handle) = document.descriptor
        {
            self.laptop_mut(client.user())
                .replica(&document.path)
                .close(handle)?;
        }
        Ok(())
    }

    /// Closes a file that its own user is about to delete or replace, because any file system would
    /// lose later writes to that file.
    pub(super) fn prepare_document(&mut self, client: Client, edit: &Edit) -> Checked {
        let Some(document) = self.documents.get_mut(&client) else {
            return Ok(());
        };
        if let Edit::Move(from, to) = edit {
            document.path = moved(&document.path, from, to);
        }

        let mut removed = self.views[&client].files_in(edit.target());
        let is_removed = removed.any(|(_, content)| content == document.content);
        drop(removed);
        if is_removed {
            self.close_document(client)?;
        }
        Ok(())
    }
}
