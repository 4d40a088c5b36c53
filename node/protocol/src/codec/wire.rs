//! Generates the encoder and the decoder of a type from one list of its fields, so that the two cannot disagree.
//!
//! A struct is encoded as its listed fields, in order. An enum is encoded as a tag byte, followed by the fields of its
//! variant. An option begins with a flag. Lists, strings and byte strings begin with their length as a varint. The
//! *style*, `Compact` or `Fixed`, selects how numbers are encoded.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::{BufMut, Bytes, BytesMut};

use super::{DecodeError, Reader, put_bytes, put_varint};

/// The style of the log and the index: numbers are varints.
pub struct Compact;

/// The style of the frames between nodes: numbers are little-endian, with their full size.
pub struct Fixed;

/// A type with an encoding in the style `S`.
pub trait Wire<S = Compact>: Sized {
    fn put(&self, out: &mut BytesMut);
    /// Decodes a value. `what` names the value in an error.
    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError>;
}

/// Encodes an enum's tag and fields separately, for formats that put other bytes between the two.
pub trait Variants: Sized {
    fn tag(&self) -> u8;
    fn put_fields(&self, out: &mut BytesMut);
    fn read_fields(tag: u8, reader: &mut Reader) -> Result<Self, DecodeError>;
}

impl Reader {
    /// Reads a value in the style [`Compact`].
    #[inline]
    pub fn get<T: Wire>(&mut self, what: &'static str) -> Result<T, DecodeError> {
        T::read(self, what)
    }
}

/// Appends values in the style [`Compact`].
#[macro_export]
#[doc(hidden)]
macro_rules! put {
    ($out:expr, $($value:expr),+ $(,)?) => {{ $($crate::codec::Wire::<$crate::codec::Compact>::put(&$value, $out);)+ }};
}

/// Implements [`Wire`] for the listed types. The first word is the *style*, which selects how numbers are encoded. `as`
/// gives one field another style.
///
/// ```text
/// wire! { Compact:
///     struct Receipt { consumer, offset, delivery }
///     enum Verdict { 0 => Ack, 1 => Nack { delay_ms, error }, 2 => Retry(delay_ms as Fixed), 3 => Level[7] }
///     enum Place [Waiting, Held]
/// }
/// ```
/// `Level[7]` stands for the value `Level(7)`. Brackets, as in `Place`, are for an enum without fields: list its
/// variants in the order of their declaration. In a struct, fields listed after a `;` are not encoded, and decode as
/// their defaults.
#[macro_export]
#[doc(hidden)]
macro_rules! wire {
    ($style:ty: $($kind:tt $name:ident $body:tt)+) => { $($crate::wire!(@$kind $style, $name $body);)+ };
    (@style $style:ty $(, $outer:ty)?) => { $style };
    (@put $out:ident, $value:expr, $($style:ty),+) => { $crate::codec::Wire::<$crate::wire!(@style $($style),+)>::put($value, $out) };
    (@read $reader:ident, $what:expr, $($style:ty),+) => { $crate::codec::Wire::<$crate::wire!(@style $($style),+)>::read($reader, $what)? };
    (@impl $style:ty, $name:ty, |$own:ident, $out:ident| $put:expr, |$reader:ident, $what:pat_param| $read:expr) => {
        impl $crate::codec::Wire<$style> for $name {
            #[inline]
            fn put(&self, $out: &mut ::bytes::BytesMut) {
                let $own = self;
                $put;
            }

            #[inline]
            fn read($reader: &mut $crate::codec::Reader, $what: &'static str) -> Result<Self, $crate::codec::DecodeError> {
                $read
            }
        }
    };
    (@struct $style:ty, $name:ident { $($field:tt $(as $own:ty)?),+ $(,)? $(; $($apart:ident),+)? }) => {
        $crate::wire!(@impl $style, $name,
            |value, out| { $($crate::wire!(@put out, &value.$field, $($own,)? $style);)+ },
            |reader, _| Ok(Self { $($field: $crate::wire!(@read reader, concat!(stringify!($name), ".", stringify!($field)), $($own,)? $style)),+
            $($(, $apart: Default::default())+)? }));
    };
    (@enum $style:ty, $name:ident [$($variant:ident),+ $(,)?]) => {
        $crate::wire!(@impl $style, $name,
            |value, out| ::bytes::BufMut::put_u8(out, *value as u8),
            |reader, what| reader.variant(what, &[$(Self::$variant),+]));
    };
    (@enum $style:ty, $name:ident {
        $($tag:literal => $variant:ident $([$exact:literal])? $(($($item:ident $(as $of_item:ty)?),+))? $({ $($field:ident $(as $of_field:ty)?),+ })?),+ $(,)?
    }) => {
        #[allow(unused_variables, reason = "the tag needs no fields")]
        impl $crate::codec::Variants for $name {
            fn tag(&self) -> u8 {
                match self { $(Self::$variant $(($exact))? $(($($item),+))? $({ $($field),+ })? => $tag,)+ }
            }

            fn put_fields(&self, out: &mut ::bytes::BytesMut) {
                match self { $(Self::$variant $(($exact))? $(($($item),+))? $({ $($field),+ })? => {
                    $($($crate::wire!(@put out, $item, $($of_item,)? $style);)+)?
                    $($($crate::wire!(@put out, $field, $($of_field,)? $style);)+)?
                })+ }
            }

            fn read_fields(tag: u8, reader: &mut $crate::codec::Reader) -> Result<Self, $crate::codec::DecodeError> {
                Ok(match tag {
                    $($tag => Self::$variant $(($exact))?
                        $(($($crate::wire!(@read reader, stringify!($item), $($of_item,)? $style)),+))?
                        $({ $($field: $crate::wire!(@read reader, stringify!($field), $($of_field,)? $style)),+ })?,)+
                    other => return Err($crate::codec::DecodeError::unknown(stringify!($name), other)),
                })
            }
        }

        $crate::wire!(@impl $style, $name,
            |value, out| {
                ::bytes::BufMut::put_u8(out, $crate::codec::Variants::tag(value));
                $crate::codec::Variants::put_fields(value, out);
            },
            |reader, what| $crate::codec::Variants::read_fields(reader.u8(what)?, reader));
    };
}

/// Implements [`Wire`] from two expressions: one that encodes and one that decodes.
#[macro_export]
#[doc(hidden)]
macro_rules! wire_with {
    ($($all:tt)+) => { $crate::wire!(@impl $($all)+); };
}

wire_with! { Compact, u64, |number, out| put_varint(out, *number), |reader, what| reader.varint(what) }
wire_with! { Compact, u32, |number, out| put_varint(out, (*number).into()), |reader, what| reader.varint_u32(what) }
wire_with! { Compact, u8, |number, out| out.put_u8(*number), |reader, what| reader.u8(what) }
wire_with!(
    Compact,
    i64,
    |number, out| put_varint(out, number.cast_unsigned()),
    |reader, what| reader.varint(what).map(u64::cast_signed)
);
wire_with!(
    Compact,
    Arc<str>,
    |text, out| put_bytes(out, text.as_bytes()),
    |reader, what| reader.string(what).map(Into::into)
);
wire_with! { Fixed, Bytes, |bytes, out| put_bytes(out, bytes), |reader, what| reader.bytes(what) }
wire_with! { Fixed, u16, |number, out| out.put_u16_le(*number), |reader, what| reader.u16(what) }
wire_with! { Fixed, u32, |number, out| out.put_u32_le(*number), |reader, what| reader.u32(what) }
wire_with! { Fixed, u64, |number, out| out.put_u64_le(*number), |reader, what| reader.u64(what) }
wire_with! { Fixed, u128, |number, out| out.put_u128_le(*number), |reader, what| reader.u128(what) }

/// Implements [`Wire`] for a generic type, in every number encoding (`Compact`, `Fixed`) that its type parameters
/// support.
macro_rules! in_every_style {
    ($([$($item:ident $(: $bound:ident)?),*] $name:ty, |$own:ident, $out:ident| $put:expr, |$reader:ident, $what:ident| $read:expr;)+) => {$(
        impl<S, $($item: Wire<S> $(+ $bound)?),*> Wire<S> for $name {
            #[inline]
            fn put(&self, $out: &mut BytesMut) {
                let $own = self;
                $put;
            }

            #[inline]
            fn read($reader: &mut Reader, $what: &'static str) -> Result<Self, DecodeError> {
                $read
            }
        }
    )+};
}

fn put_all<T>(items: impl ExactSizeIterator<Item = T>, out: &mut BytesMut, put: impl Fn(T, &mut BytesMut)) {
    put_varint(out, items.len() as u64);
    items.for_each(|item| put(item, out));
}

in_every_style! {
    [] bool, |flag, out| out.put_u8((*flag).into()), |reader, what| reader.flag(what);
    [] String, |text, out| put_bytes(out, text.as_bytes()), |reader, what| reader.string(what);
    [T] Arc<T>, |value, out| T::put(value, out), |reader, what| T::read(reader, what).map(Self::new);
    [A, B] (A, B),
        |pair, out| { pair.0.put(out); pair.1.put(out) },
        |reader, what| Ok((A::read(reader, what)?, B::read(reader, what)?));
    [T] [T; 2],
        |items, out| for item in items { item.put(out) },
        |reader, what| Ok([T::read(reader, what)?, T::read(reader, what)?]);
    [T] [T; 3],
        |items, out| for item in items { item.put(out) },
        |reader, what| Ok([T::read(reader, what)?, T::read(reader, what)?, T::read(reader, what)?]);
    [T] Option<T>,
        |value, out| { out.put_u8(value.is_some().into()); if let Some(value) = value { value.put(out) } },
        |reader, what| reader.flag(what)?.then(|| T::read(reader, what)).transpose();
    [T] Vec<T>,
        |items, out| put_all(items.iter(), out, T::put),
        |reader, what| reader.list(what, |reader| T::read(reader, what));
    [T] VecDeque<T>,
        |items, out| put_all(items.iter(), out, T::put),
        |reader, what| Vec::read(reader, what).map(|items: Vec<T>| items.into());
    [T: Ord] BTreeSet<T>,
        |items, out| put_all(items.iter(), out, T::put),
        |reader, what| Vec::<T>::read(reader, what).map(Self::from_iter);
    [K: Ord, V] BTreeMap<K, V>,
        |items, out| put_all(items.iter(), out, |(key, value), out| { key.put(out); value.put(out) }),
        |reader, what| Vec::<(K, V)>::read(reader, what).map(Self::from_iter);
}
