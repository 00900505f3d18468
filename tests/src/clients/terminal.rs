//! Runs a command on a pseudo-terminal, and plays the user who sits at it.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{ioctl_tiocsctty, setsid};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};

use crate::agent::wait_with_timeout;
use crate::wait::{LATER, until};

/// How much unmatched output is kept, in bytes.
const UNMATCHED_BYTES_MAX: usize = 8192;

/// A command on a terminal of 132 columns and 41 rows. It is killed on drop.
pub struct TerminalSession {
    child: Child,
    master: File,
    original_modes: String,
    output: Receiver<Vec<u8>>,
    /// The output after the last match.
    unmatched: Vec<u8>,
}

impl TerminalSession {
    /// Starts the command.
    #[expect(unsafe_code, reason = "a controlling terminal is set between fork and exec")]
    pub fn spawn(mut command: Command) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = File::from(openpt(flags).expect("a terminal can be opened"));
        unlockpt(&master).unwrap();
        set_size(&master, 132, 41);
        let slave = || ioctl_tiocgptpeer(&master, flags).unwrap();
        command.stdin(slave()).stdout(slave()).stderr(slave()).env("TERM", "xterm");
        // SAFETY: both are plain system calls, which neither allocate nor take a lock.
        unsafe {
            command.pre_exec(|| Ok(setsid().and_then(|_| ioctl_tiocsctty(rustix::stdio::stdin()))?))
        };
        let (original_modes, child) =
            (modes(&master), command.spawn().expect("the command starts"));
        let ((sender, output), mut reader) = (mpsc::sync_channel(64), master.try_clone().unwrap());
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(length @ 1..) = reader.read(&mut bytes) {
                let _ = sender.send(bytes[..length].to_vec());
            }
        });
        Self { child, master, original_modes, output, unmatched: Vec::new() }
    }

    /// Starts the command, and waits until it has put the terminal into raw mode.
    #[track_caller]
    pub fn attach(command: Command) -> Self {
        let mut session = Self::spawn(command);
        let is_raw = || {
            if let Some(status) = session.child.try_wait().unwrap() {
                panic!(
                    "{status}: {}",
                    String::from_utf8_lossy(&Vec::from_iter(session.output.iter().flatten()))
                );
            }
            !tcgetattr(&session.master).unwrap().local_modes.contains(LocalModes::ICANON)
        };
        until("the terminal is raw", LATER, is_raw, |is_raw| *is_raw);
        session
    }

    /// Returns the PID of the command.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Types text.
    pub fn type_text(&mut self, text: &str) -> &mut Self {
        self.master.write_all(text.as_bytes()).expect("the terminal takes input");
        self
    }

    /// Changes the size of the terminal.
    pub fn resize(&mut self, columns: u16, rows: u16) -> &mut Self {
        set_size(&self.master, columns, rows);
        self
    }

    /// Waits for text that follows the previous match.
    #[track_caller]
    pub fn expect(&mut self, text: &str) -> &mut Self {
        assert!(
            self.shows_within(text, LATER),
            "{text:?} is not in {:?}",
            String::from_utf8_lossy(&self.unmatched)
        );
        self
    }

    /// Waits for text, and returns the output between the previous match and it.
    #[track_caller]
    pub fn read_until(&mut self, text: &str) -> String {
        let before =
            self.take_until(text, LATER).unwrap_or_else(|| panic!("{text:?} does not come"));
        String::from_utf8_lossy(&before).into_owned()
    }

    /// Returns whether text follows the previous match within some time.
    pub fn shows_within(&mut self, text: &str, limit: Duration) -> bool {
        self.take_until(text, limit).is_some()
    }

    fn take_until(&mut self, text: &str, limit: Duration) -> Option<Vec<u8>> {
        let deadline = Instant::now() + limit;
        loop {
            if let Some(at) =
                self.unmatched.windows(text.len()).position(|it| it == text.as_bytes())
            {
                return Some(self.unmatched.drain(..at + text.len()).take(at).collect());
            }
            self.unmatched.drain(..self.unmatched.len().saturating_sub(UNMATCHED_BYTES_MAX));
            let left = deadline.checked_duration_since(Instant::now())?;
            self.unmatched.extend(self.output.recv_timeout(left).ok()?);
        }
    }

    /// Waits for the command to exit, and checks its code and that it has restored the terminal.
    #[track_caller]
    pub fn expect_exit(&mut self, code: i32) {
        let status = wait_with_timeout(&mut self.child, LATER);
        self.unmatched.extend(self.output.try_iter().flatten());
        assert_eq!(
            status.and_then(|it| it.code()),
            Some(code),
            "{:?}",
            String::from_utf8_lossy(&self.unmatched)
        );
        assert_eq!(modes(&self.master), self.original_modes);
    }
}

impl Drop for TerminalSession {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- a terminal shows {:?}", String::from_utf8_lossy(&self.unmatched));
        }
        let _ = (self.child.kill(), self.child.wait());
    }
}

fn modes(master: &File) -> String {
    format!("{:?}", tcgetattr(master).unwrap())
}

fn set_size(master: &File, ws_col: u16, ws_row: u16) {
    tcsetwinsize(master, Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
}
