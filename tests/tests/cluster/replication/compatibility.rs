//! Data written by the first release opens in this one.
