//! Writes a history as JSON lines, for checkers that share no code with ours.
//! `docs/internals/testing.md` defines the format, and `tests/porcupine` reads it.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Write};

use serde_json::{Value, json};

use super::{Event, Held, Op};

/// What the clients of one run have seen.
#[derive(Default)]
pub struct History {
    /// The operations on registers, counters and lists.
    pub events: Vec<Event>,
    /// The periods in which locks were held, by the name of the lock.
    pub held: BTreeMap<String, Vec<Held>>,
}

impl History {
    /// Writes one line for each operation, and two for each period in which a lock was held.
    ///
    /// # Errors
    /// Those of `out`.
    pub fn write(&self, mut out: impl Write) -> io::Result<()> {
        for event in &self.events {
            writeln!(out, "{}", operation(event))?;
        }
        for (key, periods) in &self.held {
            for Held { called, returned, until } in periods {
                for (op, call, reply) in [("acquire", called, returned), ("release", until, until)]
                {
                    writeln!(
                        out,
                        "{}",
                        json!({"key": key, "op": op, "call": call, "return": reply})
                    )?;
                }
            }
        }
        out.flush()
    }
}

/// Leaves out the operations: failed tests print their report, and a run has millions.
impl fmt::Debug for History {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} operations, {} locks", self.events.len(), self.held.len())
    }
}

fn operation(event: &Event) -> Value {
    let (op, args, result) = match &event.op {
        Op::Read(value) => ("read", vec![], json!(value)),
        Op::Write(value) => ("write", vec![value], Value::Null),
        Op::CompareAndSet(from, to, swapped) => ("cas", vec![from, to], json!(swapped)),
        Op::Increment(value) => ("increment", vec![], json!(value)),
        Op::Push(value, len) => ("push", vec![value], json!(len)),
        Op::Pop(value) => ("pop", vec![], json!(value)),
        Op::ReadAll(values) => ("range", vec![], json!(values)),
    };
    json!({
        "key": event.key, "op": op, "args": args, "result": result,
        "call": event.called, "return": event.returned,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests of the Go program read the same file.
    const SAMPLE: &str = include_str!("../../../porcupine/testdata/every-operation.jsonl");

    fn parse(lines: &str) -> Vec<Value> {
        lines.lines().map(|line| serde_json::from_str(line).expect("a line is JSON")).collect()
    }

    #[test]
    fn every_operation_is_written_as_the_outside_judge_reads_it() {
        let answered = [
            ("register", Op::Read(Some(None))),
            ("register", Op::Write(1)),
            ("register", Op::CompareAndSet(1, 2, Some(true))),
            ("register", Op::Read(Some(Some(2)))),
            ("counter", Op::Increment(Some(1))),
            ("list", Op::Push(7, Some(1))),
            ("list", Op::ReadAll(Some(vec![7]))),
            ("list", Op::Pop(Some(Some(7)))),
        ];
        let event = |((key, op), called): ((&str, Op), u64)| Event {
            key: key.into(),
            op,
            called,
            returned: Some(called + 5),
        };
        let mut events: Vec<Event> =
            answered.into_iter().zip((0..).step_by(10)).map(event).collect();
        events.push(Event { returned: None, ..event((("counter", Op::Increment(None)), 80)) });
        let held = [("lock".to_owned(), vec![Held { called: 90, returned: 95, until: 99 }])].into();
        let mut written = Vec::new();
        History { events, held }.write(&mut written).expect("a vector takes all bytes");
        assert_eq!(parse(&String::from_utf8_lossy(&written)), parse(SAMPLE));
    }
}
