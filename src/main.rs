//! The binary: sets the allocator and calls [`cli::main`]. All logic is in the library.

use std::process::ExitCode;

use rocketmq_timer_proxy::cli;

/// Held messages are allocated on one thread and freed on another. With glibc's allocator, that
/// reduces hold throughput by a fifth and doubles memory use.
#[global_allocator]
static HEAP: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options. Memory that a burst needed returns to the system within a second, not ten.
#[expect(unsafe_code, reason = "jemalloc finds its options by this symbol")]
// SAFETY: it replaces jemalloc's weak `const char *`, and points to a terminated string.
#[unsafe(export_name = "_rjem_malloc_conf")]
static HEAP_OPTIONS: &u8 = &c"dirty_decay_ms:1000,muzzy_decay_ms:0".to_bytes_with_nul()[0];

/// A static glibc has only `files` and `dns` built in. For any other source in `nsswitch.conf`, it
/// would load the host's plugin, which needs the host's glibc.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[expect(unsafe_code, reason = "glibc has no other interface for this")]
fn use_built_in_resolver() {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    // SAFETY: both strings are static and terminated, and no other thread resolves names yet.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    use_built_in_resolver();
    cli::main()
}
