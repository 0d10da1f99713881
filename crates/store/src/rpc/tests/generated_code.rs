//! Compiles the protocol buffers of `proto/` to the Rust code in `proto/generated/`.
//!
//! The result is committed, because a build script would add the generators to every first build.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

const FILES: [&str; 6] =
    ["rpc.proto", "kv.proto", "auth.proto", "lock.proto", "election.proto", "health.proto"];

/// The packages whose messages also have a JSON representation.
const JSON: [&str; 5] = ["etcdserverpb", "mvccpb", "authpb", "v3lockpb", "v3electionpb"];

/// Writes the code into `out`. Bytes fields become `Bytes`, so a key or value is a slice of its
/// receive buffer.
fn generate(proto: &Path, out: &Path) {
    let descriptors = protox::compile(FILES, [proto]).unwrap();
    // JSON uses the field names from `proto/` unchanged, as etcd's gateway does.
    let mut json = pbjson_build::Builder::new();
    json.preserve_proto_field_names().ignore_unknown_fields().ignore_unknown_enum_variants();
    for file in &descriptors.file {
        json.register_file_descriptor(file.clone());
    }
    tonic_prost_build::configure()
        .out_dir(out)
        .bytes(".")
        .codec_path("crate::rpc::codec::SmallBufferCodec")
        .include_file("pb.rs")
        .compile_fds(descriptors)
        .unwrap();
    json.out_dir(out).build(&JSON.map(|package| format!(".{package}"))).unwrap();
    // The JSON serializers must be in the same module as their messages.
    for package in JSON {
        let [messages, serde] = ["rs", "serde.rs"].map(|end| out.join(format!("{package}.{end}")));
        let both = [&messages, &serde].map(|file| fs::read(file).unwrap()).concat();
        fs::write(messages, both).unwrap();
        fs::remove_file(serde).unwrap();
    }
}

fn contents(folder: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let entries = fs::read_dir(folder).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name(), fs::read(entry.path()).unwrap())).collect()
}

#[test]
fn the_generated_code_is_current() {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("proto");
    let committed = proto.join("generated");
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        generate(&proto, &committed);
    }
    let fresh = tempfile::tempdir().unwrap();
    generate(&proto, fresh.path());
    assert!(
        contents(&committed) == contents(fresh.path()),
        "run this test with UPDATE_REFERENCE=1"
    );
}
