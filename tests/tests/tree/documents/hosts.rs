//! The machines that the documents name: `a` to `f`, each with a server that runs Raft.
//! A reader reaches them by `redis-cli -h`, `ssh` and
//! `scp`; `systemctl` there stops and starts the server.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::Kind;

/// The password of every server.
pub(super) const PASSWORD: &str = "the password of the documents";
const HOSTS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
/// Maximum duration of one block.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(300);

/// The machines, and the directory in which the reader works.
pub(super) struct Hosts {
    /// All six, whether they are members or not.
    pub cluster: Cluster,
    args: &'static [&'static str],
    reader: PathBuf,
}

pub(super) fn write_program(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

impl Hosts {
    /// Starts the servers, and writes the programs that reach them into the reader's directory.
    /// Port 6379 on the reader's own machine is `port`, and 6380 is `tls_port`. `port` also stands in
    /// for the node of `scripts/cluster` at 7002.
    pub(super) fn new(
        reader: &Path,
        (port, tls_port): (u16, u16),
        args: &'static [&'static str],
    ) -> Self {
        let nodes: Vec<Node> = HOSTS.map(|_| Node::new(args)).into();
        for (host, node) in HOSTS.iter().zip(&nodes) {
            fs::create_dir_all(reader.join("hosts")).unwrap();
            symlink(node.dir(), reader.join("hosts").join(host)).unwrap();
            fs::create_dir(node.dir().join("user")).unwrap();
            fs::write(node.dir().join("holdfast.conf"), "").unwrap();
        }
        fs::create_dir(reader.join("requests")).unwrap();
        let hosts = Self { cluster: Cluster { nodes }, args, reader: reader.to_owned() };
        hosts.write_redis_cli((port, tls_port));
        hosts.write_others();
        hosts
    }

    fn write_redis_cli(&self, (port, tls_port): (u16, u16)) {
        let mut hosts = String::new();
        let mut addresses = format!("6380) arg={tls_port} ;;\n7002) arg={port} ;;\n");
        // The reader has set the cluster's password once, as the page for production says.
        let login =
            if self.args.contains(&PASSWORD) { r#"export REDISCLI_AUTH="$PASSWORD";"# } else { "" };
        for (host, node) in HOSTS.iter().zip(&self.cluster.nodes) {
            hosts.push_str(&format!("{host}) {login} port={} ;;\n", node.port));
            addresses.push_str(&format!("{host}:6379) arg={} ;;\n", node.addr()));
        }
        // On a busy machine the leader may miss answers for a moment, and then changes no members.
        let text = format!(
            r#"#!/bin/sh
port={port}
if [ "$1" = -h ]; then
case "$2" in
{hosts}*) echo "no host $2"; exit 1 ;;
esac
shift 2
fi
for arg; do
shift
case "$arg" in
{addresses}esac
set -- "$@" "$arg"
done
PATH=$READERS_PATH
case "$*" in
*JOIN*|*REMOVE*) ;;
*) exec redis-cli -e -p "$port" "$@" ;;
esac
for try in 1 2 3 4 5 6 7 8 9 10; do
told=$(redis-cli -e -p "$port" "$@" 2>&1) && {{ echo "$told"; exit; }}
case "$told" in
*majority*) sleep 1 ;;
*) break ;;
esac
done
echo "$told"
exit 1
"#
        );
        write_program(&self.reader.join("redis-cli"), &text);
        let benchmark =
            format!("#!/bin/sh\nPATH=$READERS_PATH\nexec redis-benchmark -p {port} \"$@\"\n");
        write_program(&self.reader.join("redis-benchmark"), &benchmark);
    }

    fn write_others(&self) {
        let reader = self.reader.display();
        let server = Kind::Ours.binary().unwrap();
        // On the reader's own machine no directory of a server exists, so options are only checked.
        let server = format!(
            r#"#!/bin/sh
[ -z "$ON_HOST" ] || exec {server} "$@"
for arg; do
shift
[ "$arg" != /var/lib/holdfast ] || arg={reader}
set -- "$@" "$arg"
done
exec {server} --check "$@"
"#,
            server = server.display()
        );
        write_program(&self.reader.join("holdfast-server"), &server);
        let ssh = format!(
            r#"#!/bin/sh -e
place={reader}/hosts/$1
ON_HOST=$1
export ON_HOST
shift
cd "$place/user"
exec sh -e -c "$(echo "$*" | sed "s|/var/lib/holdfast|$place|g; s|/etc/holdfast|$place|g")"
"#
        );
        write_program(&self.reader.join("ssh"), &ssh);
        let scp = format!("#!/bin/sh\nexec cp \"$1\" \"{reader}/hosts/${{2%:}}/user/\"\n");
        write_program(&self.reader.join("scp"), &scp);
        let systemctl = format!(
            r#"#!/bin/sh
[ -n "$ON_HOST" ] || exit 0
request={reader}/requests/$ON_HOST.$1
: >"$request"
while [ -e "$request" ]; do sleep 0.05; done
"#
        );
        write_program(&self.reader.join("systemctl"), &systemctl);
        // The package restarts the server.
        write_program(&self.reader.join("apt-get"), "#!/bin/sh\nexec systemctl upgrade\n");
        write_program(&self.reader.join("chown"), "#!/bin/sh\n");
    }

    /// Runs a block of commands, which must succeed.
    pub(super) fn run_well(&mut self, block: &str) {
        let output = self.run(block);
        assert!(
            output.status.success(),
            "a document says:\n{block}\nwhich answers:\n{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
    }

    /// Runs a block of commands, and stops and starts servers as they say.
    pub(super) fn run(&mut self, block: &str) -> Output {
        let path = std::env::var("PATH").unwrap();
        // Files, because a pipe that is full would stop the block.
        let [out, err] = ["out", "err"].map(|name| self.reader.join(name));
        let mut running = Command::new("sh")
            .args(["-e", "-c", block])
            .current_dir(&self.reader)
            .env("PATH", format!("{}:{path}", self.reader.display()))
            .env("READERS_PATH", &path)
            .env("PASSWORD", PASSWORD)
            .env("SECRET", "a secret")
            .env("URL", concat!("file://", env!("CARGO_MANIFEST_DIR"), "/releases/backup-1/groups"))
            .env("TOKEN", "a token")
            .stdin(Stdio::null())
            .stdout(fs::File::create(&out).unwrap())
            .stderr(fs::File::create(&err).unwrap())
            .spawn()
            .unwrap();
        let began = Instant::now();
        let status = loop {
            if let Some(status) = running.try_wait().unwrap() {
                break status;
            }
            if began.elapsed() > BLOCK_TIMEOUT {
                running.kill().unwrap();
                break running.wait().unwrap();
            }
            self.serve_requests();
            std::thread::sleep(Duration::from_millis(10));
        };
        Output { status, stdout: fs::read(&out).unwrap(), stderr: fs::read(&err).unwrap() }
    }

    /// Does what `systemctl` has been asked for.
    fn serve_requests(&mut self) {
        for request in fs::read_dir(self.reader.join("requests")).unwrap() {
            let path = request.unwrap().path();
            let (host, verb) = path.file_name().unwrap().to_str().unwrap().split_once('.').unwrap();
            let place = HOSTS.iter().position(|other| *other == host).unwrap();
            let node = &mut self.cluster.nodes[place];
            if verb == "upgrade" {
                node.use_program(None);
            }
            if ["stop", "restart", "upgrade"].contains(&verb) && node.is_alive() {
                assert_eq!(node.stop(), Some(0), "{host}: {}", node.log());
            }
            if ["start", "restart", "upgrade"].contains(&verb) && !node.is_alive() {
                let file = fs::read_to_string(node.dir().join("holdfast.conf")).unwrap();
                let mut args: Vec<String> = self.args.iter().map(|arg| (*arg).to_owned()).collect();
                for (name, value) in file.lines().filter_map(|line| line.split_once(' ')) {
                    args.extend([format!("--{name}"), value.to_owned()]);
                }
                node.set_args(&args.iter().map(String::as_str).collect::<Vec<_>>());
                node.start();
            }
            fs::remove_file(path).unwrap();
        }
    }
}
