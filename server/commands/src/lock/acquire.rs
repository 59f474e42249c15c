//! LOCK.ACQUIRE.

use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::effects::{Effects, Wait};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{Options, integer, is};
use holdfast_engine::handler::{Command, LeaseUse, Retold};
use holdfast_engine::host::{Grant, GrantKind, GrantTarget, LockPoll};
use holdfast_engine::keyspace::{View, locks};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::lock::{self, Hold, Lock, Mode};

use super::{DATA_LEN_MAX, LOCK_KEY, change, confirm, find, owner_of, purge, ttl_of, wake};

/// Most holders of a lock.
const HOLDERS_MAX: usize = 65_536;
/// Most permits of a semaphore.
const PERMITS_MAX: i64 = 1 << 30;

/// The owner and the waiting time of a blocking LOCK.ACQUIRE, taken from its arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Patience<'a> {
    /// The owner that the lock is for.
    pub owner: &'a [u8],
    /// Time that the client has already waited, in a queue that was lost, ms (`AGE`).
    pub age_ms: u64,
}

/// The arguments of LOCK.ACQUIRE.
struct Wish<'a> {
    key: &'a [u8],
    owner: &'a [u8],
    lifetime: Lifetime,
    mode: Mode,
    permits: u32,
    block: Option<Wait>,
    age_ms: u64,
    delay_ms: Option<i64>,
    data: Option<&'a [u8]>,
}

#[derive(Clone, Copy)]
enum Lifetime {
    Ttl(i64),
    Lease(u64),
}

/// The lifetime of a hold.
struct Term {
    expires_at: ClockMillis,
    /// Lifetime from each renewal, ms.
    ttl_ms: i64,
    lease: u64,
}

impl<'a> Wish<'a> {
    fn parse(args: Args<'a>, now: ClockMillis) -> Result<Self, CommandError> {
        let by_lease = is(args[3], "LEASE");
        if by_lease && args.len() < 5 {
            return Err(CommandError::SYNTAX);
        }
        let lifetime = match by_lease {
            true => Lifetime::Lease(super::lease::id_of(args[4])?),
            false => Lifetime::Ttl(ttl_of(args[3], now, "lock.acquire")?),
        };
        let mut wish = Self {
            key: args[1],
            owner: owner_of(args[2])?,
            lifetime,
            mode: Mode::Exclusive,
            permits: 1,
            block: None,
            age_ms: 0,
            delay_ms: None,
            data: None,
        };
        let mut age = None;
        let mut options = Options::after(args, if by_lease { 5 } else { 4 });
        while let Some(option) = options.next() {
            if is(option, "SHARED") && wish.mode == Mode::Exclusive {
                wish.mode = Mode::Shared;
            } else if is(option, "PERMITS") && wish.mode == Mode::Exclusive {
                let permits = permits_of(options.value()?)?;
                if !is(options.value()?, "LIMIT") {
                    return Err(CommandError::SYNTAX);
                }
                let limit = permits_of(options.value()?)?;
                if permits > limit {
                    return Err(CommandError::known("ERR PERMITS is greater than LIMIT"));
                }
                (wish.mode, wish.permits) = (Mode::Permits(limit), permits);
            } else if is(option, "BLOCK") && wish.block.is_none() {
                let ms = millis_of(options.value()?, now)?;
                wish.block = Some(Wait::for_key(Some(ms).filter(|ms| *ms > 0)));
            } else if is(option, "AGE") && age.is_none() {
                age = Some(millis_of(options.value()?, now)?);
            } else if is(option, "DELAY") && wish.delay_ms.is_none() {
                let ms = millis_of(options.value()?, now)?;
                wish.delay_ms = Some(i64::try_from(ms).unwrap_or(i64::MAX));
            } else if is(option, "DATA") && wish.data.is_none() {
                let data = options.value()?;
                if data.len() > DATA_LEN_MAX {
                    return Err(CommandError::known("ERR DATA must be at most 4096 bytes"));
                }
                wish.data = Some(data);
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        if age.is_some() && wish.block.is_none() {
            return Err(CommandError::known("ERR AGE requires BLOCK"));
        }
        wish.age_ms = age.unwrap_or(0);
        Ok(wish)
    }

    fn term(&self, view: &View<'_>) -> Result<Term, CommandError> {
        let now = view.now();
        Ok(match self.lifetime {
            Lifetime::Ttl(ttl_ms) => {
                Term { expires_at: ClockMillis(now.0.saturating_add(ttl_ms)), ttl_ms, lease: 0 }
            }
            Lifetime::Lease(id) => {
                let (ttl_ms, expires_at) = super::lease::times_for_tie(view, id)?;
                Term { expires_at, ttl_ms, lease: id }
            }
        })
    }

    /// Asks the host whether it may grant the lock for `term` with a token up to `token`.
    fn ask(&self, view: &mut View<'_>, term: &Term, token: u64) -> Result<(), CommandError> {
        let lifetime_ms = term.ttl_ms.saturating_add(self.delay_ms.unwrap_or(0));
        let target = GrantTarget::Key(self.key);
        view.ask_to_grant(Grant { kind: GrantKind::Native, target, lifetime_ms, token })
    }

    /// The reply if the lock is not available. With BLOCK, the effects say that the client waits.
    fn contended(&self, retry_at: Option<ClockMillis>, effects: &mut Effects) -> Reply {
        effects.wait = self.block.map(|wait| Wait { retry_at, ..wait });
        Reply::NilArray
    }
}

fn permits_of(arg: &[u8]) -> Result<u32, CommandError> {
    let permits = integer(arg)?;
    if !(1..=PERMITS_MAX).contains(&permits) {
        return Err(CommandError::known("ERR PERMITS and LIMIT must be 1 to 1073741824"));
    }
    Ok(permits as u32)
}

/// Parses a duration of 0 or more ms, whose end must not overflow the clock.
fn millis_of(arg: &[u8], now: ClockMillis) -> Result<u64, CommandError> {
    let ms = integer(arg)?;
    if now.checked_add_ms(ms).is_none() {
        return Err(CommandError::known("ERR timeout is out of range"));
    }
    u64::try_from(ms).map_err(|_| CommandError::known("ERR timeout is negative"))
}

/// The owner and the age of a LOCK.ACQUIRE with these arguments; `None` if it is invalid or does
/// not block.
#[must_use]
pub fn patience(args: Args<'_>) -> Option<Patience<'_>> {
    if args.len() < 4 {
        return None;
    }
    let wish = Wish::parse(args, ClockMillis(0)).ok()?;
    wish.block.map(|_| Patience { owner: wish.owner, age_ms: wish.age_ms })
}

/// The arguments of a LOCK.ACQUIRE that has waited for `waited_ms` in a queue that was lost. Its
/// AGE is increased, so that it keeps its place among other clients. `None` if it does not block.
#[must_use]
pub fn aged(args: Args<'_>, waited_ms: u64) -> Option<Vec<Vec<u8>>> {
    let age_ms = patience(args)?.age_ms.saturating_add(waited_ms);
    let mut at = if is(args[3], "LEASE") { 5 } else { 4 };
    let mut aged: Vec<Vec<u8>> = args[..at].iter().map(|arg| arg.to_vec()).collect();
    while let Some(option) = args.get(at) {
        let len = if is(option, "SHARED") {
            1
        } else if is(option, "PERMITS") {
            4
        } else {
            2
        };
        let end = (at + len).min(args.len());
        if !is(option, "AGE") {
            aged.extend(args[at..end].iter().map(|arg| arg.to_vec()));
        }
        at = end;
    }
    aged.push(b"AGE".to_vec());
    aged.push(age_ms.to_string().into_bytes());
    Some(aged)
}

/// Whether a new holder can have the lock.
enum Standing {
    /// It can: the lock has no holder.
    Free,
    /// It can, together with the present holders.
    Joins,
    /// It cannot, at least until this time.
    Closed(Option<ClockMillis>),
    /// The owner is a holder already, with this token.
    Held(u64),
}

/// `LOCK.ACQUIRE key owner ttl-ms | LEASE id [SHARED | PERMITS n LIMIT m] [BLOCK ms [AGE ms]]
/// [DELAY ms] [DATA v]`: the token and the remaining ms, or nil if the lock is not available.
/// O(log N) in the holders.
///
/// The same owner may repeat the command, for example if it has lost the reply. It then keeps its
/// token, and its lifetime begins again; with BLOCK it does not get shorter. BLOCK 0 waits without
/// a timeout.
fn acquire(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let wish = Wish::parse(args, view.now())?;
    let term = wish.term(view)?;
    // Invariant: a refusal changes nothing. It must have no record, because a replay knows no queue and
    // would grant the lock. Where every member runs the command, it must replay as it first ran.
    if lock::count() > 0 && view.host().is_replica() {
        purge(view, wish.key, effects);
    }
    let standing = match standing(view, &wish)? {
        available @ (Standing::Free | Standing::Joins) => {
            turn_of_others(view, &wish).unwrap_or(available)
        }
        other => other,
    };
    let note_poll = |poll| {
        if wish.block.is_none() {
            view.host().note_lock_poll(view.db(), wish.key, poll);
        }
    };
    match standing {
        Standing::Closed(until) => {
            note_poll(LockPoll::Taken);
            if wish.block.is_none() && !view.host().is_replica() {
                locks::count(&view.locks().counts.refused, 1);
            }
            Ok(wish.contended(until, effects))
        }
        Standing::Held(token) => again(view, &wish, &term, token, effects),
        Standing::Free | Standing::Joins => {
            note_poll(LockPoll::Available);
            grant(view, &wish, &term, matches!(standing, Standing::Free), effects)
        }
    }
}

/// [`Standing::Closed`] if others come first at an available lock: its waiters or, at their turn, its pollers.
fn turn_of_others(view: &View<'_>, wish: &Wish<'_>) -> Option<Standing> {
    match view.host().pollers_turn_ms(view.db(), wish.key) {
        Some(turn_ms) => wish.block.map(|_| Standing::Closed(view.now().checked_add_ms(turn_ms))),
        None => view.host().is_lock_awaited(view.db(), wish.key).then_some(Standing::Closed(None)),
    }
}

fn standing(view: &View<'_>, wish: &Wish<'_>) -> Result<Standing, CommandError> {
    let now = view.now();
    let Some(record) = view.peek(wish.key) else { return Ok(Standing::Free) };
    let Ok((lock, expires_at)) = super::lock_in(record) else {
        // A key of another type counts as a lock that somebody else made, for example with SET NX.
        return Ok(Standing::Closed(record.expires_at()));
    };
    if let Some(holder) = lock.find(wish.owner, expires_at, now) {
        if lock.mode() != wish.mode || holder.permits != wish.permits {
            return Err(CommandError::known("ERR this owner holds the lock in another mode"));
        }
        return Ok(Standing::Held(holder.token));
    }
    let Lock::Full(full) = lock else { return Ok(Standing::Closed(Some(expires_at))) };
    if let Some(until) = full.delayed_until(now) {
        return Ok(Standing::Closed(Some(until)));
    }
    let live = full.live_totals(now);
    let fits = match (full.mode(), wish.mode) {
        (Mode::Shared, Mode::Shared) => true,
        (Mode::Permits(has), Mode::Permits(limit)) if has != limit => {
            return Err(CommandError::new(format!("ERR the semaphore has LIMIT {has}")));
        }
        (Mode::Permits(limit), Mode::Permits(_)) => {
            live.permits + u64::from(wish.permits) <= u64::from(limit)
        }
        _ => false,
    };
    if !fits {
        return Ok(Standing::Closed(live.first_expiry));
    }
    if live.holds >= HOLDERS_MAX {
        return Err(CommandError::known("ERR the lock has too many holders"));
    }
    Ok(Standing::Joins)
}

/// Grants the lock to a new holder.
fn grant(
    view: &mut View<'_>,
    wish: &Wish<'_>,
    term: &Term,
    first: bool,
    effects: &mut Effects,
) -> CommandResult {
    let next = view.locks().token() + 1;
    wish.ask(view, term, next)?;
    tie(view, wish, term)?;
    let token = view.draw_token();
    let plain = term.lease == 0 && wish.delay_ms.is_none() && wish.data.is_none();
    if first && plain && wish.block.is_none() && wish.mode == Mode::Exclusive {
        let object = lock::exclusive(wish.owner, token, term.expires_at);
        view.set_object(wish.key, object, Some(term.expires_at), effects);
    } else {
        let hold = Hold {
            owner: wish.owner.into(),
            token,
            expires_at: term.expires_at,
            permits: wish.permits,
            lease: term.lease,
            delay_ms: wish.delay_ms.unwrap_or(0),
            data: wish.data.map(Into::into),
            is_unconfirmed: wish.block.is_some(),
        };
        if first {
            let ends_at = ClockMillis(hold.expires_at.0.saturating_add(hold.delay_ms));
            let object = lock::with_hold(wish.mode, hold);
            view.set_object(wish.key, object, Some(ends_at), effects);
        } else {
            purge(view, wish.key, effects);
            change(view, wish.key, effects, |full| full.add(wish.mode, hold));
        }
    }
    locks::count(&view.locks().counts.granted, 1);
    effects.changed(1);
    effects.lock_event("lock.granted", view.db(), wish.key, (wish.owner, token));
    Ok(granted(view, token, term))
}

/// Grants the lock to a present holder again: its lifetime begins again.
fn again(
    view: &mut View<'_>,
    wish: &Wish<'_>,
    term: &Term,
    token: u64,
    effects: &mut Effects,
) -> CommandResult {
    let last = view.locks().token();
    wish.ask(view, term, last)?;
    tie(view, wish, term)?;
    purge(view, wish.key, effects);
    let before = find(view, wish.key)?
        .and_then(|(lock, expires_at)| lock.find(wish.owner, expires_at, view.now()))
        .map(|holder| (holder.expires_at, holder.lease, holder.is_unconfirmed));
    if let Some((_, _, true)) = before {
        confirm(view, wish.key, wish.owner, effects);
    }
    // A wait may be served long after it was sent. It must not undo a renewal that has overtaken it.
    let term = &match before {
        Some((until, None, _)) if wish.block.is_some() && term.lease == 0 => {
            Term { expires_at: term.expires_at.max(until), ..*term }
        }
        _ => Term { ..*term },
    };
    let plain = term.lease == 0 && wish.delay_ms.is_none() && wish.data.is_none();
    let is_short = matches!(find(view, wish.key)?, Some((Lock::Short(_), _)));
    if plain && is_short {
        view.set_expiry(wish.key, Some(term.expires_at), effects);
    } else {
        change(view, wish.key, effects, |full| {
            full.update(wish.owner, |hold| {
                hold.expires_at = term.expires_at;
                hold.lease = term.lease;
                hold.delay_ms = wish.delay_ms.unwrap_or(hold.delay_ms);
                if let Some(data) = wish.data {
                    hold.data = Some(data.into());
                }
            });
        });
    }
    if let Some((expires_at, lease, _)) = before {
        if let Some(lease) = lease.filter(|lease| *lease != term.lease) {
            super::lease::untie_lock(view, lease, wish.key);
        }
        if term.expires_at < expires_at {
            wake(view, wish.key, effects);
        }
    }
    effects.changed(1);
    Ok(granted(view, token, term))
}

/// Adds the key to the lease on which the hold depends.
fn tie(view: &View<'_>, wish: &Wish<'_>, term: &Term) -> Result<(), CommandError> {
    if term.lease != 0 && !view.locks().tie(term.lease, view.db(), wish.key) {
        return Err(super::lease::TOO_MANY_KEYS);
    }
    Ok(())
}

fn granted(view: &View<'_>, token: u64, term: &Term) -> Reply {
    Reply::Record(vec![
        ("token", Reply::Integer(token as i64)),
        ("pttl", Reply::Integer(term.expires_at.ms_since(view.now()))),
    ])
}

/// LOCK.ACQUIRE. Blocked clients are served in the order in which they arrived.
pub const ACQUIRE: Command = Command::write("lock.acquire", -4, Group::Lock, acquire).retold(Retold::Never)
    .keys(LOCK_KEY)
    .lease(LeaseUse::Ties)
    .flags(Flags::DENYOOM.with(Flags::BLOCKING).with(Flags::FAST))
    .doc(
        "holdfast 0.1",
        "O(N) where N is the number of holders.",
        "key owner <ttl-ms | LEASE id> [SHARED | PERMITS permits LIMIT limit] [BLOCK ms [AGE ms]] [DELAY ms] [DATA value]",
        "Takes a lock, alone, as a reader or with some of its permits. Returns a fencing token.",
    )
    .differs("Holdfast's own.");

/// The rows of this file.
pub const ROWS: &[Command] = &[ACQUIRE];
