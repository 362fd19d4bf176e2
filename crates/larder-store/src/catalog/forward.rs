//! A delegation macro for catalogs that wrap another catalog.

/// Generates [`Catalog`](crate::Catalog) methods that delegate to another catalog. For example,
/// `forward_catalog!(this => this.inner; node, now)` generates `node` and `now` methods that call
/// `self.inner`. The types in their signatures must be in scope.
#[macro_export]
macro_rules! forward_catalog {
    ($this:ident => $inner:expr; $($method:ident),+) => {
        $($crate::forward_catalog! { @$method [$this => $inner] })+
    };
    // Generates one method from its signature.
    ([$this:ident => $inner:expr] $method:ident($($arg:ident: $type:ty),*) -> $returned:ty) => {
        fn $method(&self, $($arg: $type),*) -> $returned {
            let $this = self;
            $inner.$method($($arg),*)
        }
    };
    // The remaining rules look up a method's signature by its name.
    (@node $to:tt) => { $crate::forward_catalog! { $to node(id: NodeId) -> Result<Node> } };
    (@names $to:tt) => { $crate::forward_catalog! { $to names(id: NodeId) -> Result<Vec<Location>> } };
    (@xattr $to:tt) => { $crate::forward_catalog! { $to
        xattr(node: NodeId, name: &[u8]) -> Result<Vec<u8>>
    } };
    (@xattrs $to:tt) => { $crate::forward_catalog! { $to xattrs(node: NodeId) -> Result<Vec<Vec<u8>>> } };
    (@first_xattrs_from $to:tt) => { $crate::forward_catalog! { $to
        first_xattrs_from(from: NodeId) -> Result<Option<NodeId>>
    } };
    (@record $to:tt) => { $crate::forward_catalog! { $to
        record(table: RawTable, key: &[u8]) -> Result<Option<Vec<u8>>>
    } };
    (@records_page $to:tt) => { $crate::forward_catalog! { $to
        records_page(table: RawTable, after: Option<&[u8]>, limit: usize) -> Result<Vec<RawRecord>>
    } };
    (@versioned_record $to:tt) => { $crate::forward_catalog! { $to
        versioned_record(table: RecordTable, key: &[u8]) -> Result<Option<VersionedRecord>>
    } };
    (@versioned_records_page $to:tt) => { $crate::forward_catalog! { $to
        versioned_records_page(scan: &RecordScan, after: Option<&RecordCursor>, limit: usize)
            -> Result<Vec<(RecordCursor, VersionedRecord)>>
    } };
    (@first_node_from $to:tt) => { $crate::forward_catalog! { $to
        first_node_from(from: NodeId) -> Result<Option<NodeId>>
    } };
    (@newest_ctime $to:tt) => { $crate::forward_catalog! { $to newest_ctime() -> Result<Timestamp> } };
    (@new_id $to:tt) => { $crate::forward_catalog! { $to new_id() -> Result<NodeId> } };
    (@was_id_assigned $to:tt) => { $crate::forward_catalog! { $to was_id_assigned(id: NodeId) -> Result<bool> } };
    (@versions_page $to:tt) => { $crate::forward_catalog! { $to
        versions_page(node: NodeId, after: Option<&OldVersion>, limit: usize) -> Result<Vec<OldVersion>>
    } };
    (@deleted_page $to:tt) => { $crate::forward_catalog! { $to
        deleted_page(parent: NodeId, after: Option<&Deleted>, limit: usize) -> Result<Vec<Deleted>>
    } };
    (@deletions_at $to:tt) => { $crate::forward_catalog! { $to
        deletions_at(at: &Location, after: Option<&Deleted>, limit: usize) -> Result<Vec<Deleted>>
    } };
    (@all_deleted $to:tt) => { $crate::forward_catalog! { $to
        all_deleted(after: Option<&Deleted>, limit: usize) -> Result<Vec<Deleted>>
    } };
    (@author_at $to:tt) => { $crate::forward_catalog! { $to author_at(time: Timestamp) -> Result<Author> } };
    (@next_removed_name $to:tt) => { $crate::forward_catalog! { $to
        next_removed_name(folder: NodeId, after: Option<&Name>) -> Result<Option<Name>>
    } };
    (@for_each_past_change $to:tt) => { $crate::forward_catalog! { $to
        for_each_past_change(since: Timestamp, visit: &mut PastChangeVisitor<'_>) -> Result<()>
    } };
    (@removed_names_page $to:tt) => { $crate::forward_catalog! { $to
        removed_names_page(after: Option<&[u8]>, limit: usize) -> Result<$crate::catalog::RemovedNamesPage>
    } };
    (@former_names $to:tt) => { $crate::forward_catalog! { $to
        former_names(at: &Location, after: Option<&FormerName>, limit: usize) -> Result<Vec<FormerName>>
    } };
    (@former_names_in $to:tt) => { $crate::forward_catalog! { $to
        former_names_in(folder: NodeId, limit: usize) -> Result<Vec<FormerName>>
    } };
    (@arrivals $to:tt) => { $crate::forward_catalog! { $to
        arrivals(at: &Location, after: Option<&Arrival>, limit: usize) -> Result<Vec<Arrival>>
    } };
    (@changes $to:tt) => { $crate::forward_catalog! { $to
        changes(after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)>
    } };
    (@latest_cursor $to:tt) => { $crate::forward_catalog! { $to latest_cursor() -> Result<Cursor> } };
    (@change_tokens $to:tt) => { $crate::forward_catalog! { $to
        change_tokens(folders: &[NodeId], at: Timestamp) -> Result<Vec<u64>>
    } };
    (@locks $to:tt) => { $crate::forward_catalog! { $to locks() -> &LockTable } };
    (@outbox $to:tt) => { $crate::forward_catalog! { $to outbox() -> Option<&dyn Outbox> } };
    (@counts $to:tt) => { $crate::forward_catalog! { $to counts() -> Result<Counts> } };
    (@used_bytes $to:tt) => { $crate::forward_catalog! { $to used_bytes() -> Result<u64> } };
    (@estimate_size $to:tt) => { $crate::forward_catalog! { $to estimate_size() -> Result<SizeEstimate> } };
    (@lookup $to:tt) => { $crate::forward_catalog! { $to
        lookup(parent: NodeId, name: &Name) -> Result<Node>
    } };
    (@lookup_local $to:tt) => { $crate::forward_catalog! { $to
        lookup_local(parent: NodeId, name: &Name) -> Result<Node>
    } };
    (@prepare $to:tt) => { $crate::forward_catalog! { $to prepare(ops: &[Op]) -> Result<()> } };
}
