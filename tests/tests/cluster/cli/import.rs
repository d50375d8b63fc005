//! Moving accounts to a new cluster by export and import.
