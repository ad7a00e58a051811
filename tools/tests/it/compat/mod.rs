//! Compatibility with released commits.

mod rust_paths;
