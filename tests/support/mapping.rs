//! Memory-mapped files.

use std::fs::File;

/// A shared mapping of a whole file.
pub struct Mapping(*mut libc::c_void, usize);

impl Mapping {
    /// Maps `file` completely.
    pub fn new(file: &File) -> Self {
        let len = file.metadata().expect("the file exists").len() as usize;
        let prot = rustix::mm::ProtFlags::READ;
        let flags = rustix::mm::MapFlags::SHARED;
        // SAFETY: a new mapping, at an address that the kernel chooses.
        let address = unsafe { rustix::mm::mmap(std::ptr::null_mut(), len, prot, flags, file, 0) }
            .expect("the file is mapped");
        Self(address, len)
    }

    /// Returns the current contents of the mapping.
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: the memory is mapped for reading while `self` lives, and nothing here writes to
        // the file.
        unsafe { std::slice::from_raw_parts(self.0.cast::<u8>(), self.1) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: `new` mapped it, and no slice outlives it.
        let _ = unsafe { rustix::mm::munmap(self.0, self.1) };
    }
}
