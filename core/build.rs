//! Lays the server's code out for huge pages: see `node/src/code.rs`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Unoptimized code is several times as large, and would be resident whole.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        println!("cargo::rustc-link-arg-bins=-Wl,-z,max-page-size=0x200000,-z,separate-code");
    }
}
