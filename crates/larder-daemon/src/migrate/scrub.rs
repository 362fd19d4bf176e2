//! Reads the result of the last scrub, which was a record of `home` up to commit aadf18b5. It is now
//! in `health.json`.

use larder_rest_api::ScrubSummary;
use larder_store::Catalog;
use larder_store::catalog::RawTable;

/// The key of the record in [`RawTable::Settings`].
const KEY: &[u8] = b"last-scrub";

/// Returns the recorded scrub, unless the record cannot be read. The record also has the paths of
/// damaged files, which are not needed, because the store knows its damaged chunks.
pub(super) fn last(home: &dyn Catalog) -> Option<ScrubSummary> {
    let record = home.record(RawTable::Settings, KEY).ok()??;
    serde_json::from_slice(&record).ok()
}
