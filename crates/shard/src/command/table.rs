//! The macro behind the table of commands.

/// Defines `Command`, its kind numbers, its apply versions and the dispatch to its codecs.
///
/// A row is `KIND => VARIANT, since APPLY_VERSION;`. The variant holds one [`Field`](super::field::Field), several named
/// ones in their stored order, or nothing.
macro_rules! commands {
    ($(
        $(#[$doc:meta])*
        $kind:literal => $variant:ident
            $(($payload:ty))?
            $({ $($(#[$field_doc:meta])* $field:ident: $type:ty),+ $(,)? })?,
        since $version:expr;
    )+) => {
        /// An operation that changes the shard.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Command {
            $($(#[$doc])* $variant $(($payload))? $({ $($(#[$field_doc])* $field: $type),+ })?,)+
        }

        /// The first byte of an encoded command. As discriminants, two equal numbers do not compile.
        #[repr(u8)]
        enum Kind {
            $($variant = $kind,)+
            /// A `ResumeMember` that is followed by its `subscribed_at`.
            AutomaticResume = 50,
            /// A `Redrive` that is followed by the `metadata_bytes` of each dead letter.
            SizedRedrive = 68,
        }

        impl Command {
            const fn kind(&self) -> Kind {
                match self {
                    $(Self::$variant { .. } => Kind::$variant,)+
                }
            }

            /// The apply version that introduced the command's kind.
            const fn version_of_kind(&self) -> u32 {
                match self {
                    $(Self::$variant { .. } => $version,)+
                }
            }

            #[inline]
            fn write_fields(&self, out: &mut bytes::BytesMut) {
                match self {
                    $(Self::$variant $((commands!(@bind payload: $payload)))? $({ $($field),+ })? => {
                        $(<$payload as field::Field>::write(payload, out);)?
                        $($(field::Field::write($field, out);)+)?
                    })+
                }
            }

            #[inline]
            fn read_fields(kind: u8, fields: &mut codec::Fields) -> Result<Self, CommandError> {
                match kind {
                    $($kind => Ok(Self::$variant
                        $((fields.read::<$payload>(stringify!($variant))?))?
                        $({ $($field: fields.read(stringify!($field))?),+ })?
                    ),)+
                    found => Err(CommandError::UnknownKind { found }),
                }
            }
        }
    };

    // An optional part of a row is expanded only where its metavariable appears, so the binding must mention the type.
    (@bind $name:ident: $type:ty) => {
        $name
    };
}

pub(super) use commands;
