//! Collects record changes for one atomic commit. Any table that affects access rights must be
//! listed in `affects_access`, or caches will keep stale permissions, and in `access_signals`.

use super::{
    ABSENT_VERSION, AuditEntry, AuditEvent, BY_EXPIRY, GuardRecord, Stored, Versioned,
    sortable_time,
};
use larder_store::catalog::{NewRecord, RawTable, RecordTable, RecordVersion};
use larder_store::{Expect, Op};

/// The precondition of a write: what the new record may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// No record with this key may exist.
    Absent,
    /// The record must have this version. Version 0 means that it must not exist.
    Version(RecordVersion),
    /// No precondition.
    Any,
}

/// Changes of records, to be committed together.
#[derive(Default)]
pub struct RecordChanges {
    preconditions: Vec<Expect>,
    ops: Vec<Op>,
    events: Vec<AuditEvent>,
}

impl RecordChanges {
    /// Stores `record`. The commit fails with a `Conflict` unless `precondition` holds.
    pub fn put<T: Stored>(&mut self, record: &T, precondition: Precondition) {
        let key = record.key();
        if precondition != Precondition::Any {
            let version = match precondition {
                Precondition::Version(version) if version != ABSENT_VERSION => Some(version),
                _ => None,
            };
            self.preconditions.push(Expect::RecordVersion {
                table: T::TABLE,
                key: key.clone(),
                version,
            });
        }

        let mut indexes = record.indexes();
        if let Some(expires_at) = record.expires() {
            indexes.push((BY_EXPIRY, sortable_time(expires_at).to_vec()));
        }
        self.ops.push(Op::Put(Box::new(NewRecord {
            table: T::TABLE,
            key,
            value: serde_json::to_vec(record)
                .expect("records only have string keys, so they serialize to JSON"),
            indexes,
            expires: record.expires(),
            manifest_root: record.manifest_root().cloned(),
            feed_project: record.notified_project(),
        })));
    }

    /// Removes a record. The commit fails with a `Conflict` if the record has changed since it was
    /// read.
    pub fn remove<T: Stored>(&mut self, current: &Versioned<T>) {
        self.require_unchanged(current);
        self.remove_unchecked(T::TABLE, current.record.key());
    }

    /// Records `event` in the audit log, with the same commit.
    pub fn audit(&mut self, event: AuditEvent) {
        self.events.push(event);
    }

    /// Sets the count of a guard record (a shared counter). If the count is 0, the record is
    /// removed.
    pub(crate) fn set_count(&mut self, current: &Versioned<GuardRecord>, count: u64) {
        if count > 0 {
            self.put(
                &GuardRecord {
                    count,
                    ..current.record.clone()
                },
                Precondition::Version(current.version),
            );
        } else if current.version != ABSENT_VERSION {
            self.remove(current);
        }
    }

    /// Adds a precondition: the commit fails with a `Conflict` if a record has changed since it was
    /// read.
    pub(crate) fn require_unchanged<T: Stored>(&mut self, current: &Versioned<T>) {
        let version = Some(current.version);
        self.preconditions.push(Expect::RecordVersion {
            table: T::TABLE,
            key: current.record.key(),
            version,
        });
    }

    /// Removes a record without a precondition. The caller must guard against concurrent changes
    /// with a precondition on another record in the same commit.
    pub(crate) fn remove_unchecked(&mut self, table: RecordTable, key: Vec<u8>) {
        self.ops.push(Op::Remove { table, key });
    }

    /// Removes a record of one of the tables that are not versioned.
    pub(crate) fn remove_raw(&mut self, table: RawTable, key: Vec<u8>) {
        self.ops.push(Op::SetRecord {
            table,
            key,
            value: None,
        });
    }

    /// Returns the preconditions and operations of the commit. `make_entry` turns each audit event
    /// into its record.
    pub(super) fn into_parts(
        mut self,
        make_entry: impl Fn(AuditEvent) -> AuditEntry,
    ) -> (Vec<Expect>, Vec<Op>) {
        for event in std::mem::take(&mut self.events) {
            self.put(&make_entry(event), Precondition::Any);
        }
        self.notify_one_project();
        (self.preconditions, self.ops)
    }

    /// Restricts change notifications to one project, because a commit writes to a single change
    /// feed. A commit that creates a user can touch two projects: the user's new private project,
    /// and a project that the user joins. Only the joined project is notified.
    fn notify_one_project(&mut self) {
        let notified_project = |op: &Op| match op {
            Op::Put(record) => record.feed_project,
            _ => None,
        };
        // The new private project has the highest number, so the minimum is the joined project.
        let project = self.ops.iter().filter_map(notified_project).min();
        for op in &mut self.ops {
            if let Op::Put(record) = op
                && record.feed_project != project
            {
                record.feed_project = None;
            }
        }
    }
}

/// Returns true if an operation may change the access rights of users.
pub(super) fn affects_access(op: &Op) -> bool {
    use RecordTable::{Accounts, Sessions, Tokens};
    affects_projects(op) || matches!(table(op), Some(Accounts | Tokens | Sessions))
}

/// Returns true if an operation may change which projects a user has.
pub(super) fn affects_projects(op: &Op) -> bool {
    matches!(
        table(op),
        Some(RecordTable::Projects | RecordTable::Members)
    )
}

/// Returns true if an operation creates, changes or removes a share link.
pub(super) fn affects_links(op: &Op) -> bool {
    table(op) == Some(RecordTable::Shares)
}

fn table(op: &Op) -> Option<RecordTable> {
    match op {
        Op::Put(record) => Some(record.table),
        Op::Remove { table, .. } => Some(*table),
        _ => None,
    }
}
