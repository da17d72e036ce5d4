//! The macros that implement [`Field`](super::Field), so that a layout is written once for both directions.

/// Stores a struct as its fields, in the order listed. The list must name every field.
///
/// ```text
/// fields!(StartMoveTask { topic, destination as ZeroIsNone, rate as ZeroIsNone });
/// ```
macro_rules! fields {
    ($type:ty { $($field:ident $(as $encoding:ty)?),+ $(,)? }) => {
        const _: () = {
            use $crate::command::codec::{CommandError, Fields};
            use $crate::command::field::{Encoding, Field, encoding};

            impl Field for $type {
                fn write(&self, out: &mut bytes::BytesMut) {
                    $(<encoding!($($encoding)?)>::write(&self.$field, out);)+
                }

                fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
                    Ok(Self { $($field: <encoding!($($encoding)?)>::read(fields, stringify!($field))?),+ })
                }
            }
        };
    };
}

/// Stores an enum as a tag (u8), then the variant's fields in the order listed. Never reuse a tag.
///
/// ```text
/// variants!(UserChange { 0 => Create { hash, grants }, 1 => Password(hash), 3 => Delete });
/// ```
macro_rules! variants {
    ($type:ty {
        $($tag:literal => $variant:ident $(($($item:ident $(as $encoding:ty)?),+))? $({ $($field:ident),+ })?),+ $(,)?
    }) => {
        const _: () = {
            use $crate::command::codec::{CommandError, Fields};
            #[allow(unused_imports, reason = "only tuple variants use an encoding")]
            use $crate::command::field::{Encoding, Field, encoding};

            impl Field for $type {
                fn write(&self, out: &mut bytes::BytesMut) {
                    match self {
                        $(Self::$variant $(($($item),+))? $({ $($field),+ })? => {
                            bytes::BufMut::put_u8(out, $tag);
                            $($(<encoding!($($encoding)?)>::write($item, out);)+)?
                            $($($field.write(out);)+)?
                        })+
                    }
                }

                fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
                    match fields.u8()? {
                        $($tag => Ok(Self::$variant
                            $(($(<encoding!($($encoding)?)>::read(fields, stringify!($item))?),+))?
                            $({ $($field: fields.read(stringify!($field))?),+ })?
                        ),)+
                        found => Err(CommandError::Field { field: name, found: found.into() }),
                    }
                }
            }
        };
    };
}

/// Stores an enum that derives `strum::FromRepr` as its discriminant (u8).
macro_rules! discriminant {
    ($type:ty) => {
        const _: () = {
            use $crate::command::codec::{CommandError, Fields};
            use $crate::command::field::Field;

            impl Field for $type {
                fn write(&self, out: &mut bytes::BytesMut) {
                    bytes::BufMut::put_u8(out, *self as u8);
                }

                fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
                    let found = fields.u8()?;
                    Self::from_repr(found).ok_or(CommandError::Field { field: name, found: found.into() })
                }
            }
        };
    };
}

/// Stores a type that derives serde's traits as MessagePack, for a command off the data path. The value takes the rest of
/// the command. If a predicate follows, a value that fails it does not decode.
///
/// ```text
/// message_pack!(PlacementCommand, PlacementCommand::is_valid);
/// ```
macro_rules! message_pack {
    ($type:ty $(, $is_valid:path)?) => {
        const _: () = {
            use $crate::command::codec::{CommandError, Fields};
            use $crate::command::field::Field;

            impl Field for $type {
                fn write(&self, out: &mut bytes::BytesMut) {
                    $crate::message_pack::pack(out, self);
                }

                fn read(fields: &mut Fields, name: &'static str) -> Result<Self, CommandError> {
                    let bytes = fields.take_rest();
                    let value = $crate::message_pack::unpack(&bytes)$(.filter($is_valid))?;
                    value.ok_or(CommandError::Field { field: name, found: bytes.len() as u64 })
                }
            }
        };
    };
}

/// The encoding that a field names, or else the default.
macro_rules! encoding {
    () => {
        $crate::command::field::Plain
    };
    ($encoding:ty) => {
        $encoding
    };
}

pub(in crate::command) use {discriminant, encoding, fields, message_pack, variants};
