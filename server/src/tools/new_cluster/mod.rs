//! `--new-cluster` and `--add-machine`: write a folder for each machine, to be copied to its
//! `/etc/holdfast`. They contact no machine, and print no secret.

mod certificates;
mod kept;
mod output;
mod proxy;
mod removal;
mod template;

use std::path::{Path, PathBuf};

use holdfast_backup::Location;
use holdfast_config::plan::{ClusterPlan, Folders, Plan};
use holdfast_config::special::PEERS_MAX;
use holdfast_tls::Authority;

use certificates::{Issuer, SERVER_CERT, SERVER_KEY};
use kept::{
    BACKUP_KEY, CA_CERT, CA_KEY, CLIENT_NAMES, CONFIGURATION, configurations, read, shell_word,
};
use output::Output;
use proxy::PROXY;
use template::{CLIENT_PORT, Secrets, Template, address};

/// What a machine's folder is made of.
struct Kit {
    template: Template,
    peers: Vec<String>,
    issuer: Issuer,
    backup_key: String,
}

impl Kit {
    /// Adds the machines' folders to `output`, and writes it.
    fn write(&self, folders: &Folders, mut output: Output) -> Result<(), String> {
        for machine in &folders.machines {
            let server = self.issuer.issue(&folders.out, &machine.host)?;
            output.add_folder(&machine.host);
            for (name, text) in [
                (CONFIGURATION, &self.template.fill(machine, &self.peers)),
                (SERVER_CERT, &server.cert),
                (SERVER_KEY, &server.key),
                (CA_CERT, &self.issuer.authority.cert),
                (BACKUP_KEY, &self.backup_key),
            ] {
                output.add_file(Path::new(&machine.host).join(name), text);
            }
        }
        output.write(&folders.out)
    }
}

/// Returns the next steps.
pub(crate) fn write_folders(plan: &Plan) -> Result<String, String> {
    match plan {
        Plan::NewCluster(folders, cluster) => create(folders, cluster),
        Plan::AddMachines(folders) => add(folders),
        Plan::RemoveMachines(removal) => removal::remove(removal),
        Plan::RenewCertificates(renewal) => certificates::renew(renewal),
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
        issuer: Issuer {
            // A client that trusts several clusters tells their authorities apart by name.
            authority: Authority::create(&format!("Holdfast CA {:.8}", secret()?))?,
            client_names: plan.client_names.clone(),
        },
        backup_key: secret()?,
    };
    let mut output = Output::default();
    output.add_file(CA_CERT, &kit.issuer.authority.cert);
    output.add_file(CA_KEY, &kit.issuer.authority.key);
    output.add_file(BACKUP_KEY, &kit.backup_key);
    output.add_file(CLIENT_NAMES, &plan.client_names.join("\n"));
    output.add_file("password", &secrets.password);
    output.add_file("admin-token", &secrets.admin_token);
    output.add_file("metrics-token", &secrets.metrics_token);
    output.add_file(PROXY, &proxy::for_peers(&kit.peers));
    kit.write(folders, output)?;
    let out = shell_word(&folders.out);
    Ok(format!(
        "Wrote a folder for each machine into {out}, with maxmemory {maxmemory}.\n\
         Keep {out} secret, and away from these machines: a restore needs its {BACKUP_KEY}.\n\n\
         {install}\n\
         3. The cluster forms once all of them run. Write to it:\n\n    \
         REDISCLI_AUTH=$(cat {out}/password) redis-cli -h {first} --tls --cacert {out}/{CA_CERT} SET greeting hello\n\n\
         4. On each machine of your application, copy {out}/{PROXY} to /etc/haproxy, and restart HAProxy.\n   \
         Clients connect to localhost there. A single proxy for all would take them down with it.\n\n\
         docs/operating/production.md goes on from here.",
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
        issuer: Issuer::read(out)?,
        backup_key: read(&model.with_file_name(BACKUP_KEY))?,
    };
    kit.issuer.warn_if_expiring(out)?;
    kit.write(folders, Output::default())?;
    let added: Vec<_> = machines.iter().map(address).collect();
    let proxy_step = match proxy::add(out, &added) {
        Ok(()) => proxy::reload_step(out),
        Err(why) => format!("Add them to your proxies yourself, because {why}"),
    };
    Ok(format!(
        "Wrote a folder for each new machine, with the settings and secrets of {}.\n\
         If you have changed those on the machines, do the same in the new folders, or their servers wait outside.\n\n\
         {}\n\
         3. {proxy_step}.\n\
         4. A new machine joins by itself. Append this line to the {CONFIGURATION} of the others, on the machines and in their folders:\n\n    \
         raft-peers {}",
        model.display(),
        install_steps(folders, &kit.template),
        kit.peers.join(" ")
    ))
}

/// The first configuration among those that know the most machines, and its path.
fn latest_configuration(out: &Path) -> Result<(PathBuf, Template), String> {
    let all = configurations(out)?.into_iter().rev();
    let (host, template) = all
        .max_by_key(|(_, template)| template.values("raft-peers").len())
        .expect("Invariant: there is at least one configuration");
    Ok((out.join(host).join(CONFIGURATION), template))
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

/// 256 random bits in hexadecimal, which need no quoting in a URL or a shell.
fn secret() -> Result<String, String> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| format!("no secret can be made: {error}"))?;
    Ok(data_encoding::HEXLOWER.encode(&bytes))
}
