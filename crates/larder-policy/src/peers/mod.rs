//! What a device decides when it fetches from other devices: who seems to have a chunk ([`Summary`]), and
//! which of them is asked for it ([`Sources`]).

mod sources;
mod summary;

pub use sources::{PartEnd, SourceId, SourcePart, Sources, WantedChunks};
pub use summary::Summary;
