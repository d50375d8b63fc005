use std::io;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A location, key, name or setting is invalid.
    #[error("{0}")]
    Invalid(String),
    #[error("the backup is truncated or was altered: {0}")]
    Damaged(String),
    #[error("the backup was encrypted with another key, or its header was altered")]
    WrongKey,
    #[error("the backup has format version {0}, which this release cannot read; use a later release")]
    UnknownVersion(u32),
    /// The object store rejected a request, and would do so again.
    #[error("{0}")]
    Rejected(String),
    /// The object store knows the credentials, but they lack the permission for a request.
    #[error("{0}")]
    Denied(String),
    /// The bucket's own rules have locked, archived or expired one backup.
    #[error("{0}")]
    Inaccessible(String),
    /// The object store did not respond, or reported a failure of its own.
    #[error("{0}")]
    Unavailable(String),
    /// A local operation failed, or a limit was reached.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    pub(crate) fn damaged(how: &str) -> Self {
        Self::Damaged(how.to_owned())
    }

    /// Whether the file itself is at fault, and not the way to it.
    pub fn is_bad_file(&self) -> bool {
        matches!(self, Self::Damaged(_) | Self::WrongKey | Self::UnknownVersion(_))
    }
}

/// Storage errors pass through age inside an [`io::Error`], and must not be reported as damage.
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        error.downcast::<Self>().unwrap_or_else(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::damaged("it ends early"),
            io::ErrorKind::InvalidData => Self::damaged("a part of it does not decrypt"),
            _ => Self::Failed(error.to_string()),
        })
    }
}
