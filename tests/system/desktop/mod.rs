//! Tests the desktop integration in the real file managers, as an ordinary user under Xvfb.

mod agent;
mod file_managers;
mod launcher;
mod moves;
mod screen;
mod session;
mod trash;

/// Declares a module for each program, with the tests of `file_managers` that apply to it.
macro_rules! test_in {
    ($($program:ident),+ => $tests:tt) => { $(test_in!(@module $program $tests);)+ };
    (@module $program:ident [$($test:ident),*]) => {
        mod $program {
            test_in!(@tests $program browsing_shows_thumbnails_and_downloads_nothing $($test)*);
        }
    };
    (@tests $program:ident $($test:ident)+) => {
        $(#[test]
        fn $test() {
            super::file_managers::$test(stringify!($program));
        })+
    };
}

test_in!(nautilus => [each_menu_item_has_its_effect, a_window_shows_what_others_add_and_delete]);
test_in!(nemo, caja => [
    emblems_follow_the_state_of_files_and_folders,
    each_menu_item_has_its_effect,
    a_window_shows_what_others_add_and_delete
]);
test_in!(dolphin => [each_menu_item_has_its_effect, a_window_shows_what_others_add_and_delete]);
test_in!(thunar => [each_menu_item_has_its_effect]);
test_in!(pcmanfm => []);

// This test is written out so that `tools/tidy` can find it by its name in `tests/gate`.
#[test]
fn nautilus_shows_the_state_of_files_and_folders() {
    file_managers::emblems_follow_the_state_of_files_and_folders("nautilus");
}
