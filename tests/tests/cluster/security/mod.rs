mod operators;
mod secrets;
mod tls;
