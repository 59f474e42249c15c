//! What one node tells another about its subscribers, as the arguments of a request.

use bytes::Bytes;

use crate::pubsub::name::Name;

/// The first byte of the head. A node refuses reports of another version.
const VERSION: u8 = 1;

/// Numbers of subscribers on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The id of that node.
    pub(super) from: u64,
    /// The id of the series.
    pub(super) series: u64,
    /// Its place in the series, from 0.
    pub(super) number: u64,
    /// Whether the series has named all subscriptions by now.
    pub(super) is_complete: bool,
    /// Each replaces the earlier count of its name.
    pub(super) counts: Vec<(Name, u64)>,
}

impl Report {
    /// The head, then one argument for each count: its kind, the number and the name.
    pub fn to_args(&self) -> impl Iterator<Item = Vec<u8>> {
        let mut head = vec![VERSION, self.is_complete.into()];
        head.extend([self.from, self.series, self.number].map(u64::to_le_bytes).as_flattened());
        let counts = self.counts.iter().map(|(name, count)| {
            let kind = match name {
                Name::Channel(_) => b'c',
                Name::ShardChannel(_) => b's',
                Name::Pattern(_) => b'p',
            };
            [&[kind][..], &count.to_le_bytes(), name.bytes()].concat()
        });
        std::iter::once(head).chain(counts)
    }

    /// Reads the result of [`Report::to_args`]; `None` for anything else.
    #[must_use]
    pub fn from_args(args: &[Vec<u8>]) -> Option<Self> {
        let (head, counts) = args.split_first()?;
        let [VERSION, is_complete @ (0 | 1), numbers @ ..] = &head[..] else { return None };
        let (&[from, series, number], []) = numbers.as_chunks::<8>() else { return None };
        let [from, series, number] = [from, series, number].map(u64::from_le_bytes);
        let counts = counts.iter().map(|arg| count_of(arg)).collect::<Option<_>>()?;
        Some(Self { from, series, number, is_complete: *is_complete == 1, counts })
    }
}

fn count_of(arg: &[u8]) -> Option<(Name, u64)> {
    let (kind, rest) = arg.split_first()?;
    let (count, name) = rest.split_first_chunk()?;
    let name = Bytes::copy_from_slice(name);
    let name = match kind {
        b'c' => Name::Channel(name),
        b's' => Name::ShardChannel(name),
        b'p' => Name::Pattern(name),
        _ => return None,
    };
    Some((name, u64::from_le_bytes(*count)))
}
