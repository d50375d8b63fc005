//! The reference of an HTTP API, from its OpenAPI description. Every operation must be a POST.

use serde_json::{Map, Value};

use crate::{one_line, prose, table};

/// A section for each operation, with its request and reply, and then one for each other schema.
pub fn sections(document: &Value) -> [String; 2] {
    let mut schemas = document["components"]["schemas"].as_object().unwrap().clone();
    let operations = entries(&document["paths"]).map(|(path, item)| operation(path, &item["post"], &mut schemas));
    let operations = operations.collect();
    let types: Vec<_> = schemas.iter().map(|(name, schema)| format!("### {name}\n\n{}", described(schema))).collect();
    [operations, types.concat()]
}

fn operation(path: &str, operation: &Value, schemas: &mut Map<String, Value>) -> String {
    let mut take = |body: &Value| {
        let (_, content) = entries(&body["content"]).next().unwrap();
        schemas.remove(referenced(&content["schema"]).unwrap()).unwrap()
    };
    let request = take(&operation["requestBody"]);
    let success = &operation["responses"]["200"];
    let reply = take(success);
    let errors = entries(&operation["responses"]).filter(|(status, _)| *status != "200");
    [
        format!("### POST {path}\n\n"),
        prose(description(operation)),
        format!("**Request**\n\n{}", fields(&request)),
        format!("**Reply** (`{}`)\n\n{}", entries(&success["content"]).next().unwrap().0, fields(&reply)),
        table(["Status", "[Error](#error)"], errors.map(|(status, it)| [status.clone(), one_line(description(it))])),
    ]
    .concat()
}

fn described(schema: &Value) -> String {
    prose(description(schema)) + &fields(schema)
}

fn fields(schema: &Value) -> String {
    if let Some(cases) = schema["anyOf"].as_array() {
        let meaning = |case: &Value| one_line(description(case));
        return prose(description(schema))
            + &table(["Line", "Meaning"], cases.iter().map(|it| [type_of(it), meaning(it)]));
    }
    let row = |(name, field): (&String, &Value)| {
        [format!("`{name}`"), format!("{}{}", optional(schema, name), type_of(field)), one_line(description(field))]
    };
    match entries(&schema["properties"]).count() {
        0 => "The object has no fields.\n\n".to_owned(),
        _ => table(["Field", "Type", "Meaning"], entries(&schema["properties"]).map(row)),
    }
}

fn type_of(schema: &Value) -> String {
    if let Some(name) = referenced(schema).or_else(|| referenced(&schema["anyOf"][0])) {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    let field = |(name, field): (&String, &Value)| format!("`{name}`: {}{}", optional(schema, name), type_of(field));
    match schema["type"].as_str().or(schema["type"][0].as_str()) {
        Some("array") => format!("array of {}", type_of(&schema["items"])),
        Some("object") => format!("{{{}}}", entries(&schema["properties"]).map(field).collect::<Vec<_>>().join(", ")),
        Some(name) => name.to_owned(),
        None => format!("`{}`", schema["const"]),
    }
}

fn optional(object: &Value, field: &str) -> &'static str {
    if object["required"].as_array().unwrap().iter().any(|name| name == field) { "" } else { "optional " }
}

fn referenced(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.rsplit('/').next()
}

fn description(item: &Value) -> &str {
    item["description"].as_str().filter(|it| !it.is_empty()).unwrap_or_else(|| panic!("{item} needs a description"))
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().unwrap().iter()
}
