//! Rooms on a clock that the tests move.

mod limits;
mod relay;
mod states;
mod support;
