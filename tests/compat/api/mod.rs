//! A compile-only test that uses every public item of commit 20b9660. No code here runs.
//!
//! Each submodule imports the items of one released module and lists their types in the macros below. A compile error
//! means that a program written against the release no longer builds: restore the item, or keep it as a hidden alias.
//! Generic parameters are declared in square brackets before an entry, and `_` stands for a type with no public path.

#![allow(unused, reason = "the items are only type-checked")]
#![allow(clippy::all, reason = "the signatures are copied from the release")]

/// Stands for an arbitrary value of type `T`.
pub(crate) fn any<T>() -> T {
    unreachable!("this module is only compiled")
}

/// Names the output type of a future.
pub(crate) trait Awaited: Future + Sized {
    fn awaited(self) -> Self::Output {
        any()
    }
}

impl<F: Future> Awaited for F {}

/// Names the item type of an iterator.
pub(crate) trait Item: Iterator + Sized {
    fn item(self) -> <Self as Iterator>::Item {
        any()
    }
}

impl<I: Iterator> Item for I {}

/// Each constant exists and has the given type.
macro_rules! constants {
    ($($($path:ident)::+: $type:ty;)*) => {
        fn constants() {
            $(let _: $type = $($path)::+;)*
        }
    };
}

/// Each struct can be built from exactly the given fields.
macro_rules! structs {
    ($($([$($generics:tt)*])? $name:ident { $($field:ident: $type:ty),* };)*) => {$(
        const _: () = {
            fn type_check<$($($generics)*)?>() {
                let _ = $name { $($field: crate::api::any::<$type>()),* };
            }
        };
    )*};
}

/// Each struct has at least the given public fields.
macro_rules! fields {
    ($($([$($generics:tt)*])? $name:ident $(<$($parameter:ident),*>)? { $($field:tt: $type:ty),* };)*) => {$(
        const _: () = {
            fn type_check<$($($generics)*)?>() {
                let value = crate::api::any::<$name $(<$($parameter),*>)?>();
                $(let _: *const $type = &raw const value.$field;)*
            }
        };
    )*};
}

/// Each enum has at least the given variants, with exactly the given fields.
macro_rules! variants {
    ($($name:ident { $($variant:ident $(($($item:ty),*))? $({ $($field:ident: $type:ty),* })?),* };)*) => {$(
        const _: fn() = || {$(
            let _: $name =
                $name::$variant $(($(crate::api::any::<$item>()),*))? $({ $($field: crate::api::any::<$type>()),* })?;
        )*};
    )*};
}

/// Each enum has exactly the given variants, with exactly the given fields.
macro_rules! enums {
    ($($name:ident { $($variant:ident $(($($item:ty),*))? $({ $($field:ident: $type:ty),* })?),* };)*) => {$(
        variants! { $name { $($variant $(($($item),*))? $({ $($field: $type),* })?),* }; }
        const _: fn($name) = |value| match value {
            $($name::$variant { .. } => {})*
        };
    )*};
}

/// Each function accepts the given argument types and returns the given type.
macro_rules! signatures {
    ($($([$($generics:tt)*])? $($path:ident)::+ ($($argument:ty),*) $(.$adapter:ident())? $(-> $result:ty)?;)*) => {$(
        const _: () = {
            fn type_check<$($($generics)*)?>() {
                use crate::api::{Awaited as _, Item as _};
                let _ $(: $result)? = $($path)::+($(crate::api::any::<$argument>()),*) $(.$adapter())?;
            }
        };
    )*};
}

mod cli;
mod client;
mod data;
mod frontends;
mod host;
mod net;
mod node;
mod ring;
mod root;
mod sim;
mod storage;
mod wire;
