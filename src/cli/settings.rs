//! Keeps the settings reader, which lives in the `config` layer, available at its former public paths.

#![doc(hidden)]

pub use crate::config::kinds::*;
pub use crate::config::reader::*;
