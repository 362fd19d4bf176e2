//! Reads the common state as 6d78432d and earlier releases wrote it. A journal keeps these records
//! until it is compacted.

use larder_core::Timestamp;
use larder_policy::folder_sync::{ChangeToken, CommonState, Item, ItemContent, LocalMark};
use serde::{Deserialize, Serialize};

/// The size of an item that is gone from the device.
const GONE_SIZE_BYTES: u64 = u64::MAX;
/// The mode bit of an item that is gone from the server.
const GONE_MODE: u16 = 1 << 15;

/// A common state whose marks are special values of other fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FirstCommonState {
    local: ChangeToken,
    remote: Item,
}

impl From<FirstCommonState> for CommonState {
    fn from(FirstCommonState { local, remote }: FirstCommonState) -> Self {
        let mut state = Self::new(local, remote);
        state.is_remote_gone = state.remote.attributes.mode & GONE_MODE != 0;
        state.remote.attributes.mode &= !GONE_MODE;

        let has_ctime = local.ctime != Timestamp::default();
        if local.size_bytes == GONE_SIZE_BYTES {
            state.local_mark = Some(LocalMark::Gone {
                occupant_ctime: has_ctime.then_some(local.ctime),
            });
            state.local.size_bytes = match &state.remote.content {
                ItemContent::Folder => 0,
                ItemContent::File(manifest_root) => manifest_root.size_bytes,
                ItemContent::Unread(size_bytes) => *size_bytes,
                ItemContent::Symlink(target) => target.len() as u64,
            };
        } else if !has_ctime && !state.remote.content.is_folder() {
            // Only the token of a folder normally lacks a ctime.
            state.local_mark = Some(LocalMark::CompareAgain);
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_policy::folder_sync::{Attributes, ItemId};

    #[test]
    fn special_values_become_marks() {
        let link = || ItemContent::Symlink(b"abc".to_vec());
        let gone = |ctime: Option<i64>| {
            Some(LocalMark::Gone {
                occupant_ctime: ctime.map(Timestamp),
            })
        };
        let again = Some(LocalMark::CompareAgain);

        for (content, size_bytes, ctime, mode, expected) in [
            (link(), 3, 7, 0o644, (3, None, false)),
            (link(), 3, 0, 0o644, (3, again, false)),
            (link(), u64::MAX, 0, 0o644, (3, gone(None), false)),
            (link(), u64::MAX, 7, 0o644, (3, gone(Some(7)), false)),
            (link(), 3, 7, 0o100_644, (3, None, true)),
            (ItemContent::Folder, 0, 0, 0o644, (0, None, false)),
            (
                ItemContent::Folder,
                u64::MAX,
                0,
                0o644,
                (0, gone(None), false),
            ),
        ] {
            let state = CommonState::from(FirstCommonState {
                local: ChangeToken {
                    size_bytes,
                    ctime: Timestamp(ctime),
                    ..ChangeToken::default()
                },
                remote: Item {
                    id: ItemId::default(),
                    content,
                    attributes: Attributes {
                        mode,
                        ..Attributes::default()
                    },
                    has_hard_links: false,
                },
            });

            let found = (
                state.local.size_bytes,
                state.local_mark,
                state.is_remote_gone,
            );
            assert_eq!(found, expected);
            assert_eq!(state.remote.attributes.mode, 0o644);
        }
    }
}
