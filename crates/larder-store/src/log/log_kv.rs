//! The `Kv` implementation through which a catalog uses the log store.

use super::LogKv;
use super::format::position::LogPosition;
use crate::catalog::{CatalogChange, Cursor};
use crate::chunks::ChunkStore;
use crate::kv::{KeyValue, Kv, PairVisitor, WriteBatch};
use larder_core::{ProjectNumber, Result};

impl Kv for LogKv {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.0.engine.value(key)
    }

    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        self.0.engine.scan(prefix, after, limit)
    }

    fn visit(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        visitor: PairVisitor<'_>,
    ) -> Result<()> {
        self.0.engine.visit(prefix, after, limit, visitor)
    }

    fn keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Vec<u8>>> {
        self.0.engine.keys(prefix, after, limit)
    }

    fn apply(&self, batch: WriteBatch) -> Result<u64> {
        self.apply_for(ProjectNumber::HOME, batch)
    }

    fn apply_for(&self, project: ProjectNumber, batch: WriteBatch) -> Result<u64> {
        self.0
            .engine
            .apply_for(project, batch)
            .map(|position| position.0)
    }

    fn wait_durable(&self, position: u64) -> Result<()> {
        match position {
            // Position 0 belongs to a commit that changed nothing. Such a commit still promises
            // that everything before it is durable, so sync the whole log.
            0 => ChunkStore::sync(&*self.0),
            position => self.0.engine.appender.wait_durable(LogPosition(position)),
        }
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)> {
        self.changes_for(ProjectNumber::HOME, after, limit)
    }

    fn changes_for(
        &self,
        project: ProjectNumber,
        after: &Cursor,
        limit: usize,
    ) -> Result<(Vec<CatalogChange>, Cursor)> {
        self.0.engine.changes_for(project, after, limit)
    }

    fn latest_cursor(&self) -> Cursor {
        self.0.engine.latest_cursor()
    }

    fn check_complete(&self) -> Result<()> {
        self.0.engine.check_complete()
    }

    fn disk_room_bytes(&self) -> Result<Option<u64>> {
        self.0.engine.reserve.available_bytes().map(Some)
    }
}
