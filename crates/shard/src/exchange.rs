//! Exchanges: replicated routing tables that store no messages.
//!
//! `definition` and `binding` hold what users declare, and `table` all of it together, as part of the catalog. `matching` finds a
//! message's topics, with each exchange's `index` and its `patterns`. `cost` bounds that work. `traffic` holds the state that changes
//! with every message.

mod binding;
mod cost;
mod definition;
mod error;
mod index;
mod matching;
mod patterns;
mod patterns_v3;
mod table;
pub(crate) mod traffic;

pub use binding::{Binding, Destination, HeaderMatch, MatchMode, header_digest};
pub use definition::{ExchangeDefinition, ExchangeId, ExchangeSettings, ExchangeType};
pub use error::ExchangeError;
pub(crate) use error::check_length;
pub use table::{Exchange, Exchanges};
pub use traffic::{RouteCounters, RouteResult, Routed};

/// The header that names the exchange at which a message entered.
pub const EXCHANGE_HEADER: &str = "mortarmq-exchange";
/// The header that holds a message's first routing key.
pub const ROUTING_KEY_HEADER: &str = "mortarmq-routing-key";

/// The header that stands for the message's headers that do not fit into its record. It holds a [`header_digest`] of each, in which
/// bindings find them from apply version 4 on.
pub const OMITTED_HEADER: &str = "mortarmq-omitted-headers";

/// The most exchanges in a shard.
pub const EXCHANGES_MAX: usize = 16_384;
/// The most bindings in a shard.
pub const BINDINGS_MAX: usize = 262_144;
/// The most bytes of all bindings and exchange attributes. Every checkpoint contains all of them.
pub const TABLE_BYTES_MAX: usize = 32 << 20;
/// The most bytes of a routing key, a binding key, or a name or value in a header match.
pub const KEY_BYTES_MAX: usize = 255;
/// The most routing keys of one message.
pub const ROUTING_KEYS_MAX: usize = 64;
/// The most [variants](Exchange::variants) of a binding.
pub const VARIANTS_MAX: usize = 32;
/// The matching steps of one command, which bound how long it holds the event loop. From apply version 4 on, the message that takes
/// the last of them is still matched.
pub const MATCH_STEPS_MAX: u32 = 65_536;
/// The most matching steps that bindings may add up to for one routing key, from apply version 4 on.
pub const BINDING_STEPS_MAX: u64 = 16_384;
/// The most copies that a transaction stores, unless all are of one message.
pub const COPIES_MAX: usize = 4096;
/// The most bytes of keys, headers and values in those copies.
pub const COPY_BYTES_MAX: u64 = 256 << 20;
