//! Tests the backend clients against real servers, and against servers that misbehave.

mod postgres;
mod s3;
