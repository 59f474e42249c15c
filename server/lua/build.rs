//! Compiles the interpreter in `lua-5.1.5`, with a stack protector and checked string functions.

use std::path::PathBuf;
use std::{env, fs, io};

const SOURCE: &str = "lua-5.1.5";
/// Further flags, one on each line, which `scripts/tune` sets. `CFLAGS` would also reach the cryptography.
const FLAGS_VARIABLE: &str = "HOLDFAST_LUA_CFLAGS";

fn main() -> io::Result<()> {
    println!("cargo:rerun-if-changed={SOURCE}");
    let whole = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR")).join("whole.c");
    fs::write(&whole, one_unit()?)?;
    let is_linux = env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux");
    let mut build = cc::Build::new();
    build
        .file(whole)
        .include(SOURCE)
        .warnings(false)
        .define(if is_linux { "LUA_USE_LINUX" } else { "LUA_USE_POSIX" }, None)
        .flag_if_supported("-fno-common")
        .flag_if_supported("-fno-semantic-interposition")
        .flag_if_supported("-fstack-protector-strong")
        // mlua calls into it without depending on this package, so it may be linked after it.
        .link_lib_modifier("+whole-archive");
    // Checked string functions need an optimising compiler.
    if env::var("OPT_LEVEL").is_ok_and(|level| level != "0") {
        build.define("_FORTIFY_SOURCE", "2");
    }
    // AddressSanitizer must see every block that is freed.
    if env::var_os("CARGO_CFG_SANITIZE").is_some() {
        build.define("LUAI_MAXSPARE", "0");
    }
    println!("cargo:rerun-if-env-changed={FLAGS_VARIABLE}");
    let flags = env::var(FLAGS_VARIABLE).unwrap_or_default();
    build.flags(flags.lines()).compile("lua5.1");
    if flags.lines().any(|flag| flag == "-fprofile-generate") {
        println!("cargo:rustc-link-lib=gcov");
    }
    Ok(())
}

/// A source that includes all others, so that the compiler can inline their many small functions.
fn one_unit() -> io::Result<String> {
    let mut names = fs::read_dir(SOURCE)?
        .map(|file| Ok(file?.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name.ends_with(".c"));
    names.sort();
    let includes: Vec<_> = names.iter().map(|name| format!("#include \"{name}\"\n")).collect();
    // Lua defines a macro `getline`, which must come after the function of that name.
    Ok(format!("#define luaall_c\n#include <stdio.h>\n{}", includes.concat()))
}
