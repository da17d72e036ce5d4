//! An async Rust client for the MortarMQ message broker, built on Tokio.
//!
//! A [`Client`] holds one connection and reconnects automatically. Use it to create a [`Producer`], which retries
//! publishes without storing duplicates, or a [`Consumer`], which receives messages for a consumer group and renews
//! their leases.
//!
//! # Publishing
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use mortarmq_client::{Client, ClientOptions, Message, ProducerOptions, TopicOptions};
//!
//! // For a cluster, list several addresses separated by commas. Any node accepts any request.
//! let client = Client::connect(ClientOptions::to("127.0.0.1:7188")).await?;
//! client.declare_topic("orders", TopicOptions::default()).await?;
//! let producer = client.producer("orders", ProducerOptions::default()).await?;
//!
//! // Publish one message and wait until it is durable.
//! let stored = producer.publish(Message::of(b"100").key(b"customer-7").header("order-id", b"41")).await?;
//! println!("stored at sequence {}", stored.seq);
//!
//! // For throughput, pipeline the messages: send them all, then await the receipts.
//! let mut receipts = Vec::new();
//! for amount in ["200", "300"] {
//!     receipts.push(producer.send(Message::of(amount.as_bytes())).await?);
//! }
//! for receipt in receipts {
//!     receipt.await?;
//! }
//! client.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! A message can have a delay, a TTL and an idempotency key: see [`Message`].
//!
//! # Consuming
//!
//! The broker leases each message to one consumer in the group. The consumer then settles it: it acks, nacks,
//! dead-letters or releases the message. [`Consumer::run`] does this for you, based on the result of a handler:
//!
//! ```no_run
//! # async fn example(client: mortarmq_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! # async fn charge(_: &mortarmq_client::Delivery) -> Result<(), String> { Ok(()) }
//! use mortarmq_client::ConsumerOptions;
//!
//! let consumer = client.consumer("orders", "billing", ConsumerOptions::default()).await?;
//! let ctrl_c = async { drop(tokio::signal::ctrl_c().await) };
//! // Run up to eight handlers, at most one per key. `Ok` acks the message; `Err` nacks it for a later retry.
//! consumer.run(8, ctrl_c, |delivery| async move { charge(&delivery).await }).await?;
//! # Ok(())
//! # }
//! ```
//!
//! For more control, call [`Consumer::next`] in a loop and settle each [`Delivery`] yourself:
//!
//! ```no_run
//! # async fn example(client: mortarmq_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! # async fn charge(_: &mortarmq_client::Delivery) -> Result<(), String> { Ok(()) }
//! use mortarmq_client::ConsumerOptions;
//!
//! let options = ConsumerOptions::default().set("lease_ms", 60_000).set("max_attempts", 10);
//! let mut consumer = client.consumer("orders", "billing", options).await?;
//! while let Some(delivery) = consumer.next().await {
//!     let delivery = delivery?;
//!     let settled = tokio::select! {
//!         result = charge(&delivery) => match result {
//!             Ok(()) => delivery.ack().await,
//!             Err(text) => delivery.nack(5_000, &text).await,
//!         },
//!         // The lease is lost and another consumer may have the message, so abandon the work.
//!         () = delivery.lost() => continue,
//!     };
//!     match settled {
//!         Err(error) if !error.has_moved_on() => return Err(error.into()),
//!         _ => {}
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! To fetch messages on demand instead of having them pushed, use [`Consumer::pull`].
//!
//! Delivery is at least once. [`Delivery::cause`] gives the reason for a redelivery, and the `idempotent_consumer`
//! example shows how to apply a side effect exactly once.
//!
//! # Errors
//!
//! | Method | Result |
//! |---|---|
//! | [`PublishError::outcome`] | `Refused` if the message was not stored; `Unknown` if it may have been |
//! | [`SettleError::has_moved_on`] | `true` if the consumer no longer holds the message and should abandon the work |
//! | [`ClientError::retry_helps`] | `true` if the same request can succeed later |
//!
//! The client retries transient failures itself, and resends a publish with the same sequence number so that the broker
//! can deduplicate it. Retries continue until [`ReconnectOptions::give_up_after`] expires; by default there is no
//! limit. An error that reaches your code therefore usually needs action, and its message suggests what to do.
//!
//! A later release may add error codes and variants, so a `match` on them needs a `_` arm.
//!
//! # Shutdown
//!
//! [`Client::close`], [`Producer::close`] and [`Consumer::close`] wait until every outstanding request has a response.
//! Dropping a handle finishes the same work in the background, as long as the connection stays up and the runtime keeps
//! running.
//!
//! # Feature flags
//!
//! - `history`: enables `Recording`, which records the client's operations for `mortarmq check`, and `history_format`.
//!
//! # Internals
//!
//! The crate depends on the wire protocol (`mortarmq-wire`), not on the broker's internals. One task owns the socket
//! (`connection.rs`). All state that must survive a disconnect, such as unconfirmed publishes and unsettled deliveries,
//! lives in a sans-I/O engine (`engine.rs`). The public handles submit work to the engine and await the results.
//!
//! To read the engine, start with `engine/producer_stream.rs` (sequence numbers and retries), then
//! `engine/subscription.rs` (group membership) and `engine/dispatch.rs` (per-key ordering).

#![warn(missing_docs)]

mod backoff;
mod client;
mod connection;
mod consumer;
mod delivery;
mod engine;
mod errors;
mod event;
#[cfg(feature = "history")]
mod history;
mod message;
mod options;
mod producer;
#[cfg_attr(not(feature = "history"), allow(dead_code, reason = "only the history feature reads the recorded events"))]
mod recording;
mod settle;
mod worker;

pub use client::{Client, Metadata, Node, Topic, TopicInfo};
pub use consumer::Consumer;
pub use delivery::Delivery;
pub use errors::{ClientError, PublishError, ServerError, SettleError};
pub use event::{Event, Ownership, Revocation};
#[cfg(feature = "history")]
pub use history::Recording;
pub use message::Message;
/// The types with which a [`Recording`] is written. They serve tests, and may change in any release.
#[cfg(feature = "history")]
pub use mortarmq_history as history_format;
pub use mortarmq_transport::Roots;
pub use mortarmq_types::{
    Attempt, Cause, CommitIndex, DeliveryId, Epoch, NodeId, Partition, Position, ProducerId, ProducerSeq, Seq,
    TopicIncarnation, WallTime,
};
pub use mortarmq_wire::ops::{StartPolicy, TopicState};
pub use mortarmq_wire::{DecodeError, EncodeError, ErrorCode, Op, Outcome};
pub use options::{
    ClientOptions, ConsumerOptions, ProducerOptions, PullOptions, ReconnectOptions, TlsOptions, TopicOptions,
};
pub use producer::{Producer, Published, Receipt};
pub use settle::SettleReceipt;
pub use worker::Verdict;
