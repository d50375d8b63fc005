//! Configures the S3 client from the standard `AWS_*` variables.

use std::collections::BTreeMap;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::{BackoffConfig, Certificate, ClientConfigKey, ClientOptions, RetryConfig};

use super::diagnosis::describe;
use crate::Error;

/// Allows one part to take two minutes, which is 70 kB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const RETRIES_MAX: usize = 8;
/// Makes the retries outlast the restart of a server.
const FIRST_BACKOFF: Duration = Duration::from_millis(500);

/// It holds secrets, so it does not implement `Debug`.
#[derive(Default)]
pub struct S3Settings {
    /// The process's environment. Only `AWS_*` variables are used.
    pub variables: BTreeMap<String, String>,
    /// Without other credentials, ask the instance metadata service. Otherwise that is an error.
    pub use_instance_credentials: bool,
}

impl S3Settings {
    /// The settings in this process's environment.
    pub fn from_env(use_instance_credentials: bool) -> Self {
        let variables = std::env::vars_os();
        let variables = variables.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self { variables: variables.collect(), use_instance_credentials }
    }
}

pub(super) fn connect(bucket: &str, settings: &S3Settings, has_checksums: bool) -> Result<AmazonS3, Error> {
    let backoff = BackoffConfig { init_backoff: FIRST_BACKOFF, ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: RETRIES_MAX, ..RetryConfig::default() };
    let mut builder = AmazonS3Builder::new().with_client_options(client_options(settings)?).with_retry(retry);
    // A Kubernetes Secret often ends with a newline, and a template often leaves a variable empty.
    for (name, value) in settings.variables.iter().map(|(name, value)| (name, value.trim())) {
        if name.starts_with("AWS_")
            && !value.is_empty()
            && let Ok(key) = name.to_ascii_lowercase().parse::<Key>()
        {
            // object_store panics on a value that cannot be sent in a header.
            if value.contains(char::is_control) {
                return Err(Error::Invalid(format!("{name} contains a line break or another control character")));
            }
            builder = builder.with_config(key, value);
        }
    }
    if has_checksums {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    check_credentials(&builder, settings)?;
    check_region(&builder)?;
    if is_plain_http(&builder)? {
        // The variable asks for it, and backups are encrypted. With static credentials no request uses TLS, so the
        // command also works in an image without root certificates.
        let is_static = builder.get_config_value(&Key::AccessKeyId).is_some();
        builder = builder
            .with_allow_http(true)
            .with_config(Key::Client(ClientConfigKey::NoSystemCertificates), is_static.to_string());
    }
    if let Some(endpoint) = virtual_hosted_endpoint(&builder, bucket) {
        builder = builder.with_config(Key::S3Endpoint, endpoint);
    }
    // Fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let built = builder.with_bucket_name(bucket).build();
    built.map_err(|error| Error::Invalid(format!("cannot set up the S3 client: {}", describe(&error))))
}

fn client_options(settings: &S3Settings) -> Result<ClientOptions, Error> {
    let options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT);
    let Some(path) = settings.variables.get("AWS_CA_BUNDLE").filter(|path| !path.is_empty()) else {
        return Ok(options);
    };
    let invalid = |problem: String| Error::Invalid(format!("AWS_CA_BUNDLE {path}: {problem}"));
    let pem = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
    let pem = kindred_wire::text::decode_lossy(&pem).map_err(|error| invalid(error.to_string()))?;
    let certificates =
        Certificate::from_pem_bundle(pem.as_bytes()).ok().filter(|certificates| !certificates.is_empty());
    let certificates = certificates.ok_or_else(|| invalid("expected PEM certificates".into()))?;
    Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
}

/// object_store falls back to the instance metadata service unless one of these sets is complete.
fn check_credentials(builder: &AmazonS3Builder, settings: &S3Settings) -> Result<(), Error> {
    let sets: [&[Key]; 4] = [
        &[Key::AccessKeyId, Key::SecretAccessKey],
        &[Key::WebIdentityTokenFile, Key::RoleArn],
        &[Key::ContainerCredentialsRelativeUri],
        &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
    ];
    let variable = |key: &Key| key.as_ref().to_ascii_uppercase();
    for set in sets {
        let (given, missing): (Vec<&Key>, Vec<&Key>) =
            set.iter().partition(|key| builder.get_config_value(key).is_some());
        match (given.first(), missing.first()) {
            (_, None) => return Ok(()),
            (Some(given), Some(missing)) => {
                return Err(Error::Invalid(format!("{} is set, but {} is not", variable(given), variable(missing))));
            }
            (None, Some(_)) => {}
        }
    }
    if settings.use_instance_credentials {
        return Ok(());
    }
    Err(Error::Invalid(
        "no S3 credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the variables for web identity or \
         container credentials, or pass --instance-credentials to use an EC2 instance's role (profiles in ~/.aws are \
         not read)"
            .into(),
    ))
}

fn check_region(builder: &AmazonS3Builder) -> Result<(), Error> {
    match builder.get_config_value(&Key::Region) {
        Some(region) if !super::is_identifier(&region) => {
            Err(Error::Invalid(format!("AWS_REGION {region:?} is not a region name such as eu-west-1")))
        }
        _ => Ok(()),
    }
}

fn endpoint(builder: &AmazonS3Builder) -> Option<String> {
    builder.get_config_value(&Key::S3Endpoint).or_else(|| builder.get_config_value(&Key::Endpoint))
}

/// Adds the bucket to the endpoint's host name, as the AWS SDKs do. object_store expects it to be there, and would
/// otherwise take the prefix for the bucket.
fn virtual_hosted_endpoint(builder: &AmazonS3Builder, bucket: &str) -> Option<String> {
    let style = builder.get_config_value(&Key::VirtualHostedStyleRequest)?.to_ascii_lowercase();
    let endpoint = endpoint(builder).filter(|_| matches!(style.as_str(), "1" | "true" | "on" | "yes" | "y"))?;
    let url = reqwest::Url::parse(&endpoint).ok()?;
    let host = url.domain()?;
    let names_bucket =
        format!("{host}.").starts_with(&format!("{bucket}.")) || host.contains(".s3-accesspoint") || url.path() != "/";
    (!names_bucket).then(|| endpoint.trim_end_matches('/').replacen("://", &format!("://{bucket}."), 1))
}

fn is_plain_http(builder: &AmazonS3Builder) -> Result<bool, Error> {
    let Some(endpoint) = endpoint(builder) else { return Ok(false) };
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._~:/[]".contains(c);
    match reqwest::Url::parse(&endpoint) {
        Ok(url) if matches!(url.scheme(), "http" | "https") && endpoint.chars().all(is_plain) => {
            Ok(url.scheme() == "http")
        }
        _ => Err(Error::Invalid("AWS_ENDPOINT_URL must be a URL such as https://s3.example.org:9000".into())),
    }
}
