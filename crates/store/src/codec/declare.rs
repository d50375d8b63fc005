//! Macros that derive both directions of a [`Codec`](super::Codec) from one declaration.
//!
//! A declaration describes the domain value with a Rust pattern. Each binding in the pattern is stored in the message
//! field of the same name, and the two types select the conversion:
//!
//! | Pattern | Meaning |
//! |---|---|
//! | `{ account, limit }` | The fields have the same names. |
//! | `{ is_keyless: keyless }` | The message calls the field `keyless`. |
//! | `{ site: Site { region, zone } }` | The message has the fields of a nested struct. |
//! | `{ method: fields!(method, code) }` | One value is stored in several fields, which it converts as a tuple. |
//! | `(account, session)` | A tuple. With a single name, the whole value is stored in that field. |
//!
//! The generated patterns, literals and matches are exhaustive. A field or variant that is missing from a declaration
//! is therefore a compile error, whether it was added to the domain type or to the message.

/// Declares structs and tuples, each as `Type = Message pattern`.
macro_rules! struct_codec {
    ($($type:ty = $message:ident $pattern:tt)+) => {$(
        impl $crate::codec::Codec<$crate::proto::$message> for $type {
            fn to_proto(&self) -> $crate::proto::$message {
                let with_self!($pattern) = self;
                to_message!($message, $pattern)
            }

            fn from_proto(message: $crate::proto::$message, _: &'static str) -> $crate::codec::Decoded<Self> {
                Ok(from_message!($message, message, with_self!($pattern), $pattern))
            }
        }
        required!($type = $crate::proto::$message);
    )+};
}

/// Declares a map that is stored as a repeated field, as `Type = Message (key, value)`.
macro_rules! map_codec {
    ($($type:ty = $message:ident $pattern:tt)+) => {$(
        impl $crate::codec::Codec<Vec<$crate::proto::$message>> for $type {
            fn to_proto(&self) -> Vec<$crate::proto::$message> {
                self.iter().map(|$pattern| to_message!($message, $pattern)).collect()
            }

            fn from_proto(all: Vec<$crate::proto::$message>, _: &'static str) -> $crate::codec::Decoded<Self> {
                all.into_iter().map(|entry| Ok(from_message!($message, entry, $pattern, $pattern))).collect()
            }
        }
    )+};
}

/// Declares an enum that is stored as a oneof. `in Message(field)` names a message that consists of that oneof. The
/// text is the error for an absent or unknown variant.
///
/// | Variant | The oneof's variant holds |
/// |---|---|
/// | `Tick` | an empty message |
/// | `Deny { ticket }`, `Repair(step)` | the only field |
/// | `Lock { account, locked } = Lock` | this message |
/// | `Lock { account } = Lock { locked: true }` | this message, with fields that are written and never read |
///
/// `as Name`, before any `=`, names a variant that the oneof calls differently.
macro_rules! oneof_codec {
    ($type:ty = $module:ident::$oneof:ident $(in $wrapper:ident $field:tt)?, $what:literal {
        $($variant:ident $({ $($named:tt)* })? $(($($positional:tt)*))? $(as $other:ident)?
            $(= $message:ident $({ $($fixed:tt)* })?)?,)+
    }) => {
        impl $crate::codec::Codec<$crate::proto::$module::$oneof> for $type {
            fn to_proto(&self) -> $crate::proto::$module::$oneof {
                use $crate::proto::$module::$oneof as Oneof;
                match self {$(
                    Self::$variant $({ $($named)* })? $(($($positional)*))? => variant!(Oneof $($other)? $variant (
                        bindings!(encode_bindings ($($message $($($fixed)*)?)?) [] $($($named)*)? $($($positional)*)?)
                    )),
                )+}
            }

            fn from_proto(oneof: $crate::proto::$module::$oneof, _: &'static str) -> $crate::codec::Decoded<Self> {
                use $crate::proto::$module::$oneof as Oneof;
                Ok(match oneof {$(
                    variant!(Oneof $($other)? $variant (_stored)) => bindings!(
                        decode_bindings
                        ($variant [$($message)?] _stored, Self::$variant $({ $($named)* })? $(($($positional)*))?)
                        [] $($($named)*)? $($($positional)*)?
                    ),
                )+})
            }
        }
        required!($type = $crate::proto::$module::$oneof, $what);
        $(struct_codec! { $type = $wrapper $field })?
    };
}

/// Declares an enum without fields. The text is the error for an unknown or unspecified number.
macro_rules! enum_codec {
    ($type:ty = $enum:ident, $what:literal { $($variant:ident),+ $(,)? }) => {
        impl $crate::codec::Codec<i32> for $type {
            fn to_proto(&self) -> i32 {
                match self {
                    $(Self::$variant => $crate::proto::$enum::$variant.into(),)+
                }
            }

            fn from_proto(number: i32, _: &'static str) -> $crate::codec::Decoded<Self> {
                match $crate::proto::$enum::try_from(number) {
                    $(Ok($crate::proto::$enum::$variant) => Ok(Self::$variant),)+
                    Ok($crate::proto::$enum::Unspecified) | Err(_) => Err($crate::codec::Malformed($what)),
                }
            }
        }
    };
}

/// Lets a value be stored in a field that protobuf treats as optional. An absent field is malformed.
macro_rules! required {
    ($type:ty = $proto:ty $(, $what:literal)?) => {
        impl $crate::codec::Codec<Option<$proto>> for $type {
            fn to_proto(&self) -> Option<$proto> {
                Some($crate::codec::Codec::to_proto(self))
            }

            fn from_proto(field: Option<$proto>, _what: &'static str) -> $crate::codec::Decoded<Self> {
                $(let _what = $what;)?
                $crate::codec::Codec::from_proto(field.ok_or($crate::codec::Malformed(_what))?, _what)
            }
        }
    };
}

/// Builds a message from the bindings of a pattern, which must be in scope, and from any fields that follow its name.
macro_rules! to_message {
    ($message:ident $({ $($fixed:tt)* })?, $($pattern:tt)*) => {
        bindings!(encode_bindings ($message $($($fixed)*)?) [] $($pattern)*)
    };
}

/// Decodes the named fields of a message, and evaluates to the result; without names, the fields that the result uses.
/// Returns early if one is malformed.
macro_rules! from_message {
    ($message:ident, $from:ident, $($path:ident)::+ { $($fields:tt)* }) => {
        from_message!($message, $from, $($path)::+ { $($fields)* }, $($fields)*)
    };
    ($message:ident, $from:ident, $result:expr, $($pattern:tt)*) => {
        bindings!(decode_bindings ($message [$message] $from, $result) [] $($pattern)*)
    };
}

/// In a pattern, a binding that is stored in several fields.
macro_rules! fields {
    ($binding:ident $(, $more:ident)+) => {
        $binding
    };
}

/// Collects the bindings of a pattern, each as the list of its fields, and passes them to the macro `$then`.
macro_rules! bindings {
    ($then:ident $args:tt [$($found:tt)*]) => { $then!($args $($found)*) };
    ($then:ident $args:tt $found:tt , $($rest:tt)*) => { bindings!($then $args $found $($rest)*) };
    ($then:ident $args:tt $found:tt None $($rest:tt)*) => { bindings!($then $args $found $($rest)*) };
    ($then:ident $args:tt $found:tt $field:ident : $($rest:tt)*) => { bindings!($then $args $found $($rest)*) };
    ($then:ident $args:tt [$($found:tt)*] fields!($($field:ident),+) $($rest:tt)*) => {
        bindings!($then $args [$($found)* ($($field)+)] $($rest)*)
    };
    ($then:ident $args:tt $found:tt $($type:ident)? { $($inner:tt)* } $($rest:tt)*) => {
        bindings!($then $args $found $($inner)* $($rest)*)
    };
    ($then:ident $args:tt $found:tt $($type:ident)? ($($inner:tt)*) $($rest:tt)*) => {
        bindings!($then $args $found $($inner)* $($rest)*)
    };
    ($then:ident $args:tt [$($found:tt)*] $binding:ident $($rest:tt)*) => {
        bindings!($then $args [$($found)* ($binding)] $($rest)*)
    };
}

macro_rules! encode_bindings {
    (()) => { Default::default() };
    (() ($only:ident)) => { $crate::codec::Codec::to_proto($only) };
    (($message:ident $($fixed:tt)*) $(($binding:ident $($more:ident)*))+) => {{
        $(let ($binding $(, $more)*) = $crate::codec::Codec::to_proto($binding);)+
        $crate::proto::$message { $($binding, $($more,)*)+ $($fixed)* }
    }};
}

macro_rules! decode_bindings {
    (($name:ident [] $from:ident, $result:expr) $(($only:ident))?) => {{
        $(let $only = $crate::codec::Codec::from_proto($from, stringify!($name))?;)?
        $result
    }};
    (($name:ident [$message:ident] $from:ident, $result:expr) $(($binding:ident $($more:ident)*))+) => {{
        $(
            let what = concat!(stringify!($binding), " of ", stringify!($message));
            let $binding = $crate::codec::Codec::from_proto(($from.$binding $(, $from.$more)*), what)?;
        )+
        $result
    }};
}

macro_rules! with_self {
    ({ $($fields:tt)* }) => { Self { $($fields)* } };
    ($tuple:tt) => { $tuple };
}

/// The variant of `$oneof` with the first of the names.
macro_rules! variant {
    ($oneof:ident $name:ident $($default:ident)? ($($content:tt)*)) => { $oneof::$name($($content)*) };
}
