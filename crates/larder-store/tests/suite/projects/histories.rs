//! Compares random histories of several projects, with garbage collections, restarts and crashes,
//! against a model. Also tests projects that write the same chunks concurrently during garbage
//! collection.

use super::server::{HOME, MUSIC, PHOTOS, ROOT, Server};
use crate::log::fixture::{MANUAL_CHECKPOINTS, copy_dir, log_deps_for_boot, open, scratch};
use larder_core::{ChunkId, Name, ProjectNumber};
use larder_store::catalog::Unlink;
use larder_store::log::{LogSettings, LogStore};
use larder_store::{Op, ProjectStore};
use larder_testkit::{Random, property_config, rounds};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const PROJECTS: [ProjectNumber; 3] = [HOME, PHOTOS, MUSIC];
/// The number of distinct chunks. It is small, so that projects often share chunks.
const CHUNKS: u8 = 5;
/// The number of files in a project.
const FILES: u8 = 3;
/// The number of collections during concurrent writes.
const ROUNDS: u64 = 30;

/// Small segments, so that some get compacted. Checkpoints happen only during garbage collection,
/// because the files are copied while the store is open.
const TINY: LogSettings = LogSettings {
    segment_bytes: 16 << 10,
    ..MANUAL_CHECKPOINTS
};

/// A file of a project.
type File = (ProjectNumber, u8);

#[derive(Clone, Debug)]
enum Step {
    /// Stores all chunks of a file.
    Write(File, Vec<u8>),
    /// Stores only those chunks of a file that are missing, as a device does.
    Push(File, Vec<u8>),
    /// Copies a file into another project.
    Copy(File, ProjectNumber),
    Remove(File),
    /// Deletes the history of all projects and collects garbage.
    Collect,
    /// Closes the store and opens it again.
    Close,
    /// Kills the process, and optionally reboots the machine.
    Crash {
        is_power_cut: bool,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let project = || (0..PROJECTS.len()).prop_map(|number| PROJECTS[number]);
    let file = || (project(), 0..FILES);
    let chunks = || prop::collection::vec(0..CHUNKS, 1..4);
    prop_oneof![
        6 => (file(), chunks()).prop_map(|(file, chunks)| Step::Write(file, chunks)),
        6 => (file(), chunks()).prop_map(|(file, chunks)| Step::Push(file, chunks)),
        3 => (file(), project()).prop_map(|(file, to)| Step::Copy(file, to)),
        3 => file().prop_map(Step::Remove),
        4 => Just(Step::Collect),
        1 => Just(Step::Close),
        2 => any::<bool>().prop_map(|is_power_cut| Step::Crash { is_power_cut }),
    ]
}

fn body(chunk: u8) -> Vec<u8> {
    vec![chunk; 1000 + usize::from(chunk)]
}

fn id(chunk: u8) -> ChunkId {
    ChunkId::from_body(&body(chunk))
}

/// The current files of each project, and every chunk that each project has ever had.
#[derive(Default)]
struct Model {
    files: BTreeMap<File, Vec<u8>>,
    /// Chunks that were in a file of a project.
    ever_had: BTreeSet<(ProjectNumber, u8)>,
}

impl Model {
    fn write(&mut self, file: File, chunks: Vec<u8>) {
        self.ever_had
            .extend(chunks.iter().map(|chunk| (file.0, *chunk)));
        self.files.insert(file, chunks);
    }

    fn check(&self, server: &Server) {
        for project in PROJECTS {
            server.assert_possesses_chunks(project);
            let files: Vec<String> = self
                .files
                .keys()
                .filter(|file| file.0 == project)
                .map(file_name)
                .collect();
            assert_eq!(server.names(project), files);
            // Chunks that this project never had must be missing, even if another project has them.
            let foreign = (0..CHUNKS).filter(|chunk| !self.ever_had.contains(&(project, *chunk)));
            let foreign: Vec<ChunkId> = foreign.map(id).collect();
            assert_eq!(
                server.missing(project, &foreign),
                foreign,
                "project {project}"
            );
        }
    }
}

fn file_name(file: &File) -> String {
    format!("file{}", file.1)
}

fn commit_file(server: &Server, file: File, chunks: &[u8]) {
    let bodies: Vec<Vec<u8>> = chunks.iter().map(|chunk| body(*chunk)).collect();
    let bodies: Vec<&[u8]> = bodies.iter().map(|body| &body[..]).collect();
    server.commit_file(file.0, &file_name(&file), &bodies);
}

/// Changes the files of a project, and the model in the same way.
fn apply_step(server: &Server, model: &mut Model, step: Step) {
    match step {
        Step::Write(file, chunks) => {
            let lease = server.projects.chunks(file.0).lease();
            chunks
                .iter()
                .for_each(|chunk| server.put(file.0, &lease, &body(*chunk)));
            commit_file(server, file, &chunks);
            model.write(file, chunks);
        }
        Step::Push(file, chunks) => {
            let lease = server.projects.chunks(file.0).lease();
            for chunk in &chunks {
                lease.protect(&id(*chunk));
                if !server.missing(file.0, &[id(*chunk)]).is_empty() {
                    server.put(file.0, &lease, &body(*chunk));
                }
            }
            commit_file(server, file, &chunks);
            model.write(file, chunks);
        }
        Step::Copy(file, to) => {
            let Some(chunks) = model.files.get(&file).cloned() else {
                return;
            };
            let lease = server.projects.chunks(to).lease();
            let ids: Vec<ChunkId> = chunks.iter().map(|chunk| id(*chunk)).collect();
            ids.iter().for_each(|id| lease.protect(id));
            server
                .projects
                .chunks(to)
                .possess(&ids)
                .expect("the chunks are recorded");
            commit_file(server, (to, file.1), &chunks);
            model.write((to, file.1), chunks);
        }
        Step::Remove(file) => {
            if model.files.remove(&file).is_some() {
                let name = Name::new(file_name(&file)).expect("the name is valid");
                server.commit(
                    file.0,
                    vec![Op::Unlink {
                        parent: ROOT,
                        name,
                        mode: Unlink::File,
                    }],
                );
            }
        }
        Step::Collect => {
            PROJECTS
                .into_iter()
                .for_each(|project| server.purge(project));
            server.collect();
            let used: BTreeSet<u8> = model.files.values().flatten().copied().collect();
            let stored = server.store.stats().expect("the store is readable").chunks;
            assert_eq!(
                stored,
                used.len() as u64,
                "chunks of present files stay, and no others"
            );
        }
        Step::Close | Step::Crash { .. } => unreachable!("the caller opens the store again"),
    }
}

fn open_at(dir: &Path, boot_id: &str) -> Server {
    Server::new(LogStore::open(dir, TINY, &log_deps_for_boot(boot_id)).expect("the store opens"))
}

fn run(steps: Vec<Step>) {
    let folder = scratch();
    let mut starts = 0;
    let mut boot_id = "boot 0".to_owned();
    let mut dir = folder.path().join("0");
    let mut server = open_at(&dir, &boot_id);
    let mut model = Model::default();
    for step in steps {
        match step {
            Step::Close => {
                server.store.close().expect("the store is closed");
                drop(server);
                server = open_at(&dir, &boot_id);
            }
            Step::Crash { is_power_cut } => {
                starts += 1;
                let next = folder.path().join(starts.to_string());
                copy_dir(&dir, &next);
                if is_power_cut {
                    boot_id = format!("boot {starts}");
                }
                server = open_at(&next, &boot_id);
                std::fs::remove_dir_all(&dir).expect("the folder is removed");
                dir = next;
            }
            step => apply_step(&server, &mut model, step),
        }
        model.check(&server);
    }
}

proptest! {
    #![proptest_config(property_config(24))]

    #[test]
    fn projects_possess_every_chunk_of_their_files(steps in prop::collection::vec(step(), 1..40)) {
        run(steps);
    }
}

/// Writes a file repeatedly, checking each time that its project possesses all of its chunks.
fn write_until(server: &Server, file: File, is_done: &AtomicBool) {
    let mut random = Random::new(u64::from(file.1));
    let chunks = server.projects.chunks(file.0);
    while !is_done.load(Ordering::Relaxed) {
        let bodies = [0, 1].map(|_| body(random.below(CHUNKS.into()) as u8));
        server.write(file.0, &file_name(&file), &[&bodies[0], &bodies[1]]);
        for body in &bodies {
            let id = ChunkId::from_body(body);
            assert_eq!(
                server.missing(file.0, &[id]),
                [],
                "project {} has {id}",
                file.0
            );
            assert!(chunks.get(&id).expect("chunk exists") == *body);
        }
    }
}

#[test]
fn concurrent_projects_lose_no_chunk_to_gc() {
    let folder = scratch();
    let server = Server::new(open(folder.path()));
    let is_done = Arc::new(AtomicBool::new(false));
    std::thread::scope(|scope| {
        for (number, project) in [HOME, HOME, PHOTOS, PHOTOS, MUSIC].into_iter().enumerate() {
            let server = &server;
            let is_done = is_done.clone();
            scope.spawn(move || write_until(server, (project, number as u8), &is_done));
        }
        for _ in 0..rounds(ROUNDS) {
            PROJECTS
                .into_iter()
                .for_each(|project| server.purge(project));
            server.collect();
        }
        is_done.store(true, Ordering::Relaxed);
    });
    PROJECTS
        .into_iter()
        .for_each(|project| server.assert_possesses_chunks(project));
}
