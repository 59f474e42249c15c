//! FUNCTION and FCALL: libraries of functions, which are part of the data.
//!
//! A change of libraries locks every shard, so it is ordered with all other changes.

use std::sync::Arc;

use holdfast_engine::command::{Args, Flags, Group, Scope};
use holdfast_engine::dump::payload;
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::is;
use holdfast_engine::handler::{Command, Merge, Retold, Runner, ScriptError, ScriptName, Spread};
use holdfast_engine::host::ScriptKind;
use holdfast_engine::keyspace::{Libraries, Library, View};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::script::{Collision, add_library};
use holdfast_engine::value::glob::{Case, glob_matches};

use super::scripting::{FLAGS, KEYS, Mode, READ_KEYS, RO_FLAGS, Run, split};

/// `FUNCTION LOAD [REPLACE] function-code`: the library's name. O(code).
fn load(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let mut collision = Collision::Refused;
    for option in &args[2..args.len() - 1] {
        if !is(option, "REPLACE") {
            let option = String::from_utf8_lossy(option);
            return Err(CommandError::new(format!("ERR Unknown option given: {option}")));
        }
        collision = Collision::Replaces;
    }
    let mut libraries = (*view.libraries()).clone();
    let code = args[args.len() - 1];
    let name = add_library(
        (view.limits(), view.context().protocol),
        &mut libraries,
        code,
        collision,
        view.host(),
    )?;
    change(view, libraries, effects);
    Ok(Reply::bulk(name.as_bytes()))
}

fn change(view: &mut View<'_>, libraries: Libraries, effects: &mut Effects) {
    view.set_libraries(libraries);
    effects.changed(1);
}

/// `FUNCTION DELETE library-name`: OK. O(functions).
fn delete(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let mut libraries = (*view.libraries()).clone();
    if !libraries.remove(args[2]) {
        return Err(CommandError::known("ERR Library not found"));
    }
    change(view, libraries, effects);
    Ok(Reply::Ok)
}

fn bad_subcommand(name: &[u8]) -> CommandError {
    CommandError::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
        String::from_utf8_lossy(&name[..name.len().min(128)])
    ))
}

/// `FUNCTION FLUSH [ASYNC | SYNC]`: OK. Removes all libraries. O(functions).
fn flush(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    match args {
        [_, _] => {}
        [_, _, mode] if is(mode, "ASYNC") || is(mode, "SYNC") => {}
        [_, _, _] => {
            return Err(CommandError::known("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
        }
        _ => return Err(bad_subcommand(args[1])),
    }
    change(view, Libraries::default(), effects);
    Ok(Reply::Ok)
}

/// `FUNCTION DUMP`: all libraries in Redis's serialization. O(code).
fn dump(view: &View<'_>, _args: Args<'_>) -> CommandResult {
    Ok(Reply::Bulk(payload::dump_libraries(view.libraries().codes()).into()))
}

/// `FUNCTION RESTORE serialized-value [FLUSH | APPEND | REPLACE]`: OK. Adds all libraries of the
/// payload, or none of them. O(code).
fn restore(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (mut collision, mut libraries) = (Collision::Refused, (*view.libraries()).clone());
    match args {
        [_, _, _] => {}
        [_, _, _, policy] if is(policy, "APPEND") => {}
        [_, _, _, policy] if is(policy, "REPLACE") => collision = Collision::Replaces,
        [_, _, _, policy] if is(policy, "FLUSH") => libraries = Libraries::default(),
        [_, _, _, _] => {
            return Err(CommandError::known(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
        _ => return Err(bad_subcommand(args[1])),
    }
    let is_origin = view.host().is_origin();
    let downgraded = if is_origin { payload::downgrade(args[2]).unwrap_or(None) } else { None };
    let body = payload::unframe_any(downgraded.as_deref().unwrap_or(args[2]))
        .ok_or(CommandError::known("ERR DUMP payload version or checksum are wrong"))?;
    let mut restored = Libraries::default();
    for code in payload::restore_libraries(body)? {
        add_library(
            (view.limits(), view.context().protocol),
            &mut restored,
            &code,
            Collision::Refused,
            view.host(),
        )?;
    }
    for library in restored.iter() {
        if libraries.get(library.name.as_bytes()).is_some() {
            if collision == Collision::Refused {
                let name = &library.name;
                return Err(CommandError::new(format!("ERR Library {name} already exists")));
            }
            // Remove all replaced libraries first, so that their functions cannot collide with new
            // ones.
            libraries.remove(library.name.as_bytes());
        }
    }
    for library in restored.iter() {
        libraries.put(library)?;
    }
    if let Some(downgraded) = downgraded {
        view.replace_argument(2, downgraded);
    }
    change(view, libraries, effects);
    Ok(Reply::Ok)
}

/// `FUNCTION LIST [LIBRARYNAME library-name-pattern] [WITHCODE]`: a map for each library, sorted by
/// name. O(functions).
fn list(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let (mut pattern, mut with_code) = (None, false);
    let mut options = args[2..].iter();
    while let Some(option) = options.next() {
        if !with_code && is(option, "WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && is(option, "LIBRARYNAME") {
            let given = options
                .next()
                .ok_or(CommandError::known("ERR library name argument was not given"))?;
            pattern = Some(*given);
        } else {
            let option = String::from_utf8_lossy(option);
            return Err(CommandError::new(format!("ERR Unknown argument {option}")));
        }
    }
    let shown = |library: &&Arc<Library>| {
        pattern
            .as_ref()
            .is_none_or(|pattern| glob_matches(pattern, library.name.as_bytes(), Case::Insensitive))
    };
    let libraries = view.libraries();
    let shown = libraries.iter().filter(shown);
    Ok(Reply::Array(shown.map(|library| library_map(library, with_code)).collect()))
}

fn library_map(library: &Library, with_code: bool) -> Reply {
    let functions = library.functions.iter().map(|function| {
        let flags = function.flags.names().map(Reply::simple).collect();
        Reply::Map(vec![
            (Reply::bulk(b"name"), Reply::bulk(function.name.as_bytes())),
            (Reply::bulk(b"description"), Reply::bulk_or_nil(function.description.as_deref())),
            (Reply::bulk(b"flags"), Reply::Set(flags)),
        ])
    });
    let mut fields = vec![
        (Reply::bulk(b"library_name"), Reply::bulk(library.name.as_bytes())),
        (Reply::bulk(b"engine"), Reply::bulk(b"LUA")),
        (Reply::bulk(b"functions"), Reply::Array(functions.collect())),
    ];
    if with_code {
        fields.push((Reply::bulk(b"library_code"), Reply::bulk(&library.code)));
    }
    Reply::Map(fields)
}

/// `FUNCTION STATS`: the longest-running function, and the numbers of libraries and functions.
/// O(libraries).
fn stats(view: &View<'_>, _args: Args<'_>) -> CommandResult {
    let running = view.host().running_function().map_or(Reply::Nil, |running| {
        let command = running.command.iter().map(|arg| Reply::bulk(arg)).collect();
        let duration_ms = i64::try_from(running.duration_ms).unwrap_or(i64::MAX);
        Reply::Map(vec![
            (Reply::bulk(b"name"), Reply::bulk_or_nil(running.command.get(1).map(Vec::as_slice))),
            (Reply::bulk(b"command"), Reply::Array(command)),
            (Reply::bulk(b"duration_ms"), Reply::Integer(duration_ms)),
        ])
    });
    let (libraries, functions) = view.libraries().counts();
    let engine = Reply::Map(vec![
        (Reply::bulk(b"libraries_count"), Reply::count(libraries)),
        (Reply::bulk(b"functions_count"), Reply::count(functions)),
    ]);
    Ok(Reply::Map(vec![
        (Reply::bulk(b"running_script"), running),
        (Reply::bulk(b"engines"), Reply::Map(vec![(Reply::bulk(b"LUA"), engine)])),
    ]))
}

/// `FUNCTION KILL`: OK. Stops long-running functions that have not written.
fn kill(view: &View<'_>, _args: Args<'_>) -> CommandResult {
    view.host().kill_scripts(ScriptKind::Function).map(|()| Reply::Ok)
}

/// `FUNCTION HELP`
fn help(_view: &View<'_>, _args: Args<'_>) -> CommandResult {
    const LINES: &[&str] = &[
        "FUNCTION <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "LOAD [REPLACE] <FUNCTION CODE>",
        "    Create a new library with the given library name and code.",
        "DELETE <LIBRARY NAME>",
        "    Delete the given library.",
        "LIST [LIBRARYNAME PATTERN] [WITHCODE]",
        "    Return general information on all the libraries:",
        "    * Library name",
        "    * The engine used to run the Library",
        "    * Library description",
        "    * Functions list",
        "    * Library code (if WITHCODE is given)",
        "    It also possible to get only function that matches a pattern using LIBRARYNAME argument.",
        "STATS",
        "    Return information about the current function running:",
        "    * Function name",
        "    * Command used to run the function",
        "    * Duration in MS that the function is running",
        "    If no function is running, return nil",
        "    In addition, returns a list of available engines.",
        "KILL",
        "    Kill the current running function.",
        "FLUSH [ASYNC|SYNC]",
        "    Delete all the libraries.",
        "    When called without the optional mode argument, the behavior is determined by the",
        "    lazyfree-lazy-user-flush configuration directive. Valid modes are:",
        "    * ASYNC: Asynchronously flush the libraries.",
        "    * SYNC: Synchronously flush the libraries.",
        "DUMP",
        "    Return a serialized payload representing the current libraries, can be restored using FUNCTION RESTORE command",
        "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
        "    Restore the libraries represented by the given payload, it is possible to give a restore policy to",
        "    control how to handle existing libraries (default APPEND):",
        "    * FLUSH: delete all existing libraries.",
        "    * APPEND: appends the restored libraries to the existing libraries. On collision, abort.",
        "    * REPLACE: appends the restored libraries to the existing libraries, On collision, replace the old",
        "      libraries with the new libraries (notice that even on this option there is a chance of failure",
        "      in case of functions name collision with another library).",
        "HELP",
        "    Prints this help.",
    ];
    Ok(Reply::Array(LINES.iter().map(|line| Reply::simple(line)).collect()))
}

/// `FCALL function numkeys [key [key ...]] [arg [arg ...]]`: the function's result. O(function).
fn fcall(
    engine: &dyn Runner,
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
) -> Result<Reply, ScriptError> {
    call(engine, view, args, effects, Mode::Any)
}

fn fcall_ro(
    engine: &dyn Runner,
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
) -> Result<Reply, ScriptError> {
    call(engine, view, args, effects, Mode::ReadOnly)
}

fn call(
    engine: &dyn Runner,
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
    mode: Mode,
) -> Result<Reply, ScriptError> {
    if engine.is_across_groups() {
        // By a call, so that a node which takes the function over runs the same code.
        let dump: Args<'_> = &[b"FUNCTION", b"DUMP"];
        let row = engine.find(dump).expect("Invariant: this file has the row");
        if let Reply::Bulk(all) = engine.call_in_view(row, dump, view, effects)? {
            restore(view, &[b"FUNCTION", b"RESTORE", &all, b"FLUSH"], effects)?;
        }
    }
    let libraries = view.libraries();
    let (library, function) =
        libraries.function(args[1]).ok_or(CommandError::known("ERR Function not found"))?;
    let (keys, argv) = split(args, CommandError::known("ERR Bad number of keys provided"))?;
    let (flags, reach) = (Some(function.flags), &function.reach);
    let run = Run { args, flags, reach, kind: ScriptKind::Function };
    run.run(engine, view, effects, mode, |vm, caller| {
        vm.call((library, function), keys, argv, caller)
    })
}

const FUNCTION: &[Command] = &[
    Command::write("delete", 3, Group::Scripting, delete).spread(Spread::Everywhere(Merge::Join)).retold(Retold::Same)
        .of("function")
        .flags(Flags::NOSCRIPT)
        .scope(Scope::All)
        .doc("7.0.0", "O(1)", "library-name", "Deletes a library and its functions."),
    Command::read("dump", 2, Group::Scripting, dump)
        .without_key_flags()
        .of("function")
        .flags(Flags::NOSCRIPT)
        .scope(Scope::Free)
        .doc(
            "7.0.0",
            "O(N) where N is the number of functions",
            "",
            "Dumps all libraries into a serialized binary payload.",
        ),
    Command::write("flush", -2, Group::Scripting, flush).spread(Spread::Everywhere(Merge::Join)).retold(Retold::Same)
        .of("function")
        .flags(Flags::NOSCRIPT)
        .scope(Scope::All)
        .doc(
            "7.0.0",
            "O(N) where N is the number of functions deleted",
            "[ASYNC | SYNC]",
            "Deletes all libraries and functions.",
        ),
    Command::read("help", 2, Group::Scripting, help)
        .without_key_flags()
        .of("function")
        .flags(Flags::LOADING.with(Flags::STALE))
        .scope(Scope::Free)
        .doc("7.0.0", "O(1)", "", "Returns helpful text about the different subcommands."),
    Command::read("kill", 2, Group::Scripting, kill)
        .without_key_flags()
        .of("function")
        .flags(Flags::NOSCRIPT.with(Flags::ALLOW_BUSY))
        .scope(Scope::Free)
        .doc("7.0.0", "O(1)", "", "Terminates a function during execution.")
        .differs("stops all long-running functions, because several can run at once"),
    Command::read("list", -2, Group::Scripting, list)
        .without_key_flags()
        .of("function")
        .flags(Flags::NOSCRIPT)
        .scope(Scope::Free)
        .doc(
            "7.0.0",
            "O(N) where N is the number of functions",
            "[LIBRARYNAME library-name-pattern] [WITHCODE]",
            "Returns information about all libraries.",
        ),
    Command::write("load", -3, Group::Scripting, load).spread(Spread::Everywhere(Merge::Join)).retold(Retold::Same)
        .of("function")
        .flags(Flags::NOSCRIPT.with(Flags::DENYOOM))
        .scope(Scope::All)
        .doc(
            "7.0.0",
            "O(1) (considering compilation time is redundant)",
            "[REPLACE] function-code",
            "Creates a library.",
        )
        .differs("loading is limited by instructions, not by time, so that all nodes get the same result"),
    Command::write("restore", -3, Group::Scripting, restore).spread(Spread::Everywhere(Merge::Join)).retold(Retold::Same)
        .of("function")
        .flags(Flags::NOSCRIPT.with(Flags::DENYOOM))
        .scope(Scope::All)
        .doc(
            "7.0.0",
            "O(N) where N is the number of functions on the payload",
            "serialized-value [FLUSH | APPEND | REPLACE]",
            "Restores all libraries from a payload.",
        ),
    Command::read("stats", 2, Group::Scripting, stats)
        .without_key_flags()
        .of("function")
        .flags(Flags::NOSCRIPT.with(Flags::ALLOW_BUSY))
        .scope(Scope::Free)
        .doc("7.0.0", "O(1)", "", "Returns information about a function during execution.")
        .differs("reports the longest-running function, because several can run at once"),
];

const STATELESS: &str = "a call's changes to the library's variables are undone, so they do not keep values between calls";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::container("function", Group::Scripting, FUNCTION).doc(
        "7.0.0",
        "Depends on subcommand.",
        "",
        "A container for function commands.",
    ),
    Command::script("fcall", -3, fcall)
        .script_named(ScriptName::Function)
        .keys(KEYS)
        .flags(FLAGS)
        .doc(
            "7.0.0",
            "Depends on the function that is executed.",
            "function numkeys [key [key ...]] [arg [arg ...]]",
            "Invokes a function.",
        )
        .differs(STATELESS),
    Command::script("fcall_ro", -3, fcall_ro)
        .script_named(ScriptName::Function)
        .keys(READ_KEYS)
        .flags(RO_FLAGS)
        .doc(
            "7.0.0",
            "Depends on the function that is executed.",
            "function numkeys [key [key ...]] [arg [arg ...]]",
            "Invokes a read-only function.",
        )
        .differs(STATELESS),
];

#[cfg(test)]
mod tests {
    use crate::testing::{Bench, show};

    fn load(bench: &mut Bench, code: &str) -> String {
        show(&bench.run(&["FUNCTION", "LOAD", "REPLACE", code]))
    }

    #[test]
    fn what_a_call_leaves_behind_is_gone_at_the_next() {
        let mut bench = Bench::new();
        let code = "#!lua name=lib\nlocal n, logged = 0, {}\n\
                    redis.register_function('count', function() n = n + 1 return n end)\n\
                    redis.register_function('late', function() \
                    logged.f('g', function() end) end)\n\
                    logged.f = redis.register_function";
        assert_eq!(load(&mut bench, code), "\"lib\"");
        bench.check(&[("FCALL count 0", "1"), ("FCALL COUNT 0", "1")]);
        let late = bench.show("FCALL late 0");
        assert!(late.contains("can only be called on FUNCTION LOAD command"), "{late}");
        bench.check(&[("FCALL count 0", "1"), ("FCALL g 0", "-ERR Function not found")]);
    }

    #[test]
    fn a_load_that_fails_changes_nothing() {
        let mut bench = Bench::new();
        load(&mut bench, "#!lua name=a\nredis.register_function('f', function() return 1 end)");
        for bad in ["return 1", "x = 1", "x x", "while true do end", "redis.register_function(1)"] {
            let told = load(&mut bench, &format!("#!lua name=a\n{bad}"));
            assert!(told.starts_with("-ERR "), "{told}");
            assert_eq!(bench.effects.changes, 0);
        }
        let taken = "#!lua name=b\nredis.register_function('F', function() return 2 end)";
        assert_eq!(load(&mut bench, taken), "-ERR Function F already exists");
        bench.check(&[("FLUSHALL", "OK"), ("FCALL f 0", "1"), ("FUNCTION DELETE a", "OK")]);
        assert_eq!(bench.effects.changes, 1);
        bench.check(&[("FCALL f 0", "-ERR Function not found"), ("FUNCTION LIST", "[]")]);
    }

    #[test]
    fn undeclared_keys_are_reached_and_scripts_do_not_see_what_functions_left() {
        let mut bench = Bench::new();
        let code = "#!lua name=lib\nredis.register_function('f', function(keys) \
                    redis.call('set', keys[1], 1) return redis.call('incr', 'other') end)";
        load(&mut bench, code);
        bench.check(&[("FCALL f 1 k", "1"), ("FCALL f 1 k", "2"), ("GET other", "\"2\"")]);
        assert_eq!(show(&bench.run(&["EVAL", "return #KEYS", "1", "k"])), "1");
        assert!(bench.show("FCALL_RO f 1 k").contains("write flag"));
    }
}
