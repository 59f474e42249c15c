//! Members, their settings and credentials, and upgrades.

pub(crate) mod agreement;
mod copies;
mod logins;
mod members;
mod notices;
mod operator;
mod peers;
mod preference;
mod rolling;
mod secrets;
mod settings;
pub(crate) mod upgrade;
mod users;
mod without_secret;
