//! Turns a failed request into an error that says what was seen, its cause and the next step.
//!
//! object_store keeps its error types private, so the HTTP status and S3's error code are taken from the text.

use std::io::{self, ErrorKind};

use kindred_wire::tls::TlsFailure;

use crate::Error;

/// Characters of a server's error that are shown. A proxy may answer with a whole web page.
const DESCRIPTION_CHARS_MAX: usize = 600;

/// How servers say that retention forbids a deletion. S3's own code for it is the ambiguous `AccessDenied`.
const RETENTION_PHRASES: [&str; 6] =
    ["object lock", "objectlocked", "worm protected", "retentionpolicy", "retention policy", "legal hold"];

const WRONG_REGION: &str = "the bucket is in another region; set AWS_REGION to that region";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    List,
    Read,
    Write,
    Delete,
}

impl Action {
    /// Completes "cannot … LOCATION".
    pub(super) fn verb(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::Read => "read from",
            Self::Write => "write to",
            Self::Delete => "delete from",
        }
    }

    fn permission(self) -> &'static str {
        match self {
            Self::List => "s3:ListBucket",
            Self::Read => "s3:GetObject",
            Self::Write => "s3:PutObject",
            Self::Delete => "s3:DeleteObject",
        }
    }
}

pub(super) fn directory_error(message: &str, error: &object_store::Error) -> Error {
    let cause = causes(error).find_map(|cause| cause.downcast_ref::<io::Error>());
    Error::Failed(format!("{message}{}", cause.map_or("", directory_advice)))
}

/// A suffix for the error's message. It is empty if the cause is unknown.
pub(super) fn directory_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::ReadOnlyFilesystem => "; the volume is mounted read-only, so mount it for writing",
        ErrorKind::PermissionDenied => {
            "; give this user access to the directory and its files (NFS may map root to another user)"
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "; enlarge the volume or delete old backups, because --keep deletes only after a successful save"
        }
        ErrorKind::FileTooLarge => "; the backup exceeds the file size limit of the process or the file system",
        ErrorKind::StaleNetworkFileHandle => "; repeat the command, and mount the volume again if that fails too",
        _ => "",
    }
}

/// `credentials_url` is the container credential endpoint, if one is set.
pub(super) fn bucket_error(
    message: &str,
    error: &object_store::Error,
    action: Action,
    credentials_url: Option<&str>,
) -> Error {
    let text = full_text(error);
    let with = |advice: &str| format!("{message}; {advice}");
    let status = text.split_once("status code: ").and_then(|(_, rest)| rest.get(..3)?.parse::<u16>().ok());
    let is_transient = matches!(status, None | Some(408 | 429 | 500..));
    match TlsFailure::of(error) {
        Some(TlsFailure::PeerIssuerUnknown) => {
            return Error::Invalid(with("the server's CA is not trusted; give its PEM file in AWS_CA_BUNDLE"));
        }
        Some(TlsFailure::PeerCertificateIsCa | TlsFailure::PeerCertificateInvalid) => {
            return Error::Invalid(with(
                "check that the server's certificate has the endpoint's host name, and is valid at this machine's time",
            ));
        }
        _ => {}
    }
    if text.contains("Failed to read") && text.contains("token file") {
        return Error::Invalid(with("mount the workload identity's token there, readable by this user"));
    }
    if let Some(advice) = credential_source_advice(&text, credentials_url) {
        return match is_transient {
            true => Error::Unavailable(with("the credential service gave no usable answer; check the network to it")),
            false => Error::Rejected(with(advice)),
        };
    }
    let lowercase = text.to_ascii_lowercase();
    if action == Action::Delete && RETENTION_PHRASES.iter().any(|phrase| lowercase.contains(phrase)) {
        return Error::Inaccessible(with("the bucket retains it, so a later --keep deletes it once that ends"));
    }
    let code = between(&text, "<Code>", "</Code>").or_else(|| between(&text, "(code: ", ")"));
    if let Some(error) = code.and_then(|code| error_of_code(message, code, action)) {
        return error;
    }
    match status {
        None if text.contains("redirect without LOCATION") => Error::Rejected(with(WRONG_REGION)),
        None if text.contains("Got invalid") => {
            Error::Unavailable(with("the answer is not S3's; check that AWS_ENDPOINT_URL is the server's S3 port"))
        }
        None if code.is_none() => {
            Error::Unavailable(with("no answer arrived; check the network, AWS_ENDPOINT_URL and AWS_REGION"))
        }
        _ if is_transient => Error::Unavailable(with("the server or a proxy is failing or overloaded; retry later")),
        Some(413) => Error::Rejected(with("a proxy limits the size of requests; allow more than 8 MiB")),
        _ if code.is_none() => {
            Error::Rejected(with("the answer has no S3 error code; check AWS_ENDPOINT_URL and any proxy"))
        }
        _ => Error::Rejected(with("look up that error code in the server's documentation")),
    }
}

/// Returns `None` unless it was the request for credentials that failed.
fn credential_source_advice(text: &str, credentials_url: Option<&str>) -> Option<&'static str> {
    let url = between(text, "Error performing GET ", " ").or_else(|| between(text, "Error performing PUT ", " "));
    let url = url.unwrap_or_default().trim_end_matches('/');
    let credentials_url = credentials_url.filter(|own| !own.is_empty());
    // object_store hides the URL of this request, which holds the token.
    if text.contains("POST REDACTED") || text.contains("AssumeRoleWithWebIdentity") {
        Some("STS refused the web identity token; check AWS_ROLE_ARN, the role's trust policy and the token's audience")
    } else if credentials_url.is_some_and(|own| own.trim_end_matches('/') == url) || url.contains("//169.254.170.2/") {
        Some("the container credential endpoint refused; check that this pod or task is associated with a role")
    } else if url.ends_with("/latest/api/token") || url.contains("/latest/meta-data/") {
        Some("the instance metadata service refused; check that it is enabled, and that the instance has a role")
    } else {
        None
    }
}

fn error_of_code(message: &str, code: &str, action: Action) -> Option<Error> {
    let with = |advice: &str| format!("{message}; {advice}");
    Some(match code {
        "AccessDenied" => Error::Denied(with(&format!(
            "allow {} in the policies of the credentials and the bucket, and the use of its KMS key if it has one",
            action.permission()
        ))),
        "InvalidAccessKeyId" | "InvalidToken" => Error::Rejected(with(
            "the server does not know these credentials; check AWS_ACCESS_KEY_ID, AWS_SESSION_TOKEN and \
             AWS_ENDPOINT_URL",
        )),
        "SignatureDoesNotMatch" => {
            Error::Rejected(with("check AWS_SECRET_ACCESS_KEY, and that no proxy changes the host or the path"))
        }
        "ExpiredToken" | "TokenRefreshRequired" => Error::Rejected(with(
            "the credentials have expired; get a new AWS_SESSION_TOKEN, or use web identity or container \
             credentials, which are renewed",
        )),
        "RequestTimeTooSkewed" => Error::Rejected(with("this machine's clock differs from the server's; correct it")),
        "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException" | "InvalidRegion" => {
            Error::Rejected(with(WRONG_REGION))
        }
        "NoSuchBucket" => Error::Rejected(with("check the bucket's name and AWS_ENDPOINT_URL, or create the bucket")),
        "PathStyleDomainForbidden" | "SecondLevelDomainForbidden" | "VirtualHostDomainRequired" => Error::Rejected(
            with("the server needs the bucket in the host name; set AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true"),
        ),
        "NotImplemented" if action == Action::Delete => {
            Error::Rejected(with("the server has no DeleteObjects; set AWS_DISABLE_BULK_DELETE=true"))
        }
        "QuotaExceeded" | "XMinioStorageFull" | "XMinioAdminBucketQuotaExceeded" => {
            Error::Rejected(with("the bucket is full; raise its quota, or delete old backups and their versions"))
        }
        "NoSuchUpload" => Error::Unavailable(with(
            "the upload was aborted, as by a lifecycle rule for incomplete uploads; save again",
        )),
        "InvalidObjectState" => Error::Inaccessible(with(
            "the backup is archived; to read it, retrieve it first, as with `aws s3api restore-object`",
        )),
        "NoSuchKey" if action == Action::Read => Error::Inaccessible(with(
            "a lifecycle rule or another command has just deleted the backup; a versioned bucket may still have it",
        )),
        _ => return None,
    })
}

/// The error and its root cause, on one line that is safe to print.
pub(super) fn describe(error: &object_store::Error) -> String {
    let mut text = full_text(error);
    // The rest of S3's error document can repeat the session token.
    if let Some(code) = between(&text, "<Code>", "</Code>") {
        let request = text.split('<').next().unwrap_or_default();
        text = format!("{request}{code}: {}", between(&text, "<Message>", "</Message>").unwrap_or_default());
    }
    text.chars().take(DESCRIPTION_CHARS_MAX).collect::<String>().replace(char::is_control, " ")
}

fn full_text(error: &object_store::Error) -> String {
    let text = error.to_string();
    match causes(error).last().map(ToString::to_string).filter(|root| !text.contains(root.as_str())) {
        Some(root) => format!("{text}: {root}"),
        None => text,
    }
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(error), |&error| error.source())
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}
