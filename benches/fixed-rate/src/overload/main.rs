//! Sends one command from many connections, at any rate, and goes on whatever the server does.
//!
//! `overload ADDRESS:PORT CONNECTIONS WORD...` takes orders from standard input, and answers each with a line of
//! JSON. `{n}` in a word stands for a number that changes from request to request. It uses TLS if `BENCH_CA` names
//! a certificate authority, and logs in with `BENCH_PASSWORD`. Times are in seconds.
//!
//! | order | what it does |
//! | --- | --- |
//! | `connect TIMEOUT` | waits until the server has greeted every connection |
//! | `saturate CONNECTIONS PIPELINE SECONDS TIMEOUT` | keeps one pipeline under way on so many connections |
//! | `offer PIPELINES PIPELINE SECONDS TIMEOUT` | sends so many pipelines, evenly over that time |
//! | `abandon` | drops the unanswered requests, and replaces their connections |

mod client;
mod crowd;
mod link;
mod resp;
mod tally;

use std::env;
use std::error::Error;
use std::io::{self, Write};
use std::time::Duration;

use crowd::{Crowd, Load};
use link::Target;
use resp::Requests;

fn duration(seconds: &str) -> Result<Duration, Box<dyn Error>> {
    Ok(Duration::try_from_secs_f64(seconds.parse()?)?)
}

fn load(words: &[&str]) -> Result<Load, Box<dyn Error>> {
    let [count, pipeline, length, timeout] = words else {
        return Err("a load needs four figures".into());
    };
    Ok(Load {
        count: count.parse()?,
        pipeline: pipeline.parse()?,
        length: duration(length)?,
        timeout: duration(timeout)?,
    })
}

fn main() -> Result<(), Box<dyn Error>> {
    const USAGE: &str = "usage: overload ADDRESS:PORT CONNECTIONS WORD...";
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [address, connections, words @ ..] = &arguments[..] else { return Err(USAGE.into()) };
    let connections = connections.parse()?;
    if connections == 0 || words.is_empty() {
        return Err(USAGE.into());
    }
    let authority = env::var("BENCH_CA").ok();
    let password = env::var("BENCH_PASSWORD").ok();
    let target = Target::new(address.parse()?, authority.as_deref(), password.as_deref())?;
    let mut crowd = Crowd::new(target, Requests::new(words), connections)?;
    for line in io::stdin().lines() {
        let line = line?;
        match &line.split_whitespace().collect::<Vec<_>>()[..] {
            ["connect", timeout] => crowd.connect(duration(timeout)?)?,
            ["saturate", figures @ ..] => crowd.saturate(&load(figures)?)?,
            ["offer", figures @ ..] => crowd.offer(&load(figures)?)?,
            ["abandon"] => crowd.abandon(),
            _ => return Err(format!("unexpected order: {line}").into()),
        }
        writeln!(io::stdout(), "{}", crowd.take_report())?;
    }
    Ok(())
}
