//! Simulated clients: producers, consumers and an operator. They learn about the broker only from its responses, and record
//! their operations and observations in the history.

pub(crate) mod consumer;
pub(crate) mod jobs;
pub(crate) mod mover;
pub(crate) mod operator;
pub(crate) mod producer;
pub(crate) mod schedules;
pub(crate) mod value;
