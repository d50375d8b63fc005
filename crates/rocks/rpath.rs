/// Adds an rpath to the package's executables if they link the shared RocksDB library in `ROCKSDB_LIB_DIR`.
fn add_rocksdb_rpath() {
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo:rerun-if-env-changed=ROCKSDB_STATIC");
    if let (Ok(dir), None) = (std::env::var("ROCKSDB_LIB_DIR"), std::env::var_os("ROCKSDB_STATIC")) {
        println!("cargo:rustc-link-arg=-Wl,-rpath,{dir}");
    }
}
