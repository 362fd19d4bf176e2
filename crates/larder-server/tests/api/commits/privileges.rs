//! Which privileges an entry can give to users who run a file.

use super::{FIRST, create, done, entry, file, refused, spot, stored, world};
use crate::support::name;
use larder_core::{NodeContent, NodeId, NodeKind, Role};
use larder_store::catalog::{Attrs, OutboxStep};
use larder_team::{Caller, NewMember};

#[test]
fn only_devices_of_owning_admins_can_give_privileges() {
    for (user, role, keeps) in
        [("ann", Role::Owner, true), ("ed", Role::Owner, false), ("ed", Role::Editor, false)]
    {
        let (world, ed) = world();
        let member = NewMember { user: user.to_owned(), role };
        let set =
            world.team.members().set(&Caller::operator(""), "home", member).and_then(|set| set.commit());
        set.expect("the user has the role");
        let device = if keeps { world.device(user) } else { ed };
        let program = NodeId(FIRST);
        let OutboxStep::Create { at, mut node } =
            file(program.0, spot(NodeId::ROOT, "program"), stored(&world, b"program"))
        else {
            unreachable!("`file` returns a create step")
        };
        node.node.mode = 0o4755;
        node.node.uid = 0;
        node.xattrs.push((b"security.capability".to_vec(), vec![1, 0, 0, 2]));
        let disk =
            create(FIRST + 1, spot(NodeId::ROOT, "disk"), NodeKind::BlockDevice, NodeContent::Device(0x0801));
        done(&world, &device, &[entry(1, vec![OutboxStep::Create { at, node }, disk])]);
        let is_capable = || world.drive.catalog().xattr(program, b"security.capability").is_ok();
        let mode = || world.drive.node(program).expect("the program exists").mode;
        assert_eq!((mode(), is_capable()), (if keeps { 0o4755 } else { 0o755 }, keeps), "{user} creates it");
        let attrs = Attrs { mode: Some(0o6755), ..Attrs::default() };
        done(&world, &device, &[entry(2, vec![OutboxStep::Attrs { node: program, attrs }])]);
        assert_eq!(mode(), if keeps { 0o6755 } else { 0o755 }, "{user} changes the mode");
        let disk = world.drive.lookup(NodeId::ROOT, &name("disk")).expect("the disk exists");
        assert_eq!(disk.content, NodeContent::Device(if keeps { 0x0801 } else { 0 }), "{user}");
        let forged = OutboxStep::Xattr {
            node: program,
            name: b"dav.{u}x".to_vec(),
            value: Some(b"no element".to_vec()),
        };
        assert_eq!(refused(&world, &device, vec![forged]), "invalid");
    }
}
