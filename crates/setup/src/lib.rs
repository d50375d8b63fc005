//! `kindred setup` prepares a machine for production, and `kindred agent` does the recurring work on it.
//!
//! Both run other `kindred` commands as child processes, and read their results as the types of those commands.
//!
//! | Module | Holds |
//! |---|---|
//! | `setup` | The command that installs, joins, restores and checks a machine |
//! | `agent` | Certificate renewal, backups, the idle sweep and invitations |
//! | `deployment` | A machine's settings, files and certificates |

pub mod agent;
pub mod deployment;
pub mod setup;
