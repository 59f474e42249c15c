//! Checks that library functions count as work, depending on the bytes and elements they touch, and
//! that the count is the same in every run, build and interpreter.

use super::tests::show;
use super::{Caller, Interrupt, Limits, Sha, Vm};
use crate::{CommandError, Reply};

/// Kills a script after a number of instructions, and records how many it has run.
struct Counting {
    instructions: u64,
    instructions_max: u64,
}

impl Caller for Counting {
    fn call(&mut self, args: &[&[u8]]) -> Reply {
        Reply::Array(args.iter().map(|arg| Reply::bulk(arg)).collect())
    }
    fn log(&mut self, _: i64, _: &[u8]) {}
    fn seed(&self) -> u64 {
        7
    }
    fn interrupt(&mut self, instructions: u64) -> Interrupt {
        self.instructions = instructions;
        if instructions > self.instructions_max {
            return Interrupt::Kill(CommandError::known("ERR enough"));
        }
        Interrupt::Continue
    }
}

/// An interpreter that calls the interrupt after every instruction.
fn exact() -> Vm {
    Vm::new(Limits { instructions_per_interrupt: 1, ..Limits::default() })
}

/// The work of a script, and its reply.
fn run(vm: &Vm, body: &str, instructions_max: u64) -> (u64, String) {
    let mut caller = Counting { instructions: 0, instructions_max };
    let reply = vm.run(&Sha::of(body.as_bytes()), body.as_bytes(), &[], &[], &mut caller);
    let reply = reply.map_or_else(|error| format!("-{error}"), |reply| show(&reply));
    (caller.instructions, reply)
}

const SETUP: &str = "local s, u = ('x'):rep(100000), ('y'):rep(100000)
    local t, codes = {}, {} for i = 1, 7000 do t[i], codes[i] = i, 65 end ";

/// Calls that each touch 7,000 elements or 100,000 bytes.
const LONG_CALLS: &[&str] = &[
    "s:upper()",
    "s:lower()",
    "s:reverse()",
    "s:rep(2)",
    "s:sub(2)",
    "s:byte(1, 7000)",
    "string.char(unpack(codes))",
    "s:find('y', 1, true)",
    "s:find('xxxxxxxxxy', 1, true)",
    "s:find('^x-y')",
    "s:find('^%bxy')",
    "s:match('^x*y')",
    "s:gsub('x', 'y')",
    "s:gmatch('x*')()",
    "('%s%s'):format(s, u)",
    "('%q'):format(s)",
    "(function() return s .. u end)()",
    "(function() return s .. 'a' < s .. 'b' end)()",
    "(function() return (('1'):rep(100000)) + 1 end)()",
    "tonumber(('1'):rep(100000))",
    "tonumber(('1'):rep(100000), 16)",
    "unpack(t)",
    "select('#', unpack(t))",
    "next({unpack(t)})",
    "loadstring('return ' .. ('1,'):rep(2000) .. '1')",
    "table.concat(t)",
    "table.foreach(t, function() end)",
    "table.foreachi(t, function() end)",
    "table.insert(t, 1, 0)",
    "table.maxn(t)",
    "table.remove(t, 1)",
    "table.sort(t)",
    "bit.bxor(unpack(t))",
    "cjson.decode('[' .. ('1,'):rep(7000) .. '1]')",
    "cjson.decode('\"' .. s .. '\"')",
    "cjson.encode(s)",
    "cjson.encode(t)",
    "cmsgpack.pack(s)",
    "cmsgpack.pack(t)",
    "cmsgpack.unpack(('\\1'):rep(7000))",
    "struct.pack('s', s)",
    "struct.pack(('b'):rep(7000), unpack(codes))",
    "struct.size(('b'):rep(7000))",
    "struct.unpack('s', s .. '\\0')",
    "redis.call('echo', s)",
    "redis.call(unpack(t))",
    "redis.error_reply(s)",
    "redis.log(3, s)",
    "redis.sha1hex(s)",
];

#[test]
fn long_calls_count_by_what_they_touch() {
    let vm = exact();
    let (setup, _) = run(&vm, SETUP, u64::MAX);
    let calls = LONG_CALLS.iter().map(|call| format!("local _ = {call} return 1"));
    let returns = ["return s", "return t"].map(str::to_owned);
    let mut wrong = Vec::new();
    for body in calls.chain(returns) {
        let (work, reply) = run(&vm, &format!("{SETUP} {body}"), u64::MAX);
        if reply.starts_with('-') || work - setup < 3_000 {
            wrong.push((body, work - setup, reply));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Scripts that would run for seconds or forever, mostly inside one call.
const ENDLESS: &[&str] = &[
    "while true do local s = string.rep('x', 1e6) end",
    "return ('x'):rep(1e8):reverse()",
    "table.insert({}, 2147483648, 1)",
    "return ('x'):rep(1e5):find('x*x*x*y')",
    "return ('x'):rep(1e5):gsub('.-y', '')",
    "return ('x'):rep(1e6):find(('x'):rep(5e5) .. 'y', 1, true)",
    "local t = {} for i = 0, 30 do t[2 ^ i] = 1 end for i = 1, 2e5 do t[i + 0.5] = 1 end \
     while true do local n = #t end",
    "local t = {} for i = 1, 1e5 do t[i] = 1 end for i = 1, 1e5 do t[i] = nil end \
     while true do next(t) end",
    "while true do pcall(string.rep, 'x', 1e6) end",
    "while true do pcall(cjson.decode, ('['):rep(900)) end",
    "while true do loadstring('return 1') end",
    "while true do coroutine.wrap(function() for i = 1, 900 do end end)() end",
    "local co = coroutine.create(function() while true do end end) \
     while true do coroutine.resume(co) end",
];

#[test]
fn whatever_takes_long_ends_at_the_limit() {
    const MAX: u64 = 1_000_000;
    let vm = Vm::new(Limits::default());
    for body in ENDLESS {
        let (work, reply) = run(&vm, body, MAX);
        assert!(reply.starts_with("-ERR enough"), "{body}: {reply}");
        // A single charge is never greater than the cost of a few megabytes.
        assert!(work < 8 * MAX, "{body}: {work}");
    }
}

#[test]
fn the_same_script_does_the_same_work_wherever_it_runs() {
    /// Everything that an address could affect: order and growth of tables, texts, the collector.
    const BODY: &str = "local t, s = {}, '' for i = 1, 300 do t[{}] = i t[function() end] = i
        if i % 3 == 0 then t[next(t)] = nil end end
        for _, v in pairs(t) do s = s .. v .. ' ' end
        local weak = setmetatable({}, {__mode = 'kv'}) for i = 1, 100 do weak[i] = {} end
        collectgarbage() return {s, #weak, tostring(t), tostring(type), tostring(string.find)}";
    let fresh = run(&exact(), BODY, u64::MAX);
    let used = exact();
    run(&used, "local t = {} for i = 1, 1000 do t[{}] = tostring(string.find) .. i end", u64::MAX);
    run(&used, "error(tostring(cjson.encode))", u64::MAX);
    assert_eq!(run(&used, BODY, u64::MAX), fresh);
    assert_eq!(run(&used, BODY, u64::MAX), fresh);
    // The numbers must be the same in every build and on every machine. Otherwise members of a
    // cluster could end the same script at different points.
    for (body, work) in FROZEN {
        assert_eq!(run(&used, body, u64::MAX).0, *work, "{body}");
    }
}

const FROZEN: &[(&str, u64)] = &[("return 1", 14)];

/// Scripts with the work and the bytes that every release charges for them.
const FROZEN_LIBRARIES: &[(&str, u64, usize)] = &[
    (
        "return cjson.encode(cjson.decode('{\"c\":[1,2.5,1e15],\"a\":{\"x\":null},\"b\":\"\\\\\\\\n/\",\"d\":true,\"e\":[]}'))",
        808,
        1_831,
    ),
    (
        "return cjson.encode({cmsgpack.unpack(cmsgpack.pack({z = 1, y = {1, 2, 3}, [7] = -0.5}, 'text'))})",
        1_182,
        1_720,
    ),
    ("return cjson.new().encode({[1] = 1, [4] = 4})", 1_018, 6_815),
    ("return {struct.unpack('>I2sd', struct.pack('>I2sd', '7', 12, 3))}", 300, 865),
    ("return bit.tohex(bit.bxor(bit.lshift(1, '4'), 3, math.random(9)))", 292, 632),
    (
        "return {select(2, pcall(bit.band, {})), select(2, pcall(redis.setresp, 9)), redis.sha1hex(1)}",
        372,
        1_331,
    ),
    (
        "return ('%d %s'):format(tonumber('-12.5'), 1e13) .. ('a1b22'):gsub('%d+', '#'):upper()",
        304,
        798,
    ),
];

#[test]
fn libraries_are_charged_as_on_members_of_older_releases() {
    let vm = of_a_member();
    for (body, work, bytes) in FROZEN_LIBRARIES {
        assert_eq!((run(&vm, body, u64::MAX).0, vm.allocated_bytes()), (*work, *bytes), "{body}");
    }
}

#[test]
fn functions_have_the_numbers_and_the_depth_of_older_releases() {
    const NUMBERS: &str = "local n = 0
        for _, name in ipairs{'bit', 'cjson', 'cmsgpack', 'math', 'redis', 'string', 'struct'} do
            for _, f in pairs(_G[name]) do n = n * 31 % 1e9 + tonumber(tostring(f):match('0x%x+') or '0') end
        end return n";
    let vm = of_a_member();
    assert_eq!(run(&vm, NUMBERS, u64::MAX).1, ":45832790");
    for (call, depth) in
        [("bit.bnot(1)", ":196"), ("cmsgpack.pack(1)", ":195"), ("cjson.decode('[1]')", ":196")]
    {
        let body = format!(
            "local n = 0 local function f() {call} n = n + 1 pcall(f) end pcall(f) return n"
        );
        assert_eq!(run(&vm, &body, u64::MAX).1, depth, "{call}");
    }
}

#[test]
fn a_script_does_not_see_what_the_last_one_did_to_its_arguments() {
    const LOOK: &str = "return {KEYS.a or 0, ARGV[1] or 0, tostring({}), tostring(ARGV), #KEYS}";
    let vm = of_a_member();
    let fresh = run(&vm, LOOK, u64::MAX);
    run(&vm, "KEYS.a, KEYS[1] = 1, 1 tostring(setmetatable(ARGV, {__index = {5}}))", u64::MAX);
    assert_eq!(run(&vm, LOOK, u64::MAX), fresh);
}

#[test]
fn calls_nest_equally_deep_whatever_ran_before() {
    const DEPTH: &str = "local n = 0 local function f() n = n + 1 f() end pcall(f) ";
    let (body, used) = (format!("{DEPTH} return n"), exact());
    let fresh = run(&used, &body, u64::MAX);
    assert_eq!(run(&used, &body, u64::MAX), fresh);
    // An overflow that is caught in the last frame leaves the stack enlarged.
    for short in 0..4 {
        let catch = format!(
            "{DEPTH} local function g(left) if left > 0 then g(left - 1) else pcall(f) end end
             g(n - {short})"
        );
        run(&used, &catch, u64::MAX);
        assert_eq!(run(&used, &body, u64::MAX), fresh, "{short}");
    }
}

#[test]
fn a_finalizer_does_not_overflow_the_stack_of_a_script() {
    const BODY: &str = "local made = 0 local function f()
        if not pcall(f) and made == 0 then for i = 1, 1e5 do made = made + #{i} end end end
        pcall(f) return made";
    let vm = exact();
    vm.leave_finalizer();
    assert!(run(&vm, BODY, u64::MAX).1.ends_with("100000"));
}

/// An interpreter as members of a cluster have it, with a small limit.
fn of_a_member() -> Vm {
    Vm::new(Limits { memory_bytes_max: 8 << 20, counts_allocations: true, ..exact().limits() })
}

/// Expressions that take memory, each in another way.
const GREEDY: &[&str] = &[
    "true",
    "s .. i",
    "s:rep(2 ^ 20)",
    "(t[i - 1] or s) .. (t[i - 1] or s)",
    "{}",
    "{unpack(codes)}",
    "rawset(t, -i, i)",
    "function() return i end",
    "s:gmatch('x')",
    "coroutine.create(deep)",
    "suspended(deep, 500)",
    "suspended(function() error(unpack(codes)) end)",
    "suspended(function() wide(unpack(codes)) end)",
    "loadstring('return function() return function() end end')",
    "cjson.decode('[[],{\"a\":1},[]]')",
    "cjson.encode({s, i})",
    "cjson.new()",
    "cmsgpack.unpack('\\146\\144\\144')",
    "redis.call('echo', s, i)",
    "{pcall(struct.pack, 'i', {})}",
];

#[test]
fn memory_runs_out_at_the_same_point_whatever_ran_before() {
    let used = of_a_member();
    for greedy in GREEDY {
        let body = format!(
            "local s, t, codes = ('x'):rep(1000), {{}}, {{}} for i = 1, 2000 do codes[i] = i end
             local function deep(n) if n > 0 then deep(n - 1) end coroutine.yield() end
             local function wide(...) wide(1, select(1, ...)) end
             local function suspended(f, n)
                 local co = coroutine.create(f) coroutine.resume(co, n) return co end
             pcall(function() for i = 1, 1e9 do t[i] = {greedy} end end) return #t"
        );
        let ending = |vm: &Vm| (run(vm, &body, 200_000_000), vm.allocated_bytes());
        let fresh = of_a_member();
        let expected = ending(&fresh);
        used.leave_finalizer();
        run(&used, "return #('y'):rep(6e5) + #('x'):rep(1000)", u64::MAX);
        assert_eq!(ending(&used), expected, "{greedy}");
        let ((_, reply), _) = expected;
        assert!(reply.starts_with("-ERR not enough memory"), "{greedy}: {reply}");
        let heap = fresh.heap_bytes();
        assert!(heap < 3 * fresh.limits().memory_bytes_max, "{greedy}: {heap}");
    }
}

#[test]
fn each_run_may_allocate_up_to_the_limit() {
    let vm = of_a_member();
    for _ in 0..3 {
        assert_eq!(run(&vm, "return #('x'):rep(8e6)", u64::MAX).1, ":8000000");
    }
}
