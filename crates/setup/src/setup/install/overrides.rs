//! Checks the operator's `*.local.env` files and oidc.local.toml, so that each setting takes effect or is refused.
//!
//! systemd and Compose read the variables, each with a syntax of its own, and both skip what they do not understand.
//! So a file may only use the forms that they read alike. Setup has already rewritten it as UTF-8 with plain line ends.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args as _;
use kindred_telemetry::Settings;

use super::service::Service;
use crate::deployment::bundle::{Bundle, OIDC_OVERRIDES};

type Variables<'a> = BTreeMap<&'a str, &'a str>;

const BLANK: [char; 2] = [' ', '\t'];
/// What the libraries of every service read.
const COMMON: [&str; 2] = ["SSL_CERT_FILE", "SSL_CERT_DIR"];
const RUST: [&str; 3] = ["RUST_BACKTRACE", "TOKIO_WORKER_THREADS", "_RJEM_MALLOC_CONF"];
/// For the bucket, in capitals or not.
const PROXIES: [&str; 4] = ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY", "NO_PROXY"];
/// Those of oidc/src/config.ts, and of Node.js.
const PROVIDER: [&str; 9] = [
    "KINDRED_OIDC_LISTEN",
    "KINDRED_OIDC_DATA_DIR",
    "KINDRED_OIDC_DATABASE_URL",
    "KINDRED_URL",
    "KINDRED_BACKEND_URL",
    "KINDRED_BACKEND_KEY",
    "NODE_EXTRA_CA_CERTS",
    "NODE_OPTIONS",
    "NODE_ENV",
];

/// Checks the syntax and the names. The services' own commands check the values.
pub fn check(bundle: &Bundle) -> anyhow::Result<()> {
    let provider_file = bundle.file(OIDC_OVERRIDES)?;
    let secrets = secret_variables(provider_file).context(OIDC_OVERRIDES)?;
    for service in Service::ALL {
        let file = service.overrides();
        parse(bundle.file(file)?).and_then(|variables| check_names(service, &variables, &secrets)).context(file)?;
    }
    Ok(())
}

/// No message repeats a value, which may be a secret.
fn parse(text: &str) -> anyhow::Result<Variables<'_>> {
    let mut variables = Variables::new();
    for (line, number) in text.lines().zip(1..) {
        let Some((name, value)) = parse_line(line).with_context(|| format!("line {number}"))? else { continue };
        ensure!(variables.insert(name, value).is_none(), "line {number}: {name} is set twice; remove one line");
    }
    Ok(variables)
}

fn parse_line(line: &str) -> anyhow::Result<Option<(&str, &str)>> {
    let line = line.trim_matches(BLANK);
    ensure!(!line.ends_with('\\'), "it ends with a backslash; put each setting on one line");
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    let is_invisible = |c: char| (c.is_control() || c.is_whitespace() || c == '\u{feff}') && !BLANK.contains(&c);
    ensure!(!line.contains(is_invisible), "it has an invisible character, such as a no-break space; type it again");
    ensure!(!line.contains(char::REPLACEMENT_CHARACTER), "it is not UTF-8 text; save the file as UTF-8");
    ensure!(line.split(BLANK).next() != Some("export"), "systemd ignores a line with `export`; remove that word");
    let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let pair = line.split_once('=').map(|(name, value)| (name.trim_matches(BLANK), value.trim_matches(BLANK)));
    let (name, value) =
        pair.filter(|(name, _)| is_name(name)).context("write NAME=VALUE, or start a comment with #")?;
    Ok(Some((name, parse_value(value).with_context(|| format!("the value of {name}"))?)))
}

fn parse_value(text: &str) -> anyhow::Result<&str> {
    let quote = text.chars().next().filter(|c| "'\"".contains(*c));
    let (value, rest) = match quote {
        Some(quote) => text[1..].split_once(quote).context("its quote is not closed")?,
        None => (text, ""),
    };
    let has_comment = quote.is_none() && value.split(BLANK).any(|word| word.starts_with('#'));
    ensure!(rest.is_empty(), "something follows its closing quote; put a comment on a line of its own");
    ensure!(!has_comment, "it has a #; put a comment on a line of its own, or the value in single quotes");
    ensure!(!value.contains('\\'), "it has a backslash, which systemd and Compose read differently; remove that");
    ensure!(quote == Some('\'') || !value.contains('$'), "it has a $; write it out, or put it in single quotes");
    ensure!(quote.is_some() || !value.starts_with(['“', '”', '„', '‘', '’', '«', '`']), "use straight quotes");
    Ok(value)
}

fn check_names(service: Service, variables: &Variables<'_>, secrets: &BTreeSet<String>) -> anyhow::Result<()> {
    let flags = match service {
        Service::Gateway => kindred_gateway_cli::Args::augment_args(clap::Command::new("gateway")),
        Service::Probe => kindred_probe::Args::augment_args(clap::Command::new("probe")),
        _ => clap::Command::new("other"),
    };
    let has_traces = matches!(service, Service::Agent | Service::Node | Service::Gateway);
    let traces = if has_traces { trace_variables(variables)? } else { BTreeSet::new() };
    for name in variables.keys().copied() {
        let is_proxy = PROXIES.iter().any(|proxy| *proxy == name || proxy.to_lowercase() == name);
        let is_own = match service {
            Service::Agent => is_proxy,
            // `kindred config show` refuses an unknown section or key.
            Service::Node => is_proxy || (name.starts_with("KINDRED_") && name.contains("__")),
            Service::Gateway | Service::Probe => flags.get_arguments().any(|it| it.get_env() == Some(name.as_ref())),
            Service::Oidc => PROVIDER.contains(&name) || secrets.contains(name) || name.starts_with("PG"),
        };
        let is_rust = service != Service::Oidc && RUST.contains(&name);
        if !(is_own || is_rust || COMMON.contains(&name) || traces.contains(name)) {
            bail!("the {} service does not read {name}; {}", service.name(), advice(service, name));
        }
    }
    Ok(())
}

fn advice(service: Service, name: &str) -> &'static str {
    match service {
        _ if name.starts_with("AWS_") => "pass the bucket's variables with --backup-credentials",
        Service::Agent => "its settings are flags of `kindred setup`",
        Service::Node => "write a key of its configuration as KINDRED_SECTION__KEY, with two underscores",
        Service::Gateway => "`kindred gateway --help` lists its variables",
        Service::Probe => "`kindred probe --help` lists its variables",
        Service::Oidc => "put settings in oidc.local.toml, and name a secret's variable there with { env = \"NAME\" }",
    }
}

/// The `OTEL_*` variables that a service looks up, with these `variables` or once tracing is on.
fn trace_variables(variables: &Variables<'_>) -> anyhow::Result<BTreeSet<String>> {
    let names = RefCell::new(BTreeSet::new());
    for variables in [variables, &Variables::from([("OTEL_TRACES_EXPORTER", "otlp")])] {
        Settings::read(&|name: &str| {
            names.borrow_mut().insert(name.to_owned());
            variables.get(name).copied().map(OsString::from)
        })?;
    }
    Ok(names.into_inner())
}

/// The variables that the provider's file names as `{ env = "NAME" }`.
fn secret_variables(text: &str) -> anyhow::Result<BTreeSet<String>> {
    let table: toml::Table = toml::from_str(text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        anyhow!("line {}: {}; correct its TOML", before.split('\n').count(), error.message())
    })?;
    let mut names = BTreeSet::new();
    let mut values: Vec<&toml::Value> = table.values().collect();
    while let Some(value) = values.pop() {
        names.extend(value.get("env").and_then(toml::Value::as_str).map(str::to_owned));
        values.extend(value.as_array().into_iter().flatten());
        values.extend(value.as_table().into_iter().flat_map(toml::Table::values));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deployment::files::parse_variables;

    /// Setup checks the values with what `parse_variables` reads.
    #[test]
    fn any_text_is_read_as_setup_reads_it_or_refused_without_its_values() {
        let pieces = ["", "A=", "export ", "=hunter2", "'", "\"", "\n", " #", "\u{a0}é", "$\\"];
        for number in 0..10_000 {
            let text = [1, 10, 100, 1_000].map(|place| pieces[number / place % 10]).concat();
            match parse(&text) {
                Ok(strict) => {
                    let lenient = parse_variables(&text).unwrap();
                    assert!(lenient.iter().map(|(name, value)| (&**name, &**value)).eq(strict), "{text:?}");
                }
                Err(error) => assert!(!format!("{error:#}").contains("hunter2"), "{text:?}"),
            }
        }
    }

    #[test]
    fn only_what_systemd_and_compose_read_alike_is_accepted() {
        let accepted = parse("# note\n\n A = b c \nB='$d #e'\nC=\"it's\"\nD=f#g\nE=\n").unwrap();
        assert!(accepted.into_values().eq(["b c", "$d #e", "it's", "f#g", ""]));
        for (text, cause) in [
            ("export A=b", "`export`"),
            ("A=b # note", "line of its own"),
            ("A='b' # note", "line of its own"),
            ("A=\"b", "not closed"),
            ("A=“b”", "straight quotes"),
            ("A=$HOME", "single quotes"),
            ("A=C:\\b", "backslash"),
            ("# note \\\nA=b", "line 1: it ends with a backslash"),
            ("A=b\u{a0}", "invisible"),
            ("A=Z\u{fffd}rich", "UTF-8"),
            ("A: b", "NAME=VALUE"),
            ("; note", "NAME=VALUE"),
            ("A=b\nA=c", "line 2: A is set twice"),
        ] {
            let error = format!("{:#}", parse(text).unwrap_err());
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn a_service_takes_only_the_names_that_it_reads() {
        let secrets = secret_variables("[[clients]]\nclient_secret = { env = 'WIKI_SECRET' }").unwrap();
        let takes = |service, name| check_names(service, &Variables::from([(name, "x")]), &secrets).is_ok();
        for (service, right, wrong) in [
            (Service::Node, "KINDRED_ACCOUNTS__JOIN", "KINDRED_ACCOUNTS_JOIN"),
            (Service::Node, "OTEL_SERVICE_NAME", "OTEL_SERVICENAME"),
            (Service::Node, "SSL_CERT_FILE", "KINDRED_GATEWAY_LOG"),
            (Service::Agent, "https_proxy", "AWS_REGION"),
            (Service::Gateway, "KINDRED_GATEWAY_JWT_NAME_CLAIM", "KINDRED_JWT_NAME_CLAIM"),
            (Service::Gateway, "KINDRED_GATEWAY_LOG", "RUST_LOG"),
            (Service::Probe, "KINDRED_PROBE_INTERVAL", "kindred_probe_interval"),
            (Service::Oidc, "WIKI_SECRET", "KINDRED_OIDC_ISSUER"),
        ] {
            assert!(takes(service, right) && !takes(service, wrong), "{right} {wrong}");
        }
        assert!(secret_variables("\n[claims\n").unwrap_err().to_string().starts_with("line 2"));
    }
}
