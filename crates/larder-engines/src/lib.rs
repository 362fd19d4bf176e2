//! Clients of the engines that a drive can grow on: S3 stores and PostgreSQL.

pub mod postgres;
pub mod s3;
