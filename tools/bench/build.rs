//! Generates clients for the node-to-node protocol and for the subset of etcd's API that the benchmark calls.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for (file, root) in [("kindred/raft/v1/peer.proto", "../../proto"), ("etcd.proto", "proto")] {
        println!("cargo:rerun-if-changed={root}/{file}");
        let descriptors = protox::compile([file], [root])?;
        tonic_prost_build::configure().build_server(false).bytes(".").btree_map(".").compile_fds(descriptors)?;
    }
    Ok(())
}
