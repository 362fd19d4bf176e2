//! Tests what a device's late change does to the share links of a purged file.

use crate::support::{SECOND, add_project, error_kind, services, users, write};
use larder_core::{ErrorKind, GENERATION_XATTR, Name, NodeId, NodeWithXattrs, OutboxStep, Result};
use larder_drive::{Actor, Frontend};
use larder_services::{NewShare, ProjectAction};
use larder_store::catalog::{Unlink, step_to_ops};
use larder_store::{Durability, Op};

#[test]
fn a_link_stays_ended_if_a_device_creates_its_purged_file_again() -> Result<()> {
    for is_collected in [false, true] {
        let (services, store) = services();
        let [ann] = users(&services, ["ann"]);
        let project = add_project(&services, &ann, "photos").id;
        let access = services.access();
        let opened = access.open_project(&ann, &project, ProjectAction::Write)?;
        let drive = opened.drive;
        let actor = Actor::new(Frontend::Api, 0, 0, "ann");
        let commit = |ops| drive.commit(&actor, Vec::new(), ops, Durability::Process);

        write(&drive, "a", 5)?;
        let (parent, name) = (NodeId::ROOT, Name::new("a")?);
        let file = drive.catalog().lookup(parent, &name)?;
        let shares = services.shares();
        let new_share = NewShare {
            path: "a".to_owned(),
            ..NewShare::default()
        };
        let (old_link, _) = shares.create(&ann, &project, &new_share)?.commit()?;
        store.clock.advance(SECOND);

        drive.remove(&actor, parent, &name, Unlink::File)?;
        commit(vec![Op::Expire { node: file.id }])?;
        if is_collected {
            commit(vec![Op::PurgeHistory {
                before: drive.now(),
                interim_before: drive.now(),
                limit: 9,
            }])?;
        }

        let generation = (GENERATION_XATTR.to_vec(), 1_u64.to_be_bytes().to_vec());
        let (_, ops) = step_to_ops(OutboxStep::Create {
            at: (parent, name),
            node: Box::new(NodeWithXattrs::new(file.clone(), vec![generation])),
        });
        commit(ops)?;
        assert_eq!(error_kind(shares.open(&old_link)), ErrorKind::NotFound);

        store.clock.advance(SECOND);
        let (new_link, _) = shares.create(&ann, &project, &new_share)?.commit()?;
        assert_eq!(shares.open(&new_link)?.node.id, file.id);
    }
    Ok(())
}
