//! Overwrites a file in an in-memory drive, then restores the first version.
//!
//! Run with `cargo run --example versions`.

use larder_core::{DrivePath, Name, NodeId, Result};
use larder_drive::{
    Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend, RestorePoint, WriteTarget,
};
use larder_store::KvCatalog;
use larder_store::memory::{MemoryChunks, MemoryKv};
use std::sync::Arc;

fn main() -> Result<()> {
    let clock = Clock::system();
    let catalog = Arc::new(KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0))?);
    let random = |bytes: &mut [u8]| bytes.fill(7); // used for lock tokens only
    let deps = DriveDeps {
        chunks: Arc::new(MemoryChunks::default()),
        catalog,
        clock,
        random,
    };
    let drive = Drive::open(deps, DriveSettings::default())?;
    let actor = Actor::new(Frontend::Dav, 0, 0, "anna");

    for text in ["first", "second"] {
        let mut upload = drive.upload();
        upload.write(text.as_bytes())?;
        let name = Name::new("note")?;
        upload.finish(
            &actor,
            WriteTarget {
                parent: NodeId::ROOT,
                name,
                expect: Vec::new(),
                mtime: None,
                mode: 0o644,
            },
        )?;
    }
    let path = DrivePath::parse("/note")?;
    for version in drive.history().versions(&path)? {
        println!(
            "version {}: {} bytes",
            version.number,
            version.node.size_bytes()
        );
    }
    let restored = drive
        .history()
        .restore(&actor, &path, RestorePoint::Version(1), None)?;
    let bytes = drive.reader(&restored.node)?.read(0, usize::MAX)?;
    println!("restored: {}", String::from_utf8_lossy(&bytes));
    Ok(())
}
