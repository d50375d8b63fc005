//! A node that cannot serve says so: certificates, open files, logging and signals.
