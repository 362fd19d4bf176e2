//! Collects changes of records for one atomic commit. A table whose records decide about access belongs in
//! `is_about_access`: otherwise, caches keep the old permissions.

use super::{AuditEntry, AuditEvent, BY_END, GuardRecord, Stored, Versioned, ordered};
use larder_store::catalog::{NewRecord, RawTable, RecordTable, RecordVersion};
use larder_store::{Expect, Op};

/// The precondition of a write: what the new record may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// Nothing: there must be no record with this key.
    Absent,
    /// The record with this version, or nothing for version 0.
    Version(RecordVersion),
    /// Any record, or nothing.
    Any,
}

/// Changes of records, to be committed together.
#[derive(Default)]
pub struct RecordChanges {
    expect: Vec<Expect>,
    ops: Vec<Op>,
    events: Vec<AuditEvent>,
}

impl RecordChanges {
    /// Stores `record`. The commit fails with a `Conflict` unless the precondition `over` holds.
    pub fn put<T: Stored>(&mut self, record: &T, over: Precondition) {
        let key = record.key();
        let version = match over {
            Precondition::Any => None,
            Precondition::Absent | Precondition::Version(RecordVersion(0)) => Some(None),
            Precondition::Version(version) => Some(Some(version)),
        };
        self.expect.extend(version.map(|version| Expect::Stored {
            table: T::TABLE,
            key: key.clone(),
            version,
        }));
        let mut indexes = record.indexes();
        indexes.extend(record.expires().map(|end| (BY_END, ordered(end).to_vec())));
        self.ops.push(Op::Put(Box::new(NewRecord {
            table: T::TABLE,
            key,
            value: serde_json::to_vec(record).expect("records have text as keys and become JSON"),
            indexes,
            expires: record.expires(),
            head: record.head().cloned(),
            news: record.news(),
        })));
    }

    /// Removes a record. The commit fails with a `Conflict` if the record has changed since it was read.
    pub fn remove<T: Stored>(&mut self, seen: &Versioned<T>) {
        self.expect(seen);
        self.forget(T::TABLE, seen.record.key());
    }

    /// Records `event` in the audit log, with the same commit.
    pub fn note(&mut self, event: AuditEvent) {
        self.events.push(event);
    }

    /// Sets the count of a guard. At 0, the guard is removed.
    pub(crate) fn count(&mut self, seen: &Versioned<GuardRecord>, count: u64) {
        if count > 0 {
            self.put(&GuardRecord { count, ..seen.record.clone() }, Precondition::Version(seen.version));
        } else if seen.version != RecordVersion(0) {
            self.remove(seen);
        }
    }

    /// Adds a precondition: the commit fails with a `Conflict` if a record has changed since it was read.
    pub(crate) fn expect<T: Stored>(&mut self, seen: &Versioned<T>) {
        let version = Some(seen.version);
        self.expect.push(Expect::Stored { table: T::TABLE, key: seen.record.key(), version });
    }

    /// Removes a record without a precondition. Another record of this commit must guard it.
    pub(crate) fn forget(&mut self, table: RecordTable, key: Vec<u8>) {
        self.ops.push(Op::Remove { table, key });
    }

    /// Removes a record of one of the tables that are not versioned.
    pub(crate) fn forget_raw(&mut self, table: RawTable, key: Vec<u8>) {
        self.ops.push(Op::SetRecord { table, key, value: None });
    }

    /// Returns the preconditions and operations of the commit. `entry` creates the record of an event.
    pub(super) fn into_parts(mut self, entry: impl Fn(AuditEvent) -> AuditEntry) -> (Vec<Expect>, Vec<Op>) {
        for event in std::mem::take(&mut self.events) {
            self.put(&entry(event), Precondition::Any);
        }
        self.report_to_one_project();
        (self.expect, self.ops)
    }

    /// Reports changes to one project only, because a commit writes to a single change feed. If a new user
    /// joins both `home` and another project, the other project gets the report.
    fn report_to_one_project(&mut self) {
        let news = |op: &Op| match op {
            Op::Put(record) => record.news,
            _ => None,
        };
        let project = self.ops.iter().filter_map(news).max();
        for op in &mut self.ops {
            if let Op::Put(record) = op
                && record.news != project
            {
                record.news = None;
            }
        }
    }
}

/// Returns true if an operation may change access rights.
pub(super) fn is_about_access(op: &Op) -> bool {
    let table = match op {
        Op::Put(record) => record.table,
        Op::Remove { table, .. } => *table,
        _ => return false,
    };
    matches!(
        table,
        RecordTable::Accounts
            | RecordTable::Tokens
            | RecordTable::Sessions
            | RecordTable::Projects
            | RecordTable::Members
            | RecordTable::Shares
    )
}
