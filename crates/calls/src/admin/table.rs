//! Turns a table of queries or operations into code, so that each is defined in one place.

use mortarmq_types::ShardId;

use crate::{CatalogChange, Settings};

/// The subject of a query or operation. It decides which shard serves the call, and which topic's grants apply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target<'a> {
    /// The topic with this name.
    Topic(&'a str),
    /// A topic, and new settings for it, which may name other topics and exchanges.
    TopicSettings(&'a str, &'a Settings),
    /// The topics and exchanges that a change names. The service checks its grants before it builds the change.
    Catalog(&'a CatalogChange),
    /// One shard, which the origin reaches through its host.
    Shard(ShardId),
    /// The cluster's own state, which shard 0 holds.
    Cluster,
    /// Every shard. The origin merges their responses.
    AllShards,
}

impl<'a> Target<'a> {
    pub(crate) fn topic_or_all(name: Option<&'a str>) -> Self {
        name.map_or(Self::AllShards, Self::Topic)
    }

    pub(crate) const fn topic(self) -> Option<&'a str> {
        match self {
            Self::Topic(name) | Self::TopicSettings(name, _) => Some(name),
            Self::Catalog(_) | Self::Shard(_) | Self::Cluster | Self::AllShards => None,
        }
    }
}

/// Declares an enum of calls, and for each variant a struct with the same fields whose type knows its response.
///
/// Callers pass the struct, and the enum travels to the leader. A row has the form
///
/// ```text
/// Name [as "EncodedName"] FIELDS -> Response {
///     target: a `Target`,
///     COLUMN: the result of the method that the table's header declares,
/// }
/// ```
///
/// `FIELDS` is `{ name: Type, .. }` to encode them by name, `(name: Type, ..)` to encode them by position, or nothing. The two
/// expressions see the fields by reference.
///
/// A field that peers may lack is followed by `= "PREDICATE"`. It is not encoded while that holds.
macro_rules! table {
    (
        $(#[$enum_doc:meta])* pub enum $enum:ident;
        $(#[$trait_doc:meta])* pub trait $trait:ident;
        $(#[$column_doc:meta])* pub fn $column:ident(&self) -> $column_type:ty;
        $(
            $(#[$doc:meta])*
            $name:ident $(as $encoded:literal)?
            $({ $($(#[$field_doc:meta])* $field:ident: $field_type:ty $(= $is_omitted:literal)?),+ $(,)? })?
            $(( $($(#[$item_doc:meta])* $item:ident: $item_type:ty),+ $(,)? ))?
            -> $response:ty { target: $target:expr, $_column:ident: $value:expr $(,)? }
        )+
    ) => {
        $(#[$enum_doc])*
        #[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
        pub enum $enum {
            $(
                $(#[$doc])*
                $(#[serde(rename = $encoded)])?
                $name
                $({ $($(#[serde(default, skip_serializing_if = $is_omitted)])? $field: $field_type),+ })?
                $(( $($item_type),+ ))?,
            )+
        }

        #[allow(unused_variables, reason = "a column need not use every field")]
        impl $enum {
            $(#[$column_doc])*
            #[must_use]
            pub fn $column(&self) -> $column_type {
                match self { $(Self::$name $({ $($field),+ })? $(( $($item),+ ))? => $value,)+ }
            }

            /// The name of the one topic that this call is about, if any.
            #[must_use]
            pub fn topic(&self) -> Option<&str> {
                self.target().topic()
            }

            pub(crate) fn target(&self) -> Target<'_> {
                match self { $(Self::$name $({ $($field),+ })? $(( $($item),+ ))? => $target,)+ }
            }
        }

        $(#[$trait_doc])*
        pub trait $trait: Into<$enum> {
            /// The response on success.
            type Response: $crate::FromResponse;
        }

        impl $trait for $enum {
            type Response = $crate::QueryResponse;
        }

        $(
            $(#[$doc])*
            pub struct $name {
                $($($(#[$field_doc])* pub $field: $field_type,)+)?
                $($($(#[$item_doc])* pub $item: $item_type,)+)?
            }

            impl $trait for $name {
                type Response = $response;
            }

            impl From<$name> for $enum {
                fn from($name { $($($field),+)? $($($item),+)? }: $name) -> Self {
                    Self::$name $({ $($field),+ })? $(( $($item),+ ))?
                }
            }
        )+
    };
}

pub(super) use table;
