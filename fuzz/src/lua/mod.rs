//! The Lua bridge: every script must end, whatever it does, and leave the interpreter unchanged for
//! the next one.

mod grammar;

use holdfast_engine::script::{Caller, Interrupt, Limits, Sha, Vm};
use holdfast_engine::{CommandError, Reply};

/// Instructions after which a script is killed.
const INSTRUCTIONS_MAX: u64 = 50_000;
/// Instructions between two checks whether the script may continue.
const INSTRUCTIONS_PER_INTERRUPT: u32 = 1000;
/// What a run of a cluster's member may allocate. Some scripts reach this limit.
const MEMORY_COUNTED: usize = 256 << 10;
/// So few bytes that most scripts reach the limit.
const MEMORY_SCARCE: usize = 2 << 20;

/// A caller that returns every kind of reply, and counts calls and instructions.
#[derive(Default)]
struct Counting {
    calls: usize,
    instructions: u64,
}

impl Caller for Counting {
    fn call(&mut self, args: &[&[u8]]) -> Reply {
        assert!(!args.is_empty(), "never without a name");
        self.calls += 1;
        match args.len() + args[0].len() {
            2 => Reply::Ok,
            3 => Reply::Nil,
            4 => Reply::bulk(args[0]),
            5 => Reply::Array(args.iter().map(|arg| Reply::bulk(arg)).collect()),
            6 => Reply::Map(vec![(Reply::bulk(args[0]), Reply::Double(0.5))]),
            7 => Reply::Bool(true),
            8 => Reply::Integer(i64::MIN),
            _ => Reply::error(CommandError::SYNTAX),
        }
    }

    fn log(&mut self, level: i64, _text: &[u8]) {
        assert!((0..=3).contains(&level));
    }

    fn seed(&self) -> u64 {
        7
    }

    fn interrupt(&mut self, instructions: u64) -> Interrupt {
        assert!(instructions >= self.instructions, "instructions only grow");
        self.instructions = instructions;
        if instructions > INSTRUCTIONS_MAX {
            return Interrupt::Kill(CommandError::known("ERR killed"));
        }
        Interrupt::Continue
    }
}

/// The first byte chooses whether the rest is a script or input for the grammar. It also chooses
/// whether the script runs with little memory, or in two interpreters that must give the same
/// result.
pub fn run(data: &[u8]) {
    fn vm(memory_bytes_max: usize, counts_allocations: bool) -> Vm {
        let instructions_per_interrupt = INSTRUCTIONS_PER_INTERRUPT;
        Vm::new(Limits {
            memory_bytes_max,
            counts_allocations,
            instructions_per_interrupt,
            compiled_scripts_max: 100,
            ..Limits::default()
        })
    }
    thread_local! {
        static VMS: [Vm; 3] =
            [vm(MEMORY_SCARCE, false), vm(MEMORY_COUNTED, true), vm(MEMORY_COUNTED, true)];
    }
    let [choice, rest @ ..] = data else { return };
    let body = if choice % 8 == 0 { rest.to_vec() } else { grammar::script(rest) };
    VMS.with(|[scarce, first, second]| {
        if choice & 0x30 == 0 {
            evaluate(scarce, &body);
            return unharmed(scarce);
        }
        let expected = evaluate(first, &body);
        // Another script runs first here, to leave garbage and numbered objects behind.
        evaluate(second, b"local t = {} for i = 1, 900 do t[{}] = tostring(t) .. i end");
        assert_eq!(evaluate(second, &body), expected, "{}", body.escape_ascii());
        unharmed(second);
    });
}

/// Runs a script. Returns its reply, the number of its calls, its work in instructions, and the
/// bytes that it allocated.
fn evaluate(vm: &Vm, body: &[u8]) -> (String, usize, u64, usize) {
    let mut caller = Counting::default();
    let reply = vm.run(&Sha::of(body), body, &[b"k"], &[b"v", b"1"], &mut caller);
    let has_run = vm.compile(&Sha::of(body), body).is_ok();
    let allocated = if has_run { vm.allocated_bytes() } else { 0 };
    (format!("{reply:?}"), caller.calls, caller.instructions, allocated)
}

/// Asserts that nothing a script did affects the next one.
fn unharmed(vm: &Vm) {
    const PROBE: &[u8] = b"local n = 0; for k in pairs(_G) do n = n + 1 end
        return {n, #KEYS, math.abs(-2), string.rep('x', 3), cjson.encode({1}), math.random(1000)}";
    let probe = |vm: &Vm| vm.run(&Sha::of(PROBE), PROBE, &[], &[], &mut Counting::default());
    thread_local! {
        static EXPECTED: std::cell::RefCell<Option<Reply>> = const { std::cell::RefCell::new(None) };
    }
    EXPECTED.with_borrow_mut(|expected| {
        let fresh = || probe(&Vm::new(Limits::default())).expect("a fresh one works");
        let expected = expected.get_or_insert_with(fresh);
        assert_eq!(probe(vm).as_ref(), Ok(&*expected), "the next script finds all as it was");
    });
}
