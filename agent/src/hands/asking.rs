//! How the agent asks its hands.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use peerage_proto::hands::{ANSWER_BYTES_MAX, Answer, Request};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::allowed::{FILE, TIMEOUT_SECONDS_MAX};

/// How long an answer may take. Commands have a shorter bound of their own.
const ANSWER_MAX: Duration = Duration::from_secs(2 * TIMEOUT_SECONDS_MAX + 60);

/// What is said where nobody listens.
const MISSING: &str = "this node lets the agent write no files and run no commands: root allows it by \
                       `systemctl enable --now peerage-hands.socket`";

/// Where the hands are asked.
#[derive(Debug, Clone)]
pub struct Hands {
    socket: PathBuf,
}

impl Hands {
    /// The hands that listen on this socket.
    pub fn at(socket: PathBuf) -> Self {
        Self { socket }
    }

    /// Has something done. Answers with whether anything changed.
    ///
    /// # Errors
    /// Why it is not done, in words. What the hands had begun may be done in part.
    pub async fn ask(&self, request: &Request) -> Result<bool, String> {
        self.verdict(request).await?
    }

    /// As [`ask`](Self::ask). The inner error is a refusal of the hands.
    ///
    /// # Errors
    /// They did not answer, so it is not known what they did.
    pub async fn verdict(&self, request: &Request) -> Result<Result<bool, String>, String> {
        Ok(match self.answer(request).await? {
            None => Err(MISSING.to_owned()),
            Some(Answer::Failed(why)) => Err(why),
            Some(answer) => Ok(answer == Answer::Done { changed: true }),
        })
    }

    /// Has something done that is off unless root has this table in `hands.toml`. Where it is off, it answers with
    /// how to turn it on.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub async fn follow(&self, request: &Request, table: &str) -> Result<Option<String>, String> {
        match self.answer(request).await? {
            None => Ok(Some(MISSING.to_owned())),
            Some(Answer::Off) => {
                Ok(Some(format!("it is off here: root turns it on with [{table}] in {FILE}")))
            }
            Some(Answer::Failed(why)) => Err(why),
            Some(Answer::Done { .. }) => Ok(None),
        }
    }

    /// `None` where nobody listens.
    async fn answer(&self, request: &Request) -> Result<Option<Answer>, String> {
        let hands = "the process that does it for the agent (peerage hands)";
        match timeout(ANSWER_MAX, self.exchange(request)).await {
            Ok(Ok(answer)) => Ok(Some(answer)),
            Ok(Err(error)) if is_missing(&error) => Ok(None),
            Ok(Err(error)) => Err(format!("{hands} ended: {error}")),
            Err(_) => Err(format!("{hands} does not answer")),
        }
    }

    async fn exchange(&self, request: &Request) -> io::Result<Answer> {
        let mut stream = UnixStream::connect(&self.socket).await?;
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        stream.write_all(&line).await?;
        let mut answer = Vec::new();
        BufReader::new(stream).take(ANSWER_BYTES_MAX).read_until(b'\n', &mut answer).await?;
        if answer.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(serde_json::from_slice(&answer)?)
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}
