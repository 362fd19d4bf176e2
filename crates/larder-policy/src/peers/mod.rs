//! What a device decides when it fetches from other devices: who seems to have a chunk ([`Summary`]), and
//! which of them is asked for it ([`Sources`]), and which filters a focused sync sends ([`FocusRound`]).

mod round;
mod sources;
mod summary;

pub use round::FocusRound;
pub use sources::{PartEnd, SourceId, SourcePart, Sources, WantedChunks};
pub use summary::Summary;
