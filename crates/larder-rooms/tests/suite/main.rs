//! Tests rooms with a manual clock.

mod chunks;
mod limits;
mod media;
mod relay;
mod states;
mod support;
