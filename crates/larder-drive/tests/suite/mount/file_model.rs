//! Applies random operations to the handles of a file, and compares the file against a byte vector.

use super::world::{Backend, RDONLY, RDWR, World, noise};
use larder_core::NodeId;
use larder_drive::{Allocate, FileOffset, Handle, Seek};
use larder_testkit::property_config;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Step {
    Write { at: u64, len: usize },
    Append { len: usize },
    Truncate { size: u64 },
    Read { at: u64, len: usize },
    Allocate { at: u64, len: u64, mode: Allocate },
    CopyWithin { from: u64, to: u64, len: u64 },
    CopyIn { from: u64, to: u64, len: u64 },
    Holes,
    Flush,
    Sync,
    Reopen,
    Crash,
    Replace { len: usize },
}

fn offset() -> impl Strategy<Value = u64> {
    prop_oneof![
        0..200u64,
        0..300_000u64,
        0..5_000_000u64,
        (0..1200u64).prop_map(|page| page * 4096)
    ]
}

fn length() -> impl Strategy<Value = usize> {
    prop_oneof![
        1..200usize,
        Just(4096usize),
        1..200_000usize,
        1..2_500_000usize,
        Just(1usize << 20)
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let mode = prop_oneof![
        Just(Allocate::Extend),
        Just(Allocate::KeepSize),
        Just(Allocate::PunchHole),
        Just(Allocate::ZeroRange { keep_size: true }),
        Just(Allocate::ZeroRange { keep_size: false }),
    ];
    let len = || length().prop_map(|len| len as u64);
    prop_oneof![
        8 => (offset(), length()).prop_map(|(at, len)| Step::Write { at, len }),
        8 => length().prop_map(|len| Step::Append { len }),
        3 => offset().prop_map(|size| Step::Truncate { size }),
        4 => (offset(), length()).prop_map(|(at, len)| Step::Read { at, len }),
        3 => (offset(), len(), mode).prop_map(|(at, len, mode)| Step::Allocate { at, len, mode }),
        2 => (offset(), offset(), len()).prop_map(|(from, to, len)| Step::CopyWithin { from, to, len }),
        2 => (offset(), offset(), len()).prop_map(|(from, to, len)| Step::CopyIn { from, to, len }),
        2 => Just(Step::Holes),
        4 => Just(Step::Flush),
        1 => Just(Step::Sync),
        2 => Just(Step::Reopen),
        1 => Just(Step::Crash),
        1 => length().prop_map(|len| Step::Replace { len }),
    ]
}

struct Machine {
    world: World,
    id: NodeId,
    rdwr: Handle,
    append: Handle,
    rdonly: Handle,
    /// A second file to copy from. Part of its content is uncommitted.
    other: (Handle, Vec<u8>),
    live: Vec<u8>,
    committed: Vec<u8>,
    seed: u64,
}

const NAME: &str = "file";

impl Machine {
    fn new(backend: Backend) -> Self {
        let world = World::new(backend);
        let (id, rdwr) = world.create(NAME);
        world.mount.flush(rdwr).expect("the file is published");
        let append = world.open(id, RDWR);
        let rdonly = world.open(id, RDONLY);
        let other = Self::other(&world);
        Self {
            world,
            id,
            rdwr,
            append,
            rdonly,
            other,
            live: Vec::new(),
            committed: Vec::new(),
            seed: 1,
        }
    }

    fn other(world: &World) -> (Handle, Vec<u8>) {
        let (_, handle) = match world
            .mount
            .lookup(NodeId::ROOT, &super::world::name("other"))
        {
            Ok(node) => {
                world
                    .mount
                    .unlink(&world.actor, NodeId::ROOT, &super::world::name("other"))
                    .expect("the name is removed");
                let _ = node;
                world.create("other")
            }
            Err(_) => world.create("other"),
        };
        let bytes = noise(99, 3_000_000);
        world
            .mount
            .write(handle, 0, &bytes[..2_000_000])
            .expect("the file is written");
        world.mount.flush(handle).expect("the file is published");
        world
            .mount
            .write(handle, 2_000_000, &bytes[2_000_000..])
            .expect("the file is written");
        (handle, bytes)
    }

    fn noise(&mut self, len: usize) -> Vec<u8> {
        self.seed += 1;
        noise(self.seed, len)
    }

    fn model_write(&mut self, at: usize, bytes: &[u8]) {
        let end = at + bytes.len();
        if self.live.len() < end {
            self.live.resize(end, 0);
        }
        self.live[at..end].copy_from_slice(bytes);
    }

    fn run(&mut self, step: &Step) {
        self.world.clock.advance(1_000_000);
        match *step {
            Step::Write { at, len } => {
                let bytes = self.noise(len);
                assert_eq!(
                    self.world
                        .mount
                        .write(self.rdwr, at, &bytes)
                        .expect("the file is written"),
                    len
                );
                self.model_write(at as usize, &bytes);
            }
            Step::Append { len } => {
                let bytes = self.noise(len);
                assert_eq!(
                    self.world
                        .mount
                        .append(self.append, &bytes)
                        .expect("the file is written"),
                    len
                );
                self.model_write(self.live.len(), &bytes);
            }
            Step::Truncate { size } => {
                let mount = &self.world.mount;
                let result = mount.set_size(&self.world.actor, self.id, size, Some(self.rdwr));
                result.expect("the file is truncated");
                assert_eq!(
                    mount.node(self.id).expect("the file exists").size_bytes(),
                    size
                );
                self.live.resize(size as usize, 0);
            }
            Step::Read { at, len } => {
                let from = (at as usize).min(self.live.len());
                let to = (from + len).min(self.live.len());
                assert!(
                    self.world.read(self.rdonly, at, len) == self.live[from..to],
                    "read {at}+{len}"
                );
            }
            Step::Allocate { at, len, mode } => self.allocate(at, len, mode),
            Step::CopyWithin { from, to, len } => self.copy_within(from, to, len),
            Step::CopyIn { from, to, len } => {
                let (handle, bytes) = self.other.clone();
                let from = from.min(bytes.len() as u64);
                let copied = self
                    .world
                    .mount
                    .copy_range(handle.at(from), self.rdwr.at(to), len)
                    .expect("the range is copied");
                let part = &bytes[from as usize..(from + len).min(bytes.len() as u64) as usize];
                assert_eq!(copied, part.len() as u64);
                if copied > 0 {
                    self.model_write(to as usize, part);
                }
            }
            Step::Holes => self.check_holes(),
            Step::Flush | Step::Sync => {
                let result = match step {
                    Step::Flush => self.world.mount.flush(self.append),
                    _ => self.world.mount.fsync(self.rdonly),
                };
                result.expect("the file is committed");
                self.committed = self.live.clone();
            }
            Step::Reopen => self.reopen(),
            Step::Crash => {
                self.world.crash();
                self.live = self.committed.clone();
                self.open();
                self.other = Self::other(&self.world);
            }
            Step::Replace { len } => self.replace(len),
        }
    }

    fn allocate(&mut self, at: u64, len: u64, mode: Allocate) {
        self.world
            .mount
            .allocate(self.rdwr, at, len, mode)
            .expect("the range is allocated");
        let end = (at + len) as usize;
        let at = at as usize;
        if matches!(
            mode,
            Allocate::Extend | Allocate::ZeroRange { keep_size: false }
        ) && self.live.len() < end
        {
            self.live.resize(end, 0);
        }
        if matches!(mode, Allocate::PunchHole | Allocate::ZeroRange { .. }) {
            let end = end.min(self.live.len());
            if at < end {
                self.live[at..end].fill(0);
            }
        }
    }

    /// Copies the way callers of copy_file_range(2) do, repeating the call until it is done or
    /// returns 0.
    fn copy(&self, from: FileOffset, to: FileOffset, len: u64) -> u64 {
        let mut total_copied = 0;
        while total_copied < len {
            let from = from.handle.at(from.offset + total_copied);
            let to = to.handle.at(to.offset + total_copied);
            match self
                .world
                .mount
                .copy_range(from, to, len - total_copied)
                .expect("the range is copied")
            {
                0 => break,
                copied => total_copied += copied,
            }
        }
        total_copied
    }

    fn copy_within(&mut self, from: u64, to: u64, len: u64) {
        if from < to + len && to < from + len {
            let copied = self
                .world
                .mount
                .copy_range(self.rdwr.at(from), self.append.at(to), len);
            assert_eq!(
                copied.expect_err("the ranges overlap").kind(),
                larder_core::ErrorKind::Invalid
            );
            return;
        }
        // Stop at the current end of the file. The copy extends the file, so a later call would
        // otherwise copy the new data too.
        let len = len.min((self.live.len() as u64).saturating_sub(from));
        let copied = self.copy(self.rdwr.at(from), self.append.at(to), len);
        let from = (from as usize).min(self.live.len());
        let part = self.live[from..(from + len as usize).min(self.live.len())].to_vec();
        assert_eq!(copied, part.len() as u64);
        if !part.is_empty() {
            self.model_write(to as usize, &part);
        }
    }

    /// Checks that holes read as zeros, and that data and holes alternate up to the end.
    fn check_holes(&self) {
        let size = self.live.len() as u64;
        let mut at = 0;
        while at < size {
            let data = self
                .world
                .mount
                .seek(self.rdonly, at, Seek::Data)
                .unwrap_or(size);
            assert!(
                data >= at
                    && self.live[at as usize..data as usize]
                        .iter()
                        .all(|byte| *byte == 0)
            );
            if data == size {
                break;
            }
            let hole = self
                .world
                .mount
                .seek(self.rdonly, data, Seek::Hole)
                .expect("a hole follows at the end");
            assert!(
                hole > data && hole <= size,
                "hole at {hole} after data at {data} of {size}"
            );
            at = hole;
        }
        assert!(
            self.world
                .mount
                .seek(self.rdonly, size, Seek::Hole)
                .is_err(),
            "ENXIO at the end"
        );
    }

    fn open(&mut self) {
        self.rdwr = self.world.open(self.id, RDWR);
        self.append = self.world.open(self.id, RDWR);
        self.rdonly = self.world.open(self.id, RDONLY);
    }

    fn reopen(&mut self) {
        for handle in [self.rdonly, self.append, self.rdwr] {
            self.world
                .mount
                .release(handle)
                .expect("the handle is released");
        }
        self.committed = self.live.clone();
        self.open();
    }

    /// Replaces the file through another frontend while it is open only for reading.
    fn replace(&mut self, len: usize) {
        let bytes = self.noise(len);
        assert!(
            self.world.put(NAME, &bytes).is_err(),
            "it is open for writing"
        );
        self.world
            .mount
            .release(self.rdwr)
            .expect("the handle is released");
        self.world
            .mount
            .release(self.append)
            .expect("the handle is released");
        self.world
            .put(NAME, &bytes)
            .expect("no writer has the file open");
        assert!(
            self.world.read_all(self.rdonly) == self.live,
            "a handle keeps its version"
        );
        let reader = self.world.open(self.id, RDONLY);
        assert!(
            self.world.read_all(self.rdonly) == self.live,
            "a new handle does not change that"
        );
        self.world
            .mount
            .release(std::mem::replace(&mut self.rdonly, reader))
            .expect("the handle is released");
        self.live = bytes.clone();
        self.committed = bytes;
        self.check();
        self.rdwr = self.world.open(self.id, RDWR);
        self.append = self.world.open(self.id, RDWR);
    }

    fn check(&self) {
        let node = self.world.mount.node(self.id).expect("node exists");
        assert_eq!(node.size_bytes(), self.live.len() as u64, "size");
        let root = node.manifest_root().expect("node is a file");
        assert!(root.allocated_bytes <= root.size_bytes, "{root:?}");
        assert!(self.world.read_all(self.rdonly) == self.live, "live bytes");
        assert!(
            self.world.committed(NAME).expect("file is committed") == self.committed,
            "committed bytes"
        );
    }
}

fn run_steps(backend: Backend, steps: &[Step]) {
    let mut machine = Machine::new(backend);
    for step in steps {
        machine.run(step);
        machine.check();
    }
    machine.reopen();
    machine.check();
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 2000, ..property_config(16) })]

    #[test]
    fn files_match_the_model_in_memory(steps in prop::collection::vec(step(), 1..24)) {
        run_steps(Backend::Memory, &steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 200, ..property_config(6) })]

    #[test]
    fn files_match_the_model_on_the_log_store(steps in prop::collection::vec(step(), 1..24)) {
        run_steps(Backend::Log, &steps);
    }
}
