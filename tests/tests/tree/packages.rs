//! The files in `server/packaging` fit the server: it accepts every command line in them, ports and
//! paths agree, and manuals, completions and dashboards know what there is.
//!
//! `scripts/packages` checks the same files with the tools that read them in production.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use holdfast_config::table::find;
use holdfast_config::{Config, Request};
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::skip;
use serde_json::Value;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

fn path(name: &str) -> PathBuf {
    root().join("server/packaging").join(name)
}

fn text(name: &str) -> String {
    fs::read_to_string(path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Reads the documents of a YAML file. `None`, reported loudly, if this machine cannot.
fn documents(name: &str) -> Option<Vec<Value>> {
    const TO_JSON: &str =
        "import json, sys, yaml; json.dump(list(yaml.safe_load_all(sys.stdin.buffer)), sys.stdout)";
    let python = |program: &str| {
        let file = fs::File::open(path(name)).unwrap();
        Command::new("python3").args(["-c", program]).stdin(file).output()
    };
    if !python("import yaml").is_ok_and(|output| output.status.success()) {
        skip::missing_tool("the YAML files in server/packaging: Python's module yaml is missing");
        return None;
    }
    let output = python(TO_JSON).unwrap();
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    Some(serde_json::from_slice(&output.stdout).unwrap())
}

/// The texts in an array; none if there is no array.
fn strings(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().map(|text| text.as_str().unwrap().to_owned()).collect()
}

/// The configuration that the server makes of these arguments.
fn accepted(place: &str, args: &[String]) -> Config {
    let words = std::iter::once("holdfast-server".to_owned()).chain(args.iter().cloned());
    let config = match Config::from_args(words) {
        Ok(Request::Serve(config)) => *config,
        Ok(other) => panic!("{place}: {other:?}"),
        Err(error) => panic!("{place}: {error}"),
    };
    assert!(config.warnings().is_empty(), "{place}: {:?}", config.warnings());
    config
}

fn value(config: &Config, directive: &str) -> String {
    let value = config.get(directive).unwrap_or_else(|| panic!("no directive {directive}"));
    String::from_utf8(value).unwrap()
}

/// What follows `instruction` in the Dockerfile, where it stands last.
fn in_image(instruction: &str) -> String {
    let file = text("docker/Dockerfile");
    let mut lines = file.lines().filter_map(|line| line.strip_prefix(instruction));
    lines.next_back().unwrap().trim().to_owned()
}

#[test]
fn compose_files_fit_server_and_image() {
    let data = format!(":{}", in_image("WORKDIR"));
    for name in ["docker/compose.yml", "docker/compose.cluster.yml"] {
        let Some(files) = documents(name) else { return };
        for (service, about) in files[0]["services"].as_object().unwrap() {
            let place = format!("{name}, {service}");
            let config = accepted(&place, &strings(&about["command"]));
            let port = value(&config, "port");
            for published in strings(&about["ports"]) {
                assert!(published.ends_with(&format!(":{port}")), "{place}: {published}");
            }
            for volume in strings(&about["volumes"]) {
                assert!(volume.ends_with(&data), "{place}: {volume}");
                assert!(volume.find(':') > Some(1), "{place}: Compose takes {volume} for a drive");
            }
            if value(&config, "raft") == "yes" {
                let volume = strings(&about["volumes"])[0].replace(&data, "");
                let released = format!("${{COMPOSE_PROJECT_NAME:-holdfast-cluster}}_{service}");
                assert_eq!(files[0]["volumes"][&volume]["name"], released, "{place}");
                let members = value(&config, "raft-peers");
                let own = format!("{service}:{port}");
                assert!(members.split(' ').any(|member| member == own), "{place}: {members}");
                let probe = strings(&about["healthcheck"]["test"]).pop().unwrap();
                let admin = format!(":{}/health/ready", value(&config, "admin-port"));
                assert!(probe.ends_with(&admin), "{place}: {probe}");
            }
        }
    }
}

#[test]
fn kubernetes_manifests_fit_server_and_image() {
    let Some(manifests) = documents("kubernetes/holdfast.yaml") else { return };
    for manifest in &manifests {
        assert!(manifest["apiVersion"].is_string() && manifest["kind"].is_string(), "{manifest}");
    }
    let of_kind = |kind: &'static str| {
        manifests.iter().filter(move |manifest| manifest["kind"].as_str() == Some(kind))
    };
    let set = &of_kind("StatefulSet").next().unwrap()["spec"];
    let labels = &set["template"]["metadata"]["labels"];
    let container = &set["template"]["spec"]["containers"][0];

    // A pod of the previous release must keep its own file during an update.
    let map = &of_kind("ConfigMap").next().unwrap()["metadata"]["name"];
    assert_eq!(*map, container["image"].as_str().unwrap().replace(':', "-"));
    assert_eq!(*map, set["template"]["spec"]["volumes"][0]["configMap"]["name"]);

    // The server's configuration: a file that is mounted, and arguments.
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("holdfast.conf");
    let configured = of_kind("ConfigMap").next().unwrap()["data"]["holdfast.conf"].as_str();
    fs::write(&file, configured.unwrap()).unwrap();
    let mut args = strings(&container["args"]);
    let mounts = container["volumeMounts"].as_array().unwrap();
    let mounted = |name: &str| {
        let mount = mounts.iter().find(|mount| mount["name"].as_str() == Some(name)).unwrap();
        mount["mountPath"].as_str().unwrap()
    };
    assert_eq!(args[0], format!("{}/holdfast.conf", mounted("config")));
    assert_eq!(mounted("data"), in_image("WORKDIR"));
    args[0] = file.to_str().unwrap().to_owned();
    let args: Vec<String> = args.iter().map(|arg| arg.replace("$(ZONE)", "zone-a")).collect();
    let config = accepted("kubernetes", &args);

    let ports: Vec<(&str, String)> = container["ports"]
        .as_array()
        .unwrap()
        .iter()
        .map(|port| (port["name"].as_str().unwrap(), port["containerPort"].to_string()))
        .collect();
    for (name, directive) in [("redis", "port"), ("raft", "raft-port"), ("admin", "admin-port")] {
        assert!(ports.contains(&(name, value(&config, directive))), "{name}: {ports:?}");
    }
    let exposed = in_image("EXPOSE");
    for (name, port) in &ports {
        assert!(exposed.split(' ').any(|exposed| exposed == port), "{name}: {exposed}");
    }
    for service in of_kind("Service") {
        assert_eq!(&service["spec"]["selector"], labels);
        for port in service["spec"]["ports"].as_array().unwrap() {
            let target = (port["targetPort"].as_str().unwrap(), port["port"].to_string());
            assert!(ports.contains(&target), "{target:?}");
        }
    }
    let budget = of_kind("PodDisruptionBudget").next().unwrap();
    assert_eq!(&budget["spec"]["selector"]["matchLabels"], labels);
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        assert_eq!(container[probe]["httpGet"]["port"].as_str(), Some("admin"), "{probe}");
    }

    let peers = value(&config, "raft-peers");
    let members: Vec<&str> = peers.split(' ').collect();
    let service = set["serviceName"].as_str().unwrap();
    let expected: Vec<String> = (0..set["replicas"].as_u64().unwrap())
        .map(|number| format!("holdfast-{number}.{service}:{}", value(&config, "port")))
        .collect();
    assert_eq!(members, expected);
}

#[test]
fn the_container_passes_secrets_on_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    // Stands in for the server, and keeps what it is given on standard input.
    let server = dir.path().join("holdfast-server");
    fs::write(&server, "#!/bin/sh\necho \"$*\"\ncat >\"${0%/*}/holdfast.conf\"\n").unwrap();
    assert!(Command::new("chmod").arg("755").arg(&server).status().unwrap().success());
    let password = r#"two words, "quotes", \x41, $HOME, `id` and 'more'"#;
    let output = Command::new("sh")
        .arg(path("docker/entrypoint"))
        .args(["--port", "7000"])
        .env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap()))
        .env("HOLDFAST_PASSWORD", password)
        .env("HOLDFAST_RAFT_SECRET", "secret")
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "--port 7000 -\n", "{output:?}");
    let file = dir.path().join("holdfast.conf").display().to_string();
    let config = accepted("entrypoint", &[file, "--raft".to_owned(), "yes".to_owned()]);
    assert_eq!(value(&config, "requirepass"), password);
    assert_eq!(value(&config, "raft-secret"), "secret");
}

/// `[package.metadata.deb]` of the server's manifest.
fn debian() -> Value {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let output = Command::new(cargo)
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut read: Value = serde_json::from_slice(&output.stdout).unwrap();
    let packages = read["packages"].as_array_mut().unwrap();
    let server = packages.iter_mut().find(|it| it["name"].as_str() == Some("holdfast")).unwrap();
    server["metadata"]["deb"].take()
}

/// The files of the Debian package, each with its source.
fn installed_files() -> BTreeMap<PathBuf, PathBuf> {
    let mut installed = BTreeMap::new();
    for asset in debian()["assets"].as_array().unwrap() {
        let [source, target] = [0usize, 1].map(|place| asset[place].as_str().unwrap());
        let (dir, name) = source.rsplit_once('/').unwrap();
        let dir = root().join("server").join(dir);
        let mut names = vec![name.to_owned()];
        if !source.starts_with("target/") {
            let there = fs::read_dir(&dir).unwrap();
            names = there.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
            names.retain(|it| name.strip_prefix('*').map_or(it == name, |end| it.ends_with(end)));
            assert!(!names.is_empty(), "{source} is missing");
        }
        for name in &names {
            let last = if target.ends_with('/') { name } else { "" };
            installed.insert(format!("/{target}{last}").into(), dir.join(name));
        }
    }
    installed
}

#[test]
fn the_installed_manual_has_what_it_links_to() {
    let installed = installed_files();
    let mut missing = Vec::new();
    for (page, source) in
        installed.iter().filter(|(page, _)| page.extension() == Some("md".as_ref()))
    {
        for link in crate::tidy::links(&fs::read_to_string(source).unwrap()) {
            let mut target = page.parent().unwrap().to_owned();
            for part in link.split('#').next().unwrap().split('/') {
                match part {
                    ".." => assert!(target.pop()),
                    _ => target.push(part),
                }
            }
            if !installed.keys().any(|file| file.starts_with(&target)) {
                missing.push(target);
            }
        }
    }
    assert!(missing.is_empty(), "add these to the assets in server/Cargo.toml: {missing:?}");
}

#[test]
fn the_debian_package_has_what_its_unit_starts() {
    let installed = installed_files();
    // dpkg would stop an upgrade to ask about such a file.
    assert!(!installed.keys().any(|file| file.starts_with("/etc")), "{installed:?}");
    for script in ["postinst", "postrm"] {
        assert!(text(&format!("debian/{script}")).contains("\n#DEBHELPER#\n"), "{script}");
    }

    let unit = text("debian/holdfast.service");
    let field = |name: &str| {
        let mut lines = unit.lines();
        let found = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        found.unwrap_or_else(|| panic!("the unit has no {name}"))
    };
    let mut words: Vec<String> = field("ExecStart").split(' ').map(str::to_owned).collect();
    assert!(text("debian/postinst").contains(&words[1]));
    for file in [&words[0], "/usr/share/holdfast/holdfast.conf"] {
        assert!(installed.contains_key(Path::new(file)), "{file} is not installed: {installed:?}");
    }
    words[1] = root().join("holdfast.conf").display().to_string();
    let config = accepted("the unit", &words[1..]);
    assert_eq!((field("Type"), value(&config, "supervised").as_str()), ("notify", "systemd"));
    assert_eq!(field("WorkingDirectory"), format!("/var/lib/{}", field("StateDirectory")));
}

/// The options that `--help` names, without the server's directives.
fn options(program: &str, help: &str) -> BTreeSet<String> {
    let is_directive = |name: &str| find(name.as_bytes()).is_some();
    help.lines()
        .map(|line| line.trim_start().trim_start_matches("Usage:").trim_start())
        .filter(|line| line.starts_with('-') || line.starts_with(program))
        // Behind it stands another program with its own options.
        .filter_map(|line| line.split(" -- ").next())
        .flat_map(|line| line.split([' ', ',', '.', '[', ']', '|', '=']))
        .filter_map(|word| word.strip_prefix("--"))
        .filter(|name| !name.is_empty() && *name != "directive" && !is_directive(name))
        .map(str::to_owned)
        .collect()
}

#[test]
fn manuals_and_completions_know_every_option() {
    let server = Kind::Ours.binary().unwrap();
    for name in ["holdfast-server", "holdfast-lock"] {
        let program = server.with_file_name(name);
        if !program.is_file() {
            skip::missing_tool(&format!("the manual of {name}, which is not built"));
            continue;
        }
        let output = Command::new(&program).arg("--help").output().unwrap();
        let options = options(name, &String::from_utf8(output.stdout).unwrap());
        assert!(options.contains("help") && options.contains("version"), "{options:?}");
        let manual = text(&format!("man/{name}.1")).replace('\\', "");
        let completion = text(&format!("completions/{name}.fish"));
        for option in options {
            assert!(manual.contains(&format!("--{option}")), "{name}.1 lacks --{option}");
            let completed = format!("--long-option {option} ");
            assert!(completion.contains(&completed), "{name}.fish lacks --{option}");
        }
    }
    let complete = "source \"$1\"; COMP_WORDS=(\"$2\" --raft-s); COMP_CWORD=1; \
                    _holdfast \"$2\" --raft-s \"$2\"; echo \"${COMPREPLY[*]}\"";
    let output = Command::new("bash")
        .args(["-c", complete, "bash"])
        .args([path("completions/holdfast.bash"), server])
        .output()
        .unwrap();
    let completed = String::from_utf8_lossy(&output.stdout);
    assert!(completed.split_whitespace().any(|it| it == "--raft-secret"), "{output:?}");
}

#[test]
fn dashboard_and_alerts_use_metrics_that_exist() {
    let port = free_port();
    let admin = port.to_string();
    // Some metrics exist only where there is a key, another member, or another group.
    let watched = Node::new(&["--admin-port", &admin, "--admin-token", "token"]);
    let cluster = Cluster::form([watched, Node::new(&[])].into_iter());
    assert_eq!(cluster.nodes[0].client().line("SET key value").text(), "OK");
    assert!(cluster.nodes[0].operate("RAFT.GROUP SPLIT 0").is_ok());
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
    let request = "GET /metrics HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer token\r\n\
                   Connection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let families: BTreeSet<&str> =
        answer.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();

    let dashboard: Value = serde_json::from_str(&text("monitoring/dashboard.json")).unwrap();
    let used = dashboard.to_string() + &text("monitoring/alerts.yml");
    let names: BTreeSet<&str> = used
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| word.starts_with("redis_") || word.starts_with("holdfast_"))
        // These need a certificate, a backup-url or raft-peers. `tests/chart/run --run` has them.
        .filter(|word| !["_tls_", "_backup_", "_autopilot_"].iter().any(|it| word.contains(*it)))
        .collect();
    assert!(names.len() > 20, "{names:?}");
    let is_known = |name: &str| {
        let mut endings = ["", "_total", "_bucket", "_sum", "_count"].iter();
        endings.any(|ending| name.strip_suffix(*ending).is_some_and(|name| families.contains(name)))
    };
    let unknown: Vec<_> = names.into_iter().filter(|name| !is_known(name)).collect();
    assert!(unknown.is_empty(), "no such metrics: {unknown:?}\nthere are: {families:?}");
}

fn cluster_script(args: &[&str]) -> Command {
    let mut command = Command::new(root().join("scripts/cluster"));
    command.args(args).env("HOLDFAST_SERVER_BIN", Kind::Ours.binary().unwrap());
    command
}

#[test]
fn the_cluster_script_fails_if_a_node_does_not_come_up() {
    let other = Server::start(Kind::Ours, &[]);
    let taken = other.addr().port().to_string();
    let free = free_port().to_string();
    for args in [["1", "--port", &taken, "--hz", "10"], ["1", "--port", &free, "--hz", "often"]] {
        let output = cluster_script(&args).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{args:?}: {output:?}");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.contains("does not come up"), "{args:?}: {said}");
    }
}

#[test]
fn the_cluster_script_starts_nodes_with_tls_and_admin_port() {
    // The script derives three more ports from this one. All must lie outside those of other tests.
    let port = (13_000 + free_port() % 1_000).to_string();
    let args = ["1", "--port", &port, "--tls", "--admin", "--groups", "2"];
    let mut script = cluster_script(&args).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(script.stdout.take().unwrap()).lines().map_while(Result::ok);
    let mut said = Vec::new();
    for line in lines {
        let is_last = line.starts_with("Stop:");
        said.push(line);
        if is_last {
            // What Ctrl-C does, for a process without a terminal.
            let pid = script.id().to_string();
            assert!(Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
        }
    }
    assert_eq!(script.wait().unwrap().code(), Some(0), "{said:?}");
    for start in ["1      8192-16383", "With TLS:", "Console and metrics:", "Stop:"] {
        assert!(said.iter().any(|line| line.starts_with(start)), "{start} {said:?}");
    }
}

/// Cargo refuses to build a program without the features that it requires.
#[test]
fn programs_are_built_with_the_features_that_they_require() {
    let manifest = std::fs::read_to_string(root().join("redlock-client/Cargo.toml")).unwrap();
    let (_, program) = manifest.split_once("name = \"holdfast-lock\"").unwrap();
    let (_, features) = program.split_once("required-features = [\"").unwrap();
    let (feature, _) = features.split_once("\"]").unwrap();
    let wanted = format!("--features redlock-client/{feature}");
    for file in ["scripts/release", "scripts/tune", "server/packaging/docker/Dockerfile"] {
        let script = std::fs::read_to_string(root().join(file)).unwrap();
        assert!(script.contains(&wanted), "{file} builds holdfast-lock without '{wanted}'");
    }
}
