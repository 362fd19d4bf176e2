//! Tests rooms with a manual clock.

mod chunks;
mod limits;
mod relay;
mod states;
mod support;
