//! Compresses the built files of the web app, and generates the list through which the library
//! embeds them. Compressed, they take a third of the space, and no request has to compress them.

use flate2::Compression;
use flate2::write::GzEncoder;
use std::fs;
use std::io::{Result, Write};
use std::path::Path;

#[expect(
    clippy::disallowed_methods,
    reason = "Cargo passes the output directory in the environment"
)]
fn main() -> Result<()> {
    println!("cargo::rerun-if-changed=../../web/dist");
    // Cargo runs this script in the package's directory. A path that is compiled in would point to
    // the wrong checkout if the target directory is copied or shared.
    let dist = Path::new("../../web/dist");
    let out = std::env::var("OUT_DIR").expect("Cargo sets OUT_DIR");
    let mut list = String::from("[\n");
    for folder in ["", "assets/"] {
        let mut names = Vec::new();
        for entry in fs::read_dir(dist.join(folder))? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.push(format!("{folder}{}", entry.file_name().to_string_lossy()));
            }
        }
        names.sort();
        for name in names {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
            encoder.write_all(&fs::read(dist.join(&name))?)?;
            let compressed = Path::new(&out).join(name.replace('/', "-") + ".gz");
            fs::write(&compressed, encoder.finish()?)?;
            list += &format!("({name:?}, include_bytes!({compressed:?}) as &[u8]),\n");
        }
    }
    fs::write(Path::new(&out).join("files.rs"), list + "]")
}
