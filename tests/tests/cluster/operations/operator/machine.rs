//! One machine with its files. Its server gets no argument but the configuration file.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::power;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, free_port};
use holdfast_tests::wait::TIME_LIMIT;
use holdfast_tests::wire::Reply;

use super::acts::DEFAULT;
use super::model::{User, Users};

/// Where the users are. The password of `default` is always that of `requirepass`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    UserLines,
    AclFile,
}

pub(super) fn password(number: usize) -> String {
    format!("password-{number}")
}

/// What every user but `default` has beside its passwords.
pub(super) fn rights(keys: usize) -> String {
    format!("on resetkeys ~keys-{keys}:* +get")
}

fn user_lines(users: &Users) -> String {
    let line = |(name, user): (&&str, &User)| {
        let passwords: Vec<_> =
            user.passwords.iter().map(|one| format!(">{}", password(*one))).collect();
        format!("user {name} {} {}\n", rights(user.keys), passwords.join(" "))
    };
    users.iter().filter(|(name, _)| **name != DEFAULT).map(line).collect()
}

/// A reply that is no error.
pub(super) fn ask(client: &mut Client, line: &str) -> Result<Reply, String> {
    let sent = client.send(&Vec::from_iter(line.split_whitespace()));
    match sent.map(|()| client.receive(TIME_LIMIT)) {
        Ok(Received::Reply(reply)) if !reply.is_any_error() => Ok(reply),
        Ok(Received::Reply(error)) => Err(format!("{line}: {error:?}")),
        _ => Err(format!("{line}: no reply")),
    }
}

pub(super) struct Machine {
    pub(super) process: Process,
    pub(super) addr: SocketAddr,
    layout: Layout,
    /// The lines that make it a member.
    pub(super) cluster: String,
}

impl Machine {
    pub(super) fn new(layout: Layout) -> Self {
        let addr = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let mut process = Process::new(&addr.to_string());
        process.set_environment(power::environment(process.dir()).unwrap());
        fs::create_dir_all(process.dir().join("disk/data")).unwrap();
        Self { process, addr, layout, cluster: String::new() }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.process.dir().join("disk").join(name)
    }

    pub(super) fn write_configuration(&self, users: &Users) {
        let rest = match self.layout {
            Layout::UserLines => user_lines(users),
            Layout::AclFile => format!("aclfile {}\n", self.path("users.acl").display()),
        };
        let text = format!(
            "bind 127.0.0.1\nport {}\ndir {}\nrdbcompression no\n{}requirepass {}\n{rest}",
            self.addr.port(),
            self.path("data").display(),
            self.cluster,
            password(*users[DEFAULT].passwords.last().unwrap()),
        );
        fs::write(self.path("holdfast.conf"), text).unwrap();
    }

    pub(super) fn write_files(&self, users: &Users) {
        self.write_configuration(users);
        fs::write(self.path("users.acl"), user_lines(users)).unwrap();
    }

    pub(super) fn spawn(&mut self) {
        let configuration = self.path("holdfast.conf");
        self.process.spawn(Command::new(Kind::Ours.binary().unwrap()).arg(configuration));
    }

    pub(super) fn cut_power(&mut self) {
        self.process.kill();
        let _ = power::fail(self.process.dir());
    }

    /// Replaces one of its folders by a copy of another.
    pub(super) fn copy(&self, from: &str, to: &str) {
        let _ = fs::remove_dir_all(self.process.dir().join(to));
        let copied =
            Command::new("cp").args(["-a", from, to]).current_dir(self.process.dir()).status();
        assert!(copied.unwrap().success());
    }

    pub(super) fn log_in(&self, user: &str, number: usize) -> Result<Client, String> {
        let mut client = Client::connect(self.addr).map_err(|error| error.to_string())?;
        ask(&mut client, &format!("AUTH {user} {}", password(number))).map(|_| client)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.process.kill();
        power::clean(self.process.dir());
    }
}
