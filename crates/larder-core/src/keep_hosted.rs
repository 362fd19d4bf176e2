//! The setting that controls whether a server keeps chunks of device-hosted content.

use serde::{Deserialize, Serialize};

/// What a server does with chunks that it fetches from their host device.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum KeepHosted {
    /// Pass the chunks to the reader without storing them.
    Never,
    /// Cache the chunks until the space is needed.
    #[default]
    Cache,
    /// Store the chunks permanently, like any other file's chunks.
    Always,
}
