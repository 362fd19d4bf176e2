//! Frees the space of whatever a command has removed permanently.

use crate::command_prefix::command_prefix;
use crate::output::size;
use crate::progress;
use larder_core::{Error, ErrorKind, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client::decode;
use larder_daemon::control::protocol::StoreRequest;
use larder_daemon::control::store::GcResponse;
use larder_daemon::drive::mount_table::describe_disk;
use larder_drive::maintenance::PURGE_WORKING_BYTES;

/// Runs a garbage collection after a purge, and returns how many bytes it freed.
///
/// # Errors
/// `NoSpace` if the disk is too full for the collection to finish; errors from the request.
pub fn collect_garbage(store: &StoreSettings) -> Result<u64> {
    let retry = format!("run `{} admin gc`", command_prefix(store));
    let request = StoreRequest::Gc {
        accept_clock: false,
    };
    let response = progress::send_request(store, request.into())
        .map_err(|error| explain_full_disk(error, store, &retry))?;

    let collected: GcResponse = decode(&response)?;
    if collected.shortfall_bytes > 0 {
        let message = "the purge succeeded, but the disk is too full to reclaim all of the space";
        let hint = working_space_hint(store, collected.shortfall_bytes, &retry);
        return Err(Error::new(ErrorKind::NoSpace, message).with_hint(hint));
    }
    Ok(collected.freed_bytes)
}

/// Replaces the usual hint for a full disk if a purge or a collection itself lacks space. That
/// happens once another program has also used up the drive's reserve.
pub fn explain_full_disk(error: Error, store: &StoreSettings, retry: &str) -> Error {
    if error.kind() != ErrorKind::NoSpace {
        return error;
    }
    error.with_hint(working_space_hint(store, PURGE_WORKING_BYTES, retry))
}

fn working_space_hint(store: &StoreSettings, needed_bytes: u64, retry: &str) -> String {
    format!(
        "Larder needs some room to free up space: stop any program that is filling {}, remove {} \
         of other files from that disk, and {retry}",
        describe_disk(&store.data),
        size(needed_bytes)
    )
}

/// Says that `what` was removed, and how much space that has freed.
pub fn format_purged(what: &str, freed_bytes: u64) -> String {
    // Nothing may have been freed yet, because space at the end of the log is only reclaimed once
    // the disk is nearly full.
    let freed = if freed_bytes == 0 {
        String::new()
    } else {
        format!(" and freed {}", size(freed_bytes))
    };
    format!("Permanently removed {what}{freed}")
}
