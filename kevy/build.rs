//! Finds the commit for `--version` and `INFO`, and compiles mimalloc with kevy's settings and additions.

use std::path::Path;
use std::process::Command;

fn main() {
    compile_mimalloc();
    amend_liburing();
    println!("cargo::rerun-if-env-changed=SOURCE_COMMIT");
    let given = std::env::var("SOURCE_COMMIT")
        .ok()
        .filter(|commit| !commit.is_empty());
    let commit = given.or_else(of_package).or_else(of_checkout);
    println!(
        "cargo::rustc-env=BUILD_COMMIT={:.8}",
        commit.as_deref().unwrap_or("00000000")
    );
}

/// The linker reads this library before that of `libmimalloc-sys`, and so takes nothing from that one. If it did, the symbols would
/// clash and the link would fail.
fn compile_mimalloc() {
    const SOURCE: &str = "src/memory/mimalloc_internals.c";
    println!("cargo::rerun-if-changed={SOURCE}");
    let headers = std::env::var("DEP_MIMALLOC_INCLUDE_DIR").expect("libmimalloc-sys sets it");
    let mut build = cc::Build::new();
    build.include(&headers).include(format!("{headers}/../src"));
    // `.ci/full allocator` sets this. Padding would change the size classes.
    println!("cargo::rerun-if-env-changed=KEVY_MIMALLOC_ASSERTIONS");
    if std::env::var_os("KEVY_MIMALLOC_ASSERTIONS").is_some() {
        build.define("MI_DEBUG", "2").define("MI_PADDING", "0");
    } else {
        build.define("MI_DEBUG", "0").define("NDEBUG", None);
        build.define("MI_BUILD_RELEASE", None);
    }
    build.flag("-ftls-model=initial-exec").file(SOURCE);
    build.warnings(false).compile("mimalloc_internals");
}

/// The linker reads this library before glommio's, which has the only call of its function, so it is told to keep all of it.
fn amend_liburing() {
    const SOURCE: &str = "src/glommio_host/liburing.c";
    println!("cargo::rerun-if-changed={SOURCE}");
    println!("cargo::rustc-link-arg=-Wl,--wrap=io_uring_get_probe");
    let mut build = cc::Build::new();
    build.file(SOURCE).link_lib_modifier("+whole-archive");
    build.compile("liburing_amendments");
}

/// The commit that `cargo package` has recorded in the archive.
fn of_package() -> Option<String> {
    let text = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    Some(text.split_once("\"sha1\"")?.1.split('"').nth(1)?.into())
}

fn of_checkout() -> Option<String> {
    // Use git only if it tracks this package, since unpacked sources may lie inside another repository.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo treats a missing file as always changed, and would rebuild every time.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().into())
}
