//! Links the program of `cargo up` and of the tests at a fixed address.
//!
//! Without optimisation, the program has over half a million relocations, which the loader applies at every start.
//! The tests start it many thousand times. Every other build, and so every package, stays position-independent.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_for_tests = env::var_os("CARGO_FEATURE_AS_IN_TESTS").is_some();
    let is_optimised = env::var("OPT_LEVEL").is_ok_and(|level| level != "0");
    let has_glibc = env::var("TARGET").is_ok_and(|target| target.ends_with("-linux-gnu"));
    if is_for_tests && !is_optimised && has_glibc {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
