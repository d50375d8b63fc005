//! Low disk space, slow links and lost quorums, as an operator sees them.
