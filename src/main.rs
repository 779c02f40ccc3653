//! The binary: sets the allocator and calls [`cli::main`]. All logic is in the library.

use std::process::ExitCode;

use rocketmq_timer_proxy::cli;

/// Held messages are allocated on one thread and freed on another. With glibc's allocator, that
/// reduces hold throughput by a fifth and doubles memory use.
#[global_allocator]
static HEAP: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    cli::main()
}
