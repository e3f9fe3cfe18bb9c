//! The portable forms of a key's value, which carry none of its history: the records of import and export, and the
//! payload of `DUMP` and `RESTORE`.

pub(crate) mod json;
pub(crate) mod ndjson;
mod ndjson_streams;
mod ndjson_types;
pub(crate) mod payload;
pub(crate) mod record;
pub(crate) mod value;
