//! Macros that declare messages, enumerations and choices.
//!
//! One list of fields defines the type, its decoder and its [`Shape`]. An exclamation mark and a reason mark
//! a field, choice or name that is accepted but has no effect. Setting it causes a warning:
//!
//! ```text
//! port: Option<u16> = "proxyHttpPort" ! "proxies do not serve HTTP CONNECT";
//! ```
//!
//! [`Shape`]: super::Shape

/// Declares messages: the struct and its decoder. A tilde marks a deprecated field and is followed by advice
/// on what to use instead. `removed` lists fields of older versions of the API.
macro_rules! message {
    ($(
        $(#[$meta:meta])*
        pub struct $name:ident {
            $( $(#[doc = $fdoc:literal])* $field:ident : $ty:ty = $json:literal $(| $alias:literal)? $(~ $why:literal)? $(! $none:expr)?; )*
        }
        $( oneof { $( $(#[$ometa:meta])* $ofield:ident : $oty:ty; )* } )?
        $( removed [$($removed:literal),* $(,)?] )?
    )*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Default)]
        pub struct $name {
            $( $(#[doc = $fdoc])* pub $field: $ty, )*
            $($( $(#[$ometa])* pub $ofield: Option<$oty>, )*)?
        }

        impl $crate::config::decode::Decode for $name {
            fn decode(
                node: &$crate::config::node::Node,
                cx: &mut $crate::config::decode::Decoder,
            ) -> Option<Self> {
                #[allow(unused_mut, reason = "a message may have no fields")]
                let mut out = Self::default();
                for entry in cx.map(node)? {
                    let key = cx.canonical(&entry.key);
                    match key.as_str() {
                        $( $json $(| $alias)? => {
                            cx.field(entry, &mut out.$field);
                            $( cx.deprecated(entry, $why); )?
                            $( cx.field_without_effect(entry, $none); )?
                        } )*
                        $( $( $removed )|* => cx.field_without_effect(entry, $crate::config::decode::REMOVED), )?
                        _ => {
                            $($( if <$oty as $crate::config::decode::OneOf>::NAMES.contains(&key.as_str()) {
                                cx.one_of(&key, entry, &mut out.$ofield);
                                continue;
                            } )*)?
                            let own: &[&str] = &[$($json),*];
                            #[allow(unused_mut, reason = "only messages with a choice add to it")]
                            let mut known = own.to_vec();
                            $($( known.extend(<$oty as $crate::config::decode::OneOf>::NAMES); )*)?
                            cx.unknown(entry, &known);
                        }
                    }
                }
                Some(out)
            }

            fn shape() -> $crate::config::decode::Shape {
                use $crate::config::decode::{Field, Shape};
                Shape::Message(stringify!($name), || {
                    #[allow(unused_mut, reason = "only messages with a choice add to it")]
                    let mut fields: Vec<Field> = vec![$( Field {
                        name: $json,
                        alias: $crate::config::decode::declare::first!($( Some($alias), )? None),
                        description: concat!($($fdoc),*).trim_ascii(),
                        shape: <$ty as $crate::config::decode::Decode>::shape(),
                        without_effect: $crate::config::decode::declare::first!($( Some($none), )? None),
                    } ),*];
                    $($( fields.extend(<$oty as $crate::config::decode::OneOf>::fields()); )*)?
                    fields
                })
            }
        }
    )*};
}

/// Expands to the first argument.
macro_rules! first {
    ($first:expr $(, $rest:expr)* $(,)?) => {
        $first
    };
}

/// Declares enumerations. The first variant is the default if the field is absent.
macro_rules! enumeration {
    ($(
        $(#[$meta:meta])*
        pub enum $name:ident {
            $(#[$fmeta:meta])* $first:ident = $fjson:literal
            $(, $(#[$vmeta:meta])* $variant:ident = $vjson:literal $(! $none:expr)?)* $(,)?
        }
    )*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub enum $name {
            $(#[$fmeta])* #[default] $first,
            $( $(#[$vmeta])* $variant, )*
        }

        impl $name {
            /// Names of all variants in Istio's API.
            pub const NAMES: &'static [&'static str] = &[$fjson $(, $vjson)*];

            /// Returns the name of the variant in Istio's API.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    Self::$first => $fjson,
                    $( Self::$variant => $vjson, )*
                }
            }
        }

        impl $crate::config::decode::Decode for $name {
            fn decode(
                node: &$crate::config::node::Node,
                cx: &mut $crate::config::decode::Decoder,
            ) -> Option<Self> {
                match node.as_str() {
                    Some($fjson) => return Some(Self::$first),
                    $( Some($vjson) => {
                        $( cx.without_effect(node.at, format!("{}: {}", $vjson, $none)); )?
                        return Some(Self::$variant);
                    } )*
                    _ => {}
                }
                cx.wrong(node, &format!("one of {}", Self::NAMES.join(", ")));
                None
            }

            fn shape() -> $crate::config::decode::Shape {
                $crate::config::decode::Shape::OneOf(Self::NAMES)
            }
        }
    )*};
}

/// Declares choices among fields of which at most one may be set.
macro_rules! oneof {
    ($(
        $(#[$meta:meta])*
        pub enum $name:ident {
            $( $(#[doc = $vdoc:literal])* $variant:ident($ty:ty) = $json:literal $(! $none:expr)?, )*
        }
    )*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq)]
        pub enum $name {
            $( $(#[doc = $vdoc])* $variant($ty), )*
        }

        impl $crate::config::decode::OneOf for $name {
            const NAMES: &'static [&'static str] = &[$($json),*];

            fn decode_field(
                name: &str,
                node: &$crate::config::node::Node,
                cx: &mut $crate::config::decode::Decoder,
            ) -> Option<Self> {
                use $crate::config::decode::Decode as _;
                match name {
                    $( $json => {
                        let value = <$ty>::decode(node, cx).map(Self::$variant);
                        $( cx.without_effect(node.at, $none); )?
                        value
                    } )*
                    _ => None,
                }
            }

            fn fields() -> Vec<$crate::config::decode::Field> {
                vec![$( $crate::config::decode::Field {
                    name: $json,
                    alias: None,
                    description: concat!($($vdoc),*).trim_ascii(),
                    shape: <$ty as $crate::config::decode::Decode>::shape(),
                    without_effect: $crate::config::decode::declare::first!($( Some($none), )? None),
                } ),*]
            }

            fn name(&self) -> &'static str {
                match self {
                    $( Self::$variant(_) => $json, )*
                }
            }
        }
    )*};
}

pub(crate) use {enumeration, first, message, oneof};
