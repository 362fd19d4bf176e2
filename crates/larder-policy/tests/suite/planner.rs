//! Tests for the planner: one test per guarantee, plus random histories compared against a model.

mod failures;
mod model;
mod order;
mod pausing;
mod urgent;
mod world;
