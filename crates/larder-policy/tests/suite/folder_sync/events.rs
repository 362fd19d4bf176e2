//! The events in a history of two folders: user changes, and sync runs with faults.

use larder_core::Timestamp;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::Item;
use proptest::prelude::*;

/// One event. The numbers are indexes into the names, or into the items or folders that exist at
/// that point.
#[derive(Clone, Debug)]
pub enum Event {
    /// A user writes a file or makes a folder.
    Create {
        on: Side,
        folder: usize,
        name: usize,
        is_folder: bool,
    },
    /// A user renames an item.
    Rename {
        on: Side,
        item: usize,
        folder: usize,
        name: usize,
    },
    /// A user deletes an item.
    Delete { on: Side, item: usize },
    /// A user sets a folder's mtime.
    SetTime { on: Side, item: usize, time: i64 },
    /// A user changes an attribute of an item.
    SetAttribute {
        on: Side,
        item: usize,
        attribute: Attribute,
        value: u16,
    },
    /// A sync run that is interrupted after `steps` steps. Each action pops the last entry of
    /// `faults`, if any.
    Run {
        steps: u32,
        faults: Vec<Option<Fault>>,
    },
}

/// An attribute that users can change. For folders, only the mode applies.
#[derive(Clone, Copy, Debug)]
pub enum Attribute {
    Mode,
    Mtime,
    Xattr,
}

impl Attribute {
    /// Sets this attribute of `item` to `value`.
    pub fn set(self, item: &mut Item, value: u16) {
        match self {
            Attribute::Mode => item.attributes.mode = value,
            _ if item.content.is_folder() => {}
            Attribute::Mtime => item.attributes.mtime = Timestamp(value.into()),
            Attribute::Xattr => {
                item.attributes.xattrs = vec![(b"user.a".into(), vec![0; value.into()])]
            }
        }
    }
}

/// A fault that affects one action of a sync run.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The disk is full, or the item may not be modified.
    Rejected,
    /// A user concurrently writes the file on the given side, and the run detects it.
    ConcurrentWrite(Side),
}

/// Returns random events.
pub fn history() -> impl Strategy<Value = Vec<Event>> {
    let side = || prop_oneof![Just(Side::Local), Just(Side::Remote)];
    let fault = prop_oneof![
        Just(Fault::Rejected),
        side().prop_map(Fault::ConcurrentWrite)
    ];
    let faults = prop::collection::vec(prop::option::weighted(0.2, fault), 0..12);
    let attribute = prop_oneof![
        Just(Attribute::Mode),
        Just(Attribute::Mtime),
        Just(Attribute::Xattr)
    ];
    let event = prop_oneof![
        4 => (side(), 0..9usize, 0..3usize, any::<bool>())
            .prop_map(|(on, folder, name, is_folder)| Event::Create { on, folder, name, is_folder }),
        3 => (side(), 0..9usize, 0..9usize, 0..3usize)
            .prop_map(|(on, item, folder, name)| Event::Rename { on, item, folder, name }),
        1 => (side(), 0..9usize).prop_map(|(on, item)| Event::Delete { on, item }),
        1 => (side(), 0..9usize, 1..20i64)
            .prop_map(|(on, item, time)| Event::SetTime { on, item, time }),
        2 => (side(), 0..9usize, attribute, 1..4u16)
            .prop_map(|(on, item, attribute, value)| Event::SetAttribute { on, item, attribute, value }),
        3 => (0..16u32, faults).prop_map(|(steps, faults)| Event::Run { steps, faults }),
    ];
    prop::collection::vec(event, 1..30)
}
