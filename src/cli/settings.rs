//! The released paths of the settings reader, which lives in the `config` layer.

#![doc(hidden)]

pub use crate::config::kinds::*;
pub use crate::config::reader::*;
