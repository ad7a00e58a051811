//! Compiles the `.proto` files of the gRPC gateway.

#[cfg(feature = "grpc")]
#[expect(clippy::disallowed_methods, reason = "a build script writes files")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_source_info(true).open_files(["kv.proto", "distribution.proto", "pinion.proto"])?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    let messages = tonic_prost_build::configure().build_client(false).build_server(false);
    Ok(messages.compile_fds(compiler.file_descriptor_set())?)
}

#[cfg(not(feature = "grpc"))]
fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
