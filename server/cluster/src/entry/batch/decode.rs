//! Reads entries and proposals.

use holdfast_engine::command::Args;
use holdfast_engine::context::Touch;
use holdfast_engine::handler::CommandTable;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::{ClockMillis, Date, DbIndex};
use holdfast_engine::transaction::{Step, Watch};
use holdfast_raft::wire::Malformed;
use smallvec::SmallVec;

use super::layout::{
    ACROSS, ALL_FLAGS, COMMAND, HAS_RULES, HAS_SENDER, HEADER_LEN, Header, IS_FULL, LAG,
    MUST_QUEUE, NEW_MEMBER, NO_TOUCH, OF_SOURCE, ONCE, RAISE_TOKENS, READS_TRACKED, RECORDS,
    RELATIVE, SCRIPT_FLUSH, SCRIPT_LOAD, SETTINGS, SKIP, Seen, Sender, TICKET, TRANSACTION, Tag,
    USER,
};
use crate::entry::record::{Kind, Records};
use crate::entry::tickets::Ticket;

/// The calls of each record of an entry, for tools. Everything else in the records is checked too.
///
/// # Errors
/// If any of it is malformed.
pub fn calls_in(entry: &[u8]) -> Result<Vec<&[u8]>, Malformed> {
    let Some(records) = Decoder::new(entry)?.1.records()? else { return Ok(Vec::new()) };
    let records = Records::open(records)?.all()?;
    records.iter().try_for_each(|record| record.notes().map(drop))?;
    Ok(records
        .iter()
        .filter(|record| record.kind == Kind::Calls)
        .map(|record| record.body)
        .collect())
}

/// The version of the protocol that an entry has; `None` if it is empty.
#[must_use]
pub fn protocol_of(entry: &[u8]) -> Option<u8> {
    entry.first().copied()
}

/// The seed of an entry; `None` if its header is cut.
pub(crate) fn seed_of(entry: &[u8]) -> Option<u64> {
    Decoder::new(entry).ok().map(|(header, _)| header.seed)
}

/// One proposal, read from an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proposal<'a> {
    /// A command; its arguments are in the decoder's buffer.
    Command,
    /// A command that runs at most once.
    Once(Tag<'a>),
    /// A transaction.
    Transaction {
        /// Its commands.
        steps: Vec<(DbIndex, Vec<&'a [u8]>)>,
        /// The versions of the watched keys.
        watches: Vec<Watch>,
    },
    /// An action of one of several groups: a split, or a phase of a transaction across groups.
    Across {
        /// The encoded action.
        action: &'a [u8],
        /// The commands of the transaction that run in this group.
        steps: Vec<(DbIndex, Vec<&'a [u8]>)>,
        /// The watched keys of this group.
        watches: Vec<Watch>,
    },
    /// SCRIPT LOAD of this body.
    ScriptLoad(&'a [u8]),
    /// SCRIPT FLUSH.
    ScriptFlush,
    /// A request for the id of a new member.
    NewMember,
    /// A change of settings; names and values are in the decoder's buffer.
    Settings,
    /// A change of a user; its name and rules are in the decoder's buffer.
    User,
    /// The decision that all members skip the entry at this earlier index.
    Skip(u64),
    /// Not a proposal: the ticket of as many proposals that follow.
    Ticket(Ticket, usize),
    /// Later tokens of locks are greater than the last one by more than this.
    RaiseTokens(u64),
}

impl Proposal<'_> {
    /// The keys that it watches.
    pub(crate) fn watches(&self) -> &[Watch] {
        match self {
            Self::Transaction { watches, .. } | Self::Across { watches, .. } => watches,
            _ => &[],
        }
    }

    /// The commands that it runs, as far as `table` knows them. `db` and `args` are those of its decoder.
    pub(crate) fn steps<'s>(
        &'s self,
        db: DbIndex,
        args: Args<'s>,
        table: &'s CommandTable,
    ) -> impl Iterator<Item = Step<'s>> + Clone {
        let (one, many) = match self {
            Self::Command | Self::Once(_) => (Some((db, args)), &[][..]),
            Self::Transaction { steps, .. } | Self::Across { steps, .. } => (None, &steps[..]),
            _ => (None, &[][..]),
        };
        let all = one.into_iter().chain(many.iter().map(|(db, args)| (*db, &args[..])));
        all.filter_map(|(db, args)| {
            Some(Step { row: table.row_of(args).filter(|row| row.accepts(args.len()))?, args, db })
        })
    }
}

/// The name and the arguments of a command. Few have more than fit without an allocation.
pub type ArgList<'a> = SmallVec<&'a [u8], 8>;

/// Reads the proposals of an entry, in order.
#[derive(Debug)]
pub struct Decoder<'a> {
    rest: &'a [u8],
    /// The arguments of the last command read.
    pub args: ArgList<'a>,
    /// The database the last proposal runs in.
    pub db: DbIndex,
    /// Whether the last proposal's access to keys counts as use.
    pub touch: Touch,
    /// What the leader saw when it proposed the last proposal.
    pub seen: Seen,
    /// The ACL rules that limit its scripts.
    pub rules: Option<&'a [u8]>,
    /// Its client, if that uses tracking.
    pub sender: Option<Sender>,
    /// Set if it comes from the server that the cluster replicates.
    pub source: Option<SourceTime>,
}

impl<'a> Decoder<'a> {
    /// Starts to read an entry.
    ///
    /// # Errors
    /// When the header is cut.
    pub fn new(bytes: &'a [u8]) -> Result<(Header, Self), Malformed> {
        let (head, rest) =
            bytes.split_first_chunk::<HEADER_LEN>().ok_or(Malformed("batch header"))?;
        let word = |at: usize| {
            let mut word = [0; 8];
            word.copy_from_slice(&head[at..at + 8]);
            u64::from_le_bytes(word)
        };
        let (lag_ms, rest) = match rest {
            [LAG, low, high, rest @ ..] => (Some(u16::from_le_bytes([*low, *high])), rest),
            _ => (None, rest),
        };
        let header = Header {
            protocol: head[0],
            stamp: ClockMillis(word(1) as i64),
            lag_ms,
            seed: word(9),
            instruction_limit: word(17),
        };
        Ok((header, Self::over(rest)))
    }

    /// Starts to read proposals that have no header.
    pub(crate) fn over(rest: &'a [u8]) -> Self {
        let (db, touch, seen) = (DbIndex(0), Touch::Counts, Seen::default());
        Self {
            rest,
            args: ArgList::new(),
            db,
            touch,
            seen,
            rules: None,
            sender: None,
            source: None,
        }
    }

    /// Reads the records of an entry, which come before its proposals.
    pub(crate) fn records(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        let Some(rest) = self.rest.strip_prefix(&[RECORDS]) else { return Ok(None) };
        self.rest = rest;
        let len = self.len()?;
        self.take(len).map(Some)
    }

    /// The bytes of the proposals that have not been read.
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Malformed> {
        let (head, rest) = self.rest.split_at_checked(len).ok_or(Malformed("batch"))?;
        self.rest = rest;
        Ok(head)
    }

    fn u8(&mut self) -> Result<u8, Malformed> {
        Ok(self.take(1)?[0])
    }

    fn u64(&mut self) -> Result<u64, Malformed> {
        let mut number = [0; 8];
        number.copy_from_slice(self.take(8)?);
        Ok(u64::from_le_bytes(number))
    }

    fn db(&mut self) -> Result<DbIndex, Malformed> {
        let bytes = self.take(2)?;
        Ok(DbIndex(u16::from_le_bytes([bytes[0], bytes[1]])))
    }

    #[inline(always)]
    fn len(&mut self) -> Result<usize, Malformed> {
        let [short @ ..0x80, ref rest @ ..] = *self.rest else { return self.long_len() };
        self.rest = rest;
        Ok(short.into())
    }

    fn long_len(&mut self) -> Result<usize, Malformed> {
        let mut value = 0u64;
        for shift in (0..35).step_by(7) {
            let byte = self.u8()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return usize::try_from(value).map_err(|_| Malformed("length"));
            }
        }
        Err(Malformed("length"))
    }

    /// Reads the number of elements that follow, each of at least one byte.
    fn count(&mut self) -> Result<usize, Malformed> {
        let count = self.len()?;
        if count > self.rest.len() { Err(Malformed("count")) } else { Ok(count) }
    }

    fn arg_count(&mut self) -> Result<usize, Malformed> {
        Some(self.count()?).filter(|count| *count > 0).ok_or(Malformed("command"))
    }

    #[inline(always)]
    fn arg(&mut self) -> Result<&'a [u8], Malformed> {
        let len = self.len()?;
        self.take(len)
    }

    /// The next proposal; `None` after the last.
    ///
    /// # Errors
    /// When the bytes are malformed.
    #[expect(clippy::should_implement_trait, reason = "it lends out its buffer of arguments")]
    pub fn next(&mut self) -> Result<Option<Proposal<'a>>, Malformed> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let kind = self.u8()?;
        self.db = self.db()?;
        let flags = self.u8()?;
        if flags & !ALL_FLAGS != 0 {
            return Err(Malformed("flags"));
        }
        self.touch = if flags & NO_TOUCH == 0 { Touch::Counts } else { Touch::No };
        self.seen = Seen { must_queue: flags & MUST_QUEUE != 0, is_full: flags & IS_FULL != 0 };
        self.rules = match flags & HAS_RULES {
            0 => None,
            _ => {
                let len = self.len()?;
                Some(self.take(len)?)
            }
        };
        self.sender = match flags & HAS_SENDER {
            0 => None,
            _ => {
                let (node, client) = (self.u64()?, self.u64()?);
                Some(Sender { node, client, reads_tracked: flags & READS_TRACKED != 0 })
            }
        };
        self.source = match flags & OF_SOURCE {
            0 => None,
            _ => Some(match self.u64()? as i64 {
                RELATIVE => SourceTime::Relative,
                ms => SourceTime::After(Date(ms)),
            }),
        };
        let item = match kind {
            COMMAND => {
                self.command()?;
                Proposal::Command
            }
            ONCE => {
                let len = self.len()?;
                let client = self.take(len)?;
                let number = self.u64()?;
                self.command()?;
                Proposal::Once((client, number))
            }
            TRANSACTION => self.transaction(None)?,
            ACROSS => {
                let len = self.len()?;
                let action = self.take(len)?;
                self.transaction(Some(action))?
            }
            SCRIPT_LOAD => {
                let len = self.len()?;
                Proposal::ScriptLoad(self.take(len)?)
            }
            SCRIPT_FLUSH => Proposal::ScriptFlush,
            NEW_MEMBER => Proposal::NewMember,
            SETTINGS => {
                self.command()?;
                Proposal::Settings
            }
            USER => {
                self.command()?;
                Proposal::User
            }
            SKIP => Proposal::Skip(self.u64()?),
            TICKET => {
                let ticket = Ticket { number: self.u64()?, term: self.u64()? };
                Proposal::Ticket(ticket, self.len()?)
            }
            RAISE_TOKENS => Proposal::RaiseTokens(self.u64()?),
            _ => return Err(Malformed("proposal")),
        };
        Ok(Some(item))
    }

    #[inline(always)]
    fn command(&mut self) -> Result<(), Malformed> {
        self.args.clear();
        for _ in 0..self.arg_count()? {
            let arg = self.arg()?;
            self.args.push(arg);
        }
        Ok(())
    }

    fn transaction(&mut self, action: Option<&'a [u8]>) -> Result<Proposal<'a>, Malformed> {
        const USUAL_COUNT: usize = 4;

        let mut watches = Vec::new();
        for _ in 0..self.count()? {
            let db = self.db()?;
            let version = self.u64()?;
            let len = self.len()?;
            let key = self.take(len)?.to_vec();
            watches.push(Watch { db, key, version });
        }
        let mut steps = Vec::with_capacity(USUAL_COUNT);
        for _ in 0..self.count()? {
            let db = self.db()?;
            let mut args = Vec::with_capacity(USUAL_COUNT);
            for _ in 0..self.arg_count()? {
                args.push(self.arg()?);
            }
            steps.push((db, args));
        }
        Ok(match action {
            None => Proposal::Transaction { steps, watches },
            Some(action) => Proposal::Across { action, steps, watches },
        })
    }
}
