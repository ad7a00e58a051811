//! Compiles the `.proto` files into `proto/generated`. Run it after you change one of them:
//!
//! `cargo run -p pinion-gateway --features generate --example generate`
//!
//! The output is committed, so that an ordinary build needs no protobuf compiler.

#[expect(clippy::disallowed_methods, reason = "a code generator writes files")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    let proto = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("proto");
    let (names, out) = (["kv.proto", "distribution.proto", "pinion.proto"], proto.join("generated"));
    let mut compiler = protox::Compiler::new([&proto])?;
    compiler.include_source_info(true).open_files(names)?;
    std::fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    prost_build::Config::new().out_dir(&out).compile_fds(compiler.file_descriptor_set())?;
    let mut checksum = 0;
    for name in names {
        checksum = crc32c::crc32c_append(checksum, &std::fs::read(proto.join(name))?);
    }
    Ok(std::fs::write(out.join("sources.crc32c"), format!("{checksum:08x}\n"))?)
}
