//! Tests the clients against their engines, and against engines that misbehave.

mod postgres;
mod s3;
