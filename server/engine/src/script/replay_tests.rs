//! Checks that a call cannot tell a library that stays loaded from one whose code has just run.

use std::sync::Arc;

use super::library::Metadata;
use super::tests::show;
use super::{Caller, Interrupt, Limits, Sha, Vm};
use crate::keyspace::Library;
use crate::{CommandError, Reply};

struct Counting {
    work: u64,
    work_max: u64,
    interrupts: u64,
}

impl Counting {
    fn up_to(work_max: u64) -> Self {
        Self { work: 0, work_max, interrupts: 0 }
    }
}

impl Caller for Counting {
    fn call(&mut self, _: &[&[u8]]) -> Reply {
        Reply::Ok
    }
    fn log(&mut self, _: i64, _: &[u8]) {}
    fn seed(&self) -> u64 {
        7
    }
    fn interrupt(&mut self, work: u64) -> Interrupt {
        self.work = work;
        self.interrupts += 1;
        if work > self.work_max {
            return Interrupt::Kill(CommandError::known("ERR enough"));
        }
        Interrupt::Continue
    }
}

const GARBAGE: &[u8] = b"for n = 1, 9000 do local t = {'x' .. n} end";

const STATE: &str =
    "local number, list, record = 1, {1, 2, 3}, {a = {'x' .. 1}, b = 2, [{}] = true}
    local function read() return number end
    local function bump() number = number + 1 end
    local words = ('a b c'):gmatch('%a')
    local function recurse(n) return n == 0 and 0 or 1 + recurse(n - 1) end
    for n = 1, 300 do redis.register_function('filler' .. n, function() return n end) end
    recurse(50)";

/// Bodies of functions, most of which change that state. Each has the reply, the work and the allocated bytes
/// that it has if the library's code runs before each call.
const FROZEN: &[(&str, &str, u64, usize)] = &[
    (
        "return {read(), list, record.a, record.b, list.x, tostring({})}",
        "[:1 [:1 :2 :3] [\"x1\"] :2]",
        75_605,
        185_255,
    ),
    ("return recurse(200)", ":200", 76_984, 195_137),
    ("bump() return read()", ":2", 75_393, 184_737),
    ("list[2] = list[2] + 1 return list", "[:1 :3 :3]", 75_412, 184_697),
    ("table.insert(list, 4) return list", "[:1 :2 :3 :4]", 75_435, 184_713),
    (
        "table.sort(list, function(a, b) return a > b end) return list",
        "[:3 :2 :1]",
        75_455,
        184_761,
    ),
    (
        "record.b = nil for n = 1, 9 do rawset(record, 'k' .. n, n) end return (next(record))",
        "\"a\"",
        76_179,
        186_260,
    ),
    (
        "local old = record.a[1] record.a = nil for n = 1, 20000 do list[1] = {n} end return old",
        "\"x1\"",
        435_391,
        1_784_737,
    ),
    (
        "local old = list.x setmetatable(list, {__index = {x = 1}}) return old",
        "nil",
        75_417,
        184_905,
    ),
    (
        "return {tostring(read), tostring(list)}",
        "[\"function: 0x100002\" \"table: 0x100003\"]",
        75_603,
        185_347,
    ),
    ("return words()", "\"a\"", 75_396, 184_730),
    ("number = {number, keys} keys[1] = 5 return number", "[:1 [:5]]", 75_430, 184_809),
    (
        "bump() error('after the change', 0)",
        "-ERR after the change script: f0, on @user_function:9.",
        75_385,
        184_697,
    ),
    (
        "coroutine.wrap(function() bump() coroutine.yield() end)() return number",
        ":2",
        75_501,
        186_609,
    ),
];

/// An interpreter as members of a cluster have it, which reports every instruction.
fn exact() -> Vm {
    Vm::new(Limits { instructions_per_interrupt: 1, counts_allocations: true, ..Limits::default() })
}

/// A library that runs `state`, and then registers `f0`.
fn library(vm: &Vm, state: &str, body: &str) -> Arc<Library> {
    let code =
        format!("#!lua name=l\n{state}\nredis.register_function('f0', function(keys) {body} end)");
    let metadata = Metadata::parse(code.as_bytes()).unwrap();
    let functions = vm.load(&metadata, &mut Counting::up_to(u64::MAX)).unwrap();
    Library::new(metadata.name, code.as_bytes(), functions)
}

fn call(vm: &Vm, library: &Arc<Library>, caller: &mut Counting) -> String {
    let reply = vm.call((library, library.functions.last().unwrap()), &[], &[], caller);
    reply.map_or_else(|error| format!("-{error}"), |reply| show(&reply))
}

#[test]
fn every_call_has_the_reply_and_the_charges_of_a_library_that_has_just_run() {
    let vm = exact();
    for (body, reply, work, bytes) in FROZEN {
        let library = library(&vm, STATE, body);
        for round in 0..4 {
            let mut caller = Counting::up_to(u64::MAX);
            assert_eq!(call(&vm, &library, &mut caller), *reply, "{body}");
            assert_eq!((caller.work, vm.allocated_bytes()), (*work, *bytes), "{body}");
            if round == 1 {
                vm.run(&Sha::of(GARBAGE), GARBAGE, &[], &[], &mut caller).unwrap();
            }
        }
    }
}

#[test]
fn keys_that_the_code_has_removed_return_to_the_same_places_after_a_collection() {
    let vm = Vm::new(Limits::default());
    let state = "local t = {}
        for n = 1, 16 do t['k' .. n] = n end
        for n = 1, 16, 3 do t['k' .. n] = nil end";
    let body = "t.k1 = 1 t.k4 = 1 t.k7 = 1 t.k10 = 1 t.k13 = 1 t.k16 = 1
        for n = 1, 9000 do local garbage = {'x' .. n} end
        return cjson.encode(t)";
    let library = library(&vm, state, body);
    let mut caller = Counting::up_to(u64::MAX);
    let first = call(&vm, &library, &mut caller);
    assert!(first.contains("k16"), "{first}");
    for _ in 0..2 {
        assert_eq!(call(&vm, &library, &mut caller), first);
        vm.run(&Sha::of(GARBAGE), GARBAGE, &[], &[], &mut caller).unwrap();
    }
}

#[test]
fn the_code_runs_once_even_if_calls_change_its_variables() {
    let vm = exact();
    let library = library(&vm, STATE, "bump() list[1] = words() return number");
    call(&vm, &library, &mut Counting::up_to(u64::MAX));
    let mut caller = Counting::up_to(u64::MAX);
    assert_eq!(call(&vm, &library, &mut caller), ":2");
    assert!(caller.work > 70_000 && caller.interrupts < 200, "{}", caller.interrupts);
}

#[test]
fn a_limit_ends_a_call_at_the_same_line_whether_the_library_is_loaded_or_not() {
    let (unloaded, loaded) = (exact(), exact());
    let library = library(&loaded, "local n = 1\nn = n + 1", "return n");
    for work_max in 0..500 {
        assert_eq!(call(&loaded, &library, &mut Counting::up_to(u64::MAX)), ":2");
        unloaded.forget_compiled();
        let [first, later] =
            [&unloaded, &loaded].map(|vm| call(vm, &library, &mut Counting::up_to(work_max)));
        assert_eq!(first, later, "{work_max}");
        assert_eq!(call(&unloaded, &library, &mut Counting::up_to(u64::MAX)), ":2", "{work_max}");
    }
}

#[test]
fn a_library_that_fails_to_load_does_not_disturb_a_loaded_one() {
    let vm = exact();
    let library = library(&vm, "", "return math.abs(-2)");
    let broken = Metadata::parse(b"#!lua name=broken\nreturn nil + 1").unwrap();
    for _ in 0..2 {
        assert_eq!(call(&vm, &library, &mut Counting::up_to(u64::MAX)), ":2");
        assert!(vm.load(&broken, &mut Counting::up_to(u64::MAX)).is_err());
    }
}

#[test]
fn a_library_that_needs_most_of_the_heap_still_serves_every_call() {
    let vm = Vm::new(Limits { memory_bytes_max: 8 << 20, ..Limits::default() });
    let state = "local t = {} for n = 1, 50 do t[n] = ('x'):rep(90000 + n) end";
    let library = library(&vm, state, "t[#t + 1] = 1 return #t");
    for _ in 0..4 {
        assert_eq!(call(&vm, &library, &mut Counting::up_to(u64::MAX)), ":51");
    }
}

#[test]
fn replaced_libraries_do_not_pile_up_in_the_heap() {
    let vm = Vm::new(Limits::default());
    for version in 0..40 {
        let state = format!("local text = ('x'):rep(2^20 + {version})");
        let library = library(&vm, &state, "return text:sub(1, 1)");
        assert_eq!(call(&vm, &library, &mut Counting::up_to(u64::MAX)), "\"x\"");
    }
    assert!(vm.heap_bytes() < 20 << 20, "{}", vm.heap_bytes());
}
