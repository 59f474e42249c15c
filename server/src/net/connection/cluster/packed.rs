//! A copy of a command in flight, for SLOWLOG and whatever else follows its reply.

use holdfast_cluster::entry::batch::ArgList;
use holdfast_raft::runtime::threads::run_copy;

/// Each argument follows its length.
#[derive(Default)]
pub(super) struct PackedCommand(Vec<u8>);

impl PackedCommand {
    /// Another command, in the same buffer.
    pub(super) fn refilled(mut self, args: &[&[u8]]) -> Self {
        self.0.clear();
        self.0.reserve_exact(args.iter().map(|arg| size_of::<usize>() + arg.len()).sum());
        for arg in args {
            self.0.extend_from_slice(&arg.len().to_ne_bytes());
            self.0.extend_from_slice(arg);
        }
        self
    }

    /// Whether an idle connection may keep its buffer.
    pub(super) fn is_short(&self) -> bool {
        const LEN_MAX: usize = 512;
        self.0.capacity() <= LEN_MAX
    }

    #[inline(always)]
    pub(super) fn args(&self) -> ArgList<'_> {
        run_copy(self.0.len(), || self.unpack())
    }

    #[inline(always)]
    fn unpack(&self) -> ArgList<'_> {
        let mut args = ArgList::new();
        let mut rest = &self.0[..];
        while let Some((len, tail)) = rest.split_first_chunk() {
            let arg;
            (arg, rest) = tail.split_at(usize::from_ne_bytes(*len));
            args.push(arg);
        }
        args
    }
}
