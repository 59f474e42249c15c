//! Checks that a history of transactions on lists is strictly serializable.
//!
//! A transaction appends its own number to some lists and reads the lengths of others. The final
//! lists then show which transaction depends on which. These dependencies and the order in real time
//! must form no cycle (Adya's G0, G1c and G2). A refused transaction must be in no list, and any
//! other in all of its lists or in none.

use std::collections::HashMap;

/// Why a command has no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// Its error says that nothing was done.
    Refused,
    /// It may have run.
    Unknown,
}

/// A transaction. Its times are ticks of one counter that all clients share.
#[derive(Debug)]
pub struct Transaction {
    /// When it was sent. Also the number that it appends.
    pub called: usize,
    /// When it was answered.
    pub returned: usize,
    /// If its outcome is unknown: by when it has run, or never will. `None` sets no bound.
    pub settled: Option<usize>,
    /// The lists that it appends to.
    pub appends: Vec<usize>,
    /// The lists whose lengths it reads.
    pub reads: Vec<usize>,
    /// The lengths of the lists: first of `appends`, then of `reads`.
    pub lens: Result<Vec<usize>, Failure>,
}

impl Transaction {
    /// An unanswered one on up to three of `lists` lists. `below` returns random numbers.
    pub fn random(called: usize, lists: u64, mut below: impl FnMut(u64) -> u64) -> Self {
        let (mut appends, mut reads) = (Vec::new(), Vec::new());
        for _ in 0..=below(3) {
            let list = below(lists) as usize;
            if !appends.contains(&list) && !reads.contains(&list) {
                if below(3) == 0 { &mut reads } else { &mut appends }.push(list);
            }
        }
        Self {
            called,
            returned: called,
            settled: None,
            appends,
            reads,
            lens: Err(Failure::Unknown),
        }
    }

    /// Its commands, on the keys `list0`, `list1` and so on.
    #[must_use]
    pub fn commands(&self) -> Vec<String> {
        let lines = self.appends.iter().map(|list| format!("RPUSH list{list} {}", self.called));
        lines.chain(self.reads.iter().map(|list| format!("LLEN list{list}"))).collect()
    }

    /// The same as one EVAL, whose script has no spaces. It declares only its first key, and writes a random
    /// number after each command.
    #[must_use]
    pub fn script(&self) -> String {
        let call = |line: &String| format!("call('{}')", line.replace(' ', "','"));
        let calls = self.commands().iter().map(call).collect::<Vec<_>>().join(",");
        let first = self.appends.first().unwrap_or_else(|| &self.reads[0]);
        let luck = "redis.call('set','{'..KEYS[1]..'}luck',math.random(1e9))";
        let call = format!("function(...)return({{redis.call(...),{luck}}})[1]end");
        format!("EVAL return(function(call)return{{{calls}}}end)({call}) 1 list{first}")
    }
}

/// Checks a history of `ticks` ticks by the final lists.
///
/// # Panics
/// If the history is wrong.
pub fn check(all: &[Transaction], lists: &[Vec<usize>], ticks: usize) {
    // The graph has a node for each tick, and behind those one for each transaction.
    let mut edges: Vec<(usize, usize)> = (1..ticks).map(|tick| (tick - 1, tick)).collect();
    let mut places = HashMap::new();
    for (list, numbers) in lists.iter().enumerate() {
        edges.extend(numbers.windows(2).map(|two| (ticks + two[0], ticks + two[1])));
        for (place, number) in numbers.iter().enumerate() {
            assert!(places.insert((list, *number), place + 1).is_none(), "{number} ran twice");
        }
    }
    for one in all {
        let found: Vec<usize> = one
            .appends
            .iter()
            .filter_map(|list| places.get(&(*list, one.called)).copied())
            .collect();
        let (node, count) = (ticks + one.called, one.appends.len());
        edges.push((one.called, node));
        match &one.lens {
            Err(Failure::Refused) => assert!(found.is_empty(), "refused, but it ran: {one:?}"),
            Err(Failure::Unknown) => {
                assert!([0, count].contains(&found.len()), "half of {one:?}");
                edges.extend(one.settled.map(|tick| (node, tick)));
            }
            Ok(lens) => {
                assert_eq!(found, lens[..count], "lost or moved: {one:?}");
                edges.push((node, one.returned));
                for (list, len) in one.reads.iter().zip(&lens[count..]) {
                    let (seen, later) = lists[*list].split_at(*len);
                    edges.extend(seen.last().map(|writer| (ticks + writer, node)));
                    edges.extend(later.first().map(|writer| (node, ticks + writer)));
                }
            }
        }
    }
    assert!(!has_cycle(2 * ticks, &edges), "no serial order explains the transactions");
}

/// Removes nodes without incoming edges, until none is left or the rest has a cycle.
fn has_cycle(nodes: usize, edges: &[(usize, usize)]) -> bool {
    let (mut next, mut incoming) = (vec![Vec::new(); nodes], vec![0; nodes]);
    for (from, to) in edges {
        next[*from].push(*to);
        incoming[*to] += 1;
    }
    let mut free: Vec<usize> = (0..nodes).filter(|node| incoming[*node] == 0).collect();
    while let Some(node) = free.pop() {
        for to in &next[node] {
            incoming[*to] -= 1;
            if incoming[*to] == 0 {
                free.push(*to);
            }
        }
    }
    incoming.iter().any(|count| *count > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "no serial order")]
    fn write_skew_is_a_cycle() {
        let one = |nth| Transaction {
            called: nth,
            returned: nth + 2,
            settled: None,
            appends: vec![nth],
            reads: vec![1 - nth],
            lens: Ok(vec![1, 0]),
        };
        check(&[one(0), one(1)], &[vec![0], vec![1]], 4);
    }

    #[test]
    #[should_panic(expected = "no serial order")]
    fn an_unknown_outcome_excuses_no_late_write() {
        let one = |called, lens| Transaction {
            called,
            returned: called + 1,
            settled: Some(called + 1),
            appends: vec![0],
            reads: Vec::new(),
            lens,
        };
        check(&[one(0, Err(Failure::Unknown)), one(2, Ok(vec![1]))], &[vec![2, 0]], 4);
    }
}
