//! Checks that a deletion removes only what the deleter could see. One device works in a folder
//! that the server or the other device deletes, and the changes arrive in random order.

use super::{History, ROOT, name, tree};
use larder_core::NodeKind;
use larder_store::Op;
use larder_store::catalog::{Replace, Unlink};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The number of the late content, which no step of a history uses.
const LATE_CONTENT: u64 = 1_000_000;

impl History {
    /// Runs the race at the end of a settled history, and panics if the wrong files remain.
    pub(super) fn check_deletion_race(&mut self) {
        let top = self.server.create(ROOT, "race", NodeKind::Folder);
        let old = self.server.create(top, "old", NodeKind::Folder);
        let mut removals = Vec::new();
        let [_, edited] = ["moved", "edited"].map(|text| {
            let folder = self.server.create(old, text, NodeKind::Folder);
            for file in ["a", "b"] {
                self.server.create(folder, file, NodeKind::File);
                removals.push((folder, file, Unlink::File));
            }
            removals.push((old, text, Unlink::EmptyFolder));
            folder
        });
        removals.push((top, "old", Unlink::EmptyFolder));
        self.settle();
        self.check();

        let user = &self.devices[0].user;
        let mut expected = vec!["/race".to_owned()];
        if self.rng.one_in(2) {
            let file = if self.rng.one_in(2) { "a" } else { "new" };
            user.write(edited, name(file), LATE_CONTENT)
                .expect("the file is written");
            expected.extend(["/race/old", "/race/old/edited"].map(str::to_owned));
            expected.push(format!("/race/old/edited/{file}"));
        }
        assert!(user.commit_to_mirror(Op::Rename {
            from: (old, name("moved")),
            to: (top, name("safe")),
            replace: Replace::Nothing
        }));
        expected.extend(["/race/safe", "/race/safe/a", "/race/safe/b"].map(str::to_owned));

        if self.rng.one_in(2) {
            self.server.remove(top, "old");
        } else {
            for (parent, text, mode) in removals {
                let name = name(text);
                assert!(
                    self.devices[1]
                        .user
                        .commit_to_mirror(Op::Unlink { parent, name, mode })
                );
            }
        }

        for _ in 0..self.rng.below(20) {
            self.advance(Duration::from_secs(1));
            let device = &mut self.devices[self.rng.below(2) as usize];
            device.link.is_reliable.store(false, Ordering::Relaxed);
            if self.rng.one_in(3) {
                // The request may be lost.
                let _ = device.follow();
            } else {
                device.upload(self.now);
            }
        }
        self.settle();

        let on_server = tree(&self.server.catalog);
        let remaining = on_server.keys().filter(|path| path.starts_with("/race"));
        assert_eq!(Vec::from_iter(remaining.cloned()), expected);
        let mut conflict_count = 0;
        for device in &self.devices {
            assert_eq!(tree(&*device.mirror), on_server);
            conflict_count += device
                .mirror
                .conflicts()
                .expect("conflicts are readable")
                .len();
        }
        assert!(conflict_count > 0);
    }
}
