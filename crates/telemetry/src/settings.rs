//! Reads and checks the `OTEL_*` variables. The SDK would replace a bad value with a default, such as a misspelt
//! sampling ratio with 100%.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use opentelemetry_sdk::trace::Sampler;
use percent_encoding::percent_decode_str;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::{DURATION_MS_MAX, QUEUED_SPANS_MAX};

const SAMPLERS: [&str; 6] = [
    "parentbased_always_on",
    "parentbased_always_off",
    "parentbased_traceidratio",
    "always_on",
    "always_off",
    "traceidratio",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    Http,
}

impl Protocol {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::Http => "http/protobuf",
        }
    }
}

/// Where and how to export traces. It holds credentials, so it is not `Debug`.
pub struct Settings {
    pub(crate) protocol: Protocol,
    /// The complete URL.
    pub(crate) endpoint: String,
    pub(crate) headers: HeaderMap,
    pub(crate) timeout: Duration,
    /// The collector's CA certificates, as PEM. `None` for the system's.
    pub(crate) trust: Option<Vec<u8>>,
    /// The client certificate and its key, as PEM.
    pub(crate) identity: Option<(Vec<u8>, Vec<u8>)>,
    pub(crate) sampler: Sampler,
    /// Of two attributes with the same key, the later one counts.
    pub(crate) resource: Vec<(String, String)>,
}

impl Settings {
    /// Reads the process's environment. `None` if tracing is off. An error names its variable.
    pub fn from_env() -> anyhow::Result<Option<Self>> {
        Self::read(&|name| std::env::var_os(name))
    }

    /// Like [`Self::from_env`], with the variables that `lookup` returns.
    pub fn read(lookup: &dyn Fn(&str) -> Option<OsString>) -> anyhow::Result<Option<Self>> {
        let env = Variables(lookup);
        if one_of(env.get("OTEL_SDK_DISABLED")?, &["true", "false"])? == Some("true") {
            return Ok(None);
        }
        let exporter = one_of(env.get("OTEL_TRACES_EXPORTER")?, &["otlp", "none"])?;
        let endpoint = env.otlp("ENDPOINT")?;
        if exporter == Some("none") || (exporter.is_none() && endpoint.is_none()) {
            return Ok(None);
        }
        let protocol = match one_of(env.otlp("PROTOCOL")?, &["grpc", "http/protobuf"])? {
            Some("grpc") => Protocol::Grpc,
            _ => Protocol::Http,
        };
        let is_insecure = one_of(env.otlp("INSECURE")?, &["true", "false"])? == Some("true");
        // The SDK reads these four itself.
        one_of(env.otlp("COMPRESSION")?, &["gzip", "none"])?;
        number(env.get("OTEL_BSP_SCHEDULE_DELAY")?, DURATION_MS_MAX)?;
        number(env.get("OTEL_BSP_MAX_QUEUE_SIZE")?, QUEUED_SPANS_MAX)?;
        number(env.get("OTEL_BSP_MAX_EXPORT_BATCH_SIZE")?, QUEUED_SPANS_MAX)?;
        let mut resource = env.get("OTEL_RESOURCE_ATTRIBUTES")?.map_or(Ok(Vec::new()), |list| list.pairs())?;
        resource.extend(env.get("OTEL_SERVICE_NAME")?.map(|name| ("service.name".to_owned(), name.value)));
        Ok(Some(Self {
            protocol,
            endpoint: match (endpoint, protocol) {
                (Some(endpoint), _) => endpoint.url(protocol, is_insecure)?,
                (None, Protocol::Grpc) => "http://localhost:4317".to_owned(),
                (None, Protocol::Http) => "http://localhost:4318/v1/traces".to_owned(),
            },
            headers: env.otlp("HEADERS")?.map_or(Ok(HeaderMap::new()), |list| list.headers())?,
            timeout: Duration::from_millis(number(env.otlp("TIMEOUT")?, DURATION_MS_MAX)?.unwrap_or(10_000)),
            trust: env.otlp("CERTIFICATE")?.map(|path| path.certificates()).transpose()?,
            identity: match (env.otlp("CLIENT_CERTIFICATE")?, env.otlp("CLIENT_KEY")?) {
                (Some(certificate), Some(key)) => Some((certificate.certificates()?, key.private_key()?)),
                (None, None) => None,
                _ => bail!(
                    "set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY, or neither"
                ),
            },
            sampler: sampler(&env)?,
            resource,
        }))
    }

    /// The URL to which spans are sent.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.endpoint.starts_with("https://")
    }
}

struct Variables<'a>(&'a dyn Fn(&str) -> Option<OsString>);

impl Variables<'_> {
    /// An empty variable counts as unset.
    fn get(&self, name: &str) -> anyhow::Result<Option<Variable>> {
        let value = (self.0)(name).unwrap_or_default().into_string().map_err(|_| anyhow!("{name} is not UTF-8"))?;
        Ok((!value.trim().is_empty()).then(|| Variable { name: name.to_owned(), value }))
    }

    /// An exporter's variable. The one for traces overrides the one for all signals.
    fn otlp(&self, suffix: &str) -> anyhow::Result<Option<Variable>> {
        match self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{suffix}"))? {
            None => self.get(&format!("OTEL_EXPORTER_OTLP_{suffix}")),
            found => Ok(found),
        }
    }
}

struct Variable {
    name: String,
    value: String,
}

impl Variable {
    /// Errors do not quote the value, which may hold a password.
    fn url(&self, protocol: Protocol, is_insecure: bool) -> anyhow::Result<String> {
        let name = &self.name;
        let text = self.value.trim();
        let text = match protocol {
            Protocol::Grpc if !text.contains("://") => format!("http{}://{text}", if is_insecure { "" } else { "s" }),
            _ => text.to_owned(),
        };
        let invalid = || anyhow!("{name} is not an http or https URL, such as http://collector:4318");
        let uri: Uri = text.parse().map_err(|_| invalid())?;
        let (Some(scheme @ ("http" | "https")), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err(invalid());
        };
        ensure!(
            !authority.as_str().contains('@') && uri.query().is_none(),
            "{name} must have no user, password or query; pass credentials in OTEL_EXPORTER_OTLP_HEADERS"
        );
        let has_bad_port = authority.as_str() != authority.host() && authority.port_u16().is_none();
        if authority.host().is_empty() || has_bad_port {
            return Err(invalid());
        }
        let path = match protocol {
            Protocol::Http if name.contains("_TRACES_") => uri.path().to_owned(),
            Protocol::Http => format!("{}/v1/traces", uri.path().trim_end_matches('/')),
            Protocol::Grpc => String::new(),
        };
        Ok(format!("{scheme}://{authority}{path}"))
    }

    /// Parses `key=value,key=value` with percent-encoded values. Errors do not quote the values.
    fn pairs(&self) -> anyhow::Result<Vec<(String, String)>> {
        let pair = |(index, entry): (usize, &str)| {
            let invalid =
                || anyhow!("{}: entry {} is not key=value; write a comma in a value as %2C", self.name, index + 1);
            let (key, value) = entry.split_once('=').filter(|(key, _)| !key.trim().is_empty()).ok_or_else(invalid)?;
            let value = percent_decode_str(value.trim()).decode_utf8().map_err(|_| invalid())?;
            Ok((key.trim().to_owned(), value.into_owned()))
        };
        self.value.split(',').enumerate().filter(|(_, entry)| !entry.trim().is_empty()).map(pair).collect()
    }

    fn headers(&self) -> anyhow::Result<HeaderMap> {
        let mut headers = HeaderMap::new();
        for (index, (key, value)) in self.pairs()?.into_iter().enumerate() {
            let invalid = || anyhow!("{}: entry {} is not a valid HTTP header", self.name, index + 1);
            let key = HeaderName::try_from(key).map_err(|_| invalid())?;
            let mut value = HeaderValue::try_from(value).map_err(|_| invalid())?;
            value.set_sensitive(true);
            headers.try_insert(key, value).map_err(|_| invalid())?;
        }
        Ok(headers)
    }

    /// Reads the file that the variable names, without a byte order mark.
    fn file(&self) -> anyhow::Result<Vec<u8>> {
        let bytes =
            std::fs::read(&self.value).with_context(|| format!("{}: cannot read the file that it names", self.name))?;
        Ok(bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&bytes).to_vec())
    }

    fn certificates(&self) -> anyhow::Result<Vec<u8>> {
        let pem = self.file()?;
        ensure!(
            CertificateDer::from_pem_slice(&pem).is_ok(),
            "{}: {:?} holds no PEM certificate",
            self.name,
            self.value
        );
        Ok(pem)
    }

    fn private_key(&self) -> anyhow::Result<Vec<u8>> {
        let pem = self.file()?;
        ensure!(
            PrivateKeyDer::from_pem_slice(&pem).is_ok(),
            "{}: {:?} holds no PEM private key",
            self.name,
            self.value
        );
        Ok(pem)
    }
}

/// Matches a variable against `choices`, in any case.
fn one_of(variable: Option<Variable>, choices: &[&'static str]) -> anyhow::Result<Option<&'static str>> {
    let Some(Variable { name, value }) = variable else { return Ok(None) };
    let choice = choices.iter().copied().find(|choice| choice.eq_ignore_ascii_case(&value));
    choice.map(Some).ok_or_else(|| anyhow!("{name}: {value:?} is not supported; use one of {}", choices.join(", ")))
}

fn number(variable: Option<Variable>, max: u64) -> anyhow::Result<Option<u64>> {
    let Some(Variable { name, value }) = variable else { return Ok(None) };
    let number = value.parse::<u64>().ok().filter(|number| (1..=max).contains(number));
    number.map(Some).ok_or_else(|| anyhow!("{name}: {value:?} is not a whole number from 1 to {max}"))
}

fn sampler(env: &Variables<'_>) -> anyhow::Result<Sampler> {
    let name = one_of(env.get("OTEL_TRACES_SAMPLER")?, &SAMPLERS)?.unwrap_or(SAMPLERS[0]);
    let root = match name.trim_start_matches("parentbased_") {
        "always_on" => Sampler::AlwaysOn,
        "always_off" => Sampler::AlwaysOff,
        _ => {
            let text = env.get("OTEL_TRACES_SAMPLER_ARG")?.map_or_else(|| "1".to_owned(), |argument| argument.value);
            let ratio = text.trim().parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
            let invalid = || anyhow!("OTEL_TRACES_SAMPLER_ARG: {text:?} is not a ratio from 0 to 1, such as 0.01");
            Sampler::TraceIdRatioBased(ratio.ok_or_else(invalid)?)
        }
    };
    Ok(if name.starts_with("parentbased_") { Sampler::ParentBased(Box::new(root)) } else { root })
}
