//! Passes the commit that is being built to the compiler, for `--version`, and whether the build is
//! optimized.

use std::process::Command;

/// Overrides the commit, for builds outside a Git checkout.
const VARIABLE: &str = "SOURCE_COMMIT";

fn main() {
    // The build id matches a binary with its debug symbols. Not every GCC adds one by default.
    println!("cargo::rustc-link-arg-bins=-Wl,--build-id");
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    // Naming the commit rebuilds every target after each commit, so only release builds do it.
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = match std::env::var(VARIABLE) {
        Ok(commit) => Some(commit),
        Err(_) if is_release => checked_out_commit(),
        Err(_) => Some("dev".to_owned()),
    };
    println!("cargo::rustc-env=BUILD_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
    if std::env::var("OPT_LEVEL").is_ok_and(|level| level == "0") {
        println!("cargo::rustc-cfg=unoptimized");
    }
}

fn checked_out_commit() -> Option<String> {
    // Fails if the sources were only unpacked inside another project's checkout.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    // The reflog changes with every commit and checkout.
    for file in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", file])?;
        if std::path::Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
