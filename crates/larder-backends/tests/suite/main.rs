//! Tests the backend clients against real servers, and against servers that misbehave.

mod directory;
mod objects;
mod postgres;
mod s3;
