//! `sub` without a command: prints each message, then acks it. Acks stay in flight while the next messages are printed.

use std::collections::VecDeque;
use std::time::Duration;

use mortarmq_client::{Consumer, Delivery, SettleError, SettleReceipt};
use tokio::time::Instant;

use super::{Args, row};
use crate::errors::Failure;
use crate::output::{Messages, note};
use crate::session::{self, Stop};

/// Prints and acks until a stop signal arrives or `--count` is reached.
pub(super) async fn consume(
    args: &Args,
    consumer: &mut Consumer,
    output: &mut Messages,
    stop: &mut Stop,
) -> Result<(), Failure> {
    let mut acks: VecDeque<SettleReceipt> = VecDeque::new();
    // With --no-ack, printed messages stay leased until exit; releasing them would redeliver them at once.
    let mut shown: Vec<Delivery> = Vec::new();
    let mut settled: u64 = 0;
    let (mut last_arrival, mut is_explained) = (Instant::now(), false);
    while !args.is_enough(settled + shown.len() as u64) {
        let is_all_taken = args.is_enough(settled + acks.len() as u64);
        tokio::select! {
            biased;
            () = stop.wanted() => break,
            answer = first(&mut acks), if !acks.is_empty() => settled += u64::from(is_done(answer)?),
            next = consumer.next(), if !is_all_taken && acks.len() < MAX_ACKS => {
                let Some(delivery) = next else { break };
                let delivery = delivery.map_err(|error| session::failure(&error))?;
                output.push(row(&delivery))?;
                last_arrival = Instant::now();
                if args.no_ack {
                    shown.push(delivery);
                } else {
                    acks.push_back(delivery.ack());
                }
            }
            ended = args.timed_out(last_arrival, settled + shown.len() as u64), if acks.is_empty() => return ended,
            () = tokio::time::sleep_until(last_arrival + STALL), if !shown.is_empty() && !is_explained => {
                is_explained = true;
                note(format_args!(
                    "waiting with {} unacked messages: they use up this consumer's credit and block their keys; \
                     to read without consuming, run: mortarmq peek {}", shown.len(), args.topic
                ));
            }
        }
    }
    while !acks.is_empty() {
        is_done(first(&mut acks).await)?;
    }
    Ok(())
}

/// Waits for the response to the oldest ack. Cancel-safe for `select!`: the ack stays queued until it completes.
async fn first(acks: &mut VecDeque<SettleReceipt>) -> SettleResponse {
    let answer = acks.front_mut().expect("the caller checked that acks is not empty").await;
    acks.pop_front();
    answer
}

type SettleResponse = Result<(), SettleError>;

/// Whether the ack settled the message. An ack for a delivery that has already ended is not a failure.
fn is_done(answer: SettleResponse) -> Result<bool, Failure> {
    match answer {
        Ok(()) => Ok(true),
        Err(SettleError::LeaseLost) => {
            note("ack arrived too late: the message was already redelivered");
            Ok(false)
        }
        Err(SettleError::Failed(error)) => Err(session::failure(&error)),
        Err(_) => {
            note("ack arrived too late: the delivery had already ended");
            Ok(false)
        }
    }
}

/// Maximum acks in flight; equal to a group's default `credit_count`.
const MAX_ACKS: usize = 256;
/// With `--no-ack`, a pause of this length is explained.
const STALL: Duration = Duration::from_secs(1);
