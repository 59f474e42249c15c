//! `--new-cluster` and `--add-machine`: write a folder for each machine, to be copied to its
//! `/etc/holdfast`. They contact no machine, and print no secret.

mod output;
mod template;

use std::fs;
use std::path::{Path, PathBuf};

use holdfast_backup::Location;
use holdfast_config::plan::{ClusterPlan, Folders, Plan};
use holdfast_config::special::{PEERS_MAX, reason_of};
use holdfast_tls::{Authority, Credentials};

use output::Output;
use template::{CLIENT_PORT, Secrets, Template, address};

const CONFIGURATION: &str = "holdfast.conf";
const CA_CERT: &str = "ca.pem";
const CA_KEY: &str = "ca.key";
const BACKUP_KEY: &str = "backup.key";
const CLIENT_NAMES: &str = "client-names";

/// What a machine's folder is made of.
struct Kit {
    template: Template,
    peers: Vec<String>,
    authority: Credentials,
    backup_key: String,
    client_names: Vec<String>,
}

impl Kit {
    /// Adds the machines' folders to `output`, and writes it.
    fn write(&self, folders: &Folders, mut output: Output) -> Result<(), String> {
        let authority = Authority::open(&self.authority).map_err(|why| {
            format!("{CA_CERT} and {CA_KEY} in {} cannot be used: {why}", folders.out.display())
        })?;
        for machine in &folders.machines {
            let own = [&machine.host, "localhost", "127.0.0.1", "::1"].map(str::to_owned);
            let server =
                authority.issue(&machine.host, &[&own[..], &self.client_names].concat())?;
            output.add_folder(&machine.host);
            for (name, text) in [
                (CONFIGURATION, &self.template.fill(machine, &self.peers)),
                ("server.pem", &server.cert),
                ("server.key", &server.key),
                (CA_CERT, &self.authority.cert),
                (BACKUP_KEY, &self.backup_key),
            ] {
                output.add_file(Path::new(&machine.host).join(name), text);
            }
        }
        output.write(&folders.out)
    }
}

/// Returns the next steps.
pub(super) fn write_folders(plan: &Plan) -> Result<String, String> {
    match plan {
        Plan::NewCluster(folders, cluster) => create(folders, cluster),
        Plan::AddMachines(folders) => add(folders),
    }
}

fn create(folders: &Folders, plan: &ClusterPlan) -> Result<String, String> {
    if folders.out.join(CA_CERT).exists() {
        return Err(format!(
            "{} has a cluster already, and nothing is overwritten. Choose another --out, or add to it with \
             --add-machine HOST",
            folders.out.display()
        ));
    }
    if !plan.backup_url.is_empty() {
        let location = Location {
            url: plan.backup_url.clone(),
            endpoint: plan.backup_endpoint.clone(),
            region: plan.backup_region.clone(),
        };
        location.check_syntax().map_err(|error| error.to_string())?;
    }
    let secrets = Secrets {
        password: secret()?,
        raft: secret()?,
        admin_token: secret()?,
        metrics_token: secret()?,
    };
    let kit = Kit {
        template: Template::recommended(plan, &secrets),
        peers: folders.machines.iter().map(address).collect(),
        // A client that trusts several clusters tells their authorities apart by name.
        authority: Authority::create(&format!("Holdfast CA {:.8}", secret()?))?,
        backup_key: secret()?,
        client_names: plan.client_names.clone(),
    };
    let mut output = Output::default();
    output.add_file(CA_CERT, &kit.authority.cert);
    output.add_file(CA_KEY, &kit.authority.key);
    output.add_file(BACKUP_KEY, &kit.backup_key);
    output.add_file(CLIENT_NAMES, &kit.client_names.join("\n"));
    output.add_file("password", &secrets.password);
    output.add_file("admin-token", &secrets.admin_token);
    output.add_file("metrics-token", &secrets.metrics_token);
    kit.write(folders, output)?;
    let out = shell_word(&folders.out);
    Ok(format!(
        "Wrote a folder for each machine into {out}, with maxmemory {maxmemory}.\n\
         Keep {out} secret, and away from these machines: a restore needs its {BACKUP_KEY}.\n\n\
         {install}\n\
         3. The cluster forms once all of them run. Write to it:\n\n    \
         REDISCLI_AUTH=$(cat {out}/password) redis-cli -h {first} --tls --cacert {out}/{CA_CERT} SET greeting hello\n\n\
         docs/production.md goes on from here.",
        maxmemory = plan.maxmemory,
        install = install_steps(folders, &kit.template),
        first = folders.machines[0].host,
    ))
}

fn add(folders: &Folders) -> Result<String, String> {
    let Folders { out, machines } = folders;
    let (model, template) = latest_configuration(out)?;
    let mut peers = template.values("raft-peers");
    for machine in machines {
        if out.join(&machine.host).exists() {
            return Err(format!(
                "{} exists, and nothing is overwritten. A machine that replaces {} can use that folder",
                out.join(&machine.host).display(),
                machine.host
            ));
        }
        if machine.zone.is_empty() && !template.values("availability-zone").is_empty() {
            return Err("the other machines have zones: give --zones".to_owned());
        }
        if !peers.contains(&address(machine)) {
            peers.push(address(machine));
        }
    }
    if peers.len() > PEERS_MAX {
        return Err(format!("a cluster has at most {PEERS_MAX} machines"));
    }
    let kit = Kit {
        template,
        peers,
        authority: Credentials { cert: read(&out.join(CA_CERT))?, key: read(&out.join(CA_KEY))? },
        backup_key: read(&model.with_file_name(BACKUP_KEY))?,
        client_names: read(&out.join(CLIENT_NAMES))?
            .split_whitespace()
            .map(str::to_owned)
            .collect(),
    };
    kit.write(folders, Output::default())?;
    Ok(format!(
        "Wrote a folder for each new machine, with the settings and secrets of {}.\n\
         If you have changed those on the machines, do the same in the new folders.\n\n\
         {}\n\
         3. A new machine joins by itself. Give the others this line before their next restart:\n\n    \
         raft-peers {}",
        model.display(),
        install_steps(folders, &kit.template),
        kit.peers.join(" ")
    ))
}

/// The first configuration among those that know the most machines, and its path.
fn latest_configuration(out: &Path) -> Result<(PathBuf, Template), String> {
    let entries = fs::read_dir(out).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path().join(CONFIGURATION));
    let mut found = Vec::new();
    for path in paths.filter(|path| path.exists()) {
        let template = Template(read(&path)?);
        found.push((path, template));
    }
    found.retain(|(_, template)| !template.values("raft-peers").is_empty());
    found.sort_by(|(one, _), (other, _)| other.cmp(one));
    found.into_iter().max_by_key(|(_, template)| template.values("raft-peers").len()).ok_or_else(|| {
        format!("no machine's folder can be read in {}: give --out the directory that --new-cluster has written", out.display())
    })
}

fn install_steps(folders: &Folders, template: &Template) -> String {
    let hosts: Vec<_> = folders.machines.iter().map(|machine| machine.host.as_str()).collect();
    let backup = match template.values("backup-url").first() {
        None => "There is no backup yet: set backup-url in each holdfast.conf.",
        Some(url) if url.starts_with("s3://") => {
            "Put the store's AWS_ variables into /etc/default/holdfast, with mode 600."
        }
        Some(_) => {
            "Mount the backup's directory from one shared file system, and let the user holdfast write to it.\n   \
             The package's service may write only below /var/backups/holdfast."
        }
    };
    format!(
        r#"1. On each machine, install the package, and open the ports {CLIENT_PORT} (clients and nodes), 16379 (nodes) and 9121 (admin).
   {backup}
2. Copy the folders and start the servers, as root there:

    for host in {hosts}; do
        tar -C {out}/"$host" -cf - . | ssh "$host" "tar -C /etc/holdfast -xf - && chown -R holdfast: /etc/holdfast"
        ssh "$host" systemctl enable --now holdfast
    done
"#,
        hosts = hosts.join(" "),
        out = shell_word(&folders.out),
    )
}

fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path)
        .map_err(|error| format!("{} cannot be read: {}", path.display(), reason_of(&error)))
}

/// 256 random bits in hexadecimal, which need no quoting in a URL or a shell.
fn secret() -> Result<String, String> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| format!("no secret can be made: {error}"))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    match text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte)) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
