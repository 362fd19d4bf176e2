//! Generates the data sets. Each function fills an empty folder, with the same files in every run.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use larder_testkit::Random;

use crate::contender::output;
use crate::options::Options;

const EXTENSIONS: [&str; 10] = [
    "c", "h", "py", "md", "txt", "json", "sh", "html", "css", "yml",
];
/// The number of distinct words in a text, chosen so that the server stores the tree in 45 % of its
/// size.
const WORDS: usize = 400;

/// Generates text that compresses like source code.
struct Text {
    random: Random,
    words: Vec<String>,
}

impl Text {
    fn new() -> Text {
        let mut random = Random::new(1);
        let mut word = |n| {
            (0..3 + n % 8)
                .map(|_| char::from(b'a' + random.below(26) as u8))
                .collect()
        };
        Text {
            words: (0..WORDS).map(&mut word).collect(),
            random,
        }
    }

    fn generate(&mut self, bytes: usize) -> String {
        let mut text = String::new();
        while text.len() < bytes {
            text += &self.words[skewed(&mut self.random, WORDS)];
            text += if self.random.one_in(6) {
                ";\n    "
            } else {
                " "
            };
        }
        text
    }
}

/// Returns a number below `bound`, preferring small ones.
fn skewed(random: &mut Random, bound: usize) -> usize {
    let bound = random.below(bound as u64) + 1;
    random.below(bound) as usize
}

/// Creates randomly nested folders, and returns `count` paths including `root`.
fn make_folders(root: &Path, count: usize, random: &mut Random) -> io::Result<Vec<PathBuf>> {
    let mut folders = vec![root.to_owned()];
    for n in 1..count {
        folders.push(folders[skewed(random, n)].join(format!("{:02x}-{n}", random.below(256))));
        fs::create_dir(&folders[n])?;
    }
    Ok(folders)
}

/// A source tree of 2,000 files and 14 MB.
pub fn tree(_: &Options, root: &Path) -> io::Result<()> {
    source_tree(root, 2000, 280, 14e6)
}

/// A source tree of 1,000 files and 5.35 MB.
pub fn sources(_: &Options, root: &Path) -> io::Result<()> {
    source_tree(root, 1000, 140, 5.35e6)
}

/// A source tree with log-normal file sizes, in which a few folders have many files and none is
/// empty. The paths of 1 % of the files are written next to `root`, so that picking them lists
/// nothing in a mount.
fn source_tree(root: &Path, file_count: usize, folder_count: usize, bytes: f64) -> io::Result<()> {
    let mut random = Random::new(2);
    let mut text = Text::new();
    let folders = make_folders(root, folder_count, &mut random)?;
    // The sum of uniform numbers is close to a normal distribution, here with a deviation of 1.3.
    let mut weight = |_| {
        (0..20)
            .map(|_| random.below(1000) as f64 / 1000.0)
            .sum::<f64>()
            .exp()
    };
    let weights: Vec<f64> = (0..file_count).map(&mut weight).collect();
    let scale = bytes / weights.iter().sum::<f64>();
    let mut sample = fs::File::create(root.with_extension("sample"))?;
    for (n, weight) in weights.iter().enumerate() {
        let folder = if n < folder_count {
            n
        } else {
            folder_count - 1 - skewed(&mut random, folder_count)
        };
        let extension = EXTENSIONS[skewed(&mut random, EXTENSIONS.len())];
        let path = folders[folder].join(format!("{:02x}-{n}.{extension}", random.below(256)));
        if n % 100 == 99 {
            writeln!(
                sample,
                "{}",
                path.strip_prefix(root).unwrap_or(&path).display()
            )?;
        }
        fs::write(
            path,
            text.generate((weight * scale) as usize) + &format!("\nEND {n}\n"),
        )?;
    }
    Ok(())
}

/// The tree as a packed git repository, with one modified file.
pub fn repository(options: &Options, root: &Path) -> io::Result<()> {
    tree(options, root)?;
    let script = "git init -q --template=; echo old > README; git add .
        git -c user.name=b -c user.email=b@localhost commit -qm all; git repack -adq; echo new > README";
    run_script(script, root)
}

fn run_script(script: &str, root: &Path) -> io::Result<()> {
    output(
        Command::new("sh")
            .args(["-ec", script])
            .current_dir(root)
            .env("HOME", root),
    )
    .map(drop)
}

/// The `site-packages` folder of a virtual environment with numpy, including its bytecode.
pub fn packages(options: &Options, root: &Path) -> io::Result<()> {
    output(
        Command::new("cp")
            .arg("-a")
            .arg(options.tools.join("numpy/."))
            .arg(root),
    )
    .map(drop)
}

/// 40 photos of about 2 MB.
pub fn photos(_: &Options, root: &Path) -> io::Result<()> {
    let mut random = Random::new(3);
    for n in 1..=40 {
        let bytes = 1_500_000 + random.below(1_000_000) as usize;
        fs::write(root.join(format!("IMG_{n:02}.jpg")), random.bytes(bytes))?;
    }
    Ok(())
}

/// 1,000 folders and 8,000 tiny files.
pub fn folders(_: &Options, root: &Path) -> io::Result<()> {
    let folders = make_folders(root, 1000, &mut Random::new(4))?;
    for n in 0..8000 {
        fs::write(
            folders[n % folders.len()].join(format!("file-{n}.txt")),
            n.to_string(),
        )?;
    }
    Ok(())
}

/// A repetitive log of 26 MB.
pub fn log(_: &Options, root: &Path) -> io::Result<()> {
    let mut text = Vec::new();
    for n in 1..=1_500_000 {
        writeln!(text, "{n} sensor ok")?;
    }
    fs::write(root.join("log"), text)
}

/// A C program of 40 sources, each of which includes 8 of 400 headers. About half of the headers
/// are unused.
pub fn program(_: &Options, root: &Path) -> io::Result<()> {
    let mut random = Random::new(5);
    let mut text = Text::new();
    for n in 0..400 {
        let folder = root.join(format!("include/lib{}", n % 20));
        fs::create_dir_all(&folder)?;
        let comment = text.generate(500 + skewed(&mut random, 16_000));
        fs::write(
            folder.join(format!("{n}.h")),
            format!("/* {comment} */\n#define VALUE_{n} {n}\n"),
        )?;
    }
    for n in 0..40 {
        let folder = root.join(format!("src/part{}", n % 4));
        fs::create_dir_all(&folder)?;
        let mut source = format!(
            "/* {} */\n",
            text.generate(2000 + skewed(&mut random, 40_000))
        );
        for function in 0..8 {
            let header = skewed(&mut random, 400);
            source += &format!("#include <lib{}/{header}.h>\n", header % 20);
            source += &format!("int f{n}_{function}(int x) {{ return x * VALUE_{header}; }}\n");
        }
        fs::write(folder.join(format!("{n}.c")), source)?;
    }
    Ok(())
}

/// Four albums of 10 MP3 files of 4 MB. The title is in a tag at the start, and the artist in one
/// at the end.
pub fn music(_: &Options, root: &Path) -> io::Result<()> {
    /// The length of a frame at 128 kbit/s and 44.1 kHz.
    const FRAME_BYTES: usize = 417;
    let mut random = Random::new(6);
    for n in 0..40 {
        let folder = root.join(format!("album-{}", n / 10));
        fs::create_dir_all(&folder)?;
        let mut audio = random.bytes(9600 * FRAME_BYTES);
        for frame in audio.chunks_mut(FRAME_BYTES) {
            frame[..4].copy_from_slice(&[0xff, 0xfb, 0x90, 0]);
        }
        let id3v2 = format!("ID3\x03\0\0\0\0\0\x12TIT2\0\0\0\x08\0\0\0Song {n:02}");
        let id3v1 = format!("TAG{:\0<30}{:\0<95}", "", "Artist");
        fs::write(
            folder.join(format!("{n:02}.mp3")),
            [id3v2.as_bytes(), &audio, id3v1.as_bytes()].concat(),
        )?;
    }
    Ok(())
}

/// 40 JPEG files of 3 MB, each with Exif data and a thumbnail's worth of 12 KB at its start.
pub fn camera_roll(_: &Options, root: &Path) -> io::Result<()> {
    // Start of image, an APP1 segment of 12,288 bytes, and a TIFF directory with the model "Cam".
    const EXIF: &[u8] = b"\xff\xd8\xff\xe1\x30\x00Exif\0\0MM\0*\0\0\0\x08\
                          \0\x01\x01\x10\0\x02\0\0\0\x04Cam\0\0\0\0\0";
    const START_OF_SCAN: &[u8] = b"\xff\xda";
    let mut random = Random::new(7);
    for n in 1..=40 {
        let thumbnail = random.bytes(0x3004 - EXIF.len());
        let photo = [
            EXIF,
            &thumbnail,
            START_OF_SCAN,
            &random.bytes(3_000_000),
            b"\xff\xd9",
        ];
        fs::write(root.join(format!("IMG_{n:02}.jpg")), photo.concat())?;
    }
    Ok(())
}

/// A SQLite database with 200,000 rows of 1,000 random bytes.
pub fn database(_: &Options, root: &Path) -> io::Result<()> {
    let script = "sqlite3 db 'create table t(id integer primary key, data);
        insert into t select value, randomblob(1000) from generate_series(0, 199999)'";
    run_script(script, root)
}

/// A copy of the installed npm, and a script that loads its commands and prints their modules.
pub fn npm(_: &Options, root: &Path) -> io::Result<()> {
    run_script(
        r#"cp -rL "$(dirname "$(realpath "$(command -v npm)")")/.." npm"#,
        root,
    )?;
    let script = "for (const name of require('fs').readdirSync('npm/lib/commands'))
            require('./npm/lib/commands/' + name);
        for (const file in require.cache) console.log(require('path').relative('.', file));";
    fs::write(root.join("load.js"), script)
}
