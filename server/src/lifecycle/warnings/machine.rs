//! Compares the settings with the machine's memory and clock.

use std::path::Path;

use holdfast_config::Settings;

use crate::node::memory_limits::room_in;

pub(super) struct Machine {
    /// In bytes; 0 if it is unknown.
    memory: u64,
    /// The lowest limit of the process's control groups in bytes, as a container or a systemd unit has one.
    memory_limit: Option<u64>,
    /// Whether systemd's time service runs and has not set the clock since the boot.
    is_clock_unset: bool,
}

impl Machine {
    pub(super) fn this() -> Self {
        let time_service = Path::new("/run/systemd/timesync");
        Self {
            memory: holdfast_os::total_memory().unwrap_or(0),
            memory_limit: holdfast_os::memory_limit(),
            is_clock_unset: time_service.is_dir() && !time_service.join("synchronized").exists(),
        }
    }

    pub(super) fn warnings(&self, settings: &Settings) -> Vec<String> {
        let mut found = Vec::from_iter(self.memory_warning(settings.maxmemory()));
        if self.is_clock_unset && settings.raft() {
            found.push(
                "the time service has not set this machine's clock yet: members whose clocks differ by \
                 more than 10 s cannot join"
                    .to_owned(),
            );
        }
        found
    }

    pub(super) fn memory_warning(&self, maxmemory: u64) -> Option<String> {
        let (available, whose) = match self.memory_limit {
            Some(limit) if limit < self.memory => (limit, "this container or service may use"),
            _ if self.memory == 0 || maxmemory == 0 => return None,
            _ => (self.memory, "this machine has"),
        };
        let fits = room_in(available);
        let advice = match fits >> 20 {
            0 => "Give it more memory".to_owned(),
            mib => format!("Set 'maxmemory {mib}mb' or less"),
        };
        (maxmemory == 0 || maxmemory > fits).then(|| {
            format!(
                "'maxmemory' is {maxmemory}, and {whose} only {available} bytes, of which buffers and \
                 fragmentation need a part: the kernel may end the server before it refuses writes. {advice}"
            )
        })
    }
}
