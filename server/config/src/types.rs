//! Types of values that are more than a number or a text.

/// Save if at least `changes` keys changed within `seconds`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SavePoint {
    /// The period in seconds.
    pub seconds: u64,
    /// The number of changes.
    pub changes: u64,
}

/// The rules of a Redis that is given none.
pub const REDIS_SAVE_POINTS: [SavePoint; 3] = [
    SavePoint { seconds: 3600, changes: 1 },
    SavePoint { seconds: 300, changes: 100 },
    SavePoint { seconds: 60, changes: 10_000 },
];

/// When a client that does not read its replies is disconnected. 0 means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BufferLimit {
    /// Disconnect at once above this size.
    pub hard_bytes: u64,
    /// Disconnect above this size after [`soft_seconds`](Self::soft_seconds).
    pub soft_bytes: u64,
    /// How long the soft limit may be exceeded.
    pub soft_seconds: u64,
}

/// Which keyspace events are published; the letters of `notify-keyspace-events`.
///
/// Source: <https://redis.io/docs/latest/develop/use/keyspace-notifications/>
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EventFlags(u32);

impl EventFlags {
    /// `K`: publish to `__keyspace@<db>__`.
    pub const KEYSPACE: Self = Self(1 << 0);
    /// `E`: publish to `__keyevent@<db>__`.
    pub const KEYEVENT: Self = Self(1 << 1);
    /// `g`: DEL, EXPIRE, RENAME and other commands of any type.
    pub const GENERIC: Self = Self(1 << 2);
    /// `$`
    pub const STRING: Self = Self(1 << 3);
    /// `l`
    pub const LIST: Self = Self(1 << 4);
    /// `s`
    pub const SET: Self = Self(1 << 5);
    /// `h`
    pub const HASH: Self = Self(1 << 6);
    /// `z`
    pub const ZSET: Self = Self(1 << 7);
    /// `x`: a key expired.
    pub const EXPIRED: Self = Self(1 << 8);
    /// `e`: a key was evicted.
    pub const EVICTED: Self = Self(1 << 9);
    /// `t`
    pub const STREAM: Self = Self(1 << 10);
    /// `d`: events of modules.
    pub const MODULE: Self = Self(1 << 11);
    /// `m`: a read missed.
    pub const KEY_MISS: Self = Self(1 << 12);
    /// `n`: a key was created.
    pub const NEW: Self = Self(1 << 13);
    /// `k`: locks, an extension of Holdfast.
    pub const LOCK: Self = Self(1 << 14);
    /// `o`: the value of a key was replaced as a whole.
    pub const OVERWRITTEN: Self = Self(1 << 15);
    /// `c`: the value of a key was replaced by one of another type.
    pub const TYPE_CHANGED: Self = Self(1 << 16);
    /// `a`: events of the arrays of Redis 8.8, which do not exist here.
    pub const ARRAY: Self = Self(1 << 17);
    /// `A`: every class but `a`, `c`, `k`, `m`, `n` and `o`.
    pub const ALL: Self = Self(0b1111_1111_1100);

    /// In Redis's printing order.
    const LETTERS: [(char, Self); 18] = [
        ('g', Self::GENERIC),
        ('$', Self::STRING),
        ('l', Self::LIST),
        ('s', Self::SET),
        ('h', Self::HASH),
        ('z', Self::ZSET),
        ('x', Self::EXPIRED),
        ('e', Self::EVICTED),
        ('t', Self::STREAM),
        ('k', Self::LOCK),
        ('d', Self::MODULE),
        ('a', Self::ARRAY),
        ('n', Self::NEW),
        ('o', Self::OVERWRITTEN),
        ('c', Self::TYPE_CHANGED),
        ('K', Self::KEYSPACE),
        ('E', Self::KEYEVENT),
        ('m', Self::KEY_MISS),
    ];

    /// The flags of `letters`, `None` for an unknown letter.
    #[must_use]
    pub fn parse(letters: &[u8]) -> Option<Self> {
        let mut bits = 0;
        for &letter in letters {
            bits |= match letter {
                b'A' => Self::ALL.0,
                // The compressed bitmaps of Redis 8.12 and the path hashes of Valkey 9.2 do not exist here.
                b'b' | b'p' => 0,
                _ => Self::LETTERS.iter().find(|(l, _)| *l == char::from(letter))?.1.0,
            };
        }
        Some(Self(bits))
    }

    /// All flags as bits.
    #[must_use]
    pub const fn bits(self) -> u32 {
        self.0
    }

    /// From [`bits`](Self::bits).
    #[must_use]
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits)
    }

    /// Whether every flag of `other` is set.
    #[inline]
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

impl std::fmt::Display for EventFlags {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let all = self.contains(Self::ALL);
        if all {
            f.write_str("A")?;
        }
        for (letter, flag) in Self::LETTERS {
            // Redis omits `n` beside `A` although `A` does not include it. We print every flag that
            // is set.
            if self.contains(flag) && !(all && Self::ALL.contains(flag)) {
                write!(f, "{letter}")?;
            }
        }
        Ok(())
    }
}
