//! Append-only files of Redis, and the changes that a source sends: their commands run or are
//! refused, and the size of the reads decides nothing.

use std::io::Read;
use std::sync::{Arc, OnceLock};

use holdfast::node::Node;
use holdfast::persistence::redis_aof::{Damage, End, files_of, run_commands};
use holdfast::route::replay::Replay;
use holdfast_config::{Config, Request};
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::Date;
use holdfast_store::claim::Claims;

fn node() -> &'static Arc<Node> {
    static NODE: OnceLock<Arc<Node>> = OnceLock::new();
    NODE.get_or_init(|| {
        holdfast::commands::table::install();
        let dir = std::env::temp_dir();
        let args =
            ["fuzz", "--lua-instruction-limit", "10000", "--dir", dir.to_str().unwrap_or(".")];
        let Ok(Request::Serve(config)) = Config::from_args(args) else {
            panic!("the arguments are valid")
        };
        holdfast::lifecycle::node(*config, Claims::default())
    })
}

/// Reads at most this many bytes at a time.
struct Pieces<'a>(&'a [u8], usize);

impl Read for Pieces<'_> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        let len = self.1.min(out.len());
        self.0.read(&mut out[..len])
    }
}

/// Runs the commands on an empty server. Returns where they end, and whether that is an error.
fn replayed(input: &[u8], step: usize) -> (u64, Option<bool>) {
    let mut replay = Replay::new(node());
    replay.set_time(SourceTime::After(Date(1000)));
    for command in [&[&b"FLUSHALL"[..]][..], &[b"FUNCTION", b"FLUSH"]] {
        replay.run(node(), command).expect("it runs");
    }
    match run_commands(node(), &mut replay, Pieces(input, step), |_| {}) {
        Ok(End { offset, is_whole }) => (offset, Some(is_whole)),
        Err(Damage { offset, .. }) => (offset, None),
    }
}

/// The first byte chooses the length of the reads.
pub fn run(data: &[u8]) {
    let Some((step, input)) = data.split_first() else { return };
    // No limit stops a script that has written, so one with a loop may never end.
    let text = String::from_utf8_lossy(input);
    if text.contains("call") && ["while", "repeat", "for"].iter().any(|word| text.contains(word)) {
        return;
    }
    let whole = replayed(input, input.len().max(1));
    assert!(whole.0 <= input.len() as u64);
    assert_eq!(replayed(input, usize::from(*step) + 1), whole);
    if let Ok(names) = files_of(&text) {
        assert!(names.iter().all(|name| !name.contains('/')), "{names:?}");
    }
}
