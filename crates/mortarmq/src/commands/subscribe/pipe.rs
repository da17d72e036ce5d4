//! `sub --pipe CMD`: passes messages to one long-running process, one at a time, and settles each as the process replies.

use std::process::Stdio;

use mortarmq_client::{Consumer, Delivery};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::time::Instant;

use super::{Args, COLUMNS, DEAD_LETTERS, pull_one, row};
use crate::errors::Failure;
use crate::output::{Messages, json_line, note};
use crate::session::{self, Stop};

/// Consumes until a stop signal arrives, `--count` is reached or the process fails. It then closes the process's stdin.
pub(super) async fn consume(
    args: &Args,
    command: &str,
    consumer: &Consumer,
    output: &mut Messages,
    stop: &mut Stop,
) -> Result<(), Failure> {
    let child = Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let mut child = child.map_err(|error| failed(format!("cannot run the command: {error}")))?;
    let mut stdin = child.stdin.take().expect("stdin is piped");
    let mut stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
    let mut settled = 0;
    let result = loop {
        if args.is_enough(settled) {
            break Ok(());
        }
        let delivery = tokio::select! {
            biased;
            () = stop.wanted() => break Ok(()),
            _ = child.wait() => return Err(failed(EXITED.to_owned())),
            early = stdout.fill_buf() => {
                let is_silent = early.map_or(true, <[u8]>::is_empty);
                return Err(failed(if is_silent { EXITED } else { UNASKED }.to_owned()));
            }
            next = pull_one(consumer) => next?,
            ended = args.timed_out(Instant::now(), settled) => break ended,
        };
        let reply = tokio::select! {
            biased;
            () = stop.wanted() => break Ok(()),
            reply = exchange(&delivery, &mut stdin, &mut stdout) => reply?,
        };
        let row = row(&delivery);
        if settle(delivery, &reply, &args.topic).await? {
            output.push(row)?;
            settled += 1;
        }
    };
    drop(stdin);
    tokio::select! {
        _ = child.wait() => result,
        () = stop.wanted() => result,
    }
}

/// Writes a message and reads the reply, both at once: a process may write while it reads.
async fn exchange(
    delivery: &Delivery,
    stdin: &mut ChildStdin,
    stdout: &mut BufReader<ChildStdout>,
) -> Result<String, Failure> {
    let (line, mut reply) = (json_line(row(delivery).into_cells(), &COLUMNS[1..]), Vec::new());
    let reading = async {
        stdout.take(REPLY_BYTES_MAX).read_until(b'\n', &mut reply).await?;
        if reply.ends_with(b"\n") { Ok(()) } else { Err(std::io::ErrorKind::UnexpectedEof.into()) }
    };
    match tokio::try_join!(stdin.write_all(line.as_bytes()), reading) {
        Ok(_) => Ok(String::from_utf8_lossy(&reply).trim().to_owned()),
        Err(_) if reply.len() as u64 == REPLY_BYTES_MAX => {
            Err(failed(format!("the reply exceeds {REPLY_BYTES_MAX} bytes")))
        }
        Err(_) => Err(failed(EXITED.to_owned())),
    }
}

/// Settles a message by the reply. Returns whether it is now acked or dead-lettered.
async fn settle(delivery: Delivery, reply: &str, topic: &str) -> Result<bool, Failure> {
    let (word, text) = reply.split_once(char::is_whitespace).unwrap_or((reply, ""));
    let (answer, is_final) = match word.to_lowercase().as_str() {
        "ack" => (delivery.ack().await, true),
        "nack" => (delivery.nack(0, text).await, false),
        // A message dead-lettered in a dead-letter topic stays there, unsettled.
        "reject" => (delivery.dead_letter(text).await, !topic.starts_with(DEAD_LETTERS)),
        _ => return Err(failed(format!("the command replied {reply:?} instead of ack, nack or reject"))),
    };
    let is_settled = session::is_settled(answer)?;
    if !is_settled {
        note("a reply arrived after its lease ended, and was ignored");
    }
    Ok(is_settled && is_final)
}

fn failed(what: String) -> Failure {
    Failure::local(what, "fix --pipe; the message was released")
}

const EXITED: &str = "the command exited";
const UNASKED: &str = "the command wrote a line that is no reply to a message";
const REPLY_BYTES_MAX: u64 = 4096;
