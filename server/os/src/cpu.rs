//! Processor time, as the operating system reports it.

/// Processor time.
#[derive(Debug, Clone, Copy, Default)]
pub struct Cpu {
    /// Seconds in the program.
    pub user_s: f64,
    /// Seconds in the kernel.
    pub kernel_s: f64,
}

/// Processor time since the start of the process.
#[derive(Debug, Clone, Copy, Default)]
pub struct CpuTimes {
    /// Of all its threads.
    pub own: Cpu,
    /// Of the children that it has waited for.
    pub children: Cpu,
    /// Of its first thread.
    pub main_thread: Cpu,
}
