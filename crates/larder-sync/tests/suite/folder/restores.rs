//! Tests that a run stops if either side has gone back in time, and only then.

use super::{Device, devices};
use larder_core::{Cursor, Error, ErrorCode};
use larder_store::catalog::CatalogFeed;
use larder_testkit::Request;

fn start_over(device: &mut Device) {
    device.settings.start_over = true;
    assert_eq!(device.sync().deleted, 0);
    device.settings.start_over = false;
}

#[test]
fn expired_cursor_needs_no_help() {
    let (server, [one, other]) = devices(["edited", "deleted", "old/a", "mine"]);
    other.write("edited", "new");
    other.remove("deleted");
    other.rename("old", "new");
    other.sync();
    one.remove("mine");
    one.write("old/b", "b");
    *server.expired_cursor.lock() = one.open().cursor();

    assert!(one.sync_as_previewed().conflicts.is_empty());
    other.sync();
    assert_eq!(
        Vec::from_iter(one.snapshot().into_keys()),
        ["edited", "new", "new/a", "new/b"].map(std::path::PathBuf::from)
    );
    assert_eq!(one.read("edited"), "new");
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn server_that_lost_the_uploads_of_an_interrupted_run_deletes_nothing() {
    for has_expired in [false, true] {
        let (server, [mut one, other]) = devices(["a"]);
        // The server includes cursors in its responses only while this is set.
        *server.lost_cursor.lock() = Some(Cursor::default());

        // An invalid ignore file ends the run after the upload, and before it reads the feed again.
        one.write("photo", "only copy");
        let ignore_file = one.path(".larderignore");
        *server.fault.lock() = Some(Box::new(move |request| match request {
            Request::Entry(_) => {
                std::fs::write(&ignore_file, b"\xff").map_err(|e| Error::io("ignore file", e))
            }
            _ => Ok(()),
        }));
        one.try_sync().expect_err("the run is interrupted");
        *server.fault.lock() = None;
        one.remove(".larderignore");

        // The restored server lacks the upload, but knows the cursor from before the upload.
        let acknowledged = server.catalog.latest_cursor().expect("there is a cursor");
        other.sync();
        other.remove("photo");
        other.sync();
        *server.lost_cursor.lock() = Some(acknowledged);
        if has_expired {
            *server.expired_cursor.lock() = one.open().cursor();
        }

        let error = one.try_sync().expect_err("the server has lost the upload");
        assert_eq!(error.code(), ErrorCode::ServerRestored);
        start_over(&mut one);
        other.sync();
        assert_eq!(other.read("photo"), "only copy");
    }
}
