//! Lets this crate's tests find a shared RocksDB library at run time.

include!("rpath.rs");

fn main() {
    add_rocksdb_rpath();
}
