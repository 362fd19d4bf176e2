//! The steps that a history is made of, and how they read in a story.

use crate::tree::{Content, SLOW_NAMES, SLOW_OFFSET, file_name};
use std::fmt;

/// A user. Anna owns the projects, and Ben is an editor unless a project is her own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum User {
    Anna,
    Ben,
}

impl User {
    pub const ALL: [Self; 2] = [Self::Anna, Self::Ben];

    pub fn name(self) -> &'static str {
        match self {
            Self::Anna => "anna",
            Self::Ben => "ben",
        }
    }
}

/// A way in which a user reaches the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    /// Uses WebDAV, and so always sees what the server has.
    Phone(User),
    /// Mounts every project. Without a pin, Anna's laptop downloads all files, and Ben's none.
    Laptop(User),
    /// A local folder that is synced with the project `home`.
    Folder(User),
}

impl Client {
    pub fn user(self) -> User {
        let (Self::Phone(user) | Self::Laptop(user) | Self::Folder(user)) = self;
        user
    }

    pub fn kind(self) -> &'static str {
        match self {
            Self::Phone(_) => "phone",
            Self::Laptop(_) => "laptop",
            Self::Folder(_) => "folder",
        }
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}'s {}", self.user(), self.kind())
    }
}

/// How an editor saves a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveStyle {
    InPlace,
    /// Writes a temporary file, and renames it over the old file.
    Replace,
    /// Moves the old file aside, writes a new file, and deletes the old file.
    Backup,
}

/// A change to files, which every client can make. Missing parent folders are created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    Save(String, SaveStyle),
    Move(String, String),
    /// Copies a file, by reference unless it is on a local disk.
    Copy(String, String),
    Delete(String),
}

/// How far other programs have filled a laptop's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fullness {
    /// Fetches stop, but small saves still fit.
    BelowFloor,
    /// No byte is free, so only the store's own reserve is left.
    Completely,
}

/// Something that happens to a laptop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LaptopEvent {
    /// Receives the server's changes, and sends nothing.
    Pull,
    /// Sends a single request.
    PushOnce,
    GoOffline,
    /// Also learns the server's address, if that has changed.
    GoOnline,
    /// Replaces the selective sync rules with one that excludes this folder.
    Hide(String),
    /// Replaces the rules with one that pins this file or folder.
    Pin(String),
    ClearRules,
    /// Pauses the uploads of a file or folder.
    Pause(String),
    /// Resumes all files and folders.
    Resume,
    /// From now on, the cache is over its limit after every step.
    ShrinkCache,
    FillDisk(Fullness),
    /// The other programs delete their files.
    EmptyDisk,
    /// Runs `larder free` on a file, a folder or a project.
    Free(String),
    /// Writes a new file, and keeps it open.
    Record(String),
    Close,
    Crash,
    /// The device is revoked, and its user logs in again.
    Revoke,
    SendHeld,
    DiscardHeld,
}

/// Something that a user does in a laptop's mount of all projects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DesktopAction {
    /// Moves a file or folder to another project.
    Transfer(String, String),
    Trash(String),
    /// Restores the entry of the trash that came from this path. Undo does the same.
    PutBack(String),
    EmptyTrash,
}

/// Something that Anna does on the server. A number stands for the time just before that step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Share(String),
    /// Creates a project of which Ben is not a member.
    CreateOwnProject,
    Split(String),
    /// Moves a file or folder to another project. Moving it straight back is an undo.
    Move(String, String),
    Undo(String, User, u32),
    RestoreAt(String, u32),
    Undelete(String),
    /// Purges the deleted files of a project, and collects garbage.
    Purge(String),
    /// Thins the histories of a project as on a full disk, and collects garbage.
    Thin(String),
    /// Collects garbage, which expires the cursors of the devices that are behind.
    Compact,
    /// Sets a quota that leaves room for this number of new files.
    Limit(String, u64),
    Unlimit(String),
    BackUp,
    RestoreServer,
    /// Moves the server to an address that no laptop knows yet.
    ChangeAddress,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Edit(Client, Edit),
    /// Sends and receives everything. The first sync sets up the client.
    Sync(Client),
    /// A synced folder tries to sync while the server is unreachable.
    ScanOffline(User),
    /// Writes `.larderignore`, with or without the pattern `*.env`.
    Ignore(Client, bool),
    /// Writes a file that the patterns of the user's synced folder exclude.
    Secret(User, String),
    /// Opens an existing file for reading and writing, and keeps it open.
    Open(Client, String),
    /// Overwrites the file that [`Operation::Open`] has opened, and closes it.
    SaveOpen(Client),
    /// Copies a synced folder with its marker, but without its state.
    BackUpFolder(User),
    RestoreFolder(User),
    /// Sets the clock of a user's devices this many minutes ahead of the server's clock.
    SetClock(User, i64),
    Laptop(User, LaptopEvent),
    Desktop(User, DesktopAction),
    Server(Command),
    /// Two minutes pass. Every other step takes a second.
    Wait,
}

impl Operation {
    /// Returns the name under which the operation's effects are counted.
    pub fn kind(&self) -> String {
        fn variant(value: &dyn fmt::Debug) -> String {
            let text = format!("{value:?}");
            text.chars().take_while(|c| *c != '(').collect()
        }

        match self {
            Self::Edit(client, edit) => format!("{} {}", client.kind(), variant(edit)),
            Self::Sync(client) | Self::Open(client, _) | Self::SaveOpen(client) => {
                format!("{} {}", client.kind(), variant(self))
            }
            Self::Laptop(_, event) => variant(event),
            Self::Desktop(_, action) => variant(action),
            Self::Server(command) => variant(command),
            _ => variant(self),
        }
    }
}

/// An operation with a number, which stays the same when other steps are removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub number: u32,
    pub operation: Operation,
}

impl Step {
    /// Returns the content that this step writes, if it writes a file.
    pub fn content(&self) -> Content {
        match &self.operation {
            Operation::Edit(_, Edit::Save(path, _)) if SLOW_NAMES.contains(&file_name(path)) => {
                Content::Written(SLOW_OFFSET + self.number)
            }
            _ => Content::Written(self.number),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{:<3} ", self.number)?;
        match &self.operation {
            Operation::Edit(client, edit) => write!(f, "{client} {edit}"),
            Operation::Sync(client) => write!(f, "{client} syncs"),
            Operation::ScanOffline(user) => write!(f, "{user:?}'s folder cannot reach the server"),
            Operation::Ignore(client, true) => write!(f, "{client} lists *.env in .larderignore"),
            Operation::Ignore(client, false) => write!(f, "{client} empties .larderignore"),
            Operation::Secret(user, path) => {
                write!(f, "{user:?}'s folder gets the excluded file {path}")
            }
            Operation::Open(client, path) => write!(f, "{client} opens {path}"),
            Operation::SaveOpen(client) => write!(f, "{client} saves the file that it opened"),
            Operation::BackUpFolder(user) => write!(f, "{user:?}'s folder is backed up"),
            Operation::RestoreFolder(user) => write!(f, "{user:?}'s folder is restored"),
            Operation::SetClock(user, ahead) => write!(f, "{user:?}'s clock is off by {ahead} min"),
            Operation::Laptop(user, event) => write!(f, "{user:?}'s laptop {event}"),
            Operation::Desktop(user, action) => write!(f, "{user:?}'s laptop {action}"),
            Operation::Server(command) => write!(f, "Anna {command}"),
            Operation::Wait => write!(f, "two minutes pass"),
        }
    }
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Save(path, SaveStyle::InPlace) => write!(f, "writes {path}"),
            Self::Save(path, SaveStyle::Replace) => write!(f, "saves {path} via a temporary file"),
            Self::Save(path, SaveStyle::Backup) => write!(f, "saves {path} via a backup file"),
            Self::Move(from, to) => write!(f, "moves {from} to {to}"),
            Self::Copy(from, to) => write!(f, "copies {from} to {to}"),
            Self::Delete(path) => write!(f, "deletes {path}"),
        }
    }
}

impl fmt::Display for LaptopEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pull => write!(f, "receives changes"),
            Self::PushOnce => write!(f, "sends one request"),
            Self::GoOffline => write!(f, "goes offline"),
            Self::GoOnline => write!(f, "goes online"),
            Self::Hide(path) => write!(f, "gets a rule that excludes {path}"),
            Self::Pin(path) => write!(f, "gets a rule that pins {path}"),
            Self::ClearRules => write!(f, "loses its rules"),
            Self::Pause(path) => write!(f, "pauses {path}"),
            Self::Resume => write!(f, "resumes its paused files"),
            Self::ShrinkCache => write!(f, "gets a tiny cache"),
            Self::FillDisk(Fullness::BelowFloor) => write!(f, "has its disk filled past the floor"),
            Self::FillDisk(Fullness::Completely) => write!(f, "has its disk filled completely"),
            Self::EmptyDisk => write!(f, "has room on its disk again"),
            Self::Free(path) => write!(f, "frees {path}"),
            Self::Record(path) => write!(f, "writes {path} and keeps it open"),
            Self::Close => write!(f, "closes its open file"),
            Self::Crash => write!(f, "crashes"),
            Self::Revoke => write!(f, "is revoked, and logs in again"),
            Self::SendHeld => write!(f, "releases its held changes"),
            Self::DiscardHeld => write!(f, "discards its held changes"),
        }
    }
}

impl fmt::Display for DesktopAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Transfer(from, to) => write!(f, "moves {from} to {to}"),
            Self::Trash(path) => write!(f, "trashes {path}"),
            Self::PutBack(path) => write!(f, "restores {path} from its trash"),
            Self::EmptyTrash => write!(f, "empties its trash"),
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Share(path) => write!(f, "creates a link to {path}"),
            Self::CreateOwnProject => write!(f, "creates a project for herself"),
            Self::Move(from, to) => write!(f, "moves {from} to {to}"),
            Self::Split(path) => write!(f, "turns {path} into a project"),
            Self::Undo(project, user, since) => {
                write!(f, "undoes {user:?}'s changes in {project} from #{since} on")
            }
            Self::RestoreAt(path, step) => write!(f, "restores {path} to before #{step}"),
            Self::Undelete(path) => write!(f, "restores the deleted {path}"),
            Self::Purge(project) => write!(f, "purges the deleted files of {project}"),
            Self::Thin(project) => write!(f, "thins the histories of {project}"),
            Self::Compact => write!(f, "compacts the server's log"),
            Self::Limit(project, files) => write!(f, "limits {project} to {files} more files"),
            Self::Unlimit(project) => write!(f, "removes the quota of {project}"),
            Self::BackUp => write!(f, "backs up the server"),
            Self::RestoreServer => write!(f, "restores the server from its backup"),
            Self::ChangeAddress => write!(f, "changes the server's address"),
        }
    }
}
