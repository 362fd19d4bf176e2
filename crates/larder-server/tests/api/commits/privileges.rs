//! Tests which privileges an outbox entry can grant to users who execute a file.

use super::{FIRST_ID, create, entry, file, location, push_ok, push_rejected, store_chunk, world};
use crate::support::name;
use larder_core::{NodeContent, NodeId, NodeKind, Role};
use larder_services::{Caller, NewMember};
use larder_store::catalog::{Attrs, OutboxStep};

#[test]
fn only_admin_owners_can_create_privileged_files() {
    for (user, role, keeps_privileges) in [
        ("ann", Role::Owner, true),
        ("ed", Role::Owner, false),
        ("ed", Role::Editor, false),
    ] {
        let (world, ed) = world();
        let member = NewMember {
            user: user.to_owned(),
            role,
        };
        let set = world
            .services
            .members()
            .set(&Caller::operator(""), "home", member)
            .and_then(|set| set.commit());
        set.expect("the user has the role");
        let device = if keeps_privileges {
            world.device(user)
        } else {
            ed
        };
        let executable = NodeId(FIRST_ID);
        let OutboxStep::Create { at, mut node } = file(
            executable.0,
            location(NodeId::ROOT, "program"),
            store_chunk(&world, b"program"),
        ) else {
            unreachable!("`file` returns a create step")
        };
        node.node.mode = 0o4755;
        node.node.uid = 0;
        node.xattrs
            .push((b"security.capability".to_vec(), vec![1, 0, 0, 2]));
        let disk = create(
            FIRST_ID + 1,
            location(NodeId::ROOT, "disk"),
            NodeKind::BlockDevice,
            NodeContent::Device(0x0801),
        );
        push_ok(
            &world,
            &device,
            &[entry(1, vec![OutboxStep::Create { at, node }, disk])],
        );
        let has_file_capabilities = || {
            world
                .drive
                .catalog()
                .xattr(executable, b"security.capability")
                .is_ok()
        };
        let mode = || {
            world
                .drive
                .node(executable)
                .expect("the program exists")
                .mode
        };
        assert_eq!(
            (mode(), has_file_capabilities()),
            (
                if keeps_privileges { 0o4755 } else { 0o755 },
                keeps_privileges
            ),
            "{user} creates it"
        );
        let attrs = Attrs {
            mode: Some(0o6755),
            ..Attrs::default()
        };
        push_ok(
            &world,
            &device,
            &[entry(
                2,
                vec![OutboxStep::Attrs {
                    node: executable,
                    attrs,
                }],
            )],
        );
        assert_eq!(
            mode(),
            if keeps_privileges { 0o6755 } else { 0o755 },
            "{user} changes the mode"
        );
        let disk = world
            .drive
            .lookup(NodeId::ROOT, &name("disk"))
            .expect("the disk exists");
        assert_eq!(
            disk.content,
            NodeContent::Device(if keeps_privileges { 0x0801 } else { 0 }),
            "{user}"
        );
        let forged = OutboxStep::Xattr {
            node: executable,
            name: b"dav.{u}x".to_vec(),
            value: Some(b"no element".to_vec()),
        };
        assert_eq!(push_rejected(&world, &device, vec![forged]), "invalid");
    }
}
