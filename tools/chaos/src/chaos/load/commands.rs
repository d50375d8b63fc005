//! The commands on standard input, one per line, and their acknowledgements on standard output.

use anyhow::bail;
use kindred_process::{interrupted, output};
use tokio::sync::mpsc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Checkpoint,
    Pause,
    Resume,
    Stop,
}

impl Command {
    fn name(self) -> &'static str {
        match self {
            Self::Checkpoint => "checkpoint",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Stop => "stop",
        }
    }
}

pub(super) struct Commands(mpsc::Receiver<String>);

impl Commands {
    pub(super) fn from_stdin() -> Self {
        let (sender, receiver) = mpsc::channel(1);
        // Not `tokio::io::stdin`: its pending read would keep the runtime from shutting down.
        std::thread::spawn(move || {
            let mut lines = std::io::stdin().lines().map_while(Result::ok).filter(|line| !line.trim().is_empty());
            lines.try_for_each(|line| sender.blocking_send(line))
        });
        Self(receiver)
    }

    /// Waits for the next command, which must be one of `allowed`. The end of the input and a signal mean `stop`.
    pub(super) async fn expect(&mut self, allowed: &[Command]) -> anyhow::Result<Command> {
        let line = tokio::select! {
            biased;
            () = interrupted() => None,
            line = self.0.recv() => line,
        };
        let word = line.as_deref().map_or(Command::Stop.name(), str::trim);
        let Some(command) = allowed.iter().find(|command| command.name() == word) else {
            let names: Vec<_> = allowed.iter().map(|command| command.name()).collect();
            bail!("unexpected command {word:?} on standard input; expected {}", names.join(" or "));
        };
        Ok(*command)
    }
}

pub(super) fn acknowledge(step: &str) -> anyhow::Result<()> {
    output::json(&serde_json::json!({ "done": step }))
}
