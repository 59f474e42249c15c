//! The `holdfast-server` binary: the library's program, with our allocator.

#[global_allocator]
static ALLOCATOR: holdfast_alloc::CountingAlloc = holdfast_alloc::CountingAlloc;

fn main() -> std::process::ExitCode {
    holdfast::program::main()
}
