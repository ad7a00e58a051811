//! Reads the catalog of a cluster, and sends it requests.
//!
//! A node only forwards a request to the catalog's leader, so the request can be lost. It names the
//! version of the catalog that it was made for. The tool repeats it until the catalog shows its effect.

use pinion_protocol::resp::reply::Value;
use pinion_state::catalog::{Catalog, Request};

use super::survey::{Contact, within};
use crate::client::Client;

/// How long the tool waits for a leader, or for a node that has stopped answering.
pub const WAIT_SECONDS: u64 = 30;

/// The outer error is worth a retry, and the inner one is a refusal.
type Attempt<T> = Result<Result<T, String>, String>;

fn call(client: &mut Client, command: &[&str]) -> Attempt<Value> {
    let words = Vec::from_iter(command.iter().map(|word| word.as_bytes()));
    match client.call(&words).map_err(|error| format!("the node does not answer: {error}"))? {
        Value::Error(why) if why.starts_with("TRYAGAIN") => Err(why),
        Value::Error(why) if why.starts_with("ERR unknown") => {
            Ok(Err("the node has no catalog: upgrade it".to_owned()))
        }
        Value::Error(why) => Ok(Err(why.strip_prefix("ERR ").unwrap_or(&why).to_owned())),
        reply => Ok(Ok(reply)),
    }
}

/// Asks a node once for the newest catalog that it knows.
pub fn fetch(client: &mut Client) -> Attempt<Catalog> {
    Ok(call(client, &["PINION", "CATALOG"])?.and_then(|reply| {
        serde_json::from_str(&reply.text().unwrap_or_default()).map_err(|error| {
            format!("cannot read the catalog: {error}. Use the pinionctl of the node's version")
        })
    }))
}

/// Sends a request once, for this version of the catalog.
pub fn send(client: &mut Client, catalog: &Catalog, request: &Request) -> Attempt<Value> {
    let (version, json) = (catalog.version.to_string(), serde_json::json!(request).to_string());
    call(client, &["PINION", "JOB", "START", &version, &json])
}

/// The newest catalog that the node knows. A wrong address fails at once.
pub fn read(contact: &Contact) -> Result<Catalog, String> {
    let address = &contact.address;
    within(WAIT_SECONDS, || match contact.login.connect(address).map(|mut client| fetch(&mut client)) {
        Ok(Err(why)) if why.starts_with("TRYAGAIN") => Err(why),
        Ok(outcome) => Ok(outcome.flatten().map_err(|why| format!("{address}: {why}"))),
        Err(why) => Ok(Err(why)),
    })?
}

/// Repeats a request for up to `seconds`, until `find` sees its effect.
pub fn submit<T>(
    contact: &Contact,
    seconds: u64,
    request: &Request,
    find: impl Fn(&Catalog) -> Option<T>,
) -> Result<T, String> {
    // A wrong address fails at once, but a node that restarts later is awaited.
    read(contact)?;
    within(seconds, || {
        let catalog = read(contact)?;
        if let Some(found) = find(&catalog) {
            return Ok(Ok(found));
        }
        match send(&mut contact.login.connect(&contact.address)?, &catalog, request)? {
            Ok(_) => Err("the catalog's leader has not confirmed the request, and may still do so: check \
                          `pinionctl cluster status` and `pinionctl job list`"
                .to_owned()),
            Err(refusal) => Ok(Err(refusal)),
        }
    })?
}
