//! Live sessions are shared between the versions of an account, so that changing one session copies no other.

use std::borrow::Borrow;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use super::Session;

/// A copy-on-write pointer to a [`Session`]. Cloning copies nothing; mutable access copies the session if it is shared.
#[derive(Clone)]
pub struct SharedSession(Arc<Inner>);

struct Inner {
    session: Session,
    /// Emptied by every mutable access, so it always matches `session`.
    encoded: OnceLock<Box<[u8]>>,
}

impl Clone for Inner {
    fn clone(&self) -> Self {
        Self { session: self.session.clone(), encoded: OnceLock::new() }
    }
}

impl SharedSession {
    /// An owned copy of the session.
    pub fn to_session(&self) -> Session {
        self.0.session.clone()
    }

    /// The session's stored form. `encode` runs only on the first call after a change, so every caller must pass the
    /// same encoder.
    pub fn encoded(&self, encode: impl FnOnce(&Session) -> Vec<u8>) -> &[u8] {
        self.0.encoded.get_or_init(|| encode(&self.0.session).into())
    }
}

impl From<Session> for SharedSession {
    fn from(session: Session) -> Self {
        Self(Arc::new(Inner { session, encoded: OnceLock::new() }))
    }
}

impl From<SharedSession> for Session {
    fn from(shared: SharedSession) -> Self {
        Arc::unwrap_or_clone(shared.0).session
    }
}

impl Deref for SharedSession {
    type Target = Session;
    fn deref(&self) -> &Session {
        &self.0.session
    }
}

impl AsRef<Session> for SharedSession {
    fn as_ref(&self) -> &Session {
        self
    }
}

impl Borrow<Session> for SharedSession {
    fn borrow(&self) -> &Session {
        self
    }
}

impl DerefMut for SharedSession {
    fn deref_mut(&mut self) -> &mut Session {
        let inner = Arc::make_mut(&mut self.0);
        inner.encoded.take();
        &mut inner.session
    }
}

impl PartialEq for SharedSession {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || **self == **other
    }
}

impl Eq for SharedSession {}

impl PartialEq<Session> for SharedSession {
    fn eq(&self, other: &Session) -> bool {
        **self == *other
    }
}

impl PartialEq<SharedSession> for Session {
    fn eq(&self, other: &SharedSession) -> bool {
        *self == **other
    }
}

impl fmt::Debug for SharedSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.session.fmt(f)
    }
}
