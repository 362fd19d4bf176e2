//! What can happen to a data directory and to a backup.

use crate::server::{Server, files_in};
use larder_testkit::Random;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

const BLOCK_BYTES: u64 = 4096;

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Segment(Damage),
    /// Damage to the superblock, the segment list, the backup's state or its key.
    SmallFile(Damage),
    IndexFile(Damage),
    LostIndex,
    /// A block of a segment cannot be read until it is overwritten.
    BadBlock,
    BackupObject(Damage),
    RolledBackBackup,
    FullBackup,
    /// Damage to the second copy of the backup.
    CopyObject(Damage),
}

#[derive(Clone, Copy, Debug)]
pub enum Damage {
    Zero,
    Flip,
    Truncate,
    Delete,
}

impl Fault {
    pub fn random(server: &Server, random: &mut Random) -> Self {
        let damage = Damage::random(random);
        let mut faults = vec![Self::Segment(damage); 4];
        faults.push(Self::BadBlock);
        // A running server has these files in memory, and writes them again when it stops.
        if !server.is_running() {
            faults.extend([
                Self::SmallFile(damage),
                Self::IndexFile(damage),
                Self::LostIndex,
                Self::LostIndex,
            ]);
        }
        if server.has_backup() {
            faults.extend([
                Self::BackupObject(damage),
                Self::BackupObject(damage),
                Self::RolledBackBackup,
                Self::FullBackup,
            ]);
        }
        *random.choose(&faults)
    }

    pub fn inject(self, server: &mut Server, random: &mut Random) {
        let data = server.path("data");
        let segments = files_in(&data.join("segments"));
        let details = match self {
            Self::Segment(damage) => damage.apply_to_any(&segments, random),
            Self::SmallFile(damage) => {
                let names = ["superblock", "segment-list", "backup-state", "backup-key"];
                let mut paths = names.map(|name| data.join(name)).to_vec();
                paths.retain(|path| path.exists());
                damage.apply_to_any(&paths, random)
            }
            Self::IndexFile(damage) => damage.apply_to_any(&files_in(&data.join("index")), random),
            Self::LostIndex => format!("{:?}", fs::remove_dir_all(data.join("index"))),
            Self::BadBlock => add_bad_block(server, &segments, random),
            Self::BackupObject(damage) => {
                server.needs_full_check = true;
                damage.apply_to_any(&objects_in(&server.path("backup")), random)
            }
            Self::CopyObject(damage) => {
                damage.apply_to_any(&objects_in(&server.path("copy")), random)
            }
            Self::RolledBackBackup => roll_back(server),
            Self::FullBackup => {
                server.backup_disk.is_full.store(true, Ordering::Relaxed);
                String::new()
            }
        };

        // Only these two files say what the log should contain, so no message can make up for the
        // loss of one of them together with a segment.
        let has_lost_inventory = details.contains("superblock") || details.contains("segment-list");
        server.story.push(format!("FAULT {self:?} {details}"));
        server.has_lost_inventory |= has_lost_inventory;
        server.has_lost_log |= matches!(self, Self::Segment(_) | Self::BadBlock);
    }
}

impl Damage {
    pub fn random(random: &mut Random) -> Self {
        *random.choose(&[Self::Zero, Self::Flip, Self::Truncate, Self::Delete])
    }

    /// Damages one of `paths`, and describes how.
    fn apply_to_any(self, paths: &[PathBuf], random: &mut Random) -> String {
        if paths.is_empty() {
            return "nothing".to_owned();
        }
        let path = random.choose(paths);
        let file = File::options().read(true).write(true).open(path);
        let file = file.expect("the file opens");
        let len = len(path);
        let offset = random_offset(len, random);

        let damaged = match self {
            Self::Zero => {
                let start = offset - offset % BLOCK_BYTES;
                let blocks = *random.choose(&[1, 1, 4, 30]);
                let zeros = vec![0; (blocks * BLOCK_BYTES).min(len - start) as usize];
                file.write_all_at(&zeros, start)
            }
            Self::Flip => {
                let mut byte = [0];
                file.read_at(&mut byte, offset)
                    .and_then(|_| file.write_all_at(&[byte[0] ^ 0x80], offset))
            }
            Self::Truncate => file.set_len(offset),
            Self::Delete => fs::remove_file(path),
        };
        damaged.expect("the file is damaged");

        format!("{} at {offset} of {len}", path.display())
    }
}

fn objects_in(backup: &Path) -> Vec<PathBuf> {
    let mut objects = files_in(backup);
    // An empty file identifies the disk, and is not an object.
    objects.retain(|path| len(path) > 0);
    objects
}

/// Favors the ends of a file, because most of the rest is the content of large chunks.
fn random_offset(len: u64, random: &mut Random) -> u64 {
    match random.below(5) {
        0 => 0,
        1 => len.saturating_sub(1 + random.below(300)),
        _ => random.below(len.max(1)),
    }
}

fn add_bad_block(server: &mut Server, segments: &[PathBuf], random: &mut Random) -> String {
    if segments.is_empty() {
        return "nothing".to_owned();
    }
    let path = random.choose(segments);
    let len = len(path);
    let start = random_offset(len, random) / BLOCK_BYTES * BLOCK_BYTES;

    let name = path.strip_prefix(server.path("data"));
    let name = name.expect("it is inside").display().to_string();
    let range = start..len.min(start + BLOCK_BYTES);
    server.trace.add_bad_block(&name, range.clone());
    server.bad_blocks.push((name.clone(), range));
    format!("{name} at {start} of {len}")
}

fn roll_back(server: &Server) -> String {
    if !server.path("snapshot").exists() {
        return "already".to_owned();
    }
    fs::remove_dir_all(server.path("backup"))
        .and_then(|()| fs::rename(server.path("snapshot"), server.path("backup")))
        .expect("the backup is replaced");
    String::new()
}

fn len(path: &Path) -> u64 {
    path.metadata().expect("the file exists").len()
}
