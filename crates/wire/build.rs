//! Generates clients and servers from proto/ without protoc, and saves the descriptors for gRPC reflection.

use std::fmt::Write as _;
use std::path::PathBuf;

use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

const FILES: [&str; 30] = [
    "kindred/error/v1/error.proto",
    "kindred/session/v1/model.proto",
    "kindred/session/v1/nonces.proto",
    "kindred/session/v1/session.proto",
    "kindred/account/v1/account.proto",
    "kindred/account/v1/lifecycle.proto",
    "kindred/account/v1/logins.proto",
    "kindred/account/v1/recovery.proto",
    "kindred/handoff/v1/handoff.proto",
    "kindred/pairing/v1/pairing.proto",
    "kindred/admin/v1/accounts.proto",
    "kindred/admin/v1/admin.proto",
    "kindred/admin/v1/backups.proto",
    "kindred/admin/v1/bootstrap.proto",
    "kindred/admin/v1/cluster.proto",
    "kindred/admin/v1/homes.proto",
    "kindred/admin/v1/linking.proto",
    "kindred/admin/v1/nodes.proto",
    "kindred/admin/v1/placement.proto",
    "kindred/admin/v1/regions.proto",
    "kindred/admin/v1/trust.proto",
    "kindred/status/v1/facts.proto",
    "kindred/status/v1/gateways.proto",
    "kindred/status/v1/inspection.proto",
    "kindred/status/v1/status.proto",
    "kindred/status/v1/steps.proto",
    "kindred/edge/v1/keys.proto",
    "kindred/edge/v1/revocations.proto",
    "kindred/edge/v1/watches.proto",
    "kindred/events/v1/events.proto",
];

/// Boxed, because otherwise each empty element of a list would decode to the full size of this message.
const BOXED: &str = ".kindred.pairing.v1.NumberedApproval.request";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // A symbolic link in the repository; `cargo package` copies its contents.
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("proto");
    for file in FILES {
        println!("cargo:rerun-if-changed={}", root.join(file).display());
    }
    let mut compiler = protox::Compiler::new([root])?;
    compiler.include_source_info(true).include_imports(true).open_files(FILES)?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("kindred_descriptor.bin"), compiler.encode_file_descriptor_set())?;
    std::fs::write(out.join("decoded_sizes.rs"), decoded_sizes(&compiler.descriptor_pool())?)?;
    std::fs::write(out.join("services.rs"), for_each_service(&compiler.descriptor_pool())?)?;
    tonic_prost_build::configure()
        .build_client(true)
        .build_server(true)
        .codec_path("crate::codec::Codec")
        .btree_map(".")
        .bytes(".")
        .boxed(BOXED)
        // A reply holds hundreds of verdicts, and most of them lack these fields.
        .boxed(".kindred.session.v1.ValidateReply.verdict.signed_out")
        .boxed(".kindred.session.v1.ValidateReply.subject")
        .boxed(".kindred.session.v1.Valid.session")
        .boxed(".kindred.session.v1.Suspended.session")
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}

/// Generates the `DecodedSize` implementation (src/codec.rs) of each message.
fn decoded_sizes(pool: &DescriptorPool) -> Result<String, std::fmt::Error> {
    let requests: Vec<_> = pool.services().flat_map(|s| s.methods().map(|m| m.input()).collect::<Vec<_>>()).collect();
    let mut code = String::new();
    for message in pool.all_messages().filter(|message| !message.is_map_entry()) {
        let parts: String = message.fields().filter_map(|field| part(&field)).collect();
        writeln!(code, "impl DecodedSize for {} {{", rust_path(&message))?;
        writeln!(code, "    const IS_REQUEST: bool = {};", requests.contains(&message))?;
        writeln!(code, "    const PARTS: &'static [Part] = &[{parts}];\n}}")?;
    }
    Ok(code)
}

fn part(field: &FieldDescriptor) -> Option<String> {
    let (of, parts) = match field.kind() {
        Kind::Message(message) if !field.is_map() => {
            (rust_path(&message), format!("<{} as DecodedSize>::PARTS", rust_path(&message)))
        }
        Kind::String | Kind::Bytes if field.is_list() => ("Bytes".to_owned(), "&[]".to_owned()),
        _ => return None,
    };
    let is_on_heap = field.is_list() || BOXED.strip_prefix('.') == Some(field.full_name());
    let bytes = if is_on_heap { format!("size_of::<{of}>()") } else { "0".to_owned() };
    Some(format!("Part {{ field: {}, bytes: {bytes}, parts: {parts} }}, ", field.number()))
}

fn rust_path(message: &MessageDescriptor) -> String {
    format!("crate::pb::{}", message.full_name().trim_start_matches("kindred.").replace('.', "::"))
}

/// Generates the macro `for_each_service!`, which src/pb.rs documents.
fn for_each_service(pool: &DescriptorPool) -> Result<String, std::fmt::Error> {
    let mut code = String::new();
    for service in pool.services() {
        let package = service.package_name().trim_start_matches("kindred.").replace('.', "::");
        let module = snake_case(service.name());
        let name = service.name();
        writeln!(code, "$callback! {{ $crate::pb::{package}::{module}_server::{name} {{")?;
        for rpc in service.methods() {
            let request = rust_path(&rpc.input());
            let reply = rust_path(&rpc.output());
            let request =
                if rpc.is_client_streaming() { format!("tonic::Streaming<${request}>") } else { format!("${request}") };
            let reply = if rpc.is_server_streaming() {
                format!("stream {}Stream", rpc.name())
            } else {
                format!("unary ${reply}")
            };
            let path = format!("/{}/{}", service.full_name(), rpc.name());
            writeln!(code, "    [{path:?} r#{}({request}) -> {reply}]", snake_case(rpc.name()))?;
        }
        writeln!(code, "}} }}")?;
    }
    Ok(format!("#[doc(hidden)] #[macro_export] macro_rules! for_each_service {{ ($callback:ident) => {{\n{code}}}; }}"))
}

fn snake_case(name: &str) -> String {
    let words = name.chars().flat_map(|c| c.is_uppercase().then_some('_').into_iter().chain([c.to_ascii_lowercase()]));
    words.skip(1).collect()
}
