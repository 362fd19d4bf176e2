//! Tests rooms with a manual clock.

mod limits;
mod relay;
mod states;
mod support;
