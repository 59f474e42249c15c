//! The options of `--new-cluster`, `--add-machine`, `--remove-machine` and `--renew-certificates`. All are checked before a file is written.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{ArgAction, Args, Parser};

use super::config::Config;
use super::error::{ConfigError, Origin};
use super::load::Draft;
use super::options;
use super::special::{self, PEERS_MAX};
use super::value::{Lines, Value};

/// Fewer machines survive no failure.
pub const MACHINES_MIN: usize = 3;
/// Anything less is most likely a size without its unit.
const MAXMEMORY_MIN: u64 = 16 << 20;
const NEW_CLUSTER: &str = "--new-cluster";
const ADD_MACHINE: &str = "--add-machine";
const REMOVE_MACHINE: &str = "--remove-machine";
const RENEW: &str = "--renew-certificates";
const USAGE: &str = "holdfast-server --new-cluster HOST... --out DIR [OPTIONS]
       holdfast-server --add-machine HOST... --out DIR [--zones ZONE...]
       holdfast-server --remove-machine HOST... --out DIR
       holdfast-server --renew-certificates --out DIR [--client-names NAME...]
See --help for the options. Put other directives into the files that it writes";
/// It comes before each value, or clap would take `-tmp` for an option. No argument can contain it.
const ESCAPE: char = '\0';

/// A machine that gets a folder.
#[derive(Debug)]
pub struct Machine {
    /// Its host name in lower case, or its IP address.
    pub host: String,
    /// Its `availability-zone`, empty for none.
    pub zone: String,
}

/// The folders to write.
#[derive(Debug)]
pub struct Folders {
    /// `--out`
    pub out: PathBuf,
    /// At least one, and no two are the same.
    pub machines: Vec<Machine>,
}

/// What all machines of a new cluster share. An empty text stands for an option that is not given.
#[derive(Debug)]
pub struct ClusterPlan {
    /// `--client-names`
    pub client_names: Vec<String>,
    /// `--preferred-zone`, which is that of a machine.
    pub preferred_zone: String,
    /// `--maxmemory`, with its unit.
    pub maxmemory: String,
    /// `--redeliver-keys`
    pub redeliver_keys: Vec<String>,
    /// `--backup-url`
    pub backup_url: String,
    /// `--backup-endpoint`
    pub backup_endpoint: String,
    /// `--backup-region`
    pub backup_region: String,
    /// `--sentinel`: the name of the service.
    pub sentinel_name: String,
}

/// Machines that the cluster no longer has.
#[derive(Debug)]
pub struct Removal {
    /// `--out`
    pub out: PathBuf,
    /// At least one, in the form of [`Machine::host`].
    pub hosts: Vec<String>,
}

/// New certificates for all folders.
#[derive(Debug)]
pub struct Renewal {
    /// `--out`
    pub out: PathBuf,
    /// `--client-names`, which add to those of earlier commands.
    pub client_names: Vec<String>,
}

/// What the command line asks for.
#[derive(Debug)]
pub enum Plan {
    /// `--new-cluster`
    NewCluster(Folders, ClusterPlan),
    /// `--add-machine`
    AddMachines(Folders),
    /// `--remove-machine`
    RemoveMachines(Removal),
    /// `--renew-certificates`
    RenewCertificates(Renewal),
}

/// Whether an option asks for folders.
pub(super) fn is_asked_by(name: &[u8]) -> bool {
    [NEW_CLUSTER, ADD_MACHINE, REMOVE_MACHINE, RENEW]
        .iter()
        .any(|option| &option.as_bytes()[2..] == name)
}

#[derive(Parser)]
#[command(override_usage = USAGE, disable_help_flag = true)]
#[command(mut_args = |arg| if arg.get_action().takes_values() { arg.action(ArgAction::Set) } else { arg })]
struct Options {
    #[arg(long, num_args = 1.., value_parser = word, conflicts_with = "add_machine")]
    new_cluster: Vec<String>,
    #[arg(long, num_args = 1.., value_parser = word, conflicts_with = "client_names", conflicts_with_all = OF_NEW_CLUSTER)]
    add_machine: Vec<String>,
    #[arg(long, num_args = 1.., value_parser = word, conflicts_with_all = ["new_cluster", "add_machine", "zones", "client_names"], conflicts_with_all = OF_NEW_CLUSTER)]
    remove_machine: Vec<String>,
    #[arg(long, conflicts_with_all = ["new_cluster", "add_machine", "remove_machine", "zones"], conflicts_with_all = OF_NEW_CLUSTER)]
    renew_certificates: bool,
    #[arg(long, value_name = "DIR", value_parser = value)]
    out: String,
    #[arg(long, num_args = 1.., value_parser = word)]
    zones: Vec<String>,
    #[arg(long, num_args = 1.., value_parser = word)]
    client_names: Vec<String>,
    #[command(flatten)]
    cluster: ClusterOptions,
}

/// The fields of [`ClusterOptions`]. A conflict with their group would name them all, and not the one that was given.
const OF_NEW_CLUSTER: [&str; 7] = [
    "preferred_zone",
    "maxmemory",
    "redeliver_keys",
    "backup_url",
    "backup_endpoint",
    "backup_region",
    "sentinel",
];

/// The options that only `--new-cluster` takes.
#[derive(Args)]
struct ClusterOptions {
    #[arg(long, value_parser = value)]
    preferred_zone: Option<String>,
    #[arg(long, value_parser = value, default_value = "1gb")]
    maxmemory: String,
    #[arg(long, num_args = 1.., value_parser = word)]
    redeliver_keys: Vec<String>,
    #[arg(long, value_parser = value)]
    backup_url: Option<String>,
    #[arg(long, value_parser = value)]
    backup_endpoint: Option<String>,
    #[arg(long, value_parser = value)]
    backup_region: Option<String>,
    #[arg(long, value_name = "NAME", num_args = 0..=1, default_missing_value = "yes", value_parser = value)]
    sentinel: Option<String>,
}

/// Reads the whole command line.
pub(super) fn read(args: &[Vec<u8>]) -> Result<Plan, String> {
    let args: Result<Vec<_>, _> = args.iter().cloned().map(String::from_utf8).collect();
    let args = args.map_err(|_| "an argument is not valid UTF-8")?.into_iter();
    let escape = |arg: String| if arg.starts_with("--") { arg } else { format!("{ESCAPE}{arg}") };
    let options: Options = options::parse(args.map(escape))?;
    let client_names = hosts("--client-names", &options.client_names)?;
    if options.renew_certificates {
        return Ok(Plan::RenewCertificates(Renewal { out: options.out.into(), client_names }));
    }
    if !options.add_machine.is_empty() {
        return options.folders(hosts(ADD_MACHINE, &options.add_machine)?).map(Plan::AddMachines);
    }
    if !options.remove_machine.is_empty() {
        let hosts = hosts(REMOVE_MACHINE, &options.remove_machine)?;
        return Ok(Plan::RemoveMachines(Removal { out: options.out.into(), hosts }));
    }
    let folders = options.folders(hosts(NEW_CLUSTER, &options.new_cluster)?)?;
    if folders.machines.len() < MACHINES_MIN {
        return Err(format!("name at least {MACHINES_MIN} machines: fewer survive no failure"));
    }
    let plan = ClusterPlan {
        client_names,
        preferred_zone: options.cluster.preferred_zone.unwrap_or_default(),
        maxmemory: options.cluster.maxmemory,
        redeliver_keys: patterns("--redeliver-keys", &options.cluster.redeliver_keys)?,
        backup_url: options.cluster.backup_url.unwrap_or_default(),
        backup_endpoint: options.cluster.backup_endpoint.unwrap_or_default(),
        backup_region: options.cluster.backup_region.unwrap_or_default(),
        sentinel_name: sentinel_name(options.cluster.sentinel.as_deref().unwrap_or("no"))?,
    };
    if !maxmemory_bytes(&plan.maxmemory).is_ok_and(|bytes| bytes >= MAXMEMORY_MIN) {
        return Err(format!(
            "--maxmemory takes a size of at least {}mb, such as 4gb or 1500mb",
            MAXMEMORY_MIN >> 20
        ));
    }
    let zone = &plan.preferred_zone;
    if !zone.is_empty() && folders.machines.iter().all(|machine| machine.zone != *zone) {
        return Err(format!(
            "--preferred-zone takes one of --zones, not '{}'",
            zone.escape_default()
        ));
    }
    let names_store = !plan.backup_endpoint.is_empty() || !plan.backup_region.is_empty();
    if names_store && !plan.backup_url.starts_with("s3://") {
        return Err(
            "--backup-endpoint and --backup-region need --backup-url s3://bucket/prefix".into()
        );
    }
    Ok(Plan::NewCluster(folders, plan))
}

/// The option takes a name, or the values of the directive `sentinel`.
fn sentinel_name(given: &str) -> Result<String, String> {
    match given.to_ascii_lowercase().as_str() {
        "no" => Ok(String::new()),
        "yes" => Ok("mymaster".to_owned()),
        // Spaces would break the events of Sentinel.
        _ if given.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(given.to_owned()),
        _ => Err(format!(
            "--sentinel takes the name of the service, such as mymaster, not '{}'",
            given.escape_default()
        )),
    }
}

fn maxmemory_bytes(size: &str) -> Result<u64, ConfigError> {
    let mut draft = Draft::new();
    draft.read_line(&["maxmemory".into(), size.into()], String::new(), Origin::CommandLine, 0)?;
    Ok(Config::from_draft(draft, None)?.settings().maxmemory())
}

/// One of an option's values. An unset variable of the shell must not make a cluster without a backup.
fn word(text: &str) -> Result<String, &'static str> {
    match text.trim_start_matches(ESCAPE) {
        "" => Err("it is empty"),
        text => Ok(text.to_owned()),
    }
}

/// The only value of an option.
fn value(text: &str) -> Result<String, &'static str> {
    // Only a value after `=` can begin so, because all others are escaped.
    if text.starts_with('~') {
        return Err("the shell does not expand ~ after =: write a space instead");
    }
    word(text).ok().filter(|text| items(text).next().is_some()).ok_or("it is empty")
}

/// The items of all values. An option that is given has at least one.
fn list(name: &str, values: &[String]) -> Result<Vec<String>, String> {
    let list: Vec<_> = values.iter().flat_map(|value| items(value)).map(str::to_owned).collect();
    if list.is_empty() && !values.is_empty() {
        return Err(format!("{name} needs a value; see --help"));
    }
    Ok(list)
}

/// Only spaces separate patterns, as in the directive.
fn patterns(name: &str, values: &[String]) -> Result<Vec<String>, String> {
    if list(name, values)?.is_empty() {
        return Ok(Vec::new());
    }
    let patterns: Vec<_> = values.iter().flat_map(|value| value.split_whitespace()).collect();
    if patterns.iter().any(|pattern| pattern.replace("[,]", "").contains(',')) {
        return Err(format!(
            "{name} takes patterns with spaces between them. Write [,] for a comma in one"
        ));
    }
    let words: Vec<_> = patterns.iter().map(|pattern| pattern.as_bytes()).collect();
    special::patterns(&words, &Value::Patterns(Vec::new()), Lines::AddUp)
        .map_err(|reason| format!("{name}: {reason}"))?;
    Ok(patterns.into_iter().map(str::to_owned).collect())
}

fn hosts(name: &str, values: &[String]) -> Result<Vec<String>, String> {
    let mut hosts = Vec::new();
    for word in list(name, values)? {
        let host = parse_host(&word)?;
        if hosts.contains(&host) {
            return Err(format!("{name} names {host} twice"));
        }
        if hosts.len() == PEERS_MAX {
            return Err(format!("{name} takes at most {PEERS_MAX} names"));
        }
        hosts.push(host);
    }
    Ok(hosts)
}

impl Options {
    fn folders(&self, hosts: Vec<String>) -> Result<Folders, String> {
        let mut zones = list("--zones", &self.zones)?;
        if let Some(zone) = zones.iter().find(|zone| !is_word(zone, b"-_.")) {
            return Err(format!("'{}' is no zone, such as eu-west-1a", zone.escape_default()));
        }
        if !zones.is_empty() && zones.len() != hosts.len() {
            return Err(format!(
                "--zones takes one zone for each machine: {}, not {}",
                hosts.len(),
                zones.len()
            ));
        }
        zones.resize(hosts.len(), String::new());
        let machines = hosts.into_iter().zip(zones).map(|(host, zone)| Machine { host, zone });
        Ok(Folders { out: self.out.clone().into(), machines: machines.collect() })
    }
}

/// Commas and spaces separate the items of a list, as in `raft-peers`.
fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(|c: char| c == ',' || c.is_whitespace()).filter(|item| !item.is_empty())
}

/// Reads host names and addresses from the text of a file, in which `#` begins a comment.
///
/// # Errors
/// Names the first item that is neither.
pub fn parse_hosts(text: &str) -> Result<Vec<String>, String> {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let parse = |item: &str| match item.strip_prefix("*.") {
        Some(domain) => parse_host(domain).map(|domain| format!("*.{domain}")),
        None => parse_host(item),
    };
    lines.flat_map(items).map(parse).collect()
}

/// Whether it is at most as long as a label in DNS, and has only letters, digits and `others`.
fn is_word(text: &str, others: &[u8]) -> bool {
    (1..=63).contains(&text.len())
        && !text.starts_with('-')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
}

fn parse_host(word: &str) -> Result<String, String> {
    // DNS tools print a full name with a trailing dot, which a certificate must not have.
    let word = word.strip_suffix('.').unwrap_or(word);
    let local = || {
        format!(
            "other machines cannot reach {word}. For a trial on one machine, run scripts/cluster"
        )
    };
    let is_name = word.len() <= 253
        && word.split('.').all(|label| is_word(label, b"-_"))
        && word.contains(char::is_alphabetic);
    match word.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() || ip.is_unspecified() => Err(local()),
        Ok(ip) => Ok(ip.to_string()),
        Err(_) if word.eq_ignore_ascii_case("localhost") => Err(local()),
        Err(_) if is_name => Ok(word.to_ascii_lowercase()),
        Err(_) => Err(format!(
            "'{}' is no host name or IP address, such as db-1 or 10.0.0.1, without a port",
            word.escape_default()
        )),
    }
}
