//! Generates clients for the failpoint service and for the services of `kindred edge`.

include!("../crates/rocks/rpath.rs");

fn main() -> Result<(), Box<dyn std::error::Error>> {
    add_rocksdb_rpath();
    let protos = [
        ("../proto", &["kindred/testing/v1/points.proto"][..]),
        ("../crates/sidecar/proto", &["ext_authz.proto", "check.proto"][..]),
    ];
    for (root, files) in protos {
        files.iter().for_each(|file| println!("cargo:rerun-if-changed={root}/{file}"));
        let files = protox::compile(files, [root])?;
        tonic_prost_build::configure().build_server(false).btree_map(".").bytes(".").compile_fds(files)?;
    }
    Ok(())
}
