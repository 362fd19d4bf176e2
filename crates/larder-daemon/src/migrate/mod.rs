//! Brings what an earlier release stored on a server into today's form.

mod trash;

use larder_drive::{Actor, Frontend};
use larder_services::{SERVER, Services};

/// Converts the old trash folders of all projects. After a failure, such as on a full disk, the
/// next garbage collection tries again.
pub(crate) fn convert_trashes(services: &Services) {
    let actor = Actor::new(Frontend::Api, 0, 0, SERVER);
    let drives = services.drives();
    if let Err(error) = drives.for_each_drive(|drive| trash::convert_old_folders(drive, &actor)) {
        tracing::warn!(%error, "failed to convert a trash folder");
    }
}
