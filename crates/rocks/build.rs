include!("rpath.rs");

fn main() {
    add_rocksdb_rpath();
}
