//! A copy of a command that outlives its input: one that waits for EXEC, or is in flight in a cluster.

use holdfast_cluster::entry::batch::ArgList;
use holdfast_engine::value::copy;
use holdfast_raft::runtime::threads::run_copy;
use smallvec::SmallVec;

/// Most commands fit into this many bytes, and so need no allocation.
const INLINE_LEN: usize = 72;

/// Each argument follows its length.
#[derive(Debug, Clone, Default)]
pub struct PackedCommand(SmallVec<u8, INLINE_LEN>);

impl From<&[&[u8]]> for PackedCommand {
    fn from(args: &[&[u8]]) -> Self {
        let mut command = Self::default();
        command.fill(args);
        command
    }
}

impl PackedCommand {
    /// Replaces the command. It is written in place, because moving bytes that were just stored must wait for them.
    #[inline(always)]
    pub fn fill(&mut self, args: &[&[u8]]) {
        let len = Self::len_of(args);
        self.0 = match len {
            ..=INLINE_LEN => SmallVec::from([0; INLINE_LEN]),
            _ => SmallVec::from_vec(vec![0; len]),
        };
        self.0.truncate(len);
        let mut rest = &mut self.0[..];
        for arg in args {
            let (head, tail) = rest.split_at_mut(size_of::<usize>());
            head.copy_from_slice(&arg.len().to_ne_bytes());
            let body;
            (body, rest) = tail.split_at_mut(arg.len());
            copy(body, arg);
        }
    }

    /// Its arguments, the name first.
    #[inline]
    #[must_use]
    pub fn args(&self) -> ArgList<'_> {
        run_copy(self.0.len(), || self.unpack())
    }

    /// The bytes that these arguments take when they are packed.
    #[inline]
    #[must_use]
    pub fn len_of(args: &[&[u8]]) -> usize {
        args.iter().map(|arg| size_of::<usize>() + arg.len()).sum()
    }

    #[inline]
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
