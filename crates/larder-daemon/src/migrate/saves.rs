//! Keeps the saves of releases up to 6d78432d recognizable.
//!
//! Those releases did not record saves, and the log is not rewritten. Instead, the history infers
//! the saves from before the time at which a project's records begin. The catalog sets that time
//! with the first commit that removes a name.

use larder_core::{Result, Timestamp};
use larder_drive::Drive;
use larder_store::Op;
use larder_store::kv_catalog::saves;

/// Returns the operation that lets the records begin now, unless they have begun. A backdated
/// commit needs it, or else all saves since its date would turn into deleted files.
pub(super) fn begin_op(drive: &Drive) -> Result<Option<Op>> {
    if saves::were_recorded_at(drive.catalog(), Timestamp(i64::MAX))? {
        return Ok(None);
    }
    Ok(Some(saves::begin_op(drive.now())))
}
