//! Standard error behind a queue, so that a reader that stalls costs lines and never time.
//!
//! Invariants: only the thread of the queue writes, and it holds no lock meanwhile; messages keep their order and are
//! written or dropped whole; at most `CAPACITY` bytes and one message wait.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Number of waiting bytes from which on messages are dropped.
const CAPACITY: usize = 4 << 20;

/// Queue of messages for a thread that writes them.
#[derive(Debug, Default)]
pub(crate) struct StderrQueue {
    backlog: Mutex<StderrBacklog>,
    filled: Condvar,
    emptied: Condvar,
    mask: Mutex<Option<MessageMask>>,
}

/// Function that returns a replacement for a message with secrets, or none. Only the thread of the queue calls it.
pub(crate) struct MessageMask(pub(crate) Box<MaskFunction>);

type MaskFunction = dyn Fn(&str) -> Option<String> + Send;

impl std::fmt::Debug for MessageMask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MessageMask")
    }
}

#[derive(Debug, Default)]
struct StderrBacklog {
    messages: VecDeque<Vec<u8>>,
    /// Size of the messages, including the one that is being written.
    bytes: usize,
    lost_lines: u64,
    /// True if a flush has run out of time, and nothing was written since.
    is_stalled: bool,
}

impl StderrQueue {
    /// Starts the thread, which runs until the process ends.
    pub(crate) fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::<Self>::default();
        let own = Arc::clone(&queue);
        thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || own.write_out(output))?;
        Ok(queue)
    }

    /// Adds a message, or counts its lines as lost.
    pub(crate) fn push(&self, message: &[u8]) {
        if message.is_empty() {
            return;
        }
        let message = message.to_vec();
        let mut backlog = self.backlog.lock();
        if backlog.bytes >= CAPACITY {
            backlog.lost_lines += lines(&message);
            return;
        }
        backlog.bytes += message.len();
        backlog.messages.push_back(message);
        self.filled.notify_one();
    }

    pub(crate) fn set_mask(&self, mask: MessageMask) {
        *self.mask.lock() = Some(mask);
    }

    fn masked(&self, message: &[u8]) -> Option<String> {
        self.mask.lock().as_ref()?.0(&String::from_utf8_lossy(message))
    }

    /// Number of lines that were dropped or could not be written.
    pub(crate) fn lost_lines(&self) -> u64 {
        self.backlog.lock().lost_lines
    }

    /// Waits until everything is written, for at most `limit`. An output that stands still is waited for only once.
    pub(crate) fn flush(&self, limit: Duration) {
        let mut backlog = self.backlog.lock();
        if !backlog.is_stalled {
            self.emptied
                .wait_while_for(&mut backlog, |backlog| backlog.bytes > 0, limit);
            backlog.is_stalled = backlog.bytes > 0;
        }
    }

    fn write_out(&self, mut output: impl Write) {
        let mut reported = 0;
        loop {
            let message = self.next();
            let masked = self.masked(&message);
            // One write for each message, because a pipe keeps a short write apart from those of other writers.
            let is_written = output
                .write_all(masked.as_ref().map_or(&*message, String::as_bytes))
                .is_ok();
            let mut backlog = self.backlog.lock();
            backlog.is_stalled = false;
            if !is_written {
                backlog.lost_lines += lines(&message);
            }
            if is_written && backlog.messages.is_empty() && backlog.lost_lines > reported {
                let lines = backlog.lost_lines - reported;
                reported = backlog.lost_lines;
                drop(backlog);
                tracing::error!(
                    reported = tracing::field::Empty,
                    lines,
                    "lines of this log were lost: standard error did not take them"
                );
                backlog = self.backlog.lock();
            }
            backlog.bytes -= message.len();
            if backlog.bytes == 0 {
                self.emptied.notify_all();
            }
        }
    }

    fn next(&self) -> Vec<u8> {
        let mut backlog = self.backlog.lock();
        loop {
            match backlog.messages.pop_front() {
                Some(message) => return message,
                None => self.filled.wait(&mut backlog),
            }
        }
    }
}

/// Takes each write as one message.
impl Write for &StderrQueue {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        self.push(message);
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn lines(message: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', message).count().max(1) as u64
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn a_stalled_reader_gets_the_first_lines_whole_and_the_others_are_counted() {
        let (reader, writer) = io::pipe().unwrap();
        let queue = StderrQueue::start(writer).unwrap();
        let line = |number: u64| format!("{number:01023}\n");
        let total = 2 * CAPACITY as u64 / 1024;
        for number in 0..total {
            queue.push(line(number).as_bytes());
        }
        queue.flush(Duration::from_millis(1));
        let lost = queue.lost_lines();
        assert!((1..=total / 2).contains(&lost), "{lost}");

        let lines = BufReader::new(reader).lines().map(Result::unwrap);
        let mut numbers = lines.map(|line| line.parse::<u64>().unwrap());
        let kept: Vec<u64> = numbers.by_ref().take((total - lost) as usize).collect();
        assert!(kept[0] == 0 && kept.is_sorted());
        queue.push(line(total).as_bytes());
        assert_eq!(numbers.next(), Some(total));
        assert_eq!(queue.lost_lines(), lost);
    }

    #[test]
    fn lines_for_a_reader_that_has_left_are_counted() {
        let (_, writer) = io::pipe().unwrap();
        let queue = StderrQueue::start(writer).unwrap();
        queue.push(b"one\ntwo\n");
        queue.flush(Duration::from_secs(30));
        assert_eq!(queue.lost_lines(), 2);
    }
}
