use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    let root = "../../proto";
    let files = [
        "storage/v1/assignments",
        "storage/v1/handoff",
        "storage/v1/ticket_terms",
        "storage/v1/rollouts",
        "storage/v1/trust",
        "storage/v1/storage",
        "shard/v1/shard",
    ]
    .map(|file| format!("{root}/kindred/{file}.proto"));
    for file in &files {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(&files, [root])?;
    // A ticket would multiply the size of every command.
    let ticket = ".kindred.storage.v1.Command.command.store_ticket";
    tonic_prost_build::configure().btree_map(".").bytes(".").boxed(ticket).compile_fds(descriptors)?;
    Ok(())
}
