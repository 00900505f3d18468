//! A libvirt (remote_protocol.x, qemu_protocol.x) whose domains have guest agents (QEMU's
//! qga/qapi-schema.json). Their processes and files are the test's own, and the name of a domain
//! selects its fault.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use data_encoding::BASE64;
use serde_json::{Value, json};

/// Each name with its `virDomainState`.
const DOMAINS: [(&str, u32); 9] = [
    ("web", 1),
    ("win", 1),
    ("confined", 1),
    ("rhel", 1),
    ("bare", 1),
    ("mute", 1),
    ("liar", 1),
    ("held", 3),
    ("off", 5),
];

const QEMU_PROGRAM: u32 = 0x2000_8087;
const GET_XML: u32 = 14;
const GET_STATE: u32 = 212;
const LIST: u32 = 273;

/// A `virErrorNumber`, and its message.
type Failure = (u32, String);

#[derive(Default)]
pub(super) struct FakeVms {
    /// The guests' `TMPDIR`, and their drive `C:`.
    directory: PathBuf,
    pub(super) processes: BTreeMap<u64, JoinHandle<Output>>,
    pub(super) files: BTreeMap<u64, File>,
    opened_files: u64,
    pub(super) passwords: Vec<String>,
    /// How many more commands are rejected because of a freeze.
    pub(super) frozen_calls: u32,
    /// How many more commands are rejected because of a pause.
    pub(super) paused_calls: u32,
}

impl FakeVms {
    pub(super) fn serve(socket: &Path, directory: &Path) -> Arc<Mutex<Self>> {
        let vms = Arc::new(Mutex::new(Self { directory: directory.to_owned(), ..Self::default() }));
        let listener = UnixListener::bind(socket).unwrap();
        let shared = vms.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let vms = shared.clone();
                thread::spawn(move || serve_connection(stream, &vms));
            }
        });
        vms
    }

    fn call_agent(&mut self, domain: &str, request: &Value) -> Result<Value, Failure> {
        let command = request["execute"].as_str().unwrap();
        let result = match (domain, command) {
            ("bare", _) => return Err((74, "QEMU guest agent is not configured".into())),
            ("mute", _) => return Err((86, "QEMU guest agent is not connected".into())),
            _ if self.paused_calls > 0 => {
                self.paused_calls -= 1;
                return Err((55, "domain is not running".into()));
            }
            ("confined", "guest-exec") if request.to_string().contains("mkfifo") => {
                Err(io::ErrorKind::PermissionDenied.into())
            }
            (_, "guest-fsfreeze-status") if self.frozen_calls > 0 => Ok(json!("frozen")),
            (_, "guest-fsfreeze-status") => Ok(json!("thawed")),
            _ if domain == "rhel" || self.frozen_calls > 0 => {
                self.frozen_calls = self.frozen_calls.saturating_sub(1);
                Err(io::Error::other(format!("Command {command} has been disabled")))
            }
            ("liar", "guest-exec") => Ok(json!({"pid": "none"})),
            ("liar", "guest-file-read") => match self.execute(command, &request["arguments"]) {
                Ok(read) if read["eof"] == false => Ok(read),
                _ => Err(io::Error::other("\x1b[2J<b>broken")),
            },
            ("win", "guest-exec") if request["arguments"]["path"] == "/bin/sh" => {
                Err(io::ErrorKind::NotFound.into())
            }
            _ => self.execute(command, &request["arguments"]),
        };
        result
            .map_err(|why| (1, format!("unable to execute QEMU agent command '{command}': {why}")))
    }

    fn execute(&mut self, command: &str, arguments: &Value) -> io::Result<Value> {
        let text = |name: &str| arguments[name].as_str().unwrap_or_default();
        let data = |name: &str| BASE64.decode(text(name).as_bytes()).unwrap();
        let number = |name: &str| arguments[name].as_u64().unwrap();
        let unknown = || io::Error::other("it is unknown");
        Ok(match command {
            "guest-exec" => {
                let captures = arguments["capture-output"] == true;
                let output = || if captures { Stdio::piped() } else { Stdio::null() };
                let words = arguments["arg"].as_array().unwrap();
                let mut child = Command::new(text("path"))
                    .args(words.iter().map(|word| word.as_str().unwrap()))
                    .env("TMPDIR", &self.directory)
                    .stdin(Stdio::piped())
                    .stdout(output())
                    .stderr(output())
                    .spawn()?;
                let pid = u64::from(child.id());
                let mut stdin = child.stdin.take().unwrap();
                let input = data("input-data");
                thread::spawn(move || stdin.write_all(&input));
                self.processes.insert(pid, thread::spawn(|| child.wait_with_output().unwrap()));
                json!({"pid": pid})
            }
            "guest-exec-status" => {
                if !self.processes.get(&number("pid")).ok_or_else(unknown)?.is_finished() {
                    return Ok(json!({"exited": false}));
                }
                let output = self.processes.remove(&number("pid")).unwrap().join().unwrap();
                json!({
                    "exited": true, "exitcode": output.status.code(), "signal": output.status.signal(),
                    "out-data": BASE64.encode(&output.stdout), "err-data": BASE64.encode(&output.stderr),
                })
            }
            "guest-file-open" => {
                let path = self.directory.join(text("path").trim_start_matches(r"C:\"));
                let file = match text("mode") {
                    "rb" => File::open(path),
                    "wb" => File::create(path),
                    _ => File::options().read(true).write(true).open(path),
                };
                self.opened_files += 1;
                self.files.insert(self.opened_files, file?);
                json!(self.opened_files)
            }
            "guest-file-read" => {
                let mut read = Vec::new();
                (&self.files[&number("handle")]).take(number("count")).read_to_end(&mut read)?;
                let is_end = (read.len() as u64) < number("count");
                json!({"count": read.len(), "buf-b64": BASE64.encode(&read), "eof": is_end})
            }
            "guest-file-write" => {
                (&self.files[&number("handle")]).write_all(&data("buf-b64"))?;
                json!({"count": data("buf-b64").len(), "eof": false})
            }
            "guest-file-close" => {
                self.files.remove(&number("handle")).ok_or_else(unknown)?;
                json!({})
            }
            "guest-set-user-password" if text("username") == "root" => {
                self.passwords.push(String::from_utf8(data("password")).unwrap());
                json!({})
            }
            _ => return Err(io::Error::other("child process has failed to set user password")),
        })
    }
}

fn serve_connection(mut stream: UnixStream, vms: &Mutex<FakeVms>) -> io::Result<()> {
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut call = vec![0; u32::from_be_bytes(length) as usize - 4];
        stream.read_exact(&mut call)?;
        let [program, procedure, serial] = [0, 8, 16].map(|at| read_word(&call[at..]));
        let (status, body) = match respond(program, procedure, &call[24..], vms) {
            Ok(body) => (0, body),
            Err((code, why)) => (1, [encode_words(&[code, 0, 1]), encode_text(&why)].concat()),
        };
        let head =
            encode_words(&[28 + body.len() as u32, program, 1, procedure, 1, serial, status]);
        stream.write_all(&[head, body].concat())?;
    }
}

fn respond(
    program: u32,
    procedure: u32,
    arguments: &[u8],
    vms: &Mutex<FakeVms>,
) -> Result<Vec<u8>, Failure> {
    if program == QEMU_PROGRAM {
        let (domain, rest) = read_text(arguments);
        // The domain's UUID and number follow its name.
        let request = serde_json::from_str(read_text(&rest[20..]).0).unwrap();
        let value = vms.lock().unwrap().call_agent(domain, &request)?;
        return Ok(
            [encode_words(&[1]), encode_text(&json!({"return": value}).to_string())].concat()
        );
    }
    Ok(match procedure {
        LIST if read_word(&arguments[4..]) == 0 => {
            let mut body = encode_words(&[DOMAINS.len() as u32]);
            for (number, (name, _)) in (1..).zip(DOMAINS) {
                body.extend(encode_text(name));
                body.extend(encode_words(&[number, 0x4000, 0x8000_0000, 0, number]));
            }
            body
        }
        GET_STATE => {
            let domain = DOMAINS.iter().find(|(name, _)| *name == read_text(arguments).0);
            encode_words(&[domain.unwrap().1, 1])
        }
        GET_XML => encode_text("<domain type='kvm'><devices/></domain>"),
        _ => encode_words(&[0, 0]),
    })
}

fn read_word(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(*bytes.first_chunk().unwrap())
}

/// Returns a string, and what follows it.
fn read_text(bytes: &[u8]) -> (&str, &[u8]) {
    let length = read_word(bytes) as usize;
    (str::from_utf8(&bytes[4..][..length]).unwrap(), &bytes[4 + length.next_multiple_of(4)..])
}

fn encode_words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_be_bytes()).collect()
}

fn encode_text(text: &str) -> Vec<u8> {
    let mut bytes = [&encode_words(&[text.len() as u32]), text.as_bytes()].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}
