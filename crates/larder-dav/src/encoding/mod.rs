//! Compresses a body batch by batch, on the blocking threads that produce the batches. Short bodies
//! are not compressed, so the headers cannot be sent until the first batch is ready.

use crate::body::BatchSource;
use bytes::Bytes;
use larder_core::Result;
use larder_http::{Coding, Encoder, MAX_UNCOMPRESSED_BYTES};
use std::collections::VecDeque;

/// Produces the batches of `B`, compressed if the client accepts that and the body is long enough.
pub(crate) struct Compressed<B> {
    source: B,
    state: CodingState,
}

enum CodingState {
    /// No batch has been produced yet. Holds the coding that the client accepts.
    Undecided(Option<Coding>),
    /// Batches are passed through uncompressed.
    Plain,
    Compressing(Coding, Encoder),
}

impl<B> Compressed<B> {
    /// Wraps `source`, whose batches are compressed with `coding`, if there is one.
    pub(crate) fn new(source: B, coding: Option<Coding>) -> Self {
        Self {
            source,
            state: CodingState::Undecided(coding),
        }
    }

    /// Returns true once the first batch was produced.
    pub(crate) fn has_started(&self) -> bool {
        !matches!(self.state, CodingState::Undecided(_))
    }

    /// Returns the coding of the body. It is known after the first batch.
    pub(crate) fn coding(&self) -> Option<Coding> {
        match self.state {
            CodingState::Compressing(coding, _) => Some(coding),
            CodingState::Undecided(_) | CodingState::Plain => None,
        }
    }
}

impl<B: BatchSource> BatchSource for Compressed<B> {
    fn next(&mut self, into: &mut VecDeque<Bytes>) -> Result<bool> {
        let mut batch = VecDeque::new();
        let has_more = self.source.next(&mut batch)?;

        if let CodingState::Undecided(coding) = self.state {
            let is_long =
                has_more || batch.iter().map(Bytes::len).sum::<usize>() > MAX_UNCOMPRESSED_BYTES;
            self.state = match coding {
                Some(coding) if is_long => CodingState::Compressing(coding, Encoder::new(coding)?),
                _ => CodingState::Plain,
            };
        }

        let CodingState::Compressing(_, encoder) = &mut self.state else {
            into.append(&mut batch);
            return Ok(has_more);
        };
        for bytes in batch {
            encoder.write(&bytes)?;
        }
        if !has_more {
            encoder.finish()?;
        }

        let compressed = Bytes::from(encoder.take());
        if !compressed.is_empty() {
            into.push_back(compressed);
        }
        Ok(has_more)
    }
}
