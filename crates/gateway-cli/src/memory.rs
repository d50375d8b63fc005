//! Keeps the unused pages of connections' buffers out of resident memory.
//!
//! h2 gives every connection a write buffer of 16 KiB and a read buffer of 8 KiB, and has no setting for either. An
//! idle device touches only the first page of each.

/// Must run before the process starts a thread.
pub fn keep_unused_pages_free() {
    // Where transparent huge pages are always on, as in Debian and Red Hat, one touched byte makes 2 MiB resident. A
    // sandbox may refuse the call, which only costs memory.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
