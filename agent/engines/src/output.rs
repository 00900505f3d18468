//! Passes the log of a long operation to its caller while the operation runs.

use tokio::sync::mpsc;

/// Receives the lines that an engine logs. The default discards them.
///
/// It never blocks the engine, and does not keep the channel open: a background process can hold
/// on to the pipe of a command after the operation has ended.
#[derive(Debug, Clone, Default)]
pub struct OutputSink(Option<mpsc::WeakSender<String>>);

impl OutputSink {
    /// Creates a sink that sends to the channel of `sender`, for as long as that exists.
    pub fn new(sender: &mpsc::Sender<String>) -> Self {
        Self(Some(sender.downgrade()))
    }

    pub(super) fn send(&self, line: &str) {
        if let Some(sender) = self.0.as_ref().and_then(mpsc::WeakSender::upgrade) {
            // A reader that falls behind loses lines. The operation's result does not depend on them.
            let _ = sender.try_send(line.to_owned());
        }
    }
}
