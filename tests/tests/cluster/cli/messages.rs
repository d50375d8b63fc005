//! Identifiers, pasted text and error messages of the commands.
