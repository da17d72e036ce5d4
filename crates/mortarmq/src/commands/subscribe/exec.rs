//! `sub --exec CMD`: runs one process per message. Processes run concurrently, but never two for the same key.

mod process;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_client::{Consumer, Delivery, SettleError};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::process::{Ending, run};
use super::{Args, DEAD_LETTERS, pull_one, row};
use crate::errors::Failure;
use crate::output::{MessageRow, Messages, note};
use crate::session::{self, Stop};

/// Rejects a command that the shell cannot parse. Its exit code would look like a failure of each message.
pub(super) fn check_syntax(command: &str) -> Result<(), Failure> {
    match std::process::Command::new("sh").args(["-n", "-c", command]).output() {
        Ok(checked) if !checked.status.success() => {
            let what = format!("cannot run the command: {}", String::from_utf8_lossy(&checked.stderr).trim());
            Err(Failure::arguments(what, "fix --exec; nothing was consumed"))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Runs commands until a stop signal arrives or `--count` is reached. Running commands then finish and settle normally;
/// a second signal terminates them.
pub(super) async fn consume(
    args: &Args,
    command: &str,
    consumer: &Consumer,
    output: &mut Messages,
    stop: &mut Stop,
) -> Result<(), Failure> {
    let mut pool = Pool {
        command: Arc::from(command),
        topic: Arc::from(args.topic.as_str()),
        running: JoinSet::new(),
        keys: BTreeSet::new(),
        waiting: Vec::new(),
        is_stopped: watch::Sender::new(false),
    };
    let mut acked: u64 = 0;
    // Set by a stop signal or a failure; no new command starts afterward.
    let mut end: Option<Result<(), Failure>> = None;
    loop {
        let wants_more = end.is_none() && !args.is_enough(acked + pool.busy());
        if !wants_more && pool.running.is_empty() {
            return end.unwrap_or(Ok(()));
        }
        let result = tokio::select! {
            biased;
            () = stop.wanted() => {
                pool.leave(end.is_some());
                Step::End
            }
            ended = pool.running.join_next(), if !pool.running.is_empty() => {
                let done = ended.expect("something runs").expect("a worker does not panic");
                match pool.ended(done, output) {
                    Ok(is_acked) => {
                        acked += u64::from(is_acked);
                        Step::GoOn
                    }
                    Err(failure) => Step::Fail(failure),
                }
            }
            next = pull_one(consumer), if wants_more && pool.busy() < u64::from(args.workers) => match next {
                Ok(delivery) => {
                    pool.start(delivery);
                    Step::GoOn
                }
                Err(error) => Step::Fail(session::failure(&error)),
            },
            ended = args.timed_out(Instant::now(), acked), if pool.running.is_empty() => return ended,
        };
        let ending = match result {
            Step::GoOn => continue,
            Step::End => Ok(()),
            Step::Fail(failure) => Err(failure),
        };
        pool.waiting.clear();
        // Report the first reason.
        end.get_or_insert(ending);
    }
}

/// The result of one loop iteration.
enum Step {
    GoOn,
    End,
    Fail(Failure),
}

/// The running commands.
struct Pool {
    command: Arc<str>,
    topic: Arc<str>,
    running: JoinSet<Done>,
    /// Keys with a running command. The client yields a key's next message only after the previous one is settled, but
    /// after a lost lease the message can be redelivered while its command is still exiting.
    keys: BTreeSet<(u16, Bytes)>,
    /// Messages whose key has a running command.
    waiting: Vec<Delivery>,
    /// Set to true to terminate the running commands.
    is_stopped: watch::Sender<bool>,
}

/// A finished command and the result of settling its message.
struct Done {
    row: MessageRow,
    key: (u16, Bytes),
    is_settled: bool,
    answer: Result<(), SettleError>,
    /// The reason why the command could not be run.
    unrunnable: Option<String>,
}

impl Pool {
    /// The number of running commands plus waiting messages.
    fn busy(&self) -> u64 {
        (self.running.len() + self.waiting.len()) as u64
    }

    /// Handles a stop signal: the first waits for the running commands, the second terminates them.
    fn leave(&self, is_repeated: bool) {
        if is_repeated {
            self.is_stopped.send_replace(true);
        } else if !self.running.is_empty() {
            note(format_args!(
                "waiting for running commands ({}); interrupt again to terminate them",
                self.running.len()
            ));
        }
    }

    fn start(&mut self, delivery: Delivery) {
        let key = (delivery.partition.get(), delivery.key.clone());
        if !delivery.key.is_empty() && !self.keys.insert(key.clone()) {
            self.waiting.push(delivery);
            return;
        }
        let (command, topic) = (self.command.clone(), self.topic.clone());
        let is_stopped = self.is_stopped.subscribe();
        self.running.spawn(async move {
            let row = row(&delivery);
            let ending = run(&command, &topic, &delivery, is_stopped).await;
            // A message dead-lettered in a dead-letter topic stays there, unsettled.
            let is_rejected = matches!(ending, Ending::Rejected(_)) && !topic.starts_with(DEAD_LETTERS);
            let is_settled = is_rejected || matches!(ending, Ending::Succeeded);
            let unrunnable = if let Ending::Unrunnable(reason) = &ending { Some(reason.clone()) } else { None };
            let answer = match ending {
                Ending::Succeeded => delivery.ack().await,
                Ending::Rejected(text) => delivery.dead_letter(&text).await,
                Ending::Failed(text) => delivery.nack(0, &text).await,
                // A release does not count as an attempt.
                Ending::Stopped | Ending::Unrunnable(_) => delivery.release().await,
            };
            Done { row, key, is_settled, answer, unrunnable }
        });
    }

    /// Records a finished command. Returns whether its message was acked or dead-lettered.
    fn ended(&mut self, done: Done, output: &mut Messages) -> Result<bool, Failure> {
        if let Some(reason) = done.unrunnable {
            return Err(Failure::local(
                format!("cannot run the command: {reason}"),
                "fix --exec; the messages were released",
            ));
        }
        self.keys.remove(&done.key);
        if let Some(place) = self
            .waiting
            .iter()
            .position(|delivery| (delivery.partition.get(), &delivery.key) == (done.key.0, &done.key.1))
        {
            let delivery = self.waiting.remove(place);
            self.start(delivery);
        }
        if !session::is_settled(done.answer)? {
            note("a command finished after its lease ended; its result was ignored");
        } else if done.is_settled {
            output.push(done.row)?;
            return Ok(true);
        }
        Ok(false)
    }
}
