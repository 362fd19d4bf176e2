//! What a server or a client shows, in a form that can be compared.
//!
//! A path starts with the name of its project, as in `home/a/x.txt`.

use larder_core::{ChunkId, DrivePath, ErrorKind, ManifestRoot, Node, NodeId, Result};
use larder_store::Catalog;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

/// The size of most files that a user writes.
pub const FILE_BYTES: u64 = 8;

/// One of the first files is so large that a laptop copies it without downloading it.
pub const LARGE: Content = Content::Written(3);
const LARGE_BYTES: usize = 256 << 10;

/// Files that are saved under these names take long to upload. Only the videos are self-contained.
pub const SLOW_NAMES: [&str; 3] = ["u.mp4", "v.mp4", "w.pack"];
/// The content of such a file has the number of its step plus this offset.
pub const SLOW_OFFSET: u32 = 1000;
/// Each such file is one chunk, and needs a request of its own.
const SLOW_BYTES: usize = 600 << 10;

static CONTENTS: LazyLock<BTreeMap<ChunkId, Content>> = LazyLock::new(|| {
    let contents = (0..SLOW_OFFSET + 75).map(Content::Written);
    contents.map(|content| (content.chunk(), content)).collect()
});

/// The content of a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Content {
    /// What the step with this number wrote. No two steps write the same bytes.
    Written(u32),
    Empty,
    /// Bytes that nobody wrote.
    Garbage,
}

impl Content {
    pub fn bytes(self) -> Vec<u8> {
        if self == LARGE {
            return vec![b'x'; LARGE_BYTES];
        }
        let mut bytes = format!("{:7}\n", format!("{self:?}")).into_bytes();
        if matches!(self, Self::Written(SLOW_OFFSET..)) {
            bytes.extend(vec![b'x'; SLOW_BYTES]);
        }
        bytes
    }

    pub fn size_bytes(self) -> u64 {
        match self {
            Self::Empty => 0,
            _ => self.bytes().len() as u64,
        }
    }

    pub fn chunk(self) -> ChunkId {
        ChunkId::from_body(&self.bytes())
    }

    /// Recognizes a file by its manifest, so that looking at a device does not fill its cache.
    pub fn of_node(node: &Node) -> Self {
        node.manifest_root().map_or(Self::Empty, Self::of_manifest)
    }

    pub fn of_manifest(root: &ManifestRoot) -> Self {
        match &root.extents[..] {
            [] => Self::Empty,
            [extent] => Self::of_chunk(&extent.id),
            _ => Self::Garbage,
        }
    }

    pub fn of_bytes(bytes: &[u8]) -> Self {
        match bytes {
            [] => Self::Empty,
            _ => Self::of_chunk(&ChunkId::from_body(bytes)),
        }
    }

    fn of_chunk(id: &ChunkId) -> Self {
        CONTENTS.get(id).copied().unwrap_or(Self::Garbage)
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Written(number) => write!(f, "#{number}"),
            Self::Empty => f.write_str("nothing"),
            Self::Garbage => f.write_str("garbage"),
        }
    }
}

/// Something that a reader can learn.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fact {
    Content(Content),
    /// The start of a name, without what editors and conflicts append to it.
    Name(String),
}

pub type Facts = BTreeSet<Fact>;

impl Fact {
    /// Returns `None` unless a user has written the content.
    pub fn content(content: Content) -> Option<Self> {
        matches!(content, Content::Written(_)).then_some(Self::Content(content))
    }

    /// Returns the names in `path`, except for those that the product makes up.
    pub fn names(path: &str) -> impl Iterator<Item = Self> {
        path.split('/')
            .filter_map(|name| name.split(['.', ' ']).next())
            .filter(|start| !["", "Recovered"].contains(start))
            .map(|start| Self::Name(start.to_owned()))
    }
}

/// A project, and the node of a folder in that project.
pub type FolderId = (String, NodeId);

/// Files and folders by path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    pub files: BTreeMap<String, Content>,
    /// A folder on a local disk has no id until it is synced.
    pub folders: BTreeMap<String, Option<FolderId>>,
    /// The folders that could not be listed without the server.
    pub unavailable: BTreeSet<FolderId>,
    /// The files whose names a synced folder may exclude. Only quotas count them.
    pub secrets: BTreeMap<String, Content>,
}

impl Tree {
    /// Adds `node` and everything below it.
    pub fn add_node(&mut self, catalog: &dyn Catalog, path: &str, node: &Node) -> Result<()> {
        if !node.is_folder() {
            if !node.draft && !is_bookkeeping(path) {
                self.files.insert(path.into(), Content::of_node(node));
            }
            return Ok(());
        }

        let id = (project(path).to_owned(), node.id);
        // A stack overflow would abort the run without naming its seed.
        assert!(
            self.folders_above(path).all(|above| *above != id),
            "{path} is inside itself"
        );
        self.folders.insert(path.into(), Some(id.clone()));
        let entries = match catalog.list(node.id, None, 1000) {
            // A device has heard of this folder, but the server has deleted it since.
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                self.unavailable.insert(id);
                Vec::new()
            }
            entries => entries?,
        };
        for entry in entries {
            self.add_node(catalog, &format!("{path}/{}", entry.name), &entry.node)?;
        }
        Ok(())
    }

    pub fn add_project(&mut self, catalog: &dyn Catalog, project: &str) -> Result<()> {
        self.add_node(catalog, project, &catalog.node(NodeId::ROOT)?)
    }

    /// Reads a local directory that has a subdirectory for each project.
    pub fn read(root: &Path) -> Self {
        let mut tree = Self::default();
        let mut directories = vec![root.to_owned()];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).expect("the directory is listed") {
                let local = entry.expect("the entry is readable").path();
                let path = local
                    .strip_prefix(root)
                    .expect("the path is below the root");
                let path = path.display().to_string();
                if is_bookkeeping(&path) {
                    continue;
                }

                if local.is_dir() {
                    tree.folders.insert(path, None);
                    directories.push(local);
                } else {
                    let bytes = fs::read(local).expect("the file is read");
                    tree.files.insert(path, Content::of_bytes(&bytes));
                }
            }
        }
        tree
    }

    pub fn has_path(&self, path: &str) -> bool {
        self.files.contains_key(path) || self.folders.contains_key(path)
    }

    pub fn has_folder(&self, id: &FolderId) -> bool {
        self.path_of(id).is_some()
    }

    pub fn path_of(&self, id: &FolderId) -> Option<&str> {
        let mut folders = self.folders.iter();
        let (path, _) = folders.find(|(_, own)| own.as_ref() == Some(id))?;
        Some(path)
    }

    /// Returns the folders at or above `path`.
    pub fn folders_above(&self, path: &str) -> impl Iterator<Item = &FolderId> {
        let above = self
            .folders
            .iter()
            .filter(move |(own, _)| is_within(path, own));
        above.flat_map(|(_, id)| id)
    }

    /// Returns true if a folder above or below `path` could not be listed.
    pub fn lacks_part_of(&self, path: &str) -> bool {
        let related = self.folders.iter().filter(|(own, _)| overlap(path, own));
        related
            .flat_map(|(_, id)| id)
            .any(|id| self.unavailable.contains(id))
    }

    /// Returns the size of the files in a project.
    pub fn used_bytes(&self, project: &str) -> u64 {
        let files = self.files.iter().chain(&self.secrets);
        let own = files.filter(|(path, _)| is_within(path, project));
        own.map(|(_, content)| content.size_bytes()).sum()
    }

    /// Returns the files as they would be after moving `from` to `to`.
    pub fn files_after_move(&self, from: &str, to: &str) -> BTreeMap<String, Content> {
        let kept = self.files.iter().filter(|(path, _)| *path != to);
        kept.map(|(path, content)| (moved(path, from, to), *content))
            .collect()
    }

    /// Returns the files at or below `root`.
    pub fn files_in(&self, root: &str) -> impl Iterator<Item = (&str, Content)> {
        let files = self.files.iter().map(|(path, content)| (&**path, *content));
        files.filter(move |(path, _)| is_within(path, root))
    }

    /// Returns the contents at or below `root`, and the names below it.
    pub fn facts_in(&self, root: &str) -> Facts {
        let mut facts = Facts::new();
        for path in self.files.keys().chain(self.folders.keys()) {
            if is_within(path, root) {
                facts.extend(Fact::names(&path[root.len()..]));
                facts.extend(self.files.get(path).and_then(|own| Fact::content(*own)));
            }
        }
        facts
    }

    pub fn contents(&self) -> BTreeSet<Content> {
        self.files.values().copied().collect()
    }

    /// Returns the number of files with this content.
    pub fn count(&self, content: Content) -> usize {
        self.files.values().filter(|own| **own == content).count()
    }
}

/// Returns true for the marker, the trash and the ignore files of folder sync.
fn is_bookkeeping(path: &str) -> bool {
    let name = file_name(path);
    name.starts_with(".larder-") || name == ".larderignore"
}

/// Returns true if `path` is `root` or lies below it.
pub fn is_within(path: &str, root: &str) -> bool {
    path.strip_prefix(root)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns true if one path is within the other.
pub fn overlap(one: &str, other: &str) -> bool {
    is_within(one, other) || is_within(other, one)
}

/// Returns what `path` becomes when `from` is moved to `to`.
pub fn moved(path: &str, from: &str, to: &str) -> String {
    if is_within(path, from) {
        path.replacen(from, to, 1)
    } else {
        path.to_owned()
    }
}

pub fn project(path: &str) -> &str {
    path.split_once('/').map_or(path, |(project, _)| project)
}

pub fn in_project(path: &str) -> DrivePath {
    DrivePath::parse(&path[project(path).len()..]).expect("the path is valid")
}

pub fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

pub fn file_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}
