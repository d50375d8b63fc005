mod issuers;
mod operators;
mod refusals;
mod secrets;
mod tls;
