//! configuration.md, from the fields of the configuration structs, their doc comments and their defaults.

use kindred_cli::config::{Config, Limits, Raft};
use serde_json::{Value, json};

use super::{check, doc_comment, duration, read, root, table};

/// The keys without a default. Parsing fails if one is missing here. `tls.roles` and a webhook are present so
/// that they have fields.
fn required() -> Value {
    json!({
        "node": { "name": "", "region": "", "data_dir": "" },
        "cluster": { "regions": [], "peers": {}, "key_encryption_key": "" },
        "tls": { "mode": "mutual", "roles": {} },
        "webhooks": { "NAME": { "url": "", "secret": "" } },
    })
}

/// The text between the braces of a struct's declaration.
fn struct_body<'a>(source: &'a str, name: &str) -> Option<&'a str> {
    Some(source.split_once(&format!("pub struct {name} {{\n"))?.1.split_once("\n}")?.0)
}

/// The rows of a struct, in the order of its fields. `defaults` is its serialized form.
fn rows(source: &str, body: &str, prefix: &str, defaults: &Value, required: &Value) -> Vec<[String; 3]> {
    let declarations = body.lines().map(str::trim).filter(|line| !line.starts_with(['/', '#']));
    let fields: Vec<_> = declarations.filter_map(|line| line.trim_start_matches("pub ").split_once(": ")).collect();
    let mut names: Vec<_> = fields.iter().map(|(name, _)| *name).collect();
    let mut keys: Vec<_> = defaults.as_object().unwrap().keys().collect();
    names.sort_unstable();
    keys.sort_unstable();
    assert_eq!(keys, names, "each field of a configuration struct must have the name of its key");

    let field_rows = fields.into_iter().flat_map(|(name, field_type)| {
        let field_type = field_type.trim_start_matches("Option<").trim_end_matches([',', '>']);
        if let Some(section) = field_type.strip_prefix("BTreeMap<String, ").and_then(|it| struct_body(source, it)) {
            let prefix = format!("{prefix}{name}.NAME.");
            return rows(source, section, &prefix, &defaults[name]["NAME"], &required[name]["NAME"]);
        }
        match struct_body(source, field_type) {
            Some(section) => rows(source, section, &format!("{prefix}{name}."), &defaults[name], &required[name]),
            None => {
                let default = required[name].is_null().then_some(&defaults[name]);
                vec![row(&format!("{prefix}{name}"), default, &doc_comment(body, &format!("{name}:")))]
            }
        }
    });
    field_rows.collect()
}

fn row(key: &str, default: Option<&Value>, comment: &str) -> [String; 3] {
    let number = |number: u64| if key.ends_with("_ms") { duration(number) } else { number.to_string() };
    let default = match default {
        None => "required".to_owned(),
        Some(value) if [json!(null), json!(""), json!([])].contains(value) => "unset".to_owned(),
        Some(Value::String(text)) => format!("`{text}`"),
        Some(value) => format!("`{}`", value.as_u64().map_or_else(|| value.to_string(), number)),
    };
    let bounds = Limits::default().bounds().into_iter().find(|(name, ..)| key == format!("limits.{name}"));
    let range = bounds.map(|(.., range)| format!("; {} to {}", number(*range.start()), number(*range.end())));
    let meaning = format!("{}{}", comment.trim_end_matches('.'), range.unwrap_or_default());
    [format!("`{}`", key.trim_end_matches("_ms")), default, meaning]
}

#[test]
fn page_is_current() {
    let files = std::fs::read_dir(root().join("crates/cli/src/config")).unwrap();
    let source: String = files.map(|file| read(file.unwrap().path())).collect();
    let defaults = json!(serde_json::from_value::<Config>(required()).unwrap());
    let keys = rows(&source, struct_body(&source, "Config").unwrap(), "", &defaults, &required());

    let timings = [
        ("Default with one region", Raft::default()),
        ("Default with several", Raft::default().with_multi_region_timings()),
        ("For the slowest links", Raft::across_regions()),
    ];
    let timings = timings.map(|(case, raft)| {
        [case.to_owned(), duration(raft.heartbeat_ms), duration(raft.election_min_ms), duration(raft.election_max_ms)]
    });
    let timings = table(["Case", "`heartbeat`", "`election_min`", "`election_max`"], timings);
    check("configuration.md", &[table(["Key", "Default", "Meaning"], keys), timings]);
}
