fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = "../../proto";
    let file = "kindred/testing/v1/points.proto";
    println!("cargo:rerun-if-changed={root}/{file}");
    let files = protox::compile([file], [root])?;
    tonic_prost_build::configure().btree_map(".").bytes(".").compile_fds(files)?;
    Ok(())
}
