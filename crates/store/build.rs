//! Compiles the protocol buffers of `proto/` to Rust, with protox instead of `protoc`, so that a
//! build needs nothing but Rust and a C compiler.

use std::error::Error;
use std::fs::{self, OpenOptions};
use std::path::PathBuf;

const FILES: [&str; 6] =
    ["rpc.proto", "kv.proto", "auth.proto", "lock.proto", "election.proto", "health.proto"];

/// The packages whose messages also have a JSON representation.
const JSON: [&str; 5] = ["etcdserverpb", "mvccpb", "authpb", "v3lockpb", "v3electionpb"];

/// Generates the code. Bytes fields become `Bytes`, so a key or value is a slice of its receive
/// buffer.
fn main() -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(FILES, ["proto"])?;
    // JSON uses the field names from `proto/` unchanged, as etcd's gateway does.
    let mut json = pbjson_build::Builder::new();
    json.preserve_proto_field_names().ignore_unknown_fields().ignore_unknown_enum_variants();
    for file in &descriptors.file {
        json.register_file_descriptor(file.clone());
    }
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::rpc::codec::SmallBufferCodec")
        .include_file("pb.rs")
        .compile_fds(descriptors)?;
    json.build(&JSON.map(|package| format!(".{package}")))?;
    // The JSON serializers must be in the same module as their messages.
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    for package in JSON {
        let mut serde = fs::File::open(out.join(format!("{package}.serde.rs")))?;
        let messages = out.join(format!("{package}.rs"));
        std::io::copy(&mut serde, &mut OpenOptions::new().append(true).open(messages)?)?;
    }
    // `compile_fds` does not know the source files, so they are listed for Cargo here.
    for file in FILES {
        println!("cargo::rerun-if-changed=proto/{file}");
    }
    Ok(())
}
