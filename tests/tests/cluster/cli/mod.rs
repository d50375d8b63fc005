mod accounts;
mod quickstart;
mod tutorial;
mod typed_code;
