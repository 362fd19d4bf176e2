//! Finds out which of the packages that the desktop integration needs are missing.

use larder_system::paths::{is_in_path, system_data};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Each file manager, the Debian package with its Python bindings, and the
/// library folder from which it loads them.
const BINDINGS: [(&str, &str, &str); 4] = [
    ("nautilus", "python3-nautilus", "nautilus"),
    ("nemo", "nemo-python", "nemo"),
    ("caja", "python3-caja", "caja"),
    ("thunar", "thunarx-python", "thunarx-3"),
];

/// Returns a command for the system's Python. A virtual environment in `PATH` would lack GLib.
pub(super) fn python() -> Command {
    let system = "/usr/bin/python3";
    let mut command = Command::new(if Path::new(system).exists() {
        system
    } else {
        "python3"
    });
    command.arg("-B");
    command
}

/// Returns the Debian names of the missing packages, for the file managers that are installed.
pub(super) fn missing() -> Vec<&'static str> {
    let mut missing = Vec::new();
    let mut check = |package, code: &str| {
        let output = python().args(["-I", "-c", code]).output();
        if !output.is_ok_and(|output| output.status.success()) {
            missing.push(package);
        }
    };
    check("python3-gi", "import gi");
    check(
        "gir1.2-gtk-3.0",
        "import gi; gi.require_version('Gtk', '3.0')",
    );
    if is_in_path("nautilus") {
        check(
            "gir1.2-gtk-4.0",
            "import gi; gi.require_version('Gtk', '4.0')",
        );
    }
    if is_in_path("thunar") {
        check(
            "gir1.2-thunarx-3.0",
            "import gi; gi.require_version('Thunarx', '3.0')",
        );
    }

    let libraries = library_folders();
    for (program, package, folder) in BINDINGS {
        let has_bindings = libraries
            .iter()
            .any(|top| has_python_plugin(&top.join(folder)));
        if is_in_path(program) && !has_bindings {
            missing.push(package);
        }
    }
    missing
}

/// Returns the library folders next to the system's data folders, as all distributions name them.
fn library_folders() -> Vec<PathBuf> {
    let multiarch = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
    let siblings =
        |data: &PathBuf| ["lib", "lib64", &multiarch].map(|name| data.with_file_name(name));
    system_data().iter().flat_map(siblings).collect()
}

fn has_python_plugin(folder: &Path) -> bool {
    let mut entries = folder.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| {
        let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
        entry.file_name().to_string_lossy().ends_with("-python.so")
            || (is_folder && has_python_plugin(&entry.path()))
    })
}
