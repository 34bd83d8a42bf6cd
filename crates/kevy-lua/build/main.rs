//! Builds Lua 5.1.5 from the sources in the package `lua-src`, with the changes of `edits.rs` and `kevy.c`.

mod edits;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// With this argument, the build script only makes the C compiler list Lua's source files. See `find_sources`.
const LIST_SOURCES: &str = "list-sources";

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let lists = out.join("lists");
    if env::args().any(|argument| argument == LIST_SOURCES) {
        let mut build = lua_src::Build::new();
        build.out_dir(lists).try_build(lua_src::Lua51)?;
        return Ok(());
    }
    println!("cargo::rerun-if-changed=build");
    let edited = out.join("edited");
    fs::create_dir_all(&edited)?;
    for entry in fs::read_dir(find_sources(&lists)?)? {
        let entry = entry?;
        let text = fs::read_to_string(entry.path())?;
        let text = edits::apply(&entry.file_name().to_string_lossy(), text)?;
        fs::write(edited.join(entry.file_name()), text)?;
    }
    cc::Build::new()
        .file("build/kevy.c")
        .include(edited)
        .opt_level(2)
        .warnings(false)
        // Make signed overflow defined, because Lua detects some `int` overflows only after they happen, as in `unpack` (CVE-2025-46817).
        .flag("-fwrapv")
        // On Arm, GCC would fuse the multiplication and the subtraction of `%`, which rounds differently.
        .flag("-ffp-contract=off")
        .flag("-fno-semantic-interposition")
        // Without these flags, GCC merges the per-opcode jumps of threaded dispatch back into one.
        .flag_if_supported("-fno-crossjumping")
        .flag_if_supported("-fno-gcse")
        .try_compile("kevy_lua")?;
    Ok(())
}

/// Finds the directory of Lua's sources. `lua-src` does not expose it, and can only build the sources unmodified. So
/// this runs that build with `CFLAGS=-M`, which makes the compiler write the input paths into each object file.
fn find_sources(lists: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let mut child = Command::new(env::current_exe()?);
    let listed = child.arg(LIST_SOURCES).env("CFLAGS", "-M").output()?;
    if !listed.status.success() {
        return Err(String::from_utf8_lossy(&listed.stderr).into());
    }
    for entry in fs::read_dir(lists.join("lib"))? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with("lapi.o") {
            let rule = fs::read_to_string(path)?.replace("\\\n", "");
            let rule = rule.replace("\\ ", " ");
            let inputs = rule.split_once(": ").map(|(_, inputs)| inputs.trim_start());
            if let Some((directory, _)) = inputs.and_then(|inputs| inputs.split_once("/lapi.c")) {
                return Ok(directory.into());
            }
        }
    }
    Err("the C compiler did not list Lua's sources".into())
}
