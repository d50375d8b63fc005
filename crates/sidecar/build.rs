//! Generates the gRPC services of `kindred edge`: its own check service and a subset of Envoy's `ext_authz`.

use std::error::Error;
use std::path::PathBuf;

const SERVED: [&str; 2] = ["ext_authz.proto", "check.proto"];

fn main() -> Result<(), Box<dyn Error>> {
    SERVED.iter().for_each(|file| println!("cargo:rerun-if-changed=proto/{file}"));
    let mut served = protox::Compiler::new(["proto"])?;
    served.include_source_info(true).include_imports(true).open_files(SERVED)?;
    // For reflection.
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("served_descriptor.bin"), served.encode_file_descriptor_set())?;
    let generated = tonic_prost_build::configure().build_client(false);
    generated.bytes(".").btree_map(".").compile_fds(served.file_descriptor_set())?;
    Ok(())
}
