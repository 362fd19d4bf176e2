//! The behavior that every object store must have.

use bytes::Bytes;
use larder_core::Result;
use larder_store::log::backup::ObjectStore;
use larder_testkit::Random;

/// Checks an empty store.
pub fn check_conformance(store: &dyn ObjectStore) -> Result<()> {
    let body = Bytes::from(Random::seeded().bytes(3 << 20));
    assert_eq!(store.get("log/1", None)?, None);
    assert_eq!(store.get("log/1", Some(0..1))?, None);
    store.delete("log/1")?;
    store.put("log/1", body.clone())?;
    assert!(store.get("log/1", None)? == Some(body.clone()));
    assert!(store.get("log/1", Some(5..2_000_000))? == Some(body.slice(5..2_000_000)));
    assert!(store.get("log/1", Some(3_000_000..4_000_000))? == Some(body.slice(3_000_000..)));
    assert_eq!(
        store.get("log/1", Some(4_000_000..4_000_001))?,
        Some(Bytes::new())
    );
    store.put("log/1", Bytes::new())?;
    assert_eq!(store.get("log/1", None)?, Some(Bytes::new()));
    store.delete("log/1")?;
    store.delete("log/1")?;
    assert_eq!(store.get("log/1", None)?, None);
    for name in ["", "/a", "../a", "a/"] {
        assert!(store.put(name, Bytes::new()).is_err(), "{name}");
    }
    Ok(())
}
