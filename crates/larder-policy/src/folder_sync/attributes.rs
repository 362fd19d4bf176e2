//! Merges an item's attributes one by one, because a user may change the mode on one side and the
//! mtime on the other.
//!
//! A copy action applies the source side's changes to the target side. Changes made only on the
//! target side propagate in the next round, because the common state keeps their old values.

use super::row::{Attributes, ChangeToken, CommonState, Item, LocalMark, Row, SideState};
use crate::conflict::Side;
use std::collections::BTreeMap;

/// The name and the value of an extended attribute.
type Xattr = (Vec<u8>, Vec<u8>);

/// Three-way merge of extended attributes: applies the other side's changes (`before` to `other`)
/// on top of this side's current attributes.
fn merge_xattrs(current: Vec<Xattr>, before: Vec<Xattr>, other: Vec<Xattr>) -> Vec<Xattr> {
    let [mut merged, before, other] =
        [current, before, other].map(|xattrs| xattrs.into_iter().collect::<BTreeMap<_, _>>());
    for removed in before.keys().filter(|name| !other.contains_key(*name)) {
        merged.remove(removed);
    }
    merged.extend(
        other
            .into_iter()
            .filter(|(name, value)| before.get(name) != Some(value)),
    );
    merged.into_iter().collect()
}

impl CommonState {
    /// Returns the attributes that a side had in the common state.
    fn attributes(&self, side: Side) -> Attributes {
        let remote = self.remote.attributes.clone();
        match side {
            Side::Local => Attributes {
                mode: self.local.mode,
                mtime: self.local.mtime,
                ..remote
            },
            Side::Remote => remote,
        }
    }
}

impl Row {
    /// Returns a side's current attributes, or `None` if the side has no item.
    fn attributes(&self, side: Side) -> Option<Attributes> {
        match (side, &self.local) {
            (Side::Remote, _) => self.remote_item().map(|item| item.attributes.clone()),
            (Side::Local, SideState::Present(item)) => {
                let ChangeToken { mode, mtime, .. } = self.change_token;
                Some(Attributes {
                    mode,
                    mtime,
                    xattrs: item.attributes.xattrs.clone(),
                })
            }
            (Side::Local, SideState::Same) => Some(self.base.as_ref()?.attributes(side)),
            (Side::Local, SideState::Gone | SideState::Unknown) => None,
        }
    }

    /// Returns the attributes that the target side should get: its own, overridden by any that the
    /// other side changed.
    ///
    /// Only changes propagate, so a file system that cannot store an attribute does not remove it
    /// from the other side. Without a common state, no extended attribute is removed.
    pub fn wanted_attributes(&self, target: Side) -> Attributes {
        let current = self.attributes(target);
        let Some(mut wanted) = self.attributes(target.other()) else {
            return current.unwrap_or_default();
        };
        let Some(current) = current else {
            return wanted;
        };

        let before = self
            .base
            .as_ref()
            .map(|base| base.attributes(target.other()));
        if let Some(before) = &before {
            if wanted.mode == before.mode {
                wanted.mode = current.mode;
            }
            if wanted.mtime == before.mtime {
                wanted.mtime = current.mtime;
            }
        }

        let xattrs_before = before.unwrap_or_default().xattrs;
        wanted.xattrs = merge_xattrs(current.xattrs, xattrs_before, wanted.xattrs);
        wanted
    }

    /// Returns the common state after copying to the target side, given the resulting `local` and
    /// `remote` items. An attribute that changed only on the target side keeps its old value in the
    /// common state, so that the next round still sees the change and propagates it.
    pub fn synced_after_copy(&self, target: Side, local: ChangeToken, remote: Item) -> CommonState {
        let mut synced = CommonState::new(local, remote);
        let (Some(current), Some(other)) =
            (self.attributes(target), self.attributes(target.other()))
        else {
            return synced;
        };

        let target_has_own_xattr_changes = self.wanted_attributes(target).xattrs != other.xattrs;
        if target_has_own_xattr_changes {
            synced.remote.attributes.xattrs = other.xattrs;
            // A folder's token never reflects its extended attributes.
            if !synced.remote.content.is_folder() {
                synced.local_mark = Some(LocalMark::CompareAgain);
            }
        }

        let Some(base) = &self.base else {
            return synced;
        };
        let before = base.attributes(target);
        let other_before = base.attributes(target.other());
        let common = &mut synced.remote.attributes;
        let (mode, mtime) = match target {
            Side::Local => (&mut synced.local.mode, &mut synced.local.mtime),
            Side::Remote => (&mut common.mode, &mut common.mtime),
        };

        if current.mode != before.mode && other.mode == other_before.mode {
            *mode = before.mode;
        }
        if current.mtime != before.mtime && other.mtime == other_before.mtime {
            *mtime = before.mtime;
        }
        synced
    }
}
