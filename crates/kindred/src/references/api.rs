//! grpc-api.md, from the protos and the method table, and errors.md, from [`Reason`].

use std::collections::BTreeMap;

use kindred_wire::caller::Role;
use kindred_wire::methods::{Access, Method, row_of};
use kindred_wire::pb::FILE_DESCRIPTOR_SET;
use kindred_wire::reason::Reason;
use prost::Message as _;
use prost_types::{FileDescriptorProto, FileDescriptorSet};

use super::{check, summary, table};

/// The field numbers in `descriptor.proto` that lead to the comment of an RPC and of an enum value.
const SERVICE: i32 = 6;
const ENUM: i32 = 5;
const MEMBER: i32 = 2;

fn files() -> Vec<FileDescriptorProto> {
    FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file
}

fn comment<'a>(file: &'a FileDescriptorProto, path: [i32; 4], name: &str) -> &'a str {
    let location = file.source_code_info.iter().flat_map(|info| &info.location).find(|place| place.path == path);
    let comment = location.and_then(|location| location.leading_comments.as_deref());
    comment.unwrap_or_else(|| panic!("{name} needs a comment in {}", file.name()))
}

/// A method's row, in the terms that the page defines.
fn rules(method: &Method) -> String {
    let callers = match (method.roles, method.public.map(|rule| rule.access)) {
        ([Role::Operator], None) => "operator",
        ([Role::Gateway, Role::Operator], access) => match access {
            None => "gateway",
            Some(Access::Unchecked | Access::GetNonce) => "public",
            Some(Access::Proof | Access::OpenTicket | Access::ScanTicket) => "proof",
            Some(Access::Register | Access::StartRecovery) => "login",
            Some(Access::Session(_)) => "token",
            Some(Access::Unlink) => "proof or token",
        },
        other => panic!("grpc-api.md has no term for {other:?} of {}", method.path),
    };
    let priority = method.priority.label().map(|label| format!(", `{label}`")).unwrap_or_default();
    format!("{callers}{}{priority}", if method.is_logged { ", logged" } else { "" })
}

#[test]
fn api_page_is_current() {
    let mut packages = BTreeMap::<_, Vec<_>>::new();
    for file in files() {
        for (service, service_index) in file.service.iter().zip(0..) {
            for (rpc, index) in service.method.iter().zip(0..) {
                let name = format!("{}/{}", service.name(), rpc.name());
                let purpose = summary(comment(&file, [SERVICE, service_index, MEMBER, index], &name));
                let rules = rules(row_of(&format!("/{}.{name}", file.package())));
                packages.entry(file.package().to_owned()).or_default().push([format!("`{name}`"), purpose, rules]);
            }
        }
    }
    let sections = packages.into_iter().map(|(package, rows)| {
        let table = table(["Method", "Purpose", "Rules"], rows);
        format!("## [{package}](../../proto/{})\n\n{table}", package.replace('.', "/"))
    });
    check("grpc-api.md", &[sections.collect()]);
}

#[test]
fn errors_page_is_current() {
    let file = files().into_iter().find(|file| file.package() == "kindred.error.v1").unwrap();
    let mut codes = BTreeMap::<_, Vec<_>>::new();
    for reason in Reason::ALL {
        // The values of the enum are in the order of their numbers.
        let comment = comment(&file, [ENUM, 0, MEMBER, reason.proto() as i32], reason.name());
        let code = comment.split(['[', ']']).nth(1).unwrap_or_default();
        let expected = format!("{:?}", reason.code()).to_uppercase();
        assert_eq!(code.replace('_', ""), expected, "the code in the comment of {}", reason.name());
        // A comment quotes the keys of the reason's metadata, and nothing else.
        let keys: Vec<_> = comment.split('"').skip(1).step_by(2).map(|key| format!("`{key}`")).collect();
        let keys = if keys.is_empty() { String::new() } else { format!(" ({})", keys.join(", ")) };
        let row = [format!("`{}`", reason.name()), code.to_owned(), format!("{}{keys}", reason.advice())];
        codes.entry(code.to_owned()).or_default().push(row);
    }
    check("errors.md", &[table(["Reason", "gRPC code", "Advice (metadata)"], codes.into_values().flatten())]);
}
