//! Tests the files that guests uploaded to 0.1.0, which only counted them.

use super::{open, scratch};
use larder_core::{ErrorCode, Name, NodeId, Result};
use larder_drive::{Actor, Frontend, WriteTarget};
use larder_services::{ADMIN, Caller, NewShare};
use serde_json::json;

#[test]
fn earlier_uploads_stay_hidden_after_their_link_is_revoked() -> Result<()> {
    let data = scratch();
    let opened = open(data.path())?;
    let services = opened.services()?;
    services.accounts().ensure_admin(None)?;
    let (shares, admin) = (services.shares(), Caller::operator(ADMIN));
    let create = |kind: &str| {
        let request = json!({ "path": "", "kind": kind });
        let request: NewShare = serde_json::from_value(request).expect("the request is valid");
        shares.create(&admin, "home", &request)
    };
    let (link, _) = create("upload")?.commit()?;

    // A link that allows downloads also counts a file without marking it.
    let mut unmarking = link.clone();
    unmarking.kind = create("both")?.commit()?.0.kind;
    let target = WriteTarget {
        parent: NodeId::ROOT,
        name: Name::new("scan")?,
        expect: Vec::new(),
        mtime: None,
        mode: 0o644,
    };
    let actor = Actor::new(Frontend::Api, 0, 0, ADMIN);
    let content = opened.drive.upload().finalize()?;
    shares.publish_upload(&unmarking, content, &actor, target)?;
    assert!(create("read").is_ok());

    shares.adopt_hidden_uploads(link.project, &opened.drive)?;
    shares.remove(&admin, "home", &link.id)?;
    let code = create("read").err().map(|error| error.code());
    assert_eq!(code, Some(ErrorCode::UploadsWouldBeReadable));
    Ok(())
}
