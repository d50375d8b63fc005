//! errors.md, from [`Reason`].

use std::collections::BTreeMap;

use kindred_wire::reason::Reason;

use super::grpc::{comment, descriptors};
use super::{check, table};

#[test]
fn page_is_current() {
    let reasons = descriptors().get_enum_by_name("kindred.error.v1.Reason").unwrap();
    let mut codes = BTreeMap::<_, Vec<_>>::new();
    for reason in Reason::ALL {
        let value = reasons.get_value_by_name(reason.name()).unwrap();
        let comment = comment(&value.parent_file(), value.path(), value.name());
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
