//! What one pipelining connection was told, and the rules that it must satisfy.
//!
//! Only this connection writes its keys. Each write adds the number of its step, and nothing is ever removed.
//! So the final values say which writes ran, how often and in which order, and a read says how far it has seen.

use std::collections::BTreeMap;

/// A key of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// It grows by RPUSH.
    List(usize),
    /// SET NX sets it once, so it is a list of at most one step.
    Flag(usize),
}

/// The steps in each key, after the run.
pub(super) type Values = BTreeMap<Key, Vec<usize>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Write(Key),
    /// Reads the last step in the key.
    Read(Key),
    Ping,
    Publish,
}

/// What the reply to a command says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The write has given its key this length.
    Wrote(usize),
    /// SET NX has found its key set.
    Taken,
    Last(Option<usize>),
    /// The reply to PING or PUBLISH.
    Passed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// With an answer for each command.
    Done(Vec<Answer>),
    Refused,
    /// It may have run, but not after a later step.
    Unknown,
}

/// One command, or a transaction of several that writes no key twice.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) commands: Vec<Command>,
    pub(super) outcome: Outcome,
}

impl Step {
    fn written(&self) -> impl Iterator<Item = Key> {
        self.commands.iter().filter_map(|command| match command {
            Command::Write(key) => Some(*key),
            _ => None,
        })
    }
}

/// A broken rule.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Violation {
    pub(super) step: usize,
    pub(super) what: &'static str,
}

fn require(holds: bool, step: usize, what: &'static str) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { step, what }) }
}

/// Returns the first rule that the steps of a connection break.
pub(super) fn check(steps: &[Step], values: &Values) -> Result<(), Violation> {
    let mut places = BTreeMap::new();
    for (key, value) in values {
        for (place, nth) in value.iter().copied().enumerate() {
            let step = steps.get(nth).filter(|step| step.written().any(|it| it == *key));
            let step =
                step.ok_or(Violation { step: nth, what: "is in a key that it did not write" })?;
            require(step.outcome != Outcome::Refused, nth, "was refused, and has run")?;
            require(places.insert((*key, nth), place).is_none(), nth, "has run twice")?;
        }
    }
    // How much of each key the steps so far have seen or written.
    let mut known = BTreeMap::<Key, usize>::new();
    for (nth, step) in steps.iter().enumerate() {
        let len_after = |key: Key, nth: usize| places.get(&(key, nth)).map(|place| place + 1);
        let ran = step.written().filter(|key| len_after(*key, nth).is_some()).count();
        require(ran == 0 || ran == step.written().count(), nth, "has run in part")?;
        let Outcome::Done(answers) = &step.outcome else { continue };
        for (command, answer) in step.commands.iter().zip(answers) {
            let (Command::Write(key) | Command::Read(key)) = *command else { continue };
            let value = values.get(&key).map_or(&[][..], Vec::as_slice);
            let len = match *answer {
                Answer::Wrote(_) => len_after(key, nth).ok_or("was acknowledged, and is lost"),
                Answer::Taken if len_after(key, nth).is_some() => Err("was refused, and has run"),
                Answer::Taken => value.first().map(|_| 1).ok_or("has seen a write that is lost"),
                Answer::Last(Some(last)) => {
                    len_after(key, last).ok_or("has seen a write that is lost")
                }
                Answer::Last(None) | Answer::Passed => Ok(0),
            };
            let len = len.map_err(|what| Violation { step: nth, what })?;
            let before = known.insert(key, len).unwrap_or(0);
            require(len >= before, nth, "has missed an earlier write")?;
            // A transaction sees its own write only once it has made it.
            let is_own = |it: usize| it == nth && matches!(answer, Answer::Wrote(_));
            let is_in_order = value[before..len].iter().all(|it| *it < nth || is_own(*it));
            require(is_in_order, nth, "was overtaken by a later write")?;
            require(value[len..].iter().all(|it| *it >= nth), nth, "has missed an earlier write")?;
            let is_true = !matches!(*answer, Answer::Wrote(told) if told != len);
            require(is_true, nth, "was told a wrong length")?;
        }
    }
    Ok(())
}

/// Checks the steps whose messages one subscription has got. It may have begun late and ended early.
pub(super) fn check_messages(steps: &[Step], heard: &[usize]) -> Result<(), Violation> {
    let outcome = |nth: usize| {
        steps.get(nth).filter(|step| step.commands == [Command::Publish]).map(|step| &step.outcome)
    };
    for nth in heard.iter().copied() {
        require(outcome(nth).is_some(), nth, "was heard, and is no PUBLISH")?;
        require(outcome(nth) != Some(&Outcome::Refused), nth, "was refused, and was heard")?;
    }
    for (at, nth) in heard.iter().enumerate() {
        let is_unknown = outcome(*nth) == Some(&Outcome::Unknown);
        require(!is_unknown || !heard[..at].contains(nth), *nth, "was heard twice")?;
    }
    // Like a write, a message with an unknown outcome may come late.
    let heard: Vec<usize> =
        heard.iter().copied().filter(|nth| outcome(*nth) != Some(&Outcome::Unknown)).collect();
    for pair in heard.windows(2) {
        require(pair[0] < pair[1], pair[1], "was heard twice or out of order")?;
    }
    for nth in heard.windows(2).flat_map(|pair| pair[0] + 1..pair[1]) {
        let is_done = matches!(outcome(nth), Some(Outcome::Done(_)));
        require(!is_done, nth, "was not heard, unlike messages before and after it")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Answer::{Last, Passed, Taken, Wrote};
    use super::Command::{Ping, Publish, Read, Write};
    use super::Outcome::{Refused, Unknown};
    use super::*;

    const A: Key = Key::List(0);
    const B: Key = Key::List(1);
    const FLAG: Key = Key::Flag(0);

    fn done(all: &[(Command, Answer)]) -> Step {
        let (commands, answers) = all.iter().copied().unzip();
        Step { commands, outcome: Outcome::Done(answers) }
    }

    fn ended(commands: &[Command], outcome: Outcome) -> Step {
        Step { commands: commands.to_vec(), outcome }
    }

    fn push(len: usize) -> Step {
        done(&[(Write(A), Wrote(len))])
    }

    fn read(last: Option<usize>) -> Step {
        done(&[(Read(A), Last(last))])
    }

    fn verdict(steps: &[Step], values: &[(Key, &[usize])]) -> String {
        let values = values.iter().map(|(key, value)| (*key, value.to_vec())).collect();
        text(check(steps, &values))
    }

    fn text(verdict: Result<(), Violation>) -> String {
        verdict.map_or_else(|it| format!("{} {}", it.step, it.what), |()| "ok".to_owned())
    }

    #[test]
    fn a_write_runs_as_often_as_its_reply_says() {
        let [refused, unknown] = [Refused, Unknown].map(|outcome| [ended(&[Write(A)], outcome)]);
        assert_eq!(verdict(&[push(1)], &[(A, &[0])]), "ok");
        assert_eq!(verdict(&[push(1)], &[]), "0 was acknowledged, and is lost");
        assert_eq!(verdict(&[push(1)], &[(A, &[0, 0])]), "0 has run twice");
        assert_eq!(verdict(&[push(2)], &[(A, &[0])]), "0 was told a wrong length");
        assert_eq!(verdict(&[push(1)], &[(B, &[0])]), "0 is in a key that it did not write");
        assert_eq!(verdict(&refused, &[]), "ok");
        assert_eq!(verdict(&refused, &[(A, &[0])]), "0 was refused, and has run");
        assert_eq!(verdict(&unknown, &[]), "ok");
        assert_eq!(verdict(&unknown, &[(A, &[0])]), "ok");
        assert_eq!(verdict(&unknown, &[(A, &[0, 0])]), "0 has run twice");
    }

    #[test]
    fn no_write_is_overtaken_even_if_its_outcome_is_unknown() {
        let (unknown, swapped) = (ended(&[Write(A)], Unknown), [(A, &[1, 0][..])]);
        let overtaken = "0 was overtaken by a later write";
        assert_eq!(verdict(&[push(2), push(1)], &swapped), overtaken);
        assert_eq!(verdict(&[push(2), unknown.clone()], &swapped), overtaken);
        assert_eq!(verdict(&[unknown, push(1)], &swapped), "1 has missed an earlier write");
    }

    #[test]
    fn a_read_sees_all_earlier_writes_and_no_later_one() {
        let between = |last| verdict(&[push(1), read(last), push(2)], &[(A, &[0, 2])]);
        assert_eq!(between(Some(0)), "ok");
        assert_eq!(between(None), "1 has missed an earlier write");
        assert_eq!(between(Some(2)), "1 was overtaken by a later write");
        let steps = [ended(&[Write(A)], Unknown), read(Some(0)), read(None)];
        assert_eq!(verdict(&steps, &[]), "1 has seen a write that is lost");
        assert_eq!(verdict(&steps, &[(A, &[0])]), "2 has missed an earlier write");
    }

    #[test]
    fn set_nx_is_refused_only_after_an_earlier_one() {
        let (won, lost) = (done(&[(Write(FLAG), Wrote(1))]), done(&[(Write(FLAG), Taken)]));
        let of = |steps: [&Step; 2], value| verdict(&steps.map(Step::clone), &[(FLAG, value)]);
        assert_eq!(of([&won, &lost], &[0]), "ok");
        assert_eq!(of([&lost, &won], &[1]), "0 was overtaken by a later write");
        assert_eq!(of([&won, &won], &[0]), "1 was acknowledged, and is lost");
        assert_eq!(of([&lost, &lost], &[0]), "0 was refused, and has run");
        assert_eq!(of([&lost, &lost], &[]), "0 has seen a write that is lost");
    }

    #[test]
    fn a_transaction_runs_whole_and_in_its_order() {
        let both = [ended(&[Write(A), Write(B)], Unknown)];
        assert_eq!(verdict(&both, &[(A, &[0]), (B, &[0])]), "ok");
        assert_eq!(verdict(&both, &[(A, &[0])]), "0 has run in part");
        let (write, read) = ((Write(A), Wrote(1)), (Read(A), Last(Some(0))));
        assert_eq!(verdict(&[done(&[write, read])], &[(A, &[0])]), "ok");
        assert_eq!(
            verdict(&[done(&[read, write])], &[(A, &[0])]),
            "0 was overtaken by a later write"
        );
    }

    #[test]
    fn messages_are_heard_once_in_order_and_without_a_gap() {
        let (publish, ping) = (done(&[(Publish, Passed)]), done(&[(Ping, Passed)]));
        let [refused, unknown] = [Refused, Unknown].map(|outcome| ended(&[Publish], outcome));
        let steps = [publish.clone(), ping, refused, unknown, publish.clone(), publish];
        for (heard, expected) in [
            (&[0, 4, 5][..], "ok"),
            (&[3, 4], "ok"),
            (&[4, 3], "ok"),
            (&[3, 3], "3 was heard twice"),
            (&[0, 5], "4 was not heard, unlike messages before and after it"),
            (&[4, 4], "4 was heard twice or out of order"),
            (&[5, 4], "4 was heard twice or out of order"),
            (&[2], "2 was refused, and was heard"),
            (&[1], "1 was heard, and is no PUBLISH"),
        ] {
            assert_eq!(text(check_messages(&steps, heard)), expected, "{heard:?}");
        }
    }
}
