//! The crate's public API at each release. These modules compile only while programs written against a release do.
//!
//! `generate.py` writes a release's module. Never remove or change an entry: give a moved or renamed item a hidden alias, and
//! add a function or a type instead of a field or a variant. Signatures, generic methods and etcd's generated messages are not
//! covered. The compiler reports a new field as "pattern requires `..` due to inaccessible fields".

/// Requires that each path resolves.
macro_rules! items {
    ($($($module:ident)::+ { $($name:ident)* })*) => { $(items!(@module ($($module)::+) $($name)*);)* };
    (@module ($($module:tt)+) $($name:ident)*) => {
        #[allow(unused_imports)]
        use bramble::$($module)+::{$($name as _),*};
    };
}

/// Requires that each type has these methods and constants.
macro_rules! methods {
    ($($type:ty { $($name:ident)* })*) => {
        const _: fn() = || { $($(let _ = <$type>::$name;)*)* };
    };
}

/// Requires that each struct has exactly these fields, all public. With `..`, it may have more.
macro_rules! structs {
    ($($($path:ident)::+ $(<$($argument:ty),+>)? { $($fields:tt)* })*) => {
        $(const _: () = {
            use bramble::$($path)::+ as Pinned;
            let _ = |value: Pinned $(<$($argument),+>)?| structs!(@match value $($fields)*);
        };)*
    };
    (@match $value:ident .. $($field:tt)*) => {{ let Pinned { $($field: _,)* .. } = $value; }};
    (@match $value:ident $($field:tt)*) => {{ let Pinned { $($field: _),* } = $value; }};
}

/// Requires that each enum has exactly these variants, with exactly these fields.
macro_rules! enums {
    ($($($path:ident)::+ $(<$($argument:ty),+>)? { $($variant:ident $(($($field:tt)*))?)* })*) => {
        $(const _: () = {
            use bramble::$($path)::+ as Pinned;
            let _ = |value: Pinned $(<$($argument),+>)?| match value {
                $(Pinned::$variant { $($($field: _),*)? } => {})*
            };
        };)*
    };
}

mod release_31b32ef;
mod release_f171c9a;
