//! The path of a command through a node, without sockets: single parsed commands, and batches of 64
//! as one read delivers them. A batch is parsed, prefetched, executed and encoded.
//!
//! The batch figures are the cost of a command for a worker thread without the system calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use holdfast_benches::{Jumps, Local, VALUE, key, request};

/// The server's own allocator, so that the figures match the server's.
#[global_allocator]
static ALLOCATOR: holdfast_alloc::CountingAlloc = holdfast_alloc::CountingAlloc;

/// Number of commands in a batch.
const BATCH: u64 = 64;
/// Number of different batches, sent in turn so that the keys are not in the nearest cache.
const BATCHES: usize = 256;

fn single(c: &mut Criterion) {
    let mut group = c.benchmark_group("dispatch");
    let mut local = Local::default();
    let keys: Vec<_> = (0..10).map(key).collect();
    let mut mset: Vec<&[u8]> = vec![b"MSET"];
    mset.extend(keys.iter().flat_map(|key| [key.as_slice(), VALUE]));
    let shapes: [(&str, &[&[u8]]); 8] = [
        ("ping", &[b"PING"]),
        ("set", &[b"SET", &keys[0], VALUE]),
        ("get", &[b"GET", &keys[0]]),
        ("incr", &[b"INCR", b"counter"]),
        ("hset", &[b"HSET", b"hash", b"field", VALUE]),
        ("zadd", &[b"ZADD", b"sorted", b"1700000000", b"member"]),
        ("mset_10", &mset),
        ("unknown", &[b"NOSUCH", b"x"]),
    ];
    for (name, args) in shapes {
        group.bench_function(name, |b| b.iter(|| local.dispatch(args)));
    }
    group.bench_function("multi_set_incr_exec", |b| {
        b.iter(|| {
            local.dispatch(&[b"MULTI"]);
            local.dispatch(&[b"SET", &keys[0], VALUE]);
            local.dispatch(&[b"INCR", b"counter"]);
            local.dispatch(&[b"EXEC"])
        });
    });
    group.finish();
}

/// Creates batches of one command, with pseudo-random keys among `count`.
fn batches(name: &[u8], value: Option<&[u8]>, count: u64) -> Vec<Vec<u8>> {
    let mut keys = Jumps::below(count).map(key);
    let mut batch = || {
        let commands = (0..BATCH).map(|_| {
            let key = keys.next().unwrap_or_default();
            let mut args = vec![name, &key];
            if name.eq_ignore_ascii_case(b"mset") {
                args.extend([VALUE]);
                args.extend([&b"key:000000000001"[..], VALUE].repeat(9));
            }
            if name.eq_ignore_ascii_case(b"hset") {
                args.push(b"field");
            }
            if name.eq_ignore_ascii_case(b"zadd") {
                args.push(b"1");
            }
            args.extend(value);
            request(&args)
        });
        commands.collect::<Vec<_>>().concat()
    };
    (0..BATCHES).map(|_| batch()).collect()
}

fn batch(c: &mut Criterion) {
    for (size, count) in [("1k", 1_000), ("1M", 1_000_000)] {
        let mut group = c.benchmark_group(format!("batch_64/{size}"));
        group.throughput(Throughput::Elements(BATCH));
        let mut local = Local::default();
        for n in 0..count {
            local.dispatch(&[b"SET", &key(n), VALUE]);
        }
        for (name, value) in
            [("ping", None), ("get", None), ("set", Some(VALUE)), ("mset", None), ("del_set", None)]
        {
            let reads = match name {
                "ping" => vec![request(&[b"PING"]).repeat(BATCH as usize)],
                "del_set" => {
                    let mut reads = batches(b"DEL", None, count);
                    reads.extend(batches(b"SET", Some(VALUE), count));
                    reads
                }
                name => batches(name.as_bytes(), value, count),
            };
            let mut reads = reads.iter().cycle();
            group.bench_function(name, |b| {
                b.iter(|| local.read(reads.next().map_or(b"", Vec::as_slice)));
            });
        }
        let reads = batches(b"INCR", None, count.min(1_000));
        local.dispatch(&[b"FLUSHALL"]);
        let mut reads = reads.iter().cycle();
        group.bench_function("incr", |b| {
            b.iter(|| local.read(reads.next().map_or(b"", Vec::as_slice)));
        });
        // Small collections, which are one step further from the table than strings.
        for name in ["sadd", "hset", "zadd"] {
            local.dispatch(&[b"FLUSHALL"]);
            let reads = batches(name.as_bytes(), Some(VALUE), count);
            let mut reads = reads.iter().cycle();
            group.bench_function(name, |b| {
                b.iter(|| local.read(reads.next().map_or(b"", Vec::as_slice)));
            });
        }
        group.finish();
    }
}

/// Pipelines on one key: a string, and collections of a million elements that exist already.
fn one_key(c: &mut Criterion) {
    const ELEMENTS: u64 = 1_000_000;
    let mut group = c.benchmark_group("one_key_64");
    group.throughput(Throughput::Elements(BATCH));
    for name in ["set", "hset", "sadd", "zadd"] {
        let command = |n: u64| match name {
            "set" => request(&[b"SET", b"key", VALUE]),
            "hset" => request(&[b"HSET", b"key", &key(n), VALUE]),
            "sadd" => request(&[b"SADD", b"key", &key(n)]),
            _ => request(&[b"ZADD", b"key", b"1", &key(n)]),
        };
        let mut local = Local::default();
        (0..ELEMENTS).for_each(|n| _ = local.read(&command(n)));
        let requests: Vec<_> =
            Jumps::below(ELEMENTS).map(command).take(ELEMENTS as usize).collect();
        let reads: Vec<_> = requests.chunks(BATCH as usize).map(<[_]>::concat).collect();
        let mut reads = reads.iter().cycle();
        group.bench_function(name, |b| {
            b.iter(|| local.read(reads.next().map_or(b"", Vec::as_slice)));
        });
    }
    group.finish();
}

/// How long a command waits for its key while another thread runs pipelines of slow commands on it.
fn busy_key(c: &mut Criterion) {
    let mut local = Local::default();
    let members: Vec<_> = (0..200).map(key).collect();
    let mut add: Vec<&[u8]> = vec![b"SADD", b"key"];
    add.extend(members.iter().map(Vec::as_slice));
    let pipeline = request(&add).repeat(BATCH as usize);
    c.bench_function("busy_key/scard", |b| {
        let (node, stop) = (Arc::clone(&local.node), AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut other = Local::on(node);
                while !stop.load(Relaxed) {
                    other.read(&pipeline);
                }
            });
            let mut time_one = |_| {
                // Lets the other thread take the key again.
                std::thread::sleep(Duration::from_micros(200));
                let began = Instant::now();
                local.dispatch(&[b"SCARD", b"key"]);
                began.elapsed()
            };
            b.iter_custom(|runs| (0..runs).map(&mut time_one).sum());
            stop.store(true, Relaxed);
        });
    });
}

/// Fills an empty node, whose tables grow on the way.
fn fill(c: &mut Criterion) {
    const KEYS: u64 = 1 << 19;
    let requests: Vec<_> = (0..KEYS).map(|n| request(&[b"SET", &key(n), VALUE])).collect();
    let reads: Vec<_> = requests.chunks(BATCH as usize).map(<[_]>::concat).collect();
    let mut group = c.benchmark_group("fill");
    group.throughput(Throughput::Elements(KEYS)).sample_size(10);
    group.bench_function("set", |b| {
        let set_all = |local: &mut Local| reads.iter().for_each(|read| _ = local.read(read));
        b.iter_batched_ref(Local::default, set_all, BatchSize::PerIteration);
    });
    group.finish();
}

criterion_group!(benches, single, batch, one_key, busy_key, fill);
criterion_main!(benches);
