//! The setting that decides which chunks of held contents a server keeps.

use serde::{Deserialize, Serialize};

/// The treatment of chunks that a server fetches from the device that holds them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeepHeld {
    /// Readers get them, and nothing is stored.
    Never,
    /// They are stored until others need the space.
    #[default]
    Cache,
    /// They are stored like those of any other file.
    Always,
}
