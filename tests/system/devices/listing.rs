//! Tests that a device learns a whole tree with few requests.

use crate::support::server::TestEnv;
use crate::support::world::World;
use std::fs;

#[test]
fn a_deep_tree_is_synced_in_few_requests() {
    let world = World::start_in(TestEnv::new());
    let deepest = format!("folder{}", "/deep".repeat(60));
    for existing in [deepest.as_str(), "folder"] {
        let env = TestEnv::new();
        env.log_in(world.proxy.address());
        fs::create_dir_all(env.path(existing)).expect("the folders are created");
        let before = world.proxy.requests();
        env.run(
            &[
                "sync",
                &env.path("folder").display().to_string(),
                "home/tree",
            ],
            60,
        )
        .ok();
        let requests = world.proxy.requests() - before;
        assert!(
            env.path(&deepest).is_dir() && requests <= 20,
            "{requests} requests"
        );
    }
}
