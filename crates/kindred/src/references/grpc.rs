//! grpc-api.md and a page for each package, from the protos and the method table.

use std::collections::BTreeMap;

use kindred_references::{one_line, prose};
use kindred_wire::caller::Role;
use kindred_wire::methods::{Access, Method, row_of};
use kindred_wire::pb::FILE_DESCRIPTOR_SET;
use prost_reflect::{
    DescriptorPool, EnumDescriptor, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, ServiceDescriptor,
};

use super::{check, summary, table};

const SIDECAR: &str = "sidecar";

pub(super) fn descriptors() -> DescriptorPool {
    let mut pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    pool.decode_file_descriptor_set(kindred_sidecar::grpc::DESCRIPTORS).unwrap();
    pool
}

pub(super) fn comment(file: &FileDescriptor, path: &[i32], name: &str) -> String {
    let mut locations = file.file_descriptor_proto().source_code_info.iter().flat_map(|info| &info.location);
    let comment = locations.find(|place| place.path == path).and_then(|place| place.leading_comments.clone());
    comment.unwrap_or_else(|| panic!("{name} needs a comment in {}", file.name()))
}

/// The page and the heading of one of Kindred's items: `session` and `Session` for `kindred.session.v1.Session`.
fn place(full_name: &str) -> Option<(&str, &str)> {
    full_name.strip_prefix("kindred.")?.split_once(".v1.")
}

fn link(full_name: &str) -> String {
    match place(full_name) {
        Some((page, name)) => format!("[{name}]({page}.md#{})", name.replace('.', "").to_lowercase()),
        None => full_name.to_owned(),
    }
}

/// A method's row, in the terms that the page defines.
fn rules(method: &Method) -> String {
    let callers = match (method.roles, method.public.map(|rule| rule.access)) {
        ([Role::Operator], None) => "operator",
        ([Role::Gateway, Role::Operator, Role::Probe], None) => "gateway or probe",
        ([Role::Gateway, Role::Operator], access) => match access {
            None => "gateway",
            Some(Access::Unchecked | Access::GetNonce) => "public",
            Some(Access::Proof | Access::OpenTicket | Access::ScanTicket) => "proof",
            Some(Access::Register | Access::Join | Access::StartRecovery) => "login",
            Some(Access::Session(_)) => "token",
            Some(Access::Unlink) => "proof or token",
        },
        other => panic!("grpc-api.md has no term for {other:?} of {}", method.path),
    };
    let priority = method.priority.label().map(|label| format!(", `{label}`")).unwrap_or_default();
    format!("{callers}{}{priority}", if method.is_logged { ", logged" } else { "" })
}

fn service_section(service: &ServiceDescriptor) -> String {
    let file = service.parent_file();
    let mut text =
        format!("## {} service\n\n{}", service.name(), prose(&comment(&file, service.path(), service.name())));
    let side = |is_stream, message: MessageDescriptor| {
        format!("{}{}", if is_stream { "a stream of " } else { "" }, link(message.full_name()))
    };
    for method in service.methods() {
        text += &format!("### {}/{} method\n\n", service.name(), method.name());
        text += &prose(&comment(&file, method.path(), method.name()));
        text += &format!("- Request: {}\n", side(method.is_client_streaming(), method.input()));
        text += &format!("- Reply: {}\n\n", side(method.is_server_streaming(), method.output()));
    }
    text
}

fn type_of(field: &FieldDescriptor) -> String {
    match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            format!("map from {} to {}", type_of(&entry.map_entry_key_field()), type_of(&entry.map_entry_value_field()))
        }
        Kind::Message(message) => link(message.full_name()),
        Kind::Enum(values) => link(values.full_name()),
        scalar => format!("{scalar:?}"),
    }
}

fn message_section(message: &MessageDescriptor) -> String {
    let file = message.parent_file();
    let row = |field: FieldDescriptor| {
        let label = match field.containing_oneof() {
            Some(oneof) if oneof.is_synthetic() => "optional ".to_owned(),
            Some(oneof) => format!("oneof `{}`: ", oneof.name()),
            None if field.is_list() => "repeated ".to_owned(),
            None => String::new(),
        };
        let meaning = one_line(&comment(&file, field.path(), field.full_name()));
        [format!("`{}` = {}", field.name(), field.number()), label + &type_of(&field), meaning]
    };
    let mut text = prose(&comment(&file, message.path(), message.name()));
    if message.fields().len() > 0 {
        text += &table(["Field", "Type", "Meaning"], message.fields().map(row));
    }
    for oneof in message.oneofs().filter(|oneof| !oneof.is_synthetic()) {
        text += &prose(&format!("`{}`:{}", oneof.name(), comment(&file, oneof.path(), oneof.full_name())));
    }
    text
}

fn enum_section(values: &EnumDescriptor) -> String {
    let file = values.parent_file();
    let rows = values.values().map(|value| {
        [format!("`{}` = {}", value.name(), value.number()), one_line(&comment(&file, value.path(), value.name()))]
    });
    prose(&comment(&file, values.path(), values.name())) + &table(["Value", "Meaning"], rows)
}

#[test]
fn package_pages_are_current() {
    let pool = descriptors();
    let mut pages = BTreeMap::<String, (String, BTreeMap<String, String>)>::new();
    for service in pool.services() {
        if let Some((page, _)) = place(service.full_name()) {
            pages.entry(page.to_owned()).or_default().0 += &service_section(&service);
        }
    }
    let mut add_type = |full_name: &str, section: &dyn Fn() -> String| {
        if let Some((page, name)) = place(full_name) {
            pages.entry(page.to_owned()).or_default().1.insert(name.to_owned(), format!("### {name}\n\n{}", section()));
        }
    };
    pool.all_messages()
        .filter(|it| !it.is_map_entry())
        .for_each(|it| add_type(it.full_name(), &|| message_section(&it)));
    pool.all_enums().for_each(|it| add_type(it.full_name(), &|| enum_section(&it)));
    for (page, (services, types)) in pages {
        let types: String = types.into_values().collect();
        check(&format!("grpc/{page}.md"), &[format!("{services}## Types\n\n{types}")]);
    }
}

#[test]
fn overview_is_current() {
    let mut packages = BTreeMap::<_, Vec<_>>::new();
    for service in descriptors().services() {
        let Some((page, _)) = place(service.full_name()).filter(|(page, _)| *page != SIDECAR) else { continue };
        for method in service.methods() {
            let name = format!("{}/{}", service.name(), method.name());
            let link = format!("[`{name}`](grpc/{page}.md#{}-method)", name.replace('/', "").to_lowercase());
            let purpose = summary(&comment(&service.parent_file(), method.path(), &name));
            let rules = rules(row_of(&format!("/{}.{name}", service.package_name())));
            packages.entry(service.package_name().to_owned()).or_default().push([link, purpose, rules]);
        }
    }
    let section = |(package, rows)| format!("## {package}\n\n{}", table(["Method", "Purpose", "Rules"], rows));
    check("grpc-api.md", &[packages.into_iter().map(section).collect()]);
}
