//! configuration.md, from the fields of the configuration structs, their doc comments and their defaults.

use kindred_config::{Config, Limits, Raft};
use kindred_references::{prose, wrap};
use serde_json::{Value, json};

use super::{check, doc_comment, duration, read, root, table};

/// Fits the site's code blocks without scrolling.
const COMMENT_COLUMNS: usize = 80;

/// The keys that the blocks set. Parsing fails if a required one is missing here. `tls.roles` and a webhook are
/// present so that they have fields.
fn required() -> Value {
    json!({
        "node": { "name": "", "region": "", "data_dir": "" },
        "cluster": { "regions": [], "peers": {}, "key_encryption_key": "" },
        "tls": { "mode": "mutual", "directory": "", "roles": {} },
        "webhooks": { "NAME": { "url": "", "secret": "" } },
    })
}

/// The text between the braces of a struct's declaration.
fn struct_body<'a>(source: &'a str, name: &str) -> Option<&'a str> {
    Some(source.split_once(&format!("pub struct {name} {{\n"))?.1.split_once("\n}")?.0)
}

/// What is known about a section or key. A part is null if it does not apply.
#[derive(Clone, Copy)]
struct Values<'a> {
    default: &'a Value,
    required: &'a Value,
    example: &'a Value,
}

impl Values<'_> {
    fn at(self, name: &str) -> Self {
        Self { default: &self.default[name], required: &self.required[name], example: &self.example[name] }
    }
}

/// The block of a struct's own keys, in the order of its fields, and then the sections below it.
fn section(source: &str, body: &str, path: &str, values: Values<'_>) -> String {
    let declarations = body.lines().map(str::trim).filter(|line| !line.starts_with(['/', '#']));
    let fields: Vec<_> = declarations.filter_map(|line| line.trim_start_matches("pub ").split_once(": ")).collect();
    let mut names: Vec<_> = fields.iter().map(|(name, _)| *name).collect();
    let mut keys: Vec<_> = values.default.as_object().unwrap().keys().collect();
    names.sort_unstable();
    keys.sort_unstable();
    assert_eq!(keys, names, "each field of a configuration struct must have the name of its key");

    let mut entries = Vec::new();
    let mut below = String::new();
    for (name, field_type) in fields {
        let comment = doc_comment(body, &format!("{name}:"));
        let key = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
        let field_type = field_type.trim_start_matches("Option<").trim_end_matches([',', '>']);
        let item_type = field_type.strip_prefix("BTreeMap<String, ");
        let Some(inner) = struct_body(source, item_type.unwrap_or(field_type)) else {
            entries.push(entry(&key, &comment, values.at(name)));
            continue;
        };
        below += &format!("### {key}\n\n{}", prose(&comment));
        below += &match item_type {
            Some(_) => section(source, inner, &format!("{key}.NAME"), values.at(name).at("NAME")),
            None => section(source, inner, &key, values.at(name)),
        };
    }
    if entries.is_empty() { below } else { format!("```toml\n[{path}]\n{}```\n\n{below}", entries.join("\n")) }
}

/// A key with its comment. Only a required key is set, so that pasting a block freezes no default.
fn entry(key: &str, comment: &str, values: Values<'_>) -> String {
    let number = |number: u64| if key.ends_with("_ms") { duration(number) } else { number.to_string() };
    let bounds = Limits::default().bounds().into_iter().find(|(name, ..)| key == format!("limits.{name}"));
    let range =
        bounds.map(|(.., range)| format!("The range is {} to {}.", number(*range.start()), number(*range.end())));
    let (mark, value, note) = match values.default {
        _ if !values.required.is_null() => ("", values.example.clone(), ""),
        unset if [json!(null), json!(""), json!([])].contains(unset) => ("#", values.example.clone(), "  # an example"),
        Value::Number(ms) if key.ends_with("_ms") => ("#", duration(ms.as_u64().unwrap()).into(), ""),
        default => ("#", default.clone(), ""),
    };
    assert!(!value.is_null(), "{key} needs a value in examples.toml");
    let name = key.rsplit('.').next().unwrap().trim_end_matches("_ms");
    let comment = wrap(&format!("{comment} {}", range.unwrap_or_default()), "# ", COMMENT_COLUMNS);
    format!("{comment}{mark}{name} = {}{note}\n", to_toml(&value))
}

/// TOML spells scalars and arrays as JSON does.
fn to_toml(value: &Value) -> String {
    let Value::Object(table) = value else { return value.to_string() };
    format!("{{ {} }}", table.iter().map(|(key, value)| format!("{key} = {value}")).collect::<Vec<_>>().join(", "))
}

/// Loads all blocks as one file: as they are, and with every default spelled out.
fn assert_blocks_load(sections: &str) {
    let pasted: String = sections.split("```").filter_map(|block| block.strip_prefix("toml\n")).collect();
    let spelled_out = pasted.lines().filter(|line| !line.starts_with('#') || !line.contains("# "));
    let spelled_out = spelled_out.map(|line| line.trim_start_matches('#')).collect::<Vec<_>>().join("\n");
    let [pasted, spelled_out] = [pasted, spelled_out].map(|text| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        json!(Config::load_offline(file.path()).unwrap())
    });
    assert_eq!(pasted, spelled_out);
}

#[test]
fn page_is_current() {
    let files = std::fs::read_dir(root().join("crates/config/src")).unwrap();
    let source: String = files.map(|file| file.unwrap().path()).filter(|path| path.is_file()).map(read).collect();
    let defaults = json!(serde_json::from_value::<Config>(required()).unwrap());
    let examples: Value = toml::from_str(include_str!("examples.toml")).unwrap();
    let values = Values { default: &defaults, required: &required(), example: &examples };
    let sections = section(&source, struct_body(&source, "Config").unwrap(), "", values);
    assert_blocks_load(&sections);

    let timings = [
        ("Default with one region", Raft::default()),
        ("Default with several", Raft::default().with_multi_region_timings()),
        ("For the slowest links", Raft::across_regions()),
    ];
    let timings = timings.map(|(case, raft)| {
        [case.to_owned(), duration(raft.heartbeat_ms), duration(raft.election_min_ms), duration(raft.election_max_ms)]
    });
    let timings = table(["Case", "`heartbeat`", "`election_min`", "`election_max`"], timings);
    check("configuration.md", &[sections, timings]);
}
