//! Tests that publishing obeys ignore files at any depth, and the permissions of new items.

use super::{Device, publish_status, settings, start, start_with};
use larder_core::{MINUTE_NS, Name, NodeId, OutboxStep, Result};
use larder_drive::Clock;
use larder_store::Catalog;
use larder_sync::{ChangedFolders, PublishStatus, StepOutcome};
use larder_testkit::{Request, Server};
use parking_lot::Mutex;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use tempfile::TempDir;

/// A device with a published folder.
struct Host {
    server: Arc<Server>,
    device: Device,
    /// The parent of the published folder.
    outer: TempDir,
}

impl Host {
    fn with(files: &[&str]) -> Self {
        let server = Server::new();
        let host = Self {
            device: Device::new(&server, &Arc::default()),
            server,
            outer: tempfile::tempdir().expect("the temporary folder is created"),
        };
        for path in files {
            host.write(path, path);
        }
        host
    }

    fn dir(&self) -> PathBuf {
        self.outer.path().join("footage")
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.dir().join(path);
        fs::create_dir_all(path.parent().expect("there is a parent")).expect("it is created");
        fs::write(path, text).expect("the file is written");
    }

    fn set_mode(&self, path: &str, mode: u32) {
        let mode = fs::Permissions::from_mode(mode);
        fs::set_permissions(self.dir().join(path), mode).expect("the mode is set");
    }

    /// Starts publishing anew, and scans once.
    fn publish(&self) -> PublishStatus {
        let status = publish_status(&self.device, &self.dir(), None);
        assert_eq!(status.last_error, None);
        status
    }

    /// Sends the whole outbox in one request.
    fn push(&self) -> Result<()> {
        let mirror = &self.device.deps.mirror;
        mirror.push(&mirror.claim_from(0, 99)?).map(drop)
    }

    /// Leaves the outbox as a restart does: all entries count as sent, and wait for a scan.
    fn restart(&self) -> Result<()> {
        self.device.deps.mirror.claim_from(0, 99)?;
        let is_offline = &self.server.are_rules_unreachable;
        is_offline.store(true, Ordering::Relaxed);
        let status = publish_status(&self.device, &self.dir(), None);
        assert!(status.last_error.is_some());
        is_offline.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the sorted paths in the project.
    fn listed(&self) -> Vec<String> {
        let catalog = self.device.deps.drive.catalog();
        let mut paths = Vec::new();
        let mut folders = vec![(String::new(), NodeId::ROOT)];
        while let Some((prefix, folder)) = folders.pop() {
            for entry in catalog
                .list(folder, None, 99)
                .expect("the folder is listed")
            {
                let path = format!("{prefix}{}", entry.name);
                let node = catalog
                    .lookup(folder, &entry.name)
                    .expect("the item exists");
                if node.is_folder() {
                    folders.push((format!("{path}/"), node.id));
                }
                paths.push(path);
            }
        }
        paths.sort();
        paths
    }
}

#[test]
fn every_ignore_file_on_the_path_applies_even_after_it_is_gone() {
    let host = Host::with(&["a.key", "diary", "in/diary", "in/film"]);
    host.write("../.larderignore", "*.key");
    host.write("in/.larderignore", "diary");
    assert_eq!(host.publish().warning, None);
    assert_eq!(host.listed(), ["diary", "in", "in/film"]);

    for file in ["../.larderignore", "in/.larderignore"] {
        fs::remove_file(host.dir().join(file)).expect("the file is removed");
    }
    assert!(host.publish().warning.is_some());
    assert_eq!(host.listed(), ["diary", "in", "in/film"]);

    host.write("../.larderignore", "");
    host.write("in/.larderignore", "film");
    assert_eq!(host.publish().warning, None);
    assert_eq!(host.listed(), ["a.key", "diary", "in", "in/diary"]);
}

#[test]
fn nothing_is_published_below_a_file_that_cannot_work() {
    let host = Host::with(&["in/deep/film"]);
    let (publication, scanner) = start(&host.device, &host.dir(), None);
    scanner
        .scan(&ChangedFolders::All)
        .expect("the folder is scanned");

    host.write("in/.LarderIgnore", "diary");
    for path in ["in/deep/diary", "other"] {
        host.write(path, path);
    }
    let deep = ChangedFolders::Some([host.dir().join("in/deep")].into());
    for changed in [&ChangedFolders::All, &deep, &deep] {
        scanner
            .scan(changed)
            .expect("the other folders are scanned");
        assert_eq!(host.listed(), ["in", "in/deep", "in/deep/film", "other"]);
    }
    let reason = publication.status().skip_reason;
    assert!(reason.is_some_and(|reason| reason.contains("rename it")));
}

#[test]
fn upgrade_withdraws_nothing_until_the_ignore_file_is_saved_again() {
    check_upgrade("in/.larderignore", "taxes", "taxes");
}

#[test]
fn upgrade_withdraws_nothing_that_the_top_file_only_now_matches() {
    check_upgrade(".larderignore", "Vertr\u{e4}ge", "Vertra\u{308}ge");
    check_upgrade(".larderignore", "taxes {old}", "taxes {old}");
}

/// Upgrades a host whose ignore `file` has a `pattern` for a published folder called `name`.
fn check_upgrade(file: &str, pattern: &str, name: &str) {
    let (folder, old) = (format!("in/{name}"), format!("in/{name}/2025"));
    let host = Host::with(&["in/diary", &old]);
    let mut published = ["in", "in/diary", &folder, &old];
    published.sort_unstable();
    host.publish();

    // An earlier release has overlooked these patterns, and remembers no patterns.
    let memory = settings(&host.device, &host.dir(), None).ignore_memory;
    fs::remove_file(memory).expect("the file is removed");
    let save = || host.write(file, &format!("diary*\n{pattern}"));
    save();
    let upgraded_at = Clock::system().now();
    host.device
        .clock
        .advance(upgraded_at.0 - host.device.clock.now().0);

    host.write("in/diary 2", "new");
    host.write(&format!("{folder}/2026"), "new");
    for _ in 0..2 {
        let warning = host.publish().warning.expect("the user has to decide");
        assert!(warning.contains("is still listed"), "{warning}");
        assert_eq!(host.listed(), published);
    }

    // File times come from a clock that can lag by a few milliseconds.
    let is_saved_later = || {
        let file = fs::metadata(host.dir().join(file));
        let modified = file
            .and_then(|file| file.modified())
            .expect("the file exists");
        let since_epoch = modified.duration_since(std::time::UNIX_EPOCH);
        since_epoch.is_ok_and(|time| time.as_nanos() > upgraded_at.0 as u128)
    };
    while !is_saved_later() {
        save();
    }
    assert_eq!(host.publish().warning, None);
    assert_eq!(host.listed(), ["in"]);
}

#[test]
fn new_items_that_only_their_owner_may_read_are_skipped() {
    let host = Host::with(&["group", "in/film", "key", "private/diary"]);
    for (path, mode) in [
        ("", 0o700),
        ("group", 0o640),
        ("key", 0o600),
        ("private", 0o711),
    ] {
        host.set_mode(path, mode);
    }
    let status = host.publish();
    assert_eq!(status.skipped_count, 2);
    assert!(
        status
            .warning
            .is_some_and(|warning| warning.contains("--include-owner-only"))
    );
    assert_eq!(host.listed(), ["group", "in", "in/film"]);

    // Published items stay, also through a rename, but a private folder gets no new ones.
    host.set_mode("group", 0o600);
    host.set_mode("in", 0o700);
    fs::rename(host.dir().join("group"), host.dir().join("mine")).expect("the file is renamed");
    host.write("in/new", "new");
    assert_eq!(host.publish().skipped_count, 3);
    assert_eq!(host.listed(), ["in", "in/film", "mine"]);

    let mut settings = settings(&host.device, &host.dir(), None);
    settings.with_owner_only = true;
    let (publication, scanner) = start_with(&host.device, settings);
    scanner
        .scan(&ChangedFolders::All)
        .expect("the folder is scanned");
    assert_eq!(publication.status().warning, None);
    let all = [
        "in",
        "in/film",
        "in/new",
        "key",
        "mine",
        "private",
        "private/diary",
    ];
    assert_eq!(host.listed(), all);
}

#[test]
fn items_are_published_once_their_folder_is_no_longer_private() {
    let host = Host::with(&["in/film"]);
    let (publication, scanner) = start(&host.device, &host.dir(), None);
    scanner
        .scan(&ChangedFolders::All)
        .expect("the folder is scanned");
    host.set_mode("in", 0o700);
    host.write("in/new", "new");
    scanner
        .scan(&ChangedFolders::All)
        .expect("the folder is scanned");
    assert_eq!(host.listed(), ["in", "in/film"]);

    host.set_mode("in", 0o755);
    let top = ChangedFolders::Some([host.dir()].into());
    scanner.scan(&top).expect("the folder is scanned");
    assert_eq!(host.listed(), ["in", "in/film", "in/new"]);
    assert_eq!(publication.status().warning, None);
}

#[test]
fn patterns_follow_a_renamed_folder() {
    let host = Host::with(&["a/film", "a/secret/diary"]);
    host.write(".larderignore", "a/secret/");
    host.publish();

    fs::rename(host.dir().join("a"), host.dir().join("b")).expect("the folder is renamed");
    for _ in 0..2 {
        let warning = host.publish().warning.expect("the pattern is outdated");
        assert!(warning.contains("renamed to b"), "{warning}");
        assert_eq!(host.listed(), ["b", "b/film"]);
    }
}

#[test]
fn queued_items_that_are_ignored_or_deleted_since_are_never_sent() -> Result<()> {
    let host = Host::with(&["arrived", "film"]);
    let (server, mirror) = (&host.server, &host.device.deps.mirror);
    host.publish();
    server.loses_response.store(true, Ordering::Relaxed);
    assert!(mirror.push(&mirror.claim_from(0, 99)?).is_err());
    server.hosted_files.lock().clear();

    // As after a restart, all entries count as sent.
    for path in ["deleted", "diary", "new", "taxes/2026/return"] {
        host.write(path, path);
    }
    host.publish();
    mirror.claim_from(0, 99)?;
    let sent = Arc::new(Mutex::new(Vec::new()));
    let names = sent.clone();
    *server.fault.lock() = Some(Box::new(move |request| {
        if let Request::Entry(entry) = request {
            let touched = entry.steps.iter().map(OutboxStep::touched);
            let locations = touched.flat_map(|touched| touched.names);
            let mut names = names.lock();
            names.extend(locations.map(|(_, name)| name.to_string()));
        }
        Ok(())
    }));

    fs::remove_file(host.dir().join("deleted")).expect("the file is removed");
    host.write(".larderignore", "arrived\ndiary\ntaxes");
    server.are_rules_unreachable.store(true, Ordering::Relaxed);
    assert!(
        publish_status(&host.device, &host.dir(), None)
            .last_error
            .is_some()
    );
    server.are_rules_unreachable.store(false, Ordering::Relaxed);
    let mut uploader = host.device.uploader(Instant::now());
    uploader.report(larder_policy::push::PushEvent::FlushRequested);
    assert!(matches!(uploader.step(Instant::now()), StepOutcome::Paused));

    host.publish();
    assert_eq!(host.listed(), ["film", "new"]);
    let Host { server, device, .. } = host;
    device.push();
    // The server already has `arrived`, so it has to get the deletion.
    assert_eq!(*sent.lock(), ["new", "arrived"]);
    assert_eq!(server.hosted_files.lock().len(), 3);
    assert!(
        server
            .lookup(NodeId::ROOT, &Name::new("arrived")?)?
            .is_none()
    );
    Ok(())
}

/// Returns the names at the top of the project on the server.
fn on_server(server: &Server) -> Result<Vec<String>> {
    let entries = server.catalog.list(NodeId::ROOT, None, 99)?;
    Ok(entries.iter().map(|entry| entry.name.to_string()).collect())
}

/// Fails the test if the server gets an entry with hashes from now on.
fn forbid_content(server: &Server) {
    server.hosted_files.lock().clear();
    *server.fault.lock() = Some(Box::new(|request| {
        if let Request::Entry(entry) = request {
            let has_hashes = |step: &OutboxStep| step.manifest_root().is_some();
            assert!(!entry.steps.iter().any(has_hashes), "{:?}", entry.steps);
        }
        Ok(())
    }));
}

#[test]
fn unsent_edits_of_a_file_that_is_ignored_since_are_never_sent() -> Result<()> {
    for ignore_file in [".larderignore", "in/.larderignore"] {
        for (has_one_arrived, is_restarted) in [(false, false), (false, true), (true, true)] {
            let host = Host::with(&["in/diary", "in/film"]);
            host.publish();
            host.push()?;
            let (publication, scanner) = start(&host.device, &host.dir(), None);

            host.write("in/diary", "first edit");
            scanner.scan(&ChangedFolders::All)?;
            if has_one_arrived {
                host.server.loses_response.store(true, Ordering::Relaxed);
                assert!(host.push().is_err());
            }
            // Both edits last long enough to become versions.
            host.device.clock.advance(2 * MINUTE_NS);
            host.write("in/diary", "the second edit");
            scanner.scan(&ChangedFolders::All)?;
            host.device.clock.advance(2 * MINUTE_NS);
            if is_restarted {
                host.restart()?;
            }

            host.write(ignore_file, "diary");
            scanner.scan(&ChangedFolders::All)?;
            drop((publication, scanner));
            forbid_content(&host.server);
            let Host { server, device, .. } = host;
            device.push();

            assert_eq!(server.hosted_files.lock().len(), 0);
            let folder = server.catalog.lookup(NodeId::ROOT, &Name::new("in")?)?;
            let entries = server.catalog.list(folder.id, None, 99)?;
            let names: Vec<String> = entries.iter().map(|it| it.name.to_string()).collect();
            assert_eq!(names, ["film"]);
        }
    }
    Ok(())
}

#[test]
fn queued_withdrawals_are_sent_while_the_disk_is_missing() -> Result<()> {
    let host = Host::with(&["deleted", "diary", "film", "notes", "taxes/2026"]);
    host.publish();
    host.push()?;

    for path in ["diary", "film", "new", "secret"] {
        host.write(path, &format!("unsent content of {path}"));
    }
    fs::remove_file(host.dir().join("deleted")).expect("the file is removed");
    host.publish();
    host.restart()?;
    // A file that has changed since the last scan is withdrawn without a mark.
    host.write("notes", "unscanned content");
    host.write(".larderignore", "diary\nnotes\nsecret\ntaxes");
    host.publish();
    host.restart()?;

    let disk = host.outer.path().join("disk");
    fs::rename(host.dir(), &disk).expect("the folder is renamed");
    let status = publish_status(&host.device, &host.dir(), None);
    assert!(status.last_error.is_some());
    forbid_content(&host.server);
    let mut uploader = host.device.uploader(Instant::now());
    uploader.report(larder_policy::push::PushEvent::FlushRequested);
    assert!(matches!(uploader.step(Instant::now()), StepOutcome::Sent));
    assert!(matches!(uploader.step(Instant::now()), StepOutcome::Paused));
    assert_eq!(on_server(&host.server)?, ["deleted", "film"]);
    assert_eq!(host.server.hosted_files.lock().len(), 0);

    // All other changes wait for a scan, because their items may have been ignored too.
    *host.server.fault.lock() = None;
    fs::rename(&disk, host.dir()).expect("the folder is renamed");
    host.publish();
    let Host { server, device, .. } = host;
    device.push();
    assert_eq!(on_server(&server)?, ["film", "new"]);
    assert_eq!(server.hosted_files.lock().len(), 2);
    Ok(())
}
